"""Finds the runs in a folder, and the settings in which they differ."""

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path

from coordinator.results.folder.run_folder import COMPARE, SUMMARY
from coordinator.results.log.parts import EVENTS, PARTS
from hearsay.dashboard.run_files import (
    Status,
    as_text,
    changed_ns,
    check_inside,
    read_experiment,
    read_status,
    read_stored_summary,
)
from hearsay.dashboard.settings import OMITTED, setting_text, without_credentials, without_folders
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import find_inactive, flat
from protocol.host.storage.run_files import EXPERIMENT, SWEEP_RECORD
from protocol.stored.formats.settings import Object

MAX_DEPTH = 5
"""Levels of folders that are searched, as in runs/SWEEP/points/POINT."""
_UNFINISHED_POINT = re.compile(r"\.[0-9a-f]{4}\.partial$")
"""End of the name that the folder of a sweep's point has until its run is over."""


@dataclass(frozen=True)
class _Entry:
    changed_ns: tuple[int, ...]
    """Of experiment, summary and log."""
    status: Status
    facts: Object
    settings: dict[str, str]
    """Settings that differ from their defaults."""
    is_inactive: Callable[[str], object] = lambda _: False

    def shown(self, key: str) -> str | None:
        """Return the value of a setting, or None if it has no effect on the run."""
        return None if self.is_inactive(key) else self.settings.get(key, _usual()[key])


class Catalogue:
    """The runs in a folder, by their paths in it. Symbolic links to folders are not followed."""

    def __init__(self, root: Path, *, live_since_ns: int | None = None) -> None:
        self.root = Path(os.path.realpath(root))
        self._live_since_ns = live_since_ns
        """With `--live`, when the server started, in Unix nanoseconds. Its run is created after that."""
        self.folders: dict[str, Path] = {}
        """Id -> folder at the last search: the newest run first, and each before its repetitions."""
        self.sweeps: dict[str, Path] = {}
        """The same for the sweeps that these runs belong to."""
        self._sweep_of: dict[str, str] = {}
        self._entries: dict[Path, _Entry] = {}

    def search(self) -> None:
        """Look for runs again."""
        self.folders, self.sweeps, self._sweep_of = {}, {}, {}
        for folder in sorted(_find_runs(self.root, MAX_DEPTH), key=_order):
            path = folder.relative_to(self.root)
            id_ = _UNFINISHED_POINT.sub("", as_text(path.as_posix()))
            self.folders.setdefault(id_, folder)
            if len(path.parts) > 1 and (folder.parents[1] / SWEEP_RECORD).is_file():
                self._sweep_of[id_] = as_text(path.parents[1].as_posix())
                self.sweeps[self._sweep_of[id_]] = folder.parents[1]

    def require_runs(self, shown: Path) -> None:
        """Search, and raise BadInput if there is no run; shown: the folder as the user named it."""
        self.search()
        if not self.folders:
            what = "has no run" if self.root.is_dir() else "no such folder"
            raise BadInput(f"{shown}: {what}; name a run, a sweep or a folder of runs, as in runs/NAME")

    def index(self) -> Object:
        """Return the list of the runs that the last search found."""
        self._entries = {folder: self._entry(folder) for folder in self.folders.values()}
        usual, read = _usual(), [entry.settings for entry in self._entries.values() if entry.facts]
        unusual = {key for settings in read for key in settings}
        differing = [
            key for key in usual if key in unusual and len({one.get(key, usual[key]) for one in read}) > 1
        ]
        unknown = dict.fromkeys(("rounds", "valid", "score")) | {"name": "", "score_name": ""}
        name = as_text(self.root.name)
        runs = [
            {"id": id_, "label": name if id_ == "." else id_, "status": entry.status}
            | {"sweep": self._sweep_of.get(id_)}
            | {"is_earlier": id_ != "." and entry.changed_ns[0] < (self._live_since_ns or 0)}
            | unknown
            | entry.facts
            | {"settings": {key: entry.shown(key) for key in differing}}
            for id_, entry in zip(self.folders, self._entries.values(), strict=True)
        ]
        sweeps = [{"id": id_, "label": name if id_ == "." else id_} for id_ in self.sweeps]
        return {"folder": name, "runs": runs, "differing": differing, "sweeps": sweeps}

    def _entry(self, folder: Path) -> _Entry:
        changed, known = changed_ns(folder, EXPERIMENT, SUMMARY, EVENTS), self._entries.get(folder)
        if known and known.changed_ns == changed and known.status not in ("starting", "running"):
            return known
        try:
            check_inside(folder, self.root)
            status = read_status(folder)
            if known and known.facts and known.changed_ns[:2] == changed[:2]:
                return replace(known, changed_ns=changed, status=status)
            experiment, summary = read_experiment(folder), read_stored_summary(folder)
        except BadInput, OSError:  # its page tells why
            return _Entry(changed, "failed", {}, {})
        score, mean = summary.get("score"), summary.get("score_mean")
        name = str(score.get("name")) if isinstance(score, dict) else "accuracy" * bool(summary)
        if summary.get("mean_model_score") is not None:  # as in `hearsay table`
            name, mean = f"{name}, averaged model", summary["mean_model_score"]
        reach = summary.get("reach")
        facts = {
            "learned_apart": isinstance(reach, dict) and bool(reach.get("warnings")),
            "name": experiment.name,
            "rounds": summary.get("rounds"),
            "valid": summary.get("valid"),
            "score_name": name,
            "score": mean if isinstance(mean, int | float) else None,
        }
        unusual = {key: text for key, text in _settings(experiment).items() if text != _usual()[key]}
        return _Entry(changed, status, facts, unusual, cache(partial(find_inactive, flat(experiment))))


def _find_runs(folder: Path, depth: int) -> Iterator[Path]:
    try:
        with os.scandir(folder) as found:
            is_folder = {entry.name: entry.is_dir(follow_symlinks=False) for entry in found}
    except OSError:
        return
    below = [name for name in is_folder if is_folder[name] and not name.startswith(".")]
    if EXPERIMENT in is_folder and (EVENTS in is_folder or PARTS in is_folder):
        yield folder
        below, depth = [COMPARE] if COMPARE in below else [], 2
    for name in below if depth else ():
        yield from _find_runs(folder / name, depth - 1)


def _order(folder: Path) -> tuple[int, Path]:
    first = folder.parents[1] if folder.parent.name == COMPARE else folder
    return -changed_ns(first, EXPERIMENT)[0], folder


def _settings(experiment: Experiment) -> dict[str, str]:
    """Return all settings as text, except those that change no result."""
    return {
        key: setting_text(without_credentials(key, without_folders(key, value)))
        for key, value in flat(experiment).items()
        if key not in OMITTED
    }


@cache
def _usual() -> dict[str, str]:
    return _settings(Experiment())
