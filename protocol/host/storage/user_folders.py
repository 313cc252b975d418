"""Folders of the user, who may have no home, as under `docker run --user 12345`."""

import getpass
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from protocol.errors import BadInput


def state_folder() -> Path:
    """Return the folder for addresses and keys of running coordinators; raises BadInput."""
    return user_folder("XDG_STATE_HOME", ".local/state")


def user_folder(variable: str, in_home: str) -> Path:
    """Return hearsay/ in the folder that a variable names, else in one of the home, else a temporary folder.

    It may not exist yet. Raises BadInput.
    """
    if named := os.environ.get(variable):
        return expand_home(named, variable) / "hearsay"
    with suppress(RuntimeError):  # neither HOME nor an entry in /etc/passwd
        folder = Path.home() / in_home / "hearsay"
        there = next(path for path in (folder, *folder.parents) if os.access(path, os.F_OK))
        if there == folder or (there.is_dir() and os.access(there, os.W_OK)):
            return folder
    return _temporary_folder(variable)


def expand_home(name: str, key: str) -> Path:
    """Return a path with a leading ~ replaced; raises BadInput that names its key."""
    try:
        return Path(name).expanduser()
    except RuntimeError as error:
        raise BadInput(f"{key} = {name}: this user has no home folder; give the path without ~") from error


def stand_in_for_account() -> None:
    """Set variables for a user without an account: older torch needs a name to load, matplotlib a home."""
    try:
        Path.home()
    except RuntimeError:
        with suppress(BadInput):  # reported where Hearsay itself needs the folder
            os.environ.setdefault("MPLCONFIGDIR", str(_temporary_folder("MPLCONFIGDIR") / "matplotlib"))
    try:
        getpass.getuser()
    except KeyError, OSError:
        os.environ["LOGNAME"] = str(os.getuid())


def _temporary_folder(variable: str) -> Path:
    """Return a folder that only this user can enter; anyone could have taken its name first."""
    remedy = f"set HOME or {variable} to a folder that you own"
    try:
        folder = Path(tempfile.gettempdir(), f"hearsay-{os.getuid()}")
        folder.mkdir(mode=0o700, exist_ok=True)
        found = folder.lstat()
        if found.st_uid != os.getuid() or not stat.S_ISDIR(found.st_mode):
            raise BadInput(f"{folder}: is not a folder of this user; {remedy}")
        folder.chmod(0o700)
    except OSError as error:
        raise BadInput(f"no home folder, and no temporary one ({error}); {remedy}") from error
    return folder
