"""How a study began, as far as the files of the releases before 0.12 show it. They wrote no such record."""

import json
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from protocol.host.storage.files import read_stored
from protocol.stored.formats.settings import RELEASE, Object, Release, parse_release, release_of, stamp_of

BEGUN_BY = ".begun-by"
TUNED_ON = ".tuned-on"
_RUNS = ("", "*/", "points/*/", "tuning/*/", "tuning/points/*/")
"""Where a run, its stages and the runs of a study are."""


def begun_by(folder: Path, newest: Release) -> Release:
    """Return the oldest Hearsay release that wrote to a folder, at most `newest`; raises BadInput."""
    remedy = f"expected a release, such as {RELEASE}"
    if recorded := read_stored(folder / BEGUN_BY, lambda text: parse_release(text.decode()), remedy):
        return recorded
    # A file without a stamp is the user's.
    return min([newest, *(release_of(table, stamp) for table, stamp in _runs(folder, _RUNS) if stamp)])


def tuned_on(study: Path) -> str | None:
    """Return the criterion by which a study was tuned, and None if nothing shows one; raises BadInput."""
    if recorded := read_stored(study / "tuning" / TUNED_ON, bytes.decode, "delete it, and pass --tune-on"):
        return recorded
    # Before release 0.11, only the record of a sweep names the criterion, whose default was the test set.
    with suppress(OSError, ValueError, KeyError, TypeError, AttributeError):  # its reader reports any damage
        return str(json.loads((study / "sweep.json").read_bytes())["tuning"].get("on", "test"))
    fractions = [table.get("data", {}).get("holdout") for table, _ in _runs(study, _RUNS[-2:])]
    return "test" if fractions and not any(fractions) else None


def _runs(folder: Path, places: tuple[str, ...]) -> Iterator[tuple[Object, Release | None]]:
    """Yield each stored run's settings and the release that wrote them. Unreadable files are skipped."""
    for file in (file for place in places for file in folder.glob(f"{place}experiment.toml")):
        with suppress(OSError, ValueError, RecursionError):
            text = file.read_text(encoding="utf-8")
            yield tomllib.loads(text), stamp_of(text)
