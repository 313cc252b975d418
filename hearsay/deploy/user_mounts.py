"""The folders that `--mount` adds to containers: where they appear, and which are refused."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from hearsay.deploy.secret_files import find_secrets, is_secret
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import files_read
from protocol.host.storage.user_folders import expand_home

PROJECT = Path("/experiments")
"""Where containers see the folder of the experiment file."""
_CLOSED = tuple(
    Path("/", name) for name in ("runs", "key", "alive", "payloads", "caches", "opt/hearsay", "proc", "sys")
)
"""Folders of a container into which nothing can be mounted."""
_SYSTEM = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/sbin", "/tmp", "/usr/bin", "/usr/lib")  # noqa: S108
_NEEDED = (PROJECT, *_CLOSED, *map(Path, (*_SYSTEM, "/usr/local/bin", "/usr/local/lib")))
"""Folders of a container that no mount may cover."""


@dataclass(frozen=True)
class Mount:
    """A folder or file of the host, and its path in the containers."""

    source: Path
    target: Path
    is_writable: bool = False
    secrets: tuple[Path, ...] = ()
    """The invitations and keys in it, which containers must not see."""

    def on_host(self, path: Path) -> Path | None:
        """Return the host's name for a path of the containers; None if this mount does not have it."""
        return self.source / path.relative_to(self.target) if path.is_relative_to(self.target) else None


def parse_mounts(texts: Sequence[str], project: Path) -> tuple[Mount, ...]:
    """Parse the values of `--mount`; project: the folder of the experiment file. Raises BadInput."""
    mounts: list[Mount] = []
    for text in texts:
        mount = _parse(text, project)
        if any((one.source, one.target) == (mount.source, mount.target) for one in mounts):
            raise BadInput(
                f"--mount {text}: collides with another mount of this folder; leave out one of them"
            )
        if other := collision(mount, mounts):
            raise BadInput(
                f"--mount {text}: {mount.target} collides with {other} in the containers; choose another "
                f"path there, as in --mount {mount.source}:/mnt/{mount.source.name}"
            )
        mounts.append(mount)
    return tuple(mounts)


def _parse(text: str, project: Path) -> Mount:
    name, *rest = [text] if os.path.lexists(text) else text.split(":")
    mode = rest.pop() if rest[-1:] in (["ro"], ["rw"]) else "ro"
    if not name or len(rest) > 1 or not all(one.startswith("/") for one in rest):
        raise BadInput(f"--mount {text}: expected DIR, DIR:/PATH/IN/CONTAINERS, or either with :rw")
    typed = expand_home(name, "--mount")
    if not os.path.exists(typed):  # noqa: PTH110  # Path.exists raises for long names
        raise BadInput(f"--mount {text}: there is no {typed}; correct the path, or create the folder")
    source = typed.resolve()
    if is_secret(source):
        raise BadInput(f"--mount {text}: every container would see the keys of invitations; leave it out")
    target = Path("/", os.path.normpath(rest[0]).lstrip("/")) if rest else _usual_target(typed, project)
    if rest and PROJECT in target.parents:  # Docker would create its mount point on the host, as root
        raise BadInput(
            f"--mount {text}: {PROJECT} is the experiment's folder; put a symbolic link to {source} there, "
            f"and use --mount {source}"
        )
    return Mount(source, target, mode == "rw", tuple(find_secrets(source)))


def _usual_target(typed: Path, project: Path) -> Path:
    """Return the path by which code in a container finds a folder, if it names it as the user has."""
    absolute = Path(os.path.normpath(typed.absolute()))
    source = typed.resolve()
    if source.is_relative_to(project):
        return PROJECT / source.relative_to(project)
    if absolute.is_relative_to(project):  # a symbolic link
        return source
    if typed.is_absolute():
        return Path("/", str(absolute).lstrip("/"))
    return Path(os.path.normpath(PROJECT / os.path.relpath(absolute, project)))


def collision(mount: Mount, others: Sequence[Mount]) -> str:
    """Name what a mount would hide, or be hidden by; empty if it fits beside the others."""
    target = mount.target
    for folder in _NEEDED:
        if folder.is_relative_to(target) or (folder in _CLOSED and target.is_relative_to(folder)):
            return str(folder)
    for other in others:
        outer, inner = sorted((mount, other), key=lambda one: len(one.target.parts))
        if target == other.target or outer.on_host(inner.target) not in (None, inner.source):
            return f"the mount of {other.source}"
    return ""


def refuse_site_data(experiment: Experiment, mounts: Sequence[Mount], runs: Path) -> None:
    """Raise BadInput if devices have their own files, and a mount shows these or their results to all."""
    patterns = [file for file in files_read(experiment).values() if is_per_device(str(file))]
    if not (patterns and mounts):
        return
    private = {
        Path(of_device(pattern, device)).resolve(): f"the data of device {device}"
        for pattern in patterns
        for device in range(experiment.devices)
    }
    private[runs.resolve()] = "the checkpoints of all devices"
    for mount in mounts:
        for path, what in private.items():
            if path.is_relative_to(mount.source) or mount.source.is_relative_to(path):
                raise BadInput(
                    f"--mount {mount.source}: every site would see {what} in {path}; mount a folder that has "
                    "only what all sites may read"
                )
