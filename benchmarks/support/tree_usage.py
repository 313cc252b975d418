"""Runs a command, and prints as JSON what all its processes have used, also those that outlive it.

Each instance counts only its own descendants, so several commands can be measured at the same time.
"""

import argparse
import ctypes
import json
import os
import resource
import subprocess
import sys
from contextlib import suppress
from time import monotonic

import psutil

LOOK_WALL_S = 0.5
PR_SET_CHILD_SUBREAPER = 36


def main() -> None:
    """Print the usage and exit with the command's exit code; its own output comes first."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--memory", action="store_true", help="also find the peak of the summed PSS")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    # A fork server outlives its command, and its CPU time counts only for the process that reaps it.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    began_s = monotonic()
    peak_bytes = 0
    with subprocess.Popen(args.command) as process:
        while args.memory and process.poll() is None:
            peak_bytes = max(peak_bytes, memory_bytes())
            with suppress(subprocess.TimeoutExpired):
                process.wait(LOOK_WALL_S)
    if process.returncode:
        sys.exit(process.returncode)
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = usage.ru_utime + usage.ru_stime
    print(json.dumps({"cpu_s": cpu_s, "wall_s": monotonic() - began_s, "peak_bytes": peak_bytes}))


def memory_bytes() -> int:
    """Return the sum of the proportional set sizes of all descendants."""
    total_bytes = 0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            total_bytes += process.memory_full_info().pss
    return total_bytes


if __name__ == "__main__":
    main()
