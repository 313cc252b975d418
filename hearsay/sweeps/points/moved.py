"""Recognises the files of a finished point after a move: with their project, or to another installation.

A file has moved with a point if the relative path between the two is the same as before. All other paths
count as settings: the code of another project may read further files, which have no hash.
"""
# See docs/decisions/studies.md#continued-sweeps

import re
from dataclasses import dataclass
from os.path import normpath, relpath
from pathlib import Path

from coordinator.launch.same_data import may_change
from coordinator.launch.scripts.user_script import UserScript, read_record
from coordinator.results.summary.summary import Summary
from protocol.data.stored import DATA
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, custom_components
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.toml_file import files_of_devices, with_values
from protocol.host import bundled

_ABSOLUTE_PATH = re.compile(r"(?<![^= ])/.*[^/]")
"""It begins a text, or follows a name, as in `--data=/lab/rows.csv`."""


@dataclass(frozen=True)
class Move:
    """The folder in which a point was finished, and the one in which it is now; they may be the same."""

    old: Path
    new: Path

    @classmethod
    def of(cls, summary: Summary, run_dir: Path) -> "Move":
        """Return the move of the run that has this summary and is in run_dir now."""
        return cls(Path(summary.run_dir), run_dir.resolve())

    def apply(self, text: str) -> str:
        """Return a text with the place that its absolute path has if that has moved with the point."""
        return _ABSOLUTE_PATH.sub(lambda path: normpath(self.new / relpath(path[0], self.old)), text)

    def is_same(self, was: object, now: object) -> bool:
        """Say whether two values are equal, apart from paths that have moved."""
        if isinstance(was, tuple) and isinstance(now, tuple):
            return len(was) == len(now) and all(map(self.is_same, was, now))
        if isinstance(was, str) and isinstance(now, str):
            return now in (was, self.apply(was)) or _is_same_bundled_file(was, Path(now))
        return was == now


def with_current_paths(stored: Experiment, wanted: Experiment, move: Move) -> Experiment:
    """Return the experiment of a point with the current paths of the files that have moved.

    The caller must still compare the code, and the hashes of data and other inputs.
    """
    if may_change(stored) and not (move.new / DATA).exists():
        return stored
    for name in by_section(custom_components(wanted)):
        section = getattr(stored, name)
        options = getattr(wanted, name).options
        if move.is_same(tuple(sorted(section.options)), tuple(sorted(options))):
            stored = stored.model_copy(update={name: section.model_copy(update={"options": options})})
    paths = {key: str(value_of(wanted, key)) for key in ("folder", *files_of_devices(wanted))}
    return with_values(
        stored, {key: path for key, path in paths.items() if move.is_same(value_of(stored, key), path)}
    )


def has_same_command(script: UserScript, move: Move) -> bool:
    """Say whether a point was started by this command, with the same code and configuration."""
    was = read_record(move.new)
    now = script.record()
    return was is not None and move.is_same(
        (was.command, *was.sources.items()), (now.command, *now.sources.items())
    )


def _is_same_bundled_file(was: str, now: Path) -> bool:
    is_bundled = now.is_relative_to(bundled.EXPERIMENTS)
    return is_bundled and was.endswith(f"/{now.relative_to(bundled.EXPERIMENTS.parent)}")
