"""Finds invitations and their key files in a folder that containers mount, so that they can be hidden."""

import os
from pathlib import Path

FOLDER_SUFFIX = ".invitations"
FILE_SUFFIX = ".invitation"
KEY_FILES = ("coordinator.key", "relay.key")


def find_secrets(folder: Path) -> list[Path]:
    """Return the folders of invitations below a folder, and such files outside of them; links are left out.

    A container resolves a link among its own files, so it finds at most what is returned here.
    """
    found = []
    for parent, folders, files in os.walk(folder):
        hidden = [name for name in folders if name.endswith(FOLDER_SUFFIX)]
        folders[:] = [name for name in folders if name not in hidden]
        hidden += [name for name in files if _is_secret_file(name)]
        found += [path for name in hidden if not (path := Path(parent, name)).is_symlink()]
    return sorted(found)


def is_secret(path: Path) -> bool:
    """Say whether a resolved path is one that `find_secrets` would hide, or lies in such a folder."""
    in_folder = any(name.endswith(FOLDER_SUFFIX) for name in path.parts)
    return in_folder or _is_secret_file(path.name)


def _is_secret_file(name: str) -> bool:
    return name in KEY_FILES or name.endswith(FILE_SUFFIX)
