"""Gives a run more rounds: it becomes the longer run, interrupted after the rounds that it has."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from math import inf
from pathlib import Path

import tomli_w

from coordinator.results.folder.late_reports import add_late_reports
from coordinator.results.folder.resume_point import find_resume_point
from coordinator.results.folder.run_folder import (
    SUMMARY,
    has_finished,
    has_living_devices,
    start_from_hint,
    write_whole,
)
from coordinator.results.folder.superseded import remove_superseded, set_results_aside
from coordinator.results.log.event_log import EventLog, drop_events, is_written, read_events
from coordinator.results.log.events import Ended, Event, Left, Resumed
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import stage_folders
from protocol.experiment.horizon import depends_on_rounds, prevents_extension
from protocol.host.notes import note
from protocol.host.storage.run_files import EXPERIMENT, SWEEP_RECORD
from protocol.stored.reading import is_of_first_release, stored_experiment, stored_settings
from protocol.wire.messages.validation import STALLED


@contextmanager
def more_rounds(path: Path, rounds: int) -> Iterator[None]:
    """Raise the rounds of the run in a folder, for a resume within the context; raises BadInput.

    If the devices do not start, the run keeps its rounds and its results.
    """
    ran = stored_experiment(path)
    _check(path, ran, rounds)
    if setting := depends_on_rounds(ran):
        note(
            f"note: with {setting}, the extended run differs from one that had {rounds} rounds from the start"
        )
    marks = _marks(path)
    try:
        files = (path / EXPERIMENT, path / SUMMARY)
        texts = {file: file.read_text(encoding="utf-8") for file in files if file.exists()}
        _reopen(path, ran.rounds)
    except OSError as error:
        raise BadInput(f"{path}: cannot be written ({error.strerror})") from error
    comments = takewhile(lambda line: line.startswith("#"), texts[path / EXPERIMENT].splitlines(True))
    try:
        write_whole(
            path / EXPERIMENT,
            "".join(comments) + tomli_w.dumps(stored_settings(path).table | {"rounds": rounds}),
        )
        yield
    except HearsayError:
        ends = [mark for mark in marks if _is_end(mark)]
        if not is_written(path) and _marks(path) + ends == marks:
            _restore(path, texts, ends)
        raise


def _reopen(path: Path, num_rounds: int) -> None:
    """Take the end out of a run, and set the results of a finished one aside; raises OSError."""
    kept = set_results_aside(path, num_rounds) if has_finished(path) else None
    # In this order, a run whose coordinator is killed here never passes for the finished longer one.
    (path / SUMMARY).unlink(missing_ok=True)
    try:
        drop_events(path, lambda event: not _is_end(event), reports_from=inf)
    except OSError:
        if kept and (kept / SUMMARY).exists():
            (kept / SUMMARY).replace(path / SUMMARY)  # this needs no space
        raise


def has_enough_rounds(path: Path, rounds: int) -> bool:
    """Return whether its recipe has given a run at least the rounds that the user asks for, and say so.

    Commands that extend a run may count on the default number of rounds, which is lower than a recipe's.
    """
    ran = stored_experiment(path)
    if "rounds" not in ran.recipe_keys or not Experiment().rounds < rounds < ran.rounds:
        return False
    last_round = _last_round(path, ran)
    if rounds <= last_round:
        note(
            f"note: {path}: has {last_round} rounds by its recipe, so none are added; ask for more than that"
        )
    return rounds <= last_round


def note_early_stop(path: Path) -> None:
    """Explain why a request for the planned rounds adds none to a run that validation has stopped."""
    ran = stored_experiment(path)
    last_round = _last_round(path, ran)
    if last_round < ran.rounds and not prevents_extension(ran):
        note(
            f"note: {path}: validation stopped it after {last_round} of these {ran.rounds} rounds, so none "
            f"are added; to train on, ask for any other number above {last_round}"
        )


def _last_round(path: Path, ran: Experiment) -> int:
    """Return the rounds after which validation has stopped a run, or else its planned rounds."""
    if not ran.validation.is_on:
        return ran.rounds
    return max((mark.rounds for mark in _marks(path) if isinstance(mark, Left)), default=ran.rounds)


def _marks(path: Path) -> list[Event]:
    return [
        event for event in read_events(path, reports_from=inf) if isinstance(event, Resumed) or _is_end(event)
    ]


def _is_end(event: Event) -> bool:
    """Return whether an event ends the run, or stops a device because validation no longer improves."""
    return isinstance(event, Ended) or (isinstance(event, Left) and event.reason.startswith(STALLED))


def _restore(path: Path, texts: dict[Path, str], ends: list[Event]) -> None:
    for file, text in texts.items():
        write_whole(file, text)
    # The log of an unfinished run may have lost rounds that are done again.
    if ends and isinstance(ends[-1], Ended) and ends[-1].how == "finished":
        with EventLog.create(path, stored_experiment(path).log) as log:
            for event in [*(end for end in ends if isinstance(end, Left)), ends[-1]]:
                log.append(event)
        remove_superseded(path)


def _check(path: Path, ran: Experiment, rounds: int) -> None:
    """Raise BadInput unless the run can get so many rounds in total."""
    if ran.is_evaluation:
        raise BadInput(f"{path}: has an evaluation, which cannot get rounds; train in a new folder")
    if rounds < ran.rounds and rounds <= _last_round(path, ran):
        raise BadInput(
            f"{path}: has a run of {ran.rounds} rounds, not {rounds}; ask for {ran.rounds} or more, "
            "or name a new folder"
        )
    if has_living_devices(path):
        raise BadInput(
            f"{path}: its devices are still running; stop them with hearsay stop before adding rounds"
        )
    add_late_reports(path)
    if reason := _why_not(path.resolve(), ran):
        raise BadInput(f"{path}: cannot be extended, since {reason}; {start_from_hint(path)}")


def _why_not(path: Path, ran: Experiment) -> str:
    if setting := prevents_extension(ran):
        return f"with {setting} each round depends on the total number of rounds"
    if (path.parent.parent / SWEEP_RECORD).is_file():
        return "its sweep compares it with other runs"
    for name, stage in stage_folders(path.parent).items():
        later = stored_experiment(stage)
        if path.name in (Path(later.model.start_from).name, Path(later.task.teacher).name):
            return f"stage {name} starts from its parameters"
    last_round = _last_round(path, ran)
    events = read_events(path, reports_from=last_round - 1)
    if last_round < ran.rounds:  # no run continues from a round after which all its devices have left
        events = [event for event in events if not _is_end(event)]
    if is_of_first_release(path) or (
        has_finished(path) and find_resume_point(path, events, ran).rounds < last_round
    ):
        return "it has no checkpoint of its last round"
    return ""
