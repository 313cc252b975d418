"""Quantiles of rounds and stages, from the event log of a run."""

from collections.abc import Sequence
from math import inf

import numpy as np

from coordinator.results.history.history import History
from hearsay.bench.record import CaseRecord, Quantiles, Times
from protocol.wire.messages.from_device import Report, Stages

STAGES = tuple(Stages.model_fields)
SHOWN_STAGES = tuple(stage for stage in STAGES if stage != "pace")
"""All stages but `pace`, which is the waiting of a paced clock; built-in cases have none."""


def shown_stages(cases: Sequence[CaseRecord]) -> tuple[str, ...]:
    """Return the stages to show of some cases: `pace`, too, if it is more than a hundredth of a round."""
    measured = [measurement.all_devices for case in cases for measurement in case.measurements]
    is_paced = any(one.stages["pace"].mean > 0.01 * one.round.mean for one in measured)
    return (*SHOWN_STAGES, "pace") if is_paced else SHOWN_STAGES


def quantiles(wall_s: Sequence[float]) -> Quantiles:
    """Return quantiles and mean of some durations, with linear interpolation."""
    p50, p95, p99 = np.percentile(wall_s, (50, 95, 99)).tolist()
    return Quantiles(p50=p50, p95=p95, p99=p99, mean=float(np.mean(wall_s)))


def times(reports: Sequence[Report]) -> Times:
    """Return the quantiles of rounds and of their stages."""
    return Times(
        round=quantiles([report.wall_s for report in reports]),
        stages={
            stage: quantiles([getattr(report.stages_wall_s, stage) for report in reports]) for stage in STAGES
        },
    )


def after_warmup(run: History, warmup_rounds: int, rounds: float = inf) -> list[list[Report]]:
    """Return each device's reports of so many rounds after the warm-up."""
    devices: list[list[Report]] = [[] for _ in range(run.num_devices)]
    for report in run.reports:
        if warmup_rounds <= report.round < warmup_rounds + rounds:
            devices[report.device].append(report)
    return devices
