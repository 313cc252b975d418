"""The `hearsay` console script, which starts the command line in `hearsay/cli`.

It lies in this package because installed scripts and rendered systemd units name it.
Heavy imports stay inside the functions, since Python may restart first.
"""
# See docs/decisions/project.md#the-environment-of-python-processes

import gc
import os
import sys

from coordinator.launch.scripts.user_environment import keeping

MAX_TMPDIR_BYTES = 71
"""Longest path of a temporary folder. The path of a Unix socket has at most 103 bytes on macOS, and
multiprocessing appends up to 32 to that of the folder."""
GC_OBJECTS = 50_000
"""New objects between two collections of garbage. With Python's default, they take a fifth of all imports."""


def main() -> None:
    """Run the command line, after restarting Python if its environment variables have to change."""
    try:
        environment = _environment()
    except FileNotFoundError:
        sys.stderr.write("hearsay: the current folder no longer exists; change to another folder\n")
        sys.exit(2)
    if environment != os.environ:  # Python reads most of them only at its start
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606
    gc.set_threshold(GC_OBJECTS)
    from protocol.host.custom_files import custom_files
    from protocol.host.garbage import freeze_objects
    from protocol.host.output import tolerate_lost_output
    from protocol.host.storage.user_folders import stand_in_for_account

    tolerate_lost_output()
    stand_in_for_account()
    from hearsay.cli.app import app

    try:
        sys.exit(app())
    finally:
        if not custom_files:  # a user's code may rely on the last collections to close its files
            freeze_objects()  # skips them, which saves 0.3 s


def _environment() -> dict[str, str]:
    """Return the environment variables for this Python and its child processes.

    They keep files in the current folder from hiding modules, and set text to UTF-8. A temporary folder whose
    path is too long for sockets is left out; Python then uses one of its default folders. This function uses
    only modules that are already loaded, since a file could still hide any other one.
    """
    environment = os.environ | {"PYTHONSAFEPATH": "1", "PYTHONUTF8": "1", "MPLBACKEND": "agg"}
    environment.pop("PYTHONIOENCODING", None)
    for name in ("TMPDIR", "TEMP", "TMP"):
        folder = os.path.abspath(environment.get(name, "/"))  # noqa: PTH100
        if len(os.fsencode(folder)) > MAX_TMPDIR_BYTES:
            del environment[name]
    here, packages = os.path.realpath("."), os.path.realpath(f"{__file__}/../..")
    if "PYTHONPATH" in environment:
        folders = environment["PYTHONPATH"].split(os.pathsep)  # an empty one is the current folder, too
        folders = [f for f in folders if os.path.realpath(f) != here or here == packages]
        first = next(filter(_has_packages, folders), packages)
        if os.path.realpath(first) != packages:  # as another project that has a node.py
            folders.insert(0, packages)
        environment["PYTHONPATH"] = os.pathsep.join(folders)
    return keeping(dict(os.environ), environment)


def _has_packages(folder: str) -> bool:
    """Say whether a folder has modules that are called like packages of this project."""
    names = ("hearsay", "node", "coordinator", "protocol")
    return any(os.path.exists(f"{folder}/{name}{end}") for name in names for end in (".py", "/__init__.py"))  # noqa: PTH110


if __name__ == "__main__":
    main()
