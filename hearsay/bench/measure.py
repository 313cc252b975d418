"""Runs a case once; reads its event log and the resources that its processes used."""

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from math import isfinite
from pathlib import Path
from statistics import fmean, median

import numpy as np

from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import Launcher
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Died, Finished
from coordinator.results.outcome import Outcome
from coordinator.results.summary.pacing import missed_deadlines
from coordinator.run import HERE, run
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.containers import run_in_containers
from hearsay.bench.period import after_warmup, channel_wall_s, period_of
from hearsay.bench.probe import Probe
from hearsay.bench.record import STAGES, Measurement, Quantiles, Times
from hearsay.bench.request import MIN_ROUNDS
from hearsay.bench.traffic import Traffic, traffic_of
from hearsay.deploy.compose_input import ComposeInput
from hearsay.sweeps.analysis.target import costs_to
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.benchmarking import benchmarking
from protocol.host.storage.run_files import CHECKPOINTS
from protocol.wire.messages.from_device import Report

GRACE_WALL_S = 600.0
"""Time for a stopped script to reach its next step, and then again to end; it may be saving a large model."""


@dataclass(frozen=True)
class RunMeasurement:
    """The measurement of one run, and values that are the same in all repeats of its case."""

    measurement: Measurement
    num_parameters: int
    frame_bytes: int
    traffic: Traffic | None = None


def measure_run(
    wanted: Experiment,
    folder: Path,
    *,
    repeat: int,
    interrupt: Interrupt,
    launcher: Launcher = HERE,
    rounds: int = 0,
    own_work: bool = False,
) -> RunMeasurement:
    """Run an experiment once in a temporary subfolder of `folder`, and time its rounds after a warm-up.

    `rounds` is the number of rounds to measure, by default all after the warm-up; a training script is then
    stopped. With `own_work`, time in which a device has no CPU core counts as waiting. Raises Interrupted,
    BadInput if a script ends too early, or RunError if the timings are invalid.
    """
    rounds = rounds or wanted.rounds - WARMUP_ROUNDS
    probe = Probe(wanted, sees_devices=launcher.starts_devices, num_rounds=WARMUP_ROUNDS + rounds)
    stop = _Stop(interrupt, probe) if wanted.has_script else interrupt
    with run_folder(folder) as place, benchmarking(own_work=own_work):
        outcome = run(wanted, place, lambda: nullcontext(probe), stop, launcher)
        if interrupt.count and not (wanted.has_script and probe.has_all_rounds):
            raise Interrupted
        _require_valid(outcome, probe, rounds)
        return _read(outcome, wanted, probe, repeat, rounds)


class _Stop(Interrupt):
    """Ends a run when the user asks for that, or when no more rounds can be measured."""

    def __init__(self, interrupt: Interrupt, probe: Probe) -> None:
        self._interrupt = interrupt
        self._probe = probe

    @property
    def count(self) -> int:  # type: ignore[override]  # no signal handler writes it
        return max(self._interrupt.count, int(self._probe.is_over))

    @property
    def grace_wall_s(self) -> float:
        return 0.0 if self._interrupt.count else GRACE_WALL_S


def _require_valid(outcome: Outcome, probe: Probe, rounds: int) -> None:
    """Raise BadInput if a script lacks measured rounds, and RunError if the times are not valid."""
    if outcome.experiment.has_script:
        _require_script_rounds(probe, rounds)
    reports = [report for device in after_warmup(outcome.history, WARMUP_ROUNDS, rounds) for report in device]
    if isinstance(end := probe.early_end, Died):  # also if it has returned
        reason = f"device {end.device} was lost ({end.reason})"
    elif not probe.is_complete:
        reason = "a device has left the run"
    elif any(report.is_out_of_step for report in reports):
        reason = "the host did not deliver all frames"
    else:
        return
    raise RunError(f"{reason}, so its times are not valid; see the logs in {outcome.folder}")


def _require_script_rounds(probe: Probe, rounds: int) -> None:
    if probe.first_round:
        raise BadInput(
            f"the script continues from a checkpoint, at round {probe.first_round}; move it away, or keep "
            "checkpoints in $HEARSAY_OUT, which is a new folder for each run"
        )
    end = probe.early_end
    if isinstance(end, Finished):
        remedy = "let it train longer, or lower training.local_steps"
        if end.rounds - WARMUP_ROUNDS >= MIN_ROUNDS:
            remedy = f"use --rounds {end.rounds - WARMUP_ROUNDS}, {remedy}"
        raise BadInput(
            f"--rounds {rounds}: the script of device {end.device} ends after {end.rounds} rounds, and the "
            f"warm-up takes {WARMUP_ROUNDS}; {remedy}"
        )


def measure_containers(
    wanted: Experiment,
    source: ComposeInput | None,
    folder: Path,
    *,
    repeat: int,
    interrupt: Interrupt,
    rounds: int,
) -> RunMeasurement:
    """Like measure_run, in a Compose cluster; source: the user's file or script, if there is one."""

    def replay(run_dir: Path) -> Probe:
        probe = Probe(wanted, sees_devices=False, num_rounds=WARMUP_ROUNDS + rounds)
        for event in read_events(run_dir):
            probe.show(event)
        return probe

    has_enough = (lambda run_dir: replay(run_dir).is_over) if wanted.has_script else None
    with run_folder(folder) as place:
        outcome = run_in_containers(wanted, source, place, interrupt, has_enough)
        _require_valid(outcome, replay(outcome.folder), rounds)
        return _read(outcome, wanted, None, repeat, rounds)


def rounds_to_target(
    wanted: Experiment, target: float, folder: Path, interrupt: Interrupt, launcher: Launcher
) -> int | None:
    """Run an experiment; return the rounds needed to reach the `target` score, or None if it never does."""
    with run_folder(folder) as place:
        run(wanted, place, lambda: nullcontext(Probe(wanted, sees_devices=False)), interrupt, launcher)
        if interrupt.count:
            raise Interrupted
        costs = costs_to(target, place)
    return costs and costs.rounds_to_target


def cold_startup_wall_s(wanted: Experiment, folder: Path, interrupt: Interrupt) -> float:
    """Run one round of an experiment; return its start-up in seconds, which includes loading torch.

    After it the fork server of the devices has torch loaded. Raises the same errors as measure_run.
    """
    first = wanted.model_copy(update={"rounds": 1})
    with run_folder(folder) as place:
        outcome = run(first, place, lambda: nullcontext(Probe(first)), interrupt)
    return outcome.summary.startup_wall_s


@contextmanager
def run_folder(folder: Path | None) -> Iterator[Path]:
    """Create a folder in folder, or a temporary one; remove it unless a run fails, whose logs say why."""
    place = Path(tempfile.mkdtemp(dir=folder, prefix="run-"))
    try:
        yield place
    except RunError:
        raise
    except BaseException:
        shutil.rmtree(place, ignore_errors=True)
        raise
    shutil.rmtree(place)


def _read(
    outcome: Outcome, wanted: Experiment, probe: Probe | None, repeat: int, rounds: int
) -> RunMeasurement:
    """Return what so many rounds of a run have measured; probe: None if its processes were not watched."""
    summary = outcome.summary
    devices = after_warmup(outcome.history, WARMUP_ROUNDS, rounds)
    reports = [report for device in devices for report in device]
    # All devices send at the same time, so their duration is a mean and not a sum.
    seconds = sum(report.wall_s for report in reports) / summary.devices
    links = summary.real_traffic.links if summary.real_traffic else ()
    round_trips = [link.round_trip_wall_s for link in links if link.round_trip_wall_s]
    usage = probe.usage(WARMUP_ROUNDS) if probe else None
    sees_devices = probe is not None and probe.sees_devices
    period = period_of(outcome.history, wanted, rounds)
    checkpoint_bytes = [file.stat().st_size for file in outcome.folder.glob(f"{CHECKPOINTS}/*.safetensors")]
    measurement = Measurement(
        repeat=repeat,
        all_devices=times(reports),
        each_device=tuple(times(device) for device in devices),
        startup_wall_s=summary.startup_wall_s,
        period_wall_s=summary.wall_s / summary.rounds,
        sent_bytes_per_s=sum(report.bytes_sent for report in reports) / seconds,
        round_trip_wall_s=median(round_trips) if round_trips else None,
        real_traffic=summary.real_traffic,
        large_payload_bytes=summary.large_payload_bytes,
        device_pss_bytes=probe.devices_pss_bytes / summary.devices if probe and sees_devices else None,
        coordinator_pss_bytes=probe.coordinator_pss_bytes if probe else None,
        device_cpu_s=usage.devices_cpu_s / summary.devices if usage and sees_devices else None,
        coordinator_cpu_s=usage.coordinator_cpu_s if usage else None,
        uses_gpus=outcome.history.started.uses_gpus,
        processors=outcome.history.started.processors,
        round_period_wall_s=period.wall_s,
        evaluation_wall_s=period.evaluation_wall_s,
        local_steps=period.num_steps,
        training_wall_s=period.training_wall_s,
        channel_wall_s=channel_wall_s(outcome.history, wanted, rounds),
        lateness=missed_deadlines(outcome.history, wanted),
        score=summary.score_mean if isfinite(summary.score_mean or 0) else None,
    )
    return RunMeasurement(
        measurement,
        summary.num_parameters,
        frame_bytes=outcome.history.started.payload_bytes,
        traffic=traffic_of(outcome.history, rounds, round(fmean(checkpoint_bytes or [0]))),
    )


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
