"""Finds the files of an experiment on a host other than the one that has read it."""

from collections.abc import Mapping
from itertools import combinations
from os.path import exists, normpath, realpath
from pathlib import Path

from protocol.errors import BadInput
from protocol.experiment.base.site_files import moved_name, of_device
from protocol.host.notes import say

EARLIER_MODELS = ("model.start_from", "task.teacher")
"""A site that lacks these gets them from the coordinator, so messages name the coordinator's path."""


def find_file(key: str, file: Path, folder: Path, device: int, written: str | None) -> Path:
    """Return the path of a data file or a model on this host, whether or not it exists.

    Args:
        key: The setting that names the file.
        file: Its absolute path on the host that has read the experiment.
        folder: The folder in which relative paths start on this host.
        device: The number that replaces `{device}`.
        written: The path as the user wrote it. Only invitations from release 0.6 on provide it.
    """
    name = moved_name(file)
    if written is None:
        # The longest end of the path that exists here is the best guess of what was written.
        num_folders = len(file.parts) - len(name.parts)
        candidates = [folder.joinpath(*file.parts[start:]) for start in range(1, num_folders)]
    else:
        candidates = [Path(normpath(folder / written))]
    for candidate in (*candidates, folder / name, file):
        if exists(of_device(candidate, device)):  # noqa: PTH110  # `Path.exists` raises without permission
            is_linked = realpath(of_device(folder / name, device)) == realpath(of_device(candidate, device))
            if is_linked and not is_in_folder(candidate, folder):  # the owner's link allows a site to read it
                return folder / name
            is_usual = candidate == file and key in EARLIER_MODELS
            if written is not None and candidate != candidates[0] and not is_usual:
                _note_fallback(key, of_device(written, device), of_device(candidate, device))
            return candidate
    if written is None or key in EARLIER_MODELS:
        return file
    return candidates[0]


def find_code(key: str, file: Path, folder: Path, written: str | None) -> Path:
    """Return the path of a custom component on this host, whether or not it exists.

    The arguments are those of `find_file`. The result is always in the folder, and never in a virtual
    environment there, since a message must not choose among installed modules.
    """
    by_name = folder / file.name
    if written is None:
        return by_name
    path = Path(normpath(folder / written))
    if path.is_relative_to(folder) and path.suffix == file.suffix and path.is_file():
        subfolders = [one for one in path.parents if folder in one.parents]
        if not any(map(_is_environment, subfolders)):
            return path
    if by_name.is_file():
        _note_fallback(key, written, str(by_name))
    return by_name


def is_in_folder(file: Path, folder: Path) -> bool:
    """Return whether a path stays in a folder. Links are not followed: the folder's owner has made them."""
    return file.is_relative_to(folder) and ".." not in file.relative_to(folder).parts


def require_distinct(named: Mapping[str, Path], found: Mapping[str, Path], device: int) -> None:
    """Raise BadInput if two files that differ in the experiment have become one; both are by setting."""
    for first, second in combinations(found, 2):
        names = {of_device(named[key], device) for key in (first, second)}
        paths = {realpath(of_device(found[key], device)) for key in (first, second)}
        if len(paths) < len(names):
            raise BadInput(
                f"{first} and {second} name different files, but this host has only {paths.pop()}; put both "
                "at the paths that the experiment names"
            )


def _is_environment(folder: Path) -> bool:
    markers = (folder / "pyvenv.cfg", folder / "conda-meta")
    return folder.name.startswith(".") or folder.name == "site-packages" or any(map(Path.exists, markers))


def _note_fallback(key: str, written: str, used: str) -> None:
    say(f"note: {key} = {written}: not found here, so {used} is used")
