"""The release that began a folder, whose defaults apply when a command is repeated there."""

from os.path import isdir
from pathlib import Path

from protocol.errors import BadInput
from protocol.experiment.files.finding import read_experiment
from protocol.experiment.files.toml_text import TomlSource, TomlText, text_of
from protocol.host.notes import note
from protocol.host.storage.files import atomic_file, read_stored
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.formats.settings import RELEASE, Release, parse_release, stamp_of
from protocol.stored.reading import StoredSettings
from protocol.stored.version import FORMAT, check_format

BEGUN_BY = ".begun-by"
"""File with the release that began a study. It is hidden, so that `STUDY/*` still names only runs."""
_RUNS = ("", "*/", "points/*/", "tuning/*/", "tuning/points/*/")
"""Where a run, its stages and the runs of a study are."""


def as_begun(file: TomlSource, out: Path | None, known: Release | None = None) -> TomlSource:
    """Return an experiment file with the defaults of the release that began a folder; raises BadInput.

    known: the result of `begun_by`, for callers with many files.
    """
    is_decided = isinstance(file, TomlText) and file.release is not None
    if out is None or is_decided or (release := known or begun_by(out)) == RELEASE:
        return file
    read_experiment(file)  # explains a path that names no experiment
    note(f"note: {out}: keeps the defaults of Hearsay {release}, which began it; a new folder gets today's")
    return TomlText(text_of(file), file.parent, str(file), release)


def begun_by(folder: Path) -> Release:
    """Return the release that began a run or a study, and today's for a new folder; raises BadInput."""
    if not isdir(folder):  # noqa: PTH112  # Path.is_dir raises for long names
        return RELEASE
    remedy = f"expected a release, such as {RELEASE}"
    if recorded := read_stored(folder / BEGUN_BY, lambda text: parse_release(text.decode()), remedy):
        return recorded
    stated = check_format(folder) or FORMAT
    files = (file for runs in _RUNS for file in folder.glob(f"{runs}{EXPERIMENT}"))
    return min([RELEASE if stated == FORMAT else Release(0, stated), *map(_written_by, files)])


def remember_release(study: Path, release: Release) -> None:
    """Record an earlier release in the folder of a study, whose runs may all be replaced; raises BadInput."""
    if release < RELEASE and not (study / BEGUN_BY).exists():
        try:
            study.mkdir(exist_ok=True)
            with atomic_file(study / BEGUN_BY, flushed=True) as draft:
                draft.write_text(f"{release}\n", encoding="utf-8")
        except OSError as error:
            raise BadInput(f"{study}: cannot be written ({error.strerror})") from error


def _written_by(file: Path) -> Release:
    """Return the release that stored a run's settings; today's for a user's file or a damaged one."""
    try:
        text = file.read_text(encoding="utf-8")
        return RELEASE if stamp_of(text) in (None, RELEASE) else StoredSettings.parse(text).release
    except OSError, ValueError, RecursionError:
        return RELEASE
