"""One device in a worker of Ray, which imports this module; so its own imports are light."""

import os
import subprocess
import sys
from tempfile import TemporaryFile

from protocol.host.downloading import FETCHES

PARTS = "parts"
"""Folder with the files of a run, in the current folder of each worker."""


def run_device(device: int, url: str, key: str, has_gpu: bool) -> tuple[int, str]:
    """Run a device, with any others of its worker, until they end; return exit code and output.

    key: content of a key file; empty: connections have no keys. has_gpu: whether Ray has reserved one.
    """
    # Without a reservation, newer versions of Ray leave all GPUs of the node visible.
    variables = os.environ | {FETCHES: "1"} | ({} if has_gpu else {"CUDA_VISIBLE_DEVICES": ""})
    # The device dies with the worker, which Ray kills.
    node = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-P", "-m", "node"]
    access = ["--key", "/dev/stdin"] if key else ["--insecure"]
    with TemporaryFile() as output:
        ended = subprocess.run(  # noqa: S603
            [*node, "--coordinator", url, "--device", str(device), "--parts", PARTS, *access],
            input=key.encode(),
            env=variables,
            stdout=output,
            stderr=subprocess.STDOUT,
            check=False,
        )
        output.seek(0)
        return ended.returncode, output.read().decode(errors="replace")
