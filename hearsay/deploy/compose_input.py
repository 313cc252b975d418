"""What a Compose file is rendered from, and how it writes the paths of these files."""

import os
from dataclasses import dataclass
from pathlib import Path

from coordinator.launch.scripts.user_script import UserScript
from hearsay.deploy.user_mounts import PROJECT, Mount
from protocol.errors import BadInput


@dataclass(frozen=True)
class ComposeInput:
    """The experiment's file, the overrides of its keys, and the file to write."""

    file: Path
    overrides: tuple[str, ...] = ()
    out: Path | None = None
    """None: stdout."""
    script: UserScript | None = None
    """The command of each device; None for built-in ones."""
    mounts: tuple[Mount, ...] = ()
    """What containers see besides the experiment's folder."""
    base_image: str = ""
    """The user's image, to which the build adds Hearsay; empty for the default."""

    @property
    def folder(self) -> Path:
        """Return the folder that containers see as `/experiments`."""
        return self.file.parent.resolve()

    @property
    def base(self) -> Path:
        """Return the folder that paths in the Compose file are relative to."""
        return self.out.parent if self.out else Path()


def in_container(path: Path, source: ComposeInput) -> str:
    """Return the name that containers have for a path; outside the experiment's folder, it is the same."""
    return str(PROJECT / path.relative_to(source.folder) if path.is_relative_to(source.folder) else path)


def relative_to_file(path: Path, base: Path) -> str:
    """Return a path relative to the Compose file's folder, so that both can be moved together."""
    seen = os.path.relpath(path.resolve(), base.resolve())
    try:
        seen.encode()
    except UnicodeEncodeError as error:
        raise BadInput(f"{path}: the name is not UTF-8, which a Compose file needs; rename it") from error
    return escaped(seen if seen.startswith("..") else f"./{seen}")


def escaped(text: str) -> str:
    """Escape dollar signs, which begin a variable in a Compose file."""
    return text.replace("$", "$$")
