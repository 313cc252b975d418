"""Gives a run more rounds: it becomes the longer run, interrupted after the rounds that it has."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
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
from coordinator.results.log.event_log import EventLog, drop_events, is_written, read_events
from coordinator.results.log.events import Ended, Resumed
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import stage_folders
from protocol.experiment.horizon import depends_on_rounds
from protocol.host.storage.run_files import EXPERIMENT, SWEEP_RECORD
from protocol.stored.reading import run_format, stored_experiment, stored_settings


@contextmanager
def more_rounds(path: Path, rounds: int) -> Iterator[None]:
    """Raise the rounds of the run in a folder, for a resume within the context; raises BadInput.

    If the devices do not start, the run keeps its rounds and its results.
    """
    _check(path, stored_experiment(path), rounds)
    marks = _marks(path)
    try:
        files = (path / EXPERIMENT, path / SUMMARY)
        texts = {file: file.read_text(encoding="utf-8") for file in files if file.exists()}
        # In this order, a run whose coordinator is killed here never passes for the finished longer one.
        (path / SUMMARY).unlink(missing_ok=True)
        drop_events(path, lambda event: not isinstance(event, Ended))
    except OSError as error:
        raise BadInput(f"{path}: cannot be written ({error.strerror})") from error
    comments = takewhile(lambda line: line.startswith("#"), texts[path / EXPERIMENT].splitlines(True))
    try:
        write_whole(
            path / EXPERIMENT, "".join(comments) + tomli_w.dumps(stored_settings(path) | {"rounds": rounds})
        )
        yield
    except HearsayError:
        ends = [mark for mark in marks if isinstance(mark, Ended)]
        if not is_written(path) and _marks(path) + ends == marks:
            _restore(path, texts, ends)
        raise


def _marks(path: Path) -> list[Resumed | Ended]:
    return [event for event in read_events(path) if isinstance(event, Resumed | Ended)]


def _restore(path: Path, texts: dict[Path, str], ends: list[Ended]) -> None:
    for file, text in texts.items():
        write_whole(file, text)
    if ends and ends[-1].how == "finished":  # any other log may have lost rounds that are done again
        with EventLog.create(path, stored_experiment(path).log) as log:
            log.append(ends[-1])


def _check(path: Path, ran: Experiment, rounds: int) -> None:
    """Raise BadInput unless the run can end as if it had had so many rounds from the start."""
    if ran.is_evaluation:
        raise BadInput(f"{path}: has an evaluation, which cannot get rounds; train in a new folder")
    if rounds < ran.rounds:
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
    if setting := depends_on_rounds(ran):
        return f"with {setting} each round depends on the total number of rounds"
    if (path.parent.parent / SWEEP_RECORD).is_file():
        return "its sweep compares it with other runs"
    for name, stage in stage_folders(path.parent).items():
        later = stored_experiment(stage)
        if path.name in (Path(later.model.start_from).name, Path(later.task.teacher).name):
            return f"stage {name} starts from its parameters"
    if run_format(path) == 1 or (
        has_finished(path) and find_resume_point(path, read_events(path), ran).rounds < ran.rounds
    ):
        return "it has no checkpoint of its last round"
    return ""
