"""More rounds for a finished point: a copy of its run continues, if it then equals a new, longer run."""
# See docs/decisions/0400-a-study-goes-on.md

import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from coordinator.results.folder.resume_point import find_resume_point
from coordinator.results.folder.run_folder import find_run_id, store_experiment
from coordinator.results.log.event_log import edit_events, read_events
from coordinator.results.log.events import Ended, Event, MeanEvaluated
from coordinator.results.log.parts import EVENTS, PARTS
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.points.custom_code import find_unsaved_state, reads_rounds
from hearsay.sweeps.points.point import Point
from protocol.components.loader import short
from protocol.data.stored import DATA
from protocol.errors import HearsayError, RunError
from protocol.experiment.checks.changing import is_endless
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.evaluation import is_evaluated_throughout, next_evaluation
from protocol.experiment.experiment import Experiment
from protocol.experiment.horizon import depends_on_rounds
from protocol.host.storage.run_files import CHECKPOINTS, find_checkpoints
from protocol.stored.reading import run_format, stored_experiment
from protocol.stored.version import FORMAT_FILE
from protocol.wire.messages.from_device import Report

FIRST_FORMAT = 8
"""Runs of earlier formats may have other bits than new ones."""
MAX_LISTED = 3
"""Points that a line names."""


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
    if setting := depends_on_rounds(experiment) or _changes_with_end(experiment):
        return f"with {setting}, a longer run does not begin like a shorter one"
    if experiment.fault or summary.devices_left or summary.devices_diverged or not summary.is_sound:
        return "their runs had faults or are not valid"
    if run_format(shorter.folder) < FIRST_FORMAT:
        return "a release before 0.8 ran them"
    saved = find_checkpoints(shorter.folder)
    is_saved = all(experiment.rounds in saved.get(device, ()) for device in range(experiment.devices))
    if not is_saved or experiment.runtime.site_files == "local":
        return "their folders have no checkpoints of the last round"
    if variable := find_unsaved_state(experiment):
        return f"checkpoints lack {variable}; keep such state in the state_dict of a component"
    return ""


def _changes_with_end(experiment: Experiment) -> str:
    """Return a setting with which a run can get more rounds, but not the numbers of a longer run."""
    settings = {
        "a final average": experiment.has_final_average,  # it stays charged
        "aggregation.overlap_steps": experiment.overlap_steps > 0,  # the last round overlaps nothing
        # The possible links, and so the slots, are those of the rounds that the run has.
        "a trace": bool(trace_key(experiment)),
        f"graph.kind = {short(experiment.graph.kind)}": not is_endless(experiment),
        "code that reads the number of rounds": reads_rounds(experiment),
    }
    return next((setting for setting, is_so in settings.items() if is_so), "")


def plan_lines(reasons: Sequence[tuple[Point, str]]) -> Iterator[str]:
    """Yield a line for the points that continue, whose reason is empty, and one for each other reason."""
    for reason in sorted({reason for _, reason in reasons}):
        points = [point for point, its_reason in reasons if its_reason == reason]
        where = points[0].folder.parent
        if reason:
            titles = [point.title for point in points[:MAX_LISTED]] + ["..."] * (len(points) > MAX_LISTED)
            yield f"{where}: points that start again: {len(points)} ({'; '.join(titles)}), since {reason}"
        else:
            yield f"{where}: points that continue from their last round: {len(points)}"


def copy_for_extension(point: Point, out: Path) -> None:
    """Copy the shorter run of a point into a new folder, as the longer run after an interruption.

    The copy names the current files of the point, so that it reads none of a project from which it was
    copied. Raises HearsayError or OSError.
    """
    rounds = stored_experiment(point.folder).rounds
    out.mkdir()
    for name in (FORMAT_FILE, DATA, EVENTS, PARTS, CHECKPOINTS):
        if (source := point.folder / name).is_dir():
            shutil.copytree(source, out / name, copy_function=shutil.copyfile)
        elif source.exists():
            shutil.copyfile(source, out / name)
    store_experiment(out, point.experiment, find_run_id(out))
    edit_events(out, partial(_in_longer_run, point.experiment, rounds - 1))
    start = find_resume_point(out, read_events(out), point.experiment)
    if start.rounds != rounds or start.returned or any(one.anew for one in start.devices.values()):
        raise RunError("a checkpoint of the last round cannot be used")


def _in_longer_run(longer: Experiment, last_round: int, event: Event) -> Event | None:
    """Return an event as the longer run has it: without the end, and without evaluations of the end."""
    is_due = next_evaluation(longer, last_round) == last_round
    match event:
        case Ended():
            return None
        case MeanEvaluated() if event.round == last_round and not is_due:
            return None
        case Report() if event.round == last_round:
            if not (is_due and is_evaluated_throughout(longer, event.device)):
                return event.model_copy(update={"metrics": {}, "classes": None})
    return event
