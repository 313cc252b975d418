"""Flower's FedAvg on a SuperLink and SuperNodes; `benchmarks.flower` starts it in Flower's environment.

All speak plain HTTP on 127.0.0.1, keep their state in memory, and install no dependencies. Prints, as JSON,
the duration of each round, and the mean CPU time that a client's process took before its step.
"""

import argparse
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from benchmarks.support.flower_peer import first_arrays
from benchmarks.support.loopback import is_isolated
from benchmarks.support.runs import HIDDEN

LOOPBACK = "127.0.0.1"
POLL_WALL_S = 0.25
"""Interval at which the ServerApp asks for replies. Each SuperExec asks for tasks at its default of 1 s: at
this interval, eight of them would take a tenth of two cores, which costs more than it saves."""
CONNECTION = """\
[superlink]
default = "bench"

[superlink.bench]
address = "{address}"
insecure = true
"""
PROJECT = """\
[project]
name = "bench"
version = "1.0.0"
description = "FedAvg for a benchmark"
license = "Apache-2.0"

[tool.flwr.app]
publisher = "hearsay"

[tool.flwr.app.components]
serverapp = "flower_server:app"
clientapp = "flower_client:app"

[tool.flwr.app.config]
folder = "{folder}"
devices = {devices}
rounds = {rounds}
poll-wall-s = {poll_wall_s}
"""


def main() -> None:
    """Start the federation, submit the app, and print its times."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.support.flower_superlink", description=__doc__
    )
    parser.add_argument("--devices", type=int, required=True, help="SuperNodes")
    parser.add_argument("--params", choices=tuple(HIDDEN), required=True, help="model size")
    parser.add_argument("--rounds", type=int, required=True, help="rounds, with the warm-up")
    args = parser.parse_args()
    if not is_isolated():
        sys.exit("this program runs only in a network namespace with loopback alone; use benchmarks.flower")
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    os.environ["OMP_NUM_THREADS"] = "1"
    with TemporaryDirectory() as name, ExitStack() as stack:
        folder = Path(name)
        app = _write_app(folder, args)
        port, *node_ports = _free_ports(1 + args.devices)
        address = f"{LOOPBACK}:{port}"
        command = ["flower-superlink", "--disable-runtime-dependency-installation"]
        superlink = stack.enter_context(_service(command, port, folder / "superlink"))
        _await_port(superlink, port)
        for device, node_port in enumerate(node_ports):
            command = ["flower-supernode", f"--superlink={address}", f"--node-config=device={device}"]
            stack.enter_context(_service(command, node_port, folder / f"supernode-{device}"))
        (folder / "config.toml").write_text(CONNECTION.format(address=address), encoding="utf-8")
        variables = os.environ | {"FLWR_HOME": name}
        subprocess.run(["flwr", "run", app, "--stream"], env=variables, stdout=sys.stderr, check=True)
        if not (folder / "rounds.json").exists():
            sys.exit("the ServerApp ended without a result")
        print((folder / "rounds.json").read_text(encoding="utf-8"))


def _write_app(folder: Path, args: argparse.Namespace) -> Path:
    app = folder / "app"
    app.mkdir()
    for name in ("flower_client.py", "flower_server.py"):
        shutil.copy(Path(__file__).with_name(name), app)
    project = PROJECT.format(folder=folder, devices=args.devices, rounds=args.rounds, poll_wall_s=POLL_WALL_S)
    (app / "pyproject.toml").write_text(project, encoding="utf-8")
    np.savez(folder / "first.npz", *first_arrays(args.params))
    return app


def _free_ports(number: int) -> list[int]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((LOOPBACK, 0))) for _ in range(number)]
        return [server.getsockname()[1] for server in servers]


@contextmanager
def _service(command: list[str], port: int, home: Path) -> "Iterator[subprocess.Popen[bytes]]":
    """Run a SuperLink or SuperNode with a folder of its own. Its child processes end when it does."""
    command = [*command, "--insecure", f"--host={LOOPBACK}", f"--port={port}"]
    with subprocess.Popen(command, env=os.environ | {"FLWR_HOME": str(home)}, stdout=sys.stderr) as process:
        try:
            yield process
        finally:
            process.kill()


def _await_port(process: "subprocess.Popen[bytes]", port: int) -> None:
    while process.poll() is None:
        with suppress(ConnectionRefusedError), socket.create_connection((LOOPBACK, port)):
            return
        with suppress(subprocess.TimeoutExpired):
            process.wait(POLL_WALL_S)
    sys.exit(f"the SuperLink ended with the code {process.returncode}")


if __name__ == "__main__":
    main()
