"""The coordinator's server before the start of a run: deaths, signals and refusals."""

from contextlib import contextmanager
from time import monotonic

import pytest
import zmq

from coordinator.control.interrupt import Interrupt
from coordinator.control.roster import Roster
from coordinator.control.server import Server, control_socket
from coordinator.network.network import lay_out
from coordinator.results.folder.run_folder import RunFolder
from hearsay.planning.calibration import NullView
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.loss import Loss
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Refuse, Stop, Welcome, from_coordinator
from protocol.wire.messages.from_device import Hello


class OneDied:
    """Processes, one of which has died."""

    sentinels = ()
    logs = "nowhere"

    def deaths(self):
        return [(4711, Loss("killed by SIGTERM"))]

    def kill(self, pid):
        raise AssertionError(pid)


def serve(path, interrupt):
    experiment = Experiment(devices=2)
    with (
        RunFolder.create(experiment, path) as folder,
        zmq.Context() as context,
        control_socket(context, "tcp://127.0.0.1:*") as (socket, _),
    ):
        roster = Roster(experiment, folder.run_id, str(folder.path), lay_out(experiment))
        Server(socket, roster, folder, NullView(), launched_s=monotonic()).serve(OneDied(), interrupt)


@pytest.mark.parametrize(("signals", "expected"), [(0, RunError), (1, Interrupted)])
def test_device_death_after_signal(tmp_path, signals, expected):
    """A device killed by the coordinator's own signal is no error."""
    interrupt = Interrupt()
    interrupt.count = signals
    with pytest.raises(expected):
        serve(tmp_path / "run", interrupt)
    assert (tmp_path / "run").exists() == (expected is RunError)


class Silent(OneDied):
    """Processes whose deaths are unknown."""

    def deaths(self):
        return []


@contextmanager
def joining_device(path, experiment, *messages):
    """Open a device's socket that has sent messages, and the server that they wait for."""
    with (
        RunFolder.create(experiment, path) as folder,
        zmq.Context() as context,
        control_socket(context, "tcp://127.0.0.1:*") as (socket, url),
        context.socket(zmq.DEALER) as device,
    ):
        device.set(zmq.RCVTIMEO, 10_000)
        device.connect(url)
        for message in messages:
            device.send(message)
        roster = Roster(experiment, folder.run_id, str(folder.path), lay_out(experiment))
        yield device, Server(socket, roster, folder, NullView(), launched_s=monotonic())


def test_devices_are_notified_of_failed_start(tmp_path):
    experiment = Experiment(devices=2, runtime={"join_wall_s": 1.0})
    hello = pack(Hello(pid=1, host="elsewhere"))
    with joining_device(tmp_path / "run", experiment, hello) as (device, server):
        with pytest.raises(RunError, match=r"0 of 2 devices were ready within 1 s .* see nowhere"):
            server.serve(Silent(), Interrupt())
        received = [from_coordinator(device.recv()) for _ in range(2)]
    assert [type(message) for message in received] == [Welcome, Stop]
    assert received[1].failure.startswith("0 of 2 devices were ready within 1 s")


def test_long_message_of_device(tmp_path):
    """Its many faults are not looked for, since each costs memory."""
    experiment = Experiment(devices=2, runtime={"join_wall_s": 1.0})
    faults = b",".join(b'"%d":{}' % number for number in range(100_000))
    messages = pack(Hello(pid=1, host="elsewhere")), b'{"kind":"report","links":{%b}}' % faults
    with joining_device(tmp_path / "run", experiment, *messages) as (device, server):
        with pytest.raises(RunError, match="were ready"):
            server.serve(Silent(), Interrupt())
        received = [from_coordinator(device.recv()) for _ in range(2)]
    assert received[1] == Refuse(reason=f"control message: {len(messages[1])} bytes, more than 66560")


def test_refused_device_receives_reason(tmp_path):
    hello = pack(Hello(pid=1, host="elsewhere", rank=0, world_size=5))
    with joining_device(tmp_path / "run", Experiment(devices=2), hello) as (device, server):
        with pytest.raises(BadInput, match="started 5 processes, and this run needs 2") as refused:
            server.serve(Silent(), Interrupt())
        assert from_coordinator(device.recv()) == Refuse(reason=str(refused.value))


class Batch:
    """A socket with two messages, and a signal between them."""

    def __init__(self, interrupt):
        self.interrupt, self.left = interrupt, [b"first", b"second"]

    def recv(self, _flags=0, *, copy=True):
        if not copy:  # the message after its sender
            return zmq.Frame()
        if not self.left:
            raise zmq.Again
        self.interrupt.count = int(len(self.left) == 1)
        return self.left.pop(0)


def test_signal_precedes_later_messages(tmp_path, monkeypatch):
    """A device that was stopped by the signal must not count as having left by itself."""
    experiment, interrupt, stopped = Experiment(devices=2), Interrupt(), []
    with (
        RunFolder.create(experiment, tmp_path / "run") as folder,
        zmq.Context() as context,
        control_socket(context, "tcp://127.0.0.1:*") as (socket, _),
    ):
        roster = Roster(experiment, folder.run_id, str(folder.path), lay_out(experiment))
        server = Server(socket, roster, folder, NullView(), launched_s=monotonic())
        monkeypatch.setattr(server, "_socket", Batch(interrupt))
        monkeypatch.setattr(server, "_receive", lambda peer, _: stopped.append((peer, roster.stopped)))
        server._listen([], interrupt)
    assert stopped == [(b"first", False), (b"second", True)]


def test_the_backlog_holds_both_connections_of_each_device():
    with (
        zmq.Context() as context,
        control_socket(context, "tcp://127.0.0.1:*", num_devices=500) as (socket, _),
    ):
        assert socket.get(zmq.BACKLOG) >= 1000
