"""The cache folder: files that Hearsay can download or compute again."""

import os
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.user_folders import expand_home, user_folder


def cache_folder() -> Path:
    """Return $HEARSAY_CACHE, else hearsay/ in the user's cache folder; without a home, a temporary folder."""
    return folder_named_by("HEARSAY_CACHE") or user_folder("XDG_CACHE_HOME", ".cache")


def folder_named_by(variable: str) -> Path | None:
    """Return the folder that an environment variable names; None if it is not set. Raises BadInput."""
    name = os.environ.get(variable)
    try:
        return expand_home(name, variable).resolve() if name else None
    except (OSError, RuntimeError) as error:
        raise BadInput(f"{variable} = {name}: not a valid path ({error}); name a folder") from error
