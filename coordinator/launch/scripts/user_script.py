"""The command that starts a user's script, and the record by which a sweep recognises it.

The record is only ever compared: no command is executed from a run folder.
"""

import hashlib
import shlex
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from os.path import isfile
from pathlib import Path

from pydantic import BaseModel, ValidationError

from coordinator.results.folder.run_folder import write_whole
from protocol.components.imports import imported_files
from protocol.errors import BadInput
from protocol.experiment.checks.script import FOR_SCRIPT
from protocol.experiment.experiment import Experiment

RECORD = "command.json"
OUTPUTS = "outputs"
"""In the run folder: a folder for the files of each copy."""
SOURCES = (".py", ".sh", ".toml", ".yaml", ".yml", ".json", ".ini", ".cfg", ".gin")
"""Suffixes of arguments that are code or configuration. Other files are data, or outputs of the script."""
EXAMPLE = "-- python train.py"


class Record(BaseModel):
    """What a run folder keeps of its command."""

    command: tuple[str, ...]
    sources: dict[str, str]
    """SHA-256 of the script, of the user's modules that it imports, and of configuration files."""


@dataclass(frozen=True)
class UserScript:
    """A program with its arguments, and the folder in which it runs."""

    words: tuple[str, ...]
    folder: Path

    @classmethod
    def of(cls, words: Sequence[object], *, is_local: bool = True) -> "UserScript":
        """Return a command that runs in the working folder; raises BadInput if it cannot be started.

        is_local: whether it runs on this host, and not in a container.
        """
        if isinstance(words, str):
            raise BadInput(f"command = {words!r}: expected a list of words, as in ['python', 'train.py']")
        texts = [str(word) for word in words]  # paths and numbers, from Python
        if not texts or not texts[0]:
            raise BadInput(f"no command: name the one that starts a device, as in {EXAMPLE}")
        program = texts[0]
        if is_local and shutil.which(program) is None:
            if program.endswith(".py") and " " not in program:
                raise BadInput(f"{program}: is not a program; write python {shlex.join(texts)}")
            if " " in program:
                raise BadInput(f"{program!r}: no such program; pass each word as an argument of its own")
            raise BadInput(f"{program}: no such program; name one on the PATH, as in {EXAMPLE}")
        if Path(program).name in ("torchrun", "deepspeed", "mpirun", "srun"):
            raise BadInput(f"{program}: starts several processes, and each device is one; use {EXAMPLE}")
        return cls(tuple(texts), Path.cwd())

    def record(self) -> Record:
        """Return the command with the hashes of its files as they are now."""
        hashes = {}
        for name, file in self.sources():
            with suppress(OSError), file.open("rb") as opened:
                hashes[_printable(name)] = hashlib.file_digest(opened, "sha256").hexdigest()
        return Record(command=tuple(map(_printable, self.words)), sources=hashes)

    def difference(self, run_dir: Path) -> str:
        """Say how this command differs from the one that has run in a folder; empty if it does not."""
        if (before := read_record(run_dir)) is None:
            return ""
        now = self.record()
        if now.command != before.command:
            return f"the command has changed; this run had -- {shlex.join(before.command)}"
        changed = [name for name, digest in now.sources.items() if before.sources.get(name) != digest]
        return f"{', '.join(changed)}: changed since this run was stopped" if changed else ""

    def write_record(self, run_dir: Path) -> None:
        """Write the record into a run folder; raises RunError."""
        write_whole(run_dir / RECORD, self.record().model_dump_json(indent=2) + "\n")

    def sources(self) -> Iterator[tuple[str, Path]]:
        """Yield name and path of the script, the user's modules that it imports, and its configuration."""
        names = [self.words[0]] if self.words[0].startswith("./") else []
        for before, word in zip(("", *self.words), self.words, strict=False):
            if before == "-m":
                module = word.replace(".", "/")
                names += [f"{module}.py", f"{module}/__main__.py"]
            elif word.endswith(SOURCES):
                names += [word, word.partition("=")[2]]  # as in --config=net.yaml
        for name in names:
            if isfile(file := self.folder / name):  # noqa: PTH113  # Path.is_file raises for long names
                yield name, file
                if file.suffix == ".py":
                    yield from ((f"{name}: {its}", one) for its, one in imported_files(file).items())


def read_record(run_dir: Path) -> Record | None:
    """Return the record of a run; None if no command of this host has started it."""
    try:
        return Record.model_validate_json((run_dir / RECORD).read_bytes())
    except OSError, ValidationError:
        return None


def with_loop(overrides: Sequence[str], script: UserScript | None) -> list[str]:
    """Return overrides with which an experiment is one for scripts, if there is a command."""
    return [*overrides, FOR_SCRIPT] if script else [*overrides]


def require_command(experiment: Experiment, script: UserScript | None) -> None:
    """Raise BadInput for an experiment of scripts without their command."""
    if experiment.has_script and script is None:
        raise BadInput(
            f"training.loop = script: needs the script's command; add {EXAMPLE}, or in Python command=[...]"
        )


def _printable(word: str) -> str:
    """Return an argument as valid text, also if its bytes are not UTF-8."""
    return word.encode(errors="backslashreplace").decode()
