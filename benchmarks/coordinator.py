"""Load of a coordinator with many simulated devices: `python -m benchmarks.coordinator`.

The devices are coroutines of a few processes. Each has an encrypted connection of its own, and sends what a
real device sends: requests to join, and a report per round. It writes its parameters into the run folder.
Devices neither train nor talk to each other, and lack the second connection by which a real one watches the
coordinator.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, wait
from dataclasses import dataclass
from multiprocessing import get_context
from pathlib import Path
from socket import gethostname
from time import monotonic
from typing import TypeAlias

import numpy as np
import psutil
import zmq
import zmq.asyncio
from safetensors.numpy import save_file

from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from coordinator.results.summary.summary import Summary
from protocol.errors import RunError
from protocol.host.network.connections import use_key
from protocol.host.network.keys import JoinKey, read_key_file
from protocol.host.storage.run_files import parameters_file
from protocol.host.system import raise_descriptor_limit
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.messages.base import Message, pack
from protocol.wire.messages.from_coordinator import Bye, Refuse, Start, Stop, Welcome, from_coordinator
from protocol.wire.messages.from_device import (
    Done,
    Hello,
    LinkReport,
    Ready,
    Report,
    RoundCost,
    Score,
    Stages,
    consensus_sample_size,
)
from protocol.wire.sources import EXCHANGE, TRAINING

Socket: TypeAlias = zmq.asyncio.Socket

DEVICES_PER_PROCESS = 2500
"""Each takes two file descriptors and a hundredth of a core."""
NUM_PARAMETERS = 4096
GOLDEN_RATIO = 1.618034
READY = Ready(
    address="tcp://127.0.0.1:1",
    host="127.0.0.1",
    schema_hash="simulated",
    num_parameters=NUM_PARAMETERS,
    num_exchanged=NUM_PARAMETERS,
    payload_bytes=4 * NUM_PARAMETERS,
    num_samples=2,
    score=Score(),
)
MAX_CORES, MAX_MEMORY_MB = 0.5, 1000.0
"""Bounds for the coordinator of 10,000 devices that report every 10 seconds."""
LOOK_WALL_S = 0.5
ANSWER_WALL_S = 600.0
"""How long a simulated device waits for a coordinator that may be dead."""
EXPERIMENT = """\
devices = {devices}
rounds = {rounds}
[data]
kind = "synthetic"
num_samples = {num_samples}
[model]
kind = "mlp"
[graph]
kind = "torus"
[radio]
kind = "ideal"
[runtime]
join_wall_s = 3600
"""


@dataclass(frozen=True)
class Load:
    """What a run took of its coordinator's host."""

    summary: Summary
    cores: float
    """Processor seconds of the coordinator for all reports, over the time in which they are due."""
    processor_s: float
    """The same from its start to its end."""
    memory_mb: float
    """Its largest resident memory."""


def main() -> None:
    """Measure and print the load, or with --json print one object; exit with 1 above a bound."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.coordinator", description=__doc__)
    parser.add_argument("--devices", type=int, default=10_000, help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=6, help="reports of each device (default: %(default)s)")
    parser.add_argument("--period", type=float, default=10.0, help="seconds per round (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        load = measure(Path(folder), args.devices, args.rounds, args.period)
    result = {
        "devices": args.devices,
        "startup_wall_s": load.summary.startup_wall_s,
        "cores": load.cores,
        "processor_s": load.processor_s,
        "memory_mb": load.memory_mb,
    }
    if args.json:
        print(json.dumps({"environment": environment()} | result))
    else:
        print(environment())
        print(
            f"{args.devices} devices, a report of each every {args.period:g} s: {load.cores:.2f} cores, ",
            end="",
        )
        print(f"{load.memory_mb:.0f} MB; {load.processor_s:.0f} s of processor time from start to end")
    goals = [
        Goal("devices lost", len(load.summary.devices_lost), 0, is_required=True),
        Goal("cores of the coordinator", load.cores, MAX_CORES),
        Goal("memory of the coordinator in MB", load.memory_mb, MAX_MEMORY_MB),
    ]
    judge(goals, as_json=args.json)


def measure(folder: Path, devices: int, rounds: int, period_s: float, options: Sequence[str] = ()) -> Load:
    """Run a coordinator, with more options, and simulated devices that report once per period."""
    file, key, output = folder / "load.toml", folder / "run.key", folder / "summary"
    text = EXPERIMENT.format(devices=devices, rounds=rounds, num_samples=20 * devices)
    file.write_text(text, encoding="utf-8")
    command = [sys.executable, "-m", "coordinator", "run", str(file), "--json", "--out", str(folder / "run")]
    command += ["--listen", "tcp://127.0.0.1:*", "--key", str(key), *options]
    used: list[tuple[float, float]] = []
    with output.open("w") as stdout, subprocess.Popen(command, stdout=stdout, stderr=subprocess.PIPE) as run:
        try:
            assert run.stderr is not None
            for line in run.stderr:
                sys.stderr.buffer.write(line)
                if b"--coordinator" in line:
                    break
            else:
                raise SystemExit("the coordinator did not start")
            url = line.decode().partition("--coordinator ")[2].partition(" ")[0]
            num_processes = -(-devices // DEVICES_PER_PROCESS)
            with ProcessPoolExecutor(num_processes, get_context("spawn")) as pool:
                groups = [range(devices)[first::num_processes] for first in range(num_processes)]
                futures = [
                    pool.submit(simulate, url, read_key_file(key), group, period_s) for group in groups
                ]
                coordinator = psutil.Process(run.pid)
                while wait(futures, LOOK_WALL_S).not_done and coordinator.status() != psutil.STATUS_ZOMBIE:
                    own = coordinator.cpu_times()
                    used.append((monotonic(), own.user + own.system))
            sys.stderr.buffer.write(run.stderr.read())
            _, status, usage = os.wait4(run.pid, 0)
            run.returncode = os.waitstatus_to_exitcode(status)
        except BaseException:
            run.kill()
            raise
    begun_s, ended_s = min(one.result()[0] for one in futures), max(one.result()[1] for one in futures)
    times_s, used_s = zip(*used, strict=True)
    before_s, after_s = np.interp([begun_s, ended_s], times_s, used_s).tolist()
    return Load(
        summary=Summary.model_validate_json(output.read_bytes()),
        cores=(after_s - before_s) / (rounds * period_s),  # on a busy machine the reports take longer
        processor_s=usage.ru_utime + usage.ru_stime,
        memory_mb=usage.ru_maxrss * 1024 / 1e6,
    )


def simulate(url: str, key: JoinKey, devices: Sequence[int], period_s: float) -> tuple[float, float]:
    """Run devices in this process; return when the first began its rounds, and when the last reported."""

    async def run() -> list[tuple[float, float]]:
        raise_descriptor_limit()
        with zmq.asyncio.Context() as context:
            context.set(zmq.MAX_SOCKETS, 2 * len(devices) + 10)
            return await asyncio.gather(
                *(ControlPlane(context, url, key, device).live(period_s) for device in devices)
            )

    begun_s, ended_s = zip(*asyncio.run(run()), strict=True)
    return min(begun_s), max(ended_s)


class ControlPlane:
    """The control plane of a device. All of its parameters are its number."""

    def __init__(self, context: zmq.asyncio.Context, url: str, key: JoinKey, device: int) -> None:
        self._device = device
        self._dealer: Socket = context.socket(zmq.DEALER)
        use_key(zmq.Socket(shadow=self._dealer), key, key.coordinator)
        self._dealer.set(zmq.ROUTING_ID, b"\1" + device.to_bytes(DEVICE_ID_BYTES - 1))
        self._dealer.connect(url)

    async def live(self, period_s: float) -> tuple[float, float]:
        """Take part in a run; return when the rounds began, and when the last was reported."""
        with self._dealer as control:
            await control.send(pack(Hello(pid=os.getpid(), host=gethostname(), rank=self._device)))
            welcome = await _receive(control, Welcome)
            await control.send(pack(READY))
            start = await _receive(control, Start)
            begun_s, rounds = monotonic(), welcome.experiment.rounds
            size = consensus_sample_size(welcome.experiment.devices, NUM_PARAMETERS)
            sample = np.full(size, self._device, dtype="<f4").tobytes()
            for round_ in range(rounds):
                due_s = begun_s + period_s * (round_ + self._device * GOLDEN_RATIO % 1)  # in no order
                await asyncio.sleep(due_s - monotonic())
                await control.send_multipart([pack(_report(welcome, start, round_)), sample])
            ended_s = monotonic()
            file = Path(welcome.run_dir) / parameters_file(self._device)
            save_file({"x": np.full(NUM_PARAMETERS, self._device, dtype=np.float32)}, file)
            done = Done(run_id=welcome.run_id, device=self._device, rounds=rounds, parameters=str(file))
            await control.send(pack(done))
            await _receive(control, Bye)
            return begun_s, ended_s


async def _receive[Received: Message](control: Socket, kind: type[Received]) -> Received:
    """Wait for a message of a kind, and drop others."""
    while True:
        parts = await asyncio.wait_for(control.recv_multipart(), ANSWER_WALL_S)
        message = from_coordinator(parts[0])
        if isinstance(message, kind):
            return message
        if isinstance(message, Refuse | Stop):
            raise RunError(f"the coordinator sent {message}")


def _report(welcome: Welcome, start: Start, round_: int) -> Report:
    """Return the report of a round in which all frames of an ideal channel arrived."""
    link = LinkReport(
        packets_sent=33,
        packets_resent=0,
        attempts=1,
        packets_corrupted=0,
        packets_lost=0,
        bit_errors=0,
        tx_air_s=0.0016,
        rx_air_s=0.0016,
        tx_j=0.00016,
        rx_j=0.00016,
    )
    return Report(
        run_id=welcome.run_id,
        device=welcome.device,
        round=round_,
        loss=2.3 / (round_ + 1),
        local_steps=10,
        metrics={"accuracy": 0.9, "test_loss": 0.3},
        bytes_sent=4 * NUM_PARAMETERS * len(start.neighbours),
        links={neighbour.device: link for neighbour in start.neighbours},
        sources=((TRAINING, welcome.device, 0), *((EXCHANGE, one.device, 0) for one in start.neighbours)),
        mixing_has_effect=True,
        dropped={},
        cost=RoundCost(
            air_s=0.05 * (round_ + 1), compute_air_s=0.04, slot_wait_air_s=0.01, compute_j=0.1, idle_j=0.01
        ),
        wall_s=0.05,
        stages_wall_s=Stages(
            train=0.03, encode=0.001, send=0.001, wait=0.01, air=0.002, decode=0.002, mix=0.001, pace=0.0
        ),
    )


if __name__ == "__main__":
    main()
