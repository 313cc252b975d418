"""Translates the paths of the coordinator's container into those that the user has on the host."""

import os
import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import TextIO

import tomli_w

from coordinator.results.folder.run_folder import write_whole
from protocol.experiment.files.paths import FILE_KEYS, PRETRAINED_KEYS
from protocol.host.storage.run_files import EXPERIMENT

HOST_RUNS = "HEARSAY_HOST_RUNS"
HOST_FOLDER = "HEARSAY_HOST_FOLDER"
"""These two variables name the folders of the runs and of the experiment on the host."""
HOST_DATA = "HEARSAY_HOST_DATA"
"""The variable that names the host's folder of data sets, in the cluster of a checkout."""
HOST_MOUNTS = "HEARSAY_HOST_MOUNTS"
"""The environment variable that maps each mount's path in the containers to that on the host, as JSON."""
RUNS = "/runs"
EXPERIMENTS = "/experiments"
DATA = "/data"
RECENT_CHARACTERS = 4096
_MOUNTED = re.compile(rf"(?<![\w./~-])({RUNS}|{EXPERIMENTS}|{DATA})(?![\w-]|\.\w)")
_COMPOSE_FOLDER = "/compose" * 64
"""Stands for the folder of the Compose file, whose path is unknown; deep enough for any `..`."""


@dataclass(frozen=True)
class HostPaths:
    """The two mounted folders on the host, each absolute or relative to the Compose file."""

    runs: str
    experiments: str
    mounts: Mapping[str, str] = field(default_factory=dict)
    """The host's absolute path for each further mount that has another one in the containers."""
    data: str = DATA
    """The host's folder of data sets, for messages."""

    def in_text(self, text: str) -> str:
        """Return a text with the host's path in place of each path of the container."""
        folders = {RUNS: self.runs, EXPERIMENTS: self.experiments, DATA: self.data}
        return _MOUNTED.sub(lambda found: os.path.normpath(folders[found[1]]), text)

    def store_for_host(self, run_dir: Path) -> None:
        """Make the paths in the experiment of a run relative to its folder, for commands on the host.

        Raises OSError or RunError.
        """

        def translate(path: str) -> str:
            if in_mount := self._in_mount(path):
                return in_mount
            on_host = self._on_host(PurePosixPath(path))
            return os.path.relpath(on_host, self._on_host(run_dir)) if on_host else path

        if self._knows(run_dir):
            _change_paths(run_dir / EXPERIMENT, translate)

    def store_for_containers(self, run_dir: Path, files: Iterable[Path] = ()) -> None:
        """Undo `store_for_host`, before a run is resumed; raises OSError or RunError.

        files: those of the experiment in the containers, which can see a mount under several paths.
        """
        in_mounts = {self._in_mount(str(file)): str(file) for file in files}

        def translate(path: str) -> str:
            if path in in_mounts:
                return in_mounts[path]
            if not path.startswith(".."):  # a copy in the run folder, or a model of the hub
                return path
            on_host = PurePosixPath(os.path.normpath(f"{self._on_host(run_dir)}/{path}"))
            for mounted, folder in self._folders().items():
                if on_host.is_relative_to(folder):
                    return str(mounted / on_host.relative_to(folder))
            return path

        if self._knows(run_dir):
            _change_paths(run_dir / EXPERIMENT, translate)

    def _in_mount(self, path: str) -> str:
        """Return the host's name for a path in one of `mounts`; empty for any other path."""
        for mounted, folder in self.mounts.items():
            if PurePosixPath(path).is_relative_to(mounted):
                return str(folder / PurePosixPath(path).relative_to(mounted))
        return ""

    def _knows(self, run_dir: Path) -> bool:
        """Say whether the way from a run folder to the experiment's folder is known."""
        is_beside = PurePosixPath(self._folders()[RUNS]).is_relative_to(_COMPOSE_FOLDER)
        return is_beside and run_dir.is_relative_to(RUNS)

    def _folders(self) -> dict[str, str]:
        named = {RUNS: self.runs, EXPERIMENTS: self.experiments}
        return {mounted: os.path.normpath(Path(_COMPOSE_FOLDER, name)) for mounted, name in named.items()}

    def _on_host(self, path: PurePosixPath | Path) -> str:
        """Return a path as the host has it; empty if it is not mounted."""
        for mounted, folder in self._folders().items():
            if path.is_relative_to(mounted):
                return str(folder / path.relative_to(mounted))
        return ""


class TranslatedStream:
    """A text stream that writes the host's paths, in results as well as in errors."""

    def __init__(self, stream: TextIO, paths: HostPaths) -> None:
        self._stream = stream
        self._paths = paths
        self.recent = ""
        """The end of what was written."""

    def write(self, text: str) -> int:
        """Write a text with the host's paths."""
        self.recent = (self.recent + text)[-RECENT_CHARACTERS:]
        self._stream.write(self._paths.in_text(text))
        return len(text)

    def __getattr__(self, name: str) -> object:
        return getattr(self._stream, name)


def _change_paths(file: Path, translate: Callable[[str], str]) -> None:
    """Translate the settings that name files in a stored experiment, and keep its leading comments."""
    text = file.read_text(encoding="utf-8")
    settings = tomllib.loads(text)
    for key in (*FILE_KEYS, *PRETRAINED_KEYS):
        *sections, name = key.split(".")
        table = settings
        for section in sections:
            table = table.get(section, {})
        if table.get(name):
            table[name] = translate(table[name])
    if settings != tomllib.loads(text):
        comments = re.match(r"(#.*\n)*", text)
        write_whole(file, (comments[0] if comments else "") + tomli_w.dumps(settings))
