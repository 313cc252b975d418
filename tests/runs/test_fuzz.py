"""Fuzzing: whatever arrives is refused or used, but never ends a device or the coordinator, or fills memory.

The tests marked `long` have six million inputs in all.
"""

import os
from contextlib import ExitStack, suppress
from itertools import chain

import numpy as np
import psutil
import pytest
import zmq

from coordinator.network.edge_list import read_edges
from coordinator.network.snr_matrix import read_snr_matrix
from coordinator.results.log.event_log import read_events
from coordinator.results.log.parts import EVENTS
from node.transport.payloads import in_host_memory
from node.transport.transport import Delivery
from protocol.errors import HearsayError
from protocol.experiment.files.toml_file import dump, load
from protocol.experiment.sections.radio import Radio
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_device import Done, Failed, Gains, Hello, from_device
from tests.support.builders import make_link, make_ready, make_report
from tests.support.devices import Device, complete, experiment_of, frame_from
from tests.support.fuzzing import changed, changed_header, generator
from tests.support.runs import SMALL

MOST_GROWTH_BYTES = 64 * 2**20
"""More than caches and the largest input need, and less than a leak of 20 bytes for each of many inputs."""
FEW, MILLIONS = 3_000, 5_000_000


def long(*values, marks=()):
    return pytest.param(*values, marks=[pytest.mark.long, pytest.mark.timeout(3600), *marks])


class FlatMemory:
    """Asserts that this process does not grow after the first inputs."""

    def __init__(self, most_bytes=MOST_GROWTH_BYTES):
        self._process, self._before, self._most_bytes = psutil.Process(), None, most_bytes

    def check(self):
        now = self._process.memory_info().rss
        self._before = self._before or now
        assert now - self._before < self._most_bytes


def bombard(parse, inputs, most_bytes=MOST_GROWTH_BYTES):
    """Parse all inputs; only the project's own errors may occur. Return how many were refused."""
    memory, refused = FlatMemory(most_bytes), 0
    for number, data in enumerate(inputs):
        try:
            parse(data)
        except HearsayError:
            refused += 1
        if number % 1000 == 500:
            memory.check()
    return refused


FROM_DEVICE = [
    Hello(pid=1, host="a"),
    make_ready(),
    make_report(links={1: make_link(), 2: make_link()}, dropped={"device 9: stale": 1}, accuracy=0.5),
    Gains(round=3, snr_db={1: 3.0}),
    Done(run_id="x", device=1, rounds=3, parameters="x"),
    Failed(reason="x", missed=(1, 2)),
]


@pytest.mark.parametrize("num_inputs", [FEW, long(MILLIONS // 5, marks=[pytest.mark.release])])
def test_control_messages(num_inputs):
    rng, packed = generator(1), [pack(message) for message in FROM_DEVICE]
    inputs = (changed(rng.choice(packed), rng) for _ in range(num_inputs))
    assert num_inputs / 2 < bombard(from_device, inputs, MOST_GROWTH_BYTES // 5) < num_inputs


class Storm:
    """A transport on which broken frames arrive before the valid ones of a round."""

    def __init__(self, experiment, rng):
        self.bytes_sent = 0
        self._experiment, self._rng, self._deliveries = experiment, rng, iter(())

    def begin(self, round_, num_broken):
        valid = [frame_from(self._experiment, sender, round_=round_) for sender in (1, 2)]
        self._deliveries = chain((self._broken(valid) for _ in range(num_broken)), valid)

    def _broken(self, valid):
        rng, frame = self._rng, self._rng.choice(valid)
        payload = rng.choice((frame.payload, frame.payload, frame.payload[: rng.randrange(2000)]))
        return Delivery(rng.choice((frame.peer, frame.peer, "9")), changed_header(frame.header, rng), payload)

    def send(self, device, header, outgoing):
        return True

    def receive(self, timeout_s):
        return next(self._deliveries, None)

    def allocate(self, num_bytes):
        return in_host_memory(num_bytes)

    def settle(self):
        pass


@pytest.mark.parametrize("num_inputs", [FEW, long(MILLIONS, marks=[pytest.mark.release])])
def test_frames(num_inputs):
    """A device ends each round; a new one takes over when the neighbours seem to have left."""
    experiment, memory = experiment_of(Radio(kind="ideal"), devices=3), FlatMemory()
    storm, rounds, num_broken = Storm(experiment, generator(2)), 5, 200
    for _ in range(num_inputs // (rounds * num_broken)):
        device = Device(experiment, complete(3), 0, storm)
        for round_ in range(rounds):
            storm.begin(round_, num_broken)
            device.exchange(round_)
            assert sum(device.peers.dropped().values()) > 0
        memory.check()


def read_experiment(file):
    return dump(load(file))


EXPERIMENT = SMALL.encode()
FILES = {
    "experiment": (read_experiment, EXPERIMENT),
    "edges": (lambda file: read_edges(file, 3), b"0 1\n1 2 # c\n2 0\n"),
    "snr": (
        lambda file: read_snr_matrix(str(file), 3, [(0, 1), (1, 2)]),
        b"0 10 12\n10 0 8.5\n12,8.5,0 # x\n",
    ),
    "log": (lambda file: list(read_events(file.parent)), pack(make_report(links={1: make_link()})) + b"\n"),
}


@pytest.mark.parametrize("num_inputs", [500, long(10_000, marks=[pytest.mark.release])])
@pytest.mark.parametrize("kind", FILES)
def test_files(tmp_path, kind, num_inputs):
    (read, valid), rng, file = FILES[kind], generator(3), tmp_path / EVENTS

    def parse(data):
        os.pwrite(opened.fileno(), data, 0)  # ext4 waits for the disk if a file is emptied and written again
        opened.truncate(len(data))
        read(file)

    with file.open("wb") as opened:
        assert bombard(parse, (changed(valid, rng) for _ in range(num_inputs))) > num_inputs / 4


def listening_port(pid):
    [port] = {c.laddr.port for c in psutil.Process(pid).net_connections("tcp") if c.status == "LISTEN"}
    return port


@pytest.mark.processes
def test_run_among_strangers(hold, hearsay, whole_run, small):
    """Strangers send broken frames and messages to all ports of a run; its results stay the same."""
    rounds, rng = "rounds=9", generator(4)
    hold.after(0)
    run = hearsay(small, rounds, "runtime.liveness_wall_s=60", options=("--insecure",))
    run.wait_for_round(0)
    ports = [listening_port(pid) for pid in (run.process.pid, *run.pids())]
    report, header = pack(FROM_DEVICE[2]), frame_from(experiment_of(Radio()), 1).header
    with ExitStack() as stack:
        context = stack.enter_context(zmq.Context())
        strangers = []
        for port in ports:
            stranger = stack.enter_context(context.socket(zmq.DEALER))
            stranger.set(zmq.LINGER, 0)
            stranger.connect(f"tcp://127.0.0.1:{port}")
            strangers.append(stranger)

        def send_some():
            num_sent = 0
            for stranger, valid in 12 * list(zip(strangers, [report, *[header] * 4], strict=True)):
                with suppress(zmq.Again):
                    stranger.send_multipart([changed(valid, rng)] * rng.choice((1, 1, 2, 3, 50)), zmq.NOBLOCK)
                    num_sent += 1
            return num_sent

        num_sent = 0
        for round_ in range(1, 9):
            num_sent += send_some()
            hold.after(round_)
            num_sent += send_some()
            run.wait_for_round(round_)
        code, _, stderr = run.finish()
    assert code == 0, stderr
    assert num_sent > 100
    assert {report["device"] for report in run.events("report") if report["dropped"]} == {0, 1, 2, 3}
    for name, x in whole_run(rounds).parameters().items():
        np.testing.assert_array_equal(run.parameters()[name], x)
