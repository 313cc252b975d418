"""What the coordinator can send a site of the earlier runs that an experiment names."""

from contextlib import suppress
from pathlib import Path

from coordinator.results.folder.run_folder import find_run_id, has_run
from protocol.data.stored import read_schema
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.host.notes import note
from protocol.stored.earlier_run import start_files
from protocol.stored.reading import stored_experiment
from protocol.wire.file_transfer import StartFiles, TeacherFiles


def offer_start(experiment: Experiment, device: int) -> tuple[StartFiles, list[Path]]:
    """Return the offer of `model.start_from`, and its files."""
    place, files = experiment.model.start_from, {}
    with suppress(BadInput):  # the device then looks in its earlier site folders
        files = start_files(place, device, tell=_warn) if place else {}
    return StartFiles(run_id=_run_id(place), weights=tuple(files.values())), list(files)


def offer_teacher(experiment: Experiment, device: int) -> tuple[TeacherFiles, list[Path]]:
    """Return the offer of `task.teacher`, and the files with its parameters."""
    place = experiment.task.teacher if experiment.task.kind == "distillation" else ""
    with suppress(BadInput):
        if place:
            file, *_ = files = start_files(place, device, "task.teacher", _warn)
            stored, schema = stored_experiment(file.parent), read_schema(file.parent)
            offer = TeacherFiles(
                run_id=_run_id(place), experiment=stored, encoding=schema, weights=tuple(files.values())
            )
            return offer, list(files)
    return TeacherFiles(run_id=_run_id(place)), []


def _warn(line: str) -> None:
    note(f"warning: {line}")


def _run_id(place: str) -> str:
    with suppress(HearsayError):
        if place and has_run(earlier := last_stage(Path(place))):
            return find_run_id(earlier)
    return ""
