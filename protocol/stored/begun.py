"""How a folder began. A command that is repeated there keeps the defaults and the way of tuning of then."""

from dataclasses import replace
from os.path import isdir, isfile
from pathlib import Path
from typing import Literal, TypeAlias

from pydantic import BaseModel, ValidationError

from protocol.errors import BadInput
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.toml_text import Document, TomlSource
from protocol.host.notes import note
from protocol.host.storage.files import atomic_file, read_stored
from protocol.host.storage.run_files import TUNING
from protocol.stored.formats import studies
from protocol.stored.formats.settings import RELEASE, Release
from protocol.stored.version import FORMAT, check_format

STUDY = ".study.json"
"""The record of a study. It is hidden, so that `STUDY/*` still names only runs."""

TuneOn: TypeAlias = Literal["test", "holdout", "validation"]
"""What compares candidates: the final score on the test set or on held-out rows, or the validation loss."""


class Study(BaseModel, frozen=True):
    """The Hearsay release and the tuning criterion with which a study (a folder of related runs) began.

    They stay in effect even if all runs of the study are replaced.
    """

    begun_by: Release = RELEASE
    tuned_on: TuneOn | None = None


def as_begun(file: TomlSource, out: Path | None, known: Release | None = None) -> Document:
    """Read an experiment file with the defaults of the release that first used `out`; raises BadInput.

    Callers with many files can pass that release as `known`, which saves looking it up.
    """
    document = read_experiment(file)
    if out is None or document.begun_by or (release := known or read_study(out).begun_by) == RELEASE:
        return document
    note(f"note: {out}: keeps the defaults of Hearsay {release}, which began it; a new folder gets today's")
    return replace(document, begun_by=release)


def read_study(folder: Path | None) -> Study:
    """Return a folder's original release and tuning criterion, or defaults if it is new; raises BadInput."""
    if folder is None or not isdir(folder := _home(folder)):  # noqa: PTH112  # is_dir raises for long names
        return Study()
    if recorded := read_stored(folder / STUDY, Study.model_validate_json, "restore it, or delete it"):
        return recorded
    stated = check_format(folder) or FORMAT
    release = studies.begun_by(folder, RELEASE if stated == FORMAT else Release(0, stated))
    try:
        return Study.model_validate({"begun_by": release, "tuned_on": studies.tuned_on(folder)})
    except ValidationError as error:
        raise BadInput(
            f"{folder / TUNING / studies.TUNED_ON}: is damaged; delete it, and pass --tune-on"
        ) from error


def record_study(folder: Path, tuned_on: TuneOn | None = None) -> None:
    """Save a study's original release and its tuning criterion, unless already saved; raises BadInput."""
    file, before = _home(folder) / STUDY, read_study(folder)
    if file.exists() and tuned_on in (None, before.tuned_on):
        return
    study = Study(begun_by=before.begun_by, tuned_on=tuned_on or before.tuned_on)
    try:
        with atomic_file(file, flushed=True) as draft:
            draft.write_text(study.model_dump_json() + "\n", encoding="utf-8")
    except OSError as error:
        raise BadInput(f"{folder}: cannot be written ({error.strerror})") from error


def _home(folder: Path) -> Path:
    """Return the folder that holds the study's record, which for a tuning folder is the parent study."""
    return folder.parent if folder.name == TUNING and isfile(folder.parent / STUDY) else folder  # noqa: PTH113
