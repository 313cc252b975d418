"""More rounds for a finished point: a copy of its run continues, if it then equals a new, longer run."""
# See docs/decisions/studies.md#continued-sweeps

import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from coordinator.results.folder.resume_point import find_resume_point, is_of_round_from
from coordinator.results.folder.run_folder import SUMMARY, find_run_id, store_experiment
from coordinator.results.log.event_log import edit_events, read_events
from coordinator.results.log.events import Ended, Event, MeanEvaluated
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.points.point import Point
from protocol.components.loader import short
from protocol.errors import HearsayError, RunError
from protocol.experiment.checks.changing import is_endless
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.evaluation import next_evaluation
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.horizon import changes_earlier_rounds, has_special_last_round
from protocol.host.storage.run_files import find_checkpoints
from protocol.stored.reading import stored_experiment
from protocol.stored.version import FORMAT, check_format
from protocol.wire.messages.from_device import Report
from protocol.wording import first_few

_RESULTS = ("*.safetensors", "*-verdict.json", "report.*")


def as_stored(point: Point) -> Point:
    """Return a point with the rounds of its stored run if that is shorter, and otherwise the point itself."""
    with suppress(HearsayError):
        rounds = stored_experiment(point.folder).rounds
        if rounds < point.experiment.rounds:
            return replace(point, experiment=point.experiment.model_copy(update={"rounds": rounds}))
    return point


def why_start_again(shorter: Point, summary: Summary) -> str:
    """Say why more rounds for a finished point would not give the results of a new run; empty if they do."""
    experiment = shorter.experiment
    # The possible links, and so the slots, are those of the rounds that the run has.
    graph = "" if is_endless(experiment) else f"graph.kind = {short(experiment.graph.kind)}"
    if setting := changes_earlier_rounds(experiment) or trace_key(experiment) or graph:
        return f"with {setting}, a longer run does not begin like a shorter one"
    if summary.rounds < experiment.rounds:
        return "their runs have ended early"
    if experiment.fault or summary.devices_left or summary.devices_diverged or not summary.is_sound:
        return "their runs had faults or are not valid"
    if experiment.privacy.is_on and has_special_last_round(experiment):
        return "their last round would be repeated, and count twice in epsilon"
    if check_format(shorter.folder) != FORMAT:  # bits may change between releases
        return "an earlier release ran them"
    saved = find_checkpoints(shorter.folder)
    is_saved = all(_common_rounds(experiment) in saved.get(one, ()) for one in range(experiment.devices))
    if not is_saved or experiment.runtime.site_files == "local":
        return "their folders have no checkpoints that a longer run shares"
    custom = first_few(device_parts(experiment))
    return f"checkpoints may lack the state of custom code ({custom})" if custom else ""


def _common_rounds(shorter: Experiment) -> int:
    """Return the most rounds after which the devices of a run have the state of those of a longer one."""
    return shorter.rounds - has_special_last_round(shorter)


def plan_lines(reasons: Sequence[tuple[Point, str]]) -> Iterator[str]:
    """Yield a line for the points that continue, whose reason is empty, and one for each other reason."""
    for reason in sorted({reason for _, reason in reasons}):
        points = [point for point, its_reason in reasons if its_reason == reason]
        where = points[0].folder.parent
        if reason:
            titles = first_few((point.title for point in points), 3, "; ")
            yield f"{where}: points that start again: {len(points)} ({titles}), since {reason}"
        else:
            yield f"{where}: points that continue from their checkpoints: {len(points)}"


def copy_for_extension(point: Point, out: Path) -> None:
    """Copy the shorter run of a point into a new folder, as the longer run after an interruption.

    The copy names the current files of the point, so that it reads none of a project from which it was
    copied. Raises HearsayError or OSError.
    """
    rounds = _common_rounds(stored_experiment(point.folder))
    results = [SUMMARY, *(file.name for kind in _RESULTS for file in point.folder.glob(kind))]
    shutil.copytree(point.folder, out, ignore=lambda *_: results, copy_function=shutil.copyfile)
    store_experiment(out, point.experiment, find_run_id(out))
    edit_events(out, partial(_in_longer_run, point.experiment, rounds - 1))
    start = find_resume_point(out, read_events(out), point.experiment)
    if start.rounds != rounds or start.returned or any(one.anew for one in start.devices.values()):
        raise RunError("a checkpoint cannot be used")


def _in_longer_run(longer: Experiment, last_round: int, event: Event) -> Event | None:
    """Return an event as the longer run has it after this round: without the end and its evaluations."""
    if isinstance(event, Ended) or is_of_round_from(event, last_round + 1):
        return None
    is_due = next_evaluation(longer, last_round) == last_round
    if isinstance(event, MeanEvaluated) and event.round == last_round and not is_due:
        return None
    if isinstance(event, Report) and event.if_continued is not None:
        return event.model_copy(update=dict(event.if_continued, if_continued=None))
    return event
