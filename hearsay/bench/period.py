"""How often a round ends, with evaluations and checkpoints as often as the experiment has them."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from statistics import fmean

from coordinator.results.history.history import History
from coordinator.results.summary.evaluation_cost import longest_process_wall_s
from hearsay.bench.cases import WARMUP_ROUNDS
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.from_device import Report


@dataclass(frozen=True)
class Period:
    """The usual round of a long run."""

    wall_s: float
    """From the end of one round to the end of the next."""
    evaluation_wall_s: float
    """The evaluations in it, in the process that has the longest."""
    num_steps: float
    """Local steps of a device that trains; 0 if none does."""
    training_wall_s: float
    """The time of these steps."""


def after_warmup(run: History, warmup_rounds: int, rounds: float = inf) -> list[list[Report]]:
    """Return each device's reports of so many rounds after the warm-up."""
    devices: list[list[Report]] = [[] for _ in range(run.num_devices)]
    for report in run.reports:
        if warmup_rounds <= report.round < warmup_rounds + rounds:
            devices[report.device].append(report)
    return devices


def period_of(run: History, experiment: Experiment, rounds: int) -> Period:
    """Return the period from so many rounds after the warm-up.

    The last round is left out, since it has the final average and evaluation. A round counts with the
    evaluation before it, because other devices wait for that in this round.
    """
    count = rounds - 1
    measured = after_warmup(run, WARMUP_ROUNDS, count)
    earlier = after_warmup(run, WARMUP_ROUNDS - 1, count)
    evaluations_s = [sum(report.evaluation_wall_s for report in device) / count for device in earlier]
    reports = [report for device in measured for report in device]
    wall_s = fmean(report.wall_s for report in reports) + fmean(evaluations_s)

    seen_s = longest_process_wall_s(evaluations_s, experiment)
    evaluation_s = seen_s
    if every := experiment.training.evaluate_every:
        if factor := _frequency_ratio(every, [report.round for report in earlier[0]]):
            evaluation_s *= factor
        else:  # none was due, but every run ends with one
            last = after_warmup(run, WARMUP_ROUNDS + count, 1)
            final_s = [sum(report.evaluation_wall_s for report in device) for device in last]
            evaluation_s += longest_process_wall_s(final_s, experiment) / every
    wall_s += evaluation_s - seen_s

    interval = experiment.runtime.checkpoint_every
    if isinstance(interval, int) and interval:
        factor = _frequency_ratio(interval, [report.round for report in measured[0]])
        wall_s += (factor - 1) * fmean(report.stages_wall_s.checkpoint for report in reports)

    trained = [report for report in reports if report.local_steps] or reports
    num_steps = fmean(report.local_steps or 0 for report in trained)
    return Period(wall_s, evaluation_s, num_steps, fmean(report.stages_wall_s.train for report in trained))


def channel_wall_s(run: History, experiment: Experiment, rounds: int) -> float | None:
    """Return what the simulated channel adds to the period of a paced run; None with another clock.

    That is the simulated period without the computing of the slowest device: airtime, retransmissions and
    waiting for slots, as far as training does not hide them.
    """
    if experiment.runtime.clock != "paced":
        return None
    count = rounds - 1
    devices = [reports for reports in after_warmup(run, WARMUP_ROUNDS - 1, rounds) if len(reports) == rounds]
    if not devices:
        return None
    period_s = fmean(reports[-1].cost.air_s - reports[0].cost.air_s for reports in devices) / count
    computing_s = max(sum(one.cost.compute_air_s for one in reports[1:]) for reports in devices) / count
    return experiment.runtime.time_scale * max(0.0, period_s - computing_s)


def misses_checkpoints(experiment: Experiment, rounds: int) -> bool:
    """Return whether an experiment asks for checkpoints, but none falls into the rounds of its period."""
    every = experiment.runtime.checkpoint_every
    if not (isinstance(every, int) and every):
        return False
    return not _frequency_ratio(every, range(WARMUP_ROUNDS, WARMUP_ROUNDS + rounds - 1))


def _frequency_ratio(every: int, rounds: Sequence[int]) -> float:
    """Return how often something is due in a long run, relative to these rounds; 0 if in none of them."""
    num_due = sum((round_ + 1) % every == 0 for round_ in rounds)
    return len(rounds) / every / num_due if num_due else 0.0
