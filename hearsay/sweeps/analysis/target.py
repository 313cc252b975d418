"""What a run has cost until its score first reached a target: `hearsay sweep --target`."""

from collections.abc import Iterable
from math import fsum, isfinite
from pathlib import Path

from coordinator.results.history.energy_totals import joules_of
from coordinator.results.history.history import History, history
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Thinned
from coordinator.results.log.totals import total_bytes
from hearsay.sweeps.points.record import ToTarget
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import earlier_stages
from protocol.wire.messages.from_device import Report


def parse_target(text: str | None) -> float | None:
    """Parse --target; raises BadInput."""
    try:
        target = None if text is None else float(text)
    except ValueError:
        target = float("nan")
    if target is not None and not isfinite(target):
        raise BadInput(f"--target {text}: expected a score, such as 0.9 for an accuracy of 90 %")
    return target


def check_target(target: float | None, experiments: Iterable[Experiment]) -> None:
    """Raise BadInput for a target that no accuracy can reach."""
    check_accuracy(target, has_accuracy=all(one.classifies for one in experiments))


def check_accuracy(target: float | None, *, has_accuracy: bool) -> None:
    """Raise BadInput for a target above 1 if the score is an accuracy."""
    if target is not None and target > 1 and has_accuracy:
        raise BadInput(f"--target {target:g}: an accuracy is at most 1; write 0.9 for 90 %")


def costs_to(target: float, folder: Path) -> ToTarget | None:
    """Return the rounds, bytes, airtime and energy that a run needed to reach the `target` score.

    The costs include earlier training stages. The result is None if the run never reached the target.
    """
    from hearsay.sweeps.analysis.curves import scores  # loads pandas

    runs = [history(read_events(stage)) for stage in (*earlier_stages(folder).values(), folder)]
    judged = runs[-1].started.score
    sign = 1 if judged.higher_is_better else -1
    costs = []
    for run in runs:
        reached = (rounds for rounds, score in scores(run) if sign * score >= sign * target)
        num_rounds = next(reached, None) if run.started.score == judged else None
        costs.append(_costs_of(run, num_rounds))
        if num_rounds is not None:
            return ToTarget._make(
                None if None in values else sum(values) for values in zip(*costs, strict=True)
            )
    return None


def _costs_of(run: History, num_rounds: int | None) -> ToTarget:
    """Return the bytes, airtime and energy of a run's first `num_rounds` rounds, or of all rounds if None."""
    if num_rounds is None:
        num_rounds = 1 + max((event.round for event in run.events if isinstance(event, Report)), default=-1)
    num_bytes, air_s, joules = 0, 0.0, []
    tx_bytes = []
    for event in run.events:
        if isinstance(event, Report) and event.round < num_rounds:
            num_bytes, air_s = num_bytes + event.bytes_sent, max(air_s, event.cost.air_s)
            joules.append(joules_of(event))
            tx_bytes.append(event.cost.tx_bytes)
        elif isinstance(event, Thinned) and event.totals.last_round < num_rounds:
            num_bytes += event.totals.bytes_sent
            joules.append(joules_of(event.totals))
            tx_bytes.append(event.totals.tx_bytes)
    costs = ToTarget(num_rounds, num_bytes, air_s, fsum(joules), total_bytes(tx_bytes))
    return (
        costs._replace(air_s_to_target=None, joules_to_target=None) if run.started.clock == "wall" else costs
    )
