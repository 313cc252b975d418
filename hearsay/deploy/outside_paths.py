"""Follows the symbolic links, arguments and settings of a project that lead out of its folder.

A container resolves each of them among its own files. If one leads into a mount, that mount also appears
where the container will look. Otherwise rendering names it.
"""

import os
import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from hearsay.deploy.compose_input import ComposeInput, in_container
from hearsay.deploy.mounts import is_site, reads_folder
from hearsay.deploy.secret_files import find_secrets
from hearsay.deploy.user_mounts import PROJECT, Mount, collision
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files import variants
from protocol.experiment.files.toml_file import files_read, paths_as_written
from protocol.experiment.files.toml_text import key_of
from protocol.host.notes import note

MAX_WARNINGS = 5
_IN_EVERY_CONTAINER = ("dev", "proc", "sys")
_OF_TOOLS = ("__pycache__", "node_modules", "wandb")
"""Folders whose links no script follows; so are hidden ones and virtual environments."""


@dataclass(frozen=True)
class _Reference:
    """A path that code in a container may open."""

    name: str
    """What the user calls it; the links of one folder share a name."""
    on_host: Path
    in_containers: Path
    is_output: bool = False
    """Whether an argument names an empty folder, or something in this folder that does not exist yet."""


def with_outside_paths(experiment: Experiment, source: ComposeInput, words: Sequence[str]) -> ComposeInput:
    """Return the input with the mounts that its paths need, and warn of paths that no mount has.

    words: the script's command as containers get it. Raises BadInput for such a path in a setting.
    """
    project = []
    if not is_site(experiment):
        project = [
            Mount(source.folder, PROJECT, source.script is not None, tuple(find_secrets(source.folder)))
        ]
    mounts = list(source.mounts)
    unseen = defaultdict[str, list[_Reference]](list)
    links = [link for mount in (*project, *mounts) for link in _links(mount, source.base / "runs")]
    for reference in (*links, *_arguments(source, words)):
        if not _provide(reference, project, mounts):
            unseen[reference.name].append(reference)
    for reference in _settings(experiment, source):
        if not _provide(reference, project, mounts):
            folder = reference.on_host if reference.on_host.is_dir() else reference.on_host.parent
            raise BadInput(
                f"{reference.name} = {reference.on_host}: containers see only {source.folder}; put it there, "
                f"or {_remedy(folder, reference, [*project, *mounts])}"
            )
    if reads_folder(experiment, source) or mounts:
        _warn(unseen, [*project, *mounts])
    return replace(source, mounts=tuple(mounts))


def _provide(reference: _Reference, project: Sequence[Mount], mounts: list[Mount]) -> bool:
    """Return whether containers find a path, if necessary after one more mount of a folder that they see."""
    real = reference.on_host
    looked_for = reference.in_containers
    known = sorted((*project, *mounts), key=lambda one: -len(one.source.parts))  # the innermost first
    if any((there := one.on_host(looked_for)) and Path(os.path.realpath(there)) == real for one in known):
        return True
    for mount in (one for one in known if real.is_relative_to(one.source)):
        if any(map(real.is_relative_to, mount.secrets)):  # it stays hidden
            return True
        inner = real.relative_to(mount.source).parts
        places = {real: looked_for}
        if inner and looked_for.parts[-len(inner) :] == inner:  # one mount serves all links into the folder
            places = {mount.source: Path(*looked_for.parts[: -len(inner)]), **places}
        for origin, target in places.items():
            if not collision(Mount(origin, target), mounts):
                mounts.append(Mount(origin, target, mount.is_writable, tuple(find_secrets(origin))))
                return True
    return False


def _links(mount: Mount, runs: Path) -> Iterator[_Reference]:
    """Yield the symbolic links in a mount that are not broken."""
    runs = runs.parent.resolve() / runs.name
    folders = [mount.source]
    while folders:
        folder = folders.pop()
        entries = [one for one in _entries(folder) if Path(one.path) != runs]
        if any(one.name == "pyvenv.cfg" for one in entries) or (folder / "conda-meta") in map(Path, entries):
            continue
        folders += [Path(one) for one in entries if one.is_dir(follow_symlinks=False)]
        links = [Path(one) for one in entries if one.is_symlink() and os.path.exists(one)]  # noqa: PTH110
        seen_in = mount.target / folder.relative_to(mount.source)
        for link in links:
            shared = len(links) > MAX_WARNINGS
            name = f"symbolic links in {_shown(folder)} lead" if shared else f"the link {_shown(link)} leads"
            yield from _reference(name, link.resolve(), seen_in / link.readlink())


def _entries(folder: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as entries:
            kept = [one for one in entries if not one.name.startswith(".") and one.name not in _OF_TOOLS]
    except OSError:  # a file, or a folder that containers cannot read either
        return []
    return sorted(kept, key=lambda one: one.name)


def _arguments(source: ComposeInput, words: Sequence[str]) -> Iterator[_Reference]:
    """Yield the arguments that are paths of this host, or new paths in one of its folders."""
    if source.script is None:
        return
    working = Path(in_container(source.script.folder.resolve(), source))
    for word in words[1:]:
        value = word.partition("=")[2] if "=" in word.partition("/")[0] else word
        looked_for = Path(os.path.normpath(working / value))
        if not value.startswith(("/", "..")) or "\0" in value or looked_for.is_relative_to(PROJECT):
            continue
        if value.startswith("/") and any(one.on_host(looked_for) for one in source.mounts):
            continue
        path = source.script.folder / value
        is_output = not os.path.exists(path) or (path.is_dir() and not _entries(path))  # noqa: PTH110
        while not os.path.exists(path):  # noqa: PTH110  # Path.exists raises for long names
            path = path.parent
            looked_for = looked_for.parent
        found = _reference(f"the argument {value} leads", path.resolve(), looked_for)
        yield from (replace(one, is_output=is_output) for one in found)


def _settings(experiment: Experiment, source: ComposeInput) -> Iterator[_Reference]:
    """Yield the files of settings outside the experiment's folder, by each path that a run has for them."""
    outside = {
        key: one for key, one in files_read(experiment).items() if not one.is_relative_to(source.folder)
    }
    for key, file in outside.items():
        if is_per_device(str(file)):
            raise BadInput(f"{key} = {file}: containers see only {source.folder}; put it there")
        yield _Reference(key, file, file)  # in overrides, and in a run that is resumed
    if outside:
        variant = [one for one in source.overrides if key_of(one) == variants.KEY]
        for key, written in paths_as_written(experiment, source.file, variant).items():
            if key in outside and (source.folder / written).resolve() == outside[key]:
                yield _Reference(key, outside[key], Path(os.path.normpath(PROJECT / written)))


def _reference(name: str, on_host: Path, in_containers: Path) -> Iterator[_Reference]:
    if on_host.parts[1:] and (on_host.parts[1] not in _IN_EVERY_CONTAINER or "shm" in on_host.parts):
        yield _Reference(name, on_host, Path(os.path.normpath(in_containers)))


def _warn(unseen: dict[str, list[_Reference]], mounts: Sequence[Mount]) -> None:
    for name, references in list(unseen.items())[:MAX_WARNINGS]:
        path = Path(os.path.commonpath([one.on_host for one in references]))
        note(
            f"warning: {name} to {path}, which containers do not see; {_remedy(path, references[0], mounts)}"
        )
    if len(unseen) > MAX_WARNINGS:
        note(f"warning: {len(unseen) - MAX_WARNINGS} more links or arguments lead outside the mounts")


def _remedy(path: Path, reference: _Reference, mounts: Sequence[Mount]) -> str:
    """Return how containers get a path; some places of theirs cannot take a mount."""
    if collision(Mount(reference.on_host, reference.in_containers), mounts):
        place = shlex.quote(f"{path}:/mnt/{path.name}")
        return f"add --mount {place} and use that path, since {reference.in_containers} is taken in them"
    if reference.is_output:
        return f"to write there, add --mount {shlex.quote(f'{path}:rw')}"
    return f"add --mount {shlex.quote(str(path))}"


def _shown(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path
