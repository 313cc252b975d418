"""Keeps a benchmark in a network namespace whose only interface is loopback."""

import os
import shutil
import subprocess
import sys

import psutil

from protocol.errors import BadInput

_UNSHARE = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


def is_isolated() -> bool:
    """Return whether loopback is the only network interface that is up."""
    return [name for name, state in psutil.net_if_stats().items() if state.isup] == ["lo"]


def isolate() -> None:
    """Start this program again in a new namespace, unless it is isolated; raises BadInput if that fails."""
    if is_isolated():
        return
    if not shutil.which("unshare"):
        raise BadInput("unshare: not found; this benchmark needs Linux with util-linux and iproute2")
    trial = subprocess.run([*_UNSHARE, "true"], capture_output=True, text=True, check=False)
    if trial.returncode:
        reason = trial.stderr.strip().rpartition("\n")[2]
        raise BadInput(f"no network namespace ({reason}); allow user namespaces, and install iproute2")
    os.execvp(_UNSHARE[0], [*_UNSHARE, sys.executable, *sys.orig_argv[1:]])  # noqa: S606
