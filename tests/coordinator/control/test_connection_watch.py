"""Closed and replaced control connections, on loopback and with a clock of the test."""

from contextlib import ExitStack
from time import monotonic

import pytest
import zmq

from coordinator.control.interrupt import Interrupt
from coordinator.control.membership import connection_watch
from coordinator.control.membership.connection_watch import PROBE_WALL_S, RECONNECT_WALL_S
from coordinator.control.roster import CLOSED, RunPhase
from coordinator.control.server import Server, control_socket
from coordinator.results.folder.run_folder import RunFolder
from hearsay.planning.calibration import NullView
from protocol.host.system import TcpState
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Logged, Refuse, Welcome, from_coordinator
from protocol.wire.messages.from_device import Hello
from tests.support.builders import make_ready
from tests.support.rosters import roster
from tests.support.runs import wait_until


class Served:
    """A server with three running devices."""

    def __init__(self, stack, path):
        self.stack, self.roster, self.now_s = stack, roster(3), 0.0
        self.folder = stack.enter_context(RunFolder.create(self.roster.experiment, path))
        self.context = stack.enter_context(zmq.Context())
        socket, self.url = stack.enter_context(control_socket(self.context, "tcp://127.0.0.1:*"))
        self.server = Server(socket, self.roster, self.folder, NullView(), launched_s=monotonic())
        self.server._clock = lambda: self.now_s
        self.devices = [self.dial(b"%d" % k, Hello(pid=k, host="h", rank=k), make_ready(k)) for k in range(3)]
        self.until(lambda: self.roster.phase is RunPhase.RUNNING)

    def dial(self, name, *messages):
        dealer = self.stack.enter_context(self.context.socket(zmq.DEALER))
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.ROUTING_ID, name)
        dealer.connect(self.url)
        for message in messages:
            dealer.send(pack(message))
        return dealer

    def until(self, condition):
        wait_until(lambda: self.server._listen([], Interrupt()) and condition())

    def is_connected(self, device):
        return self.server._connections.is_connected(self.roster.of(device))

    def close(self, *devices):
        for device in devices:
            self.devices[device].close()
        self.until(lambda: not any(map(self.is_connected, devices)))

    def lost_after(self, wall_s):
        self.now_s += wall_s
        self.server._lose_closed(self.now_s)
        self.server._decide_claims(self.now_s)
        return [member.lost or "" for member in self.roster.members]


@pytest.fixture
def served(tmp_path, monkeypatch):
    monkeypatch.setattr("coordinator.control.server.POLL_WALL_S", 0.01)
    with ExitStack() as stack:
        yield Served(stack, tmp_path / "run")


def test_closed_device_is_lost_and_heard_again(served):
    served.close(1)
    assert served.lost_after(0) == served.lost_after(RECONNECT_WALL_S / 2) == ["", "", ""]
    assert served.lost_after(RECONNECT_WALL_S) == ["", CLOSED, ""]
    assert [death.device for death in served.folder.history.died] == [1]
    served.roster.hear_again(served.roster.of(1))
    assert served.roster.of(1).active


def test_device_that_has_dialed_again_needs_no_message(served):
    served.close(1)
    served.lost_after(0)
    again = served.dial(b"1")
    served.until(lambda: served.is_connected(1))
    assert served.lost_after(10 * RECONNECT_WALL_S) == ["", "", ""]
    assert from_coordinator(again.recv()) == Logged(rounds=0)


def test_run_survives_the_end_of_all_connections(served):
    served.close(0, 1, 2)
    assert served.lost_after(0) == served.lost_after(10 * RECONNECT_WALL_S) == ["", "", ""]


@pytest.mark.parametrize(("old", "answer"), [("answers", Refuse), ("closed", Welcome), ("off", Welcome)])
def test_process_on_another_host_asks_for_a_number(served, monkeypatch, old, answer):
    if old == "closed":
        served.close(1)
    if old == "off":
        unanswered = TcpState(silent_wall_s=PROBE_WALL_S, is_unanswered=True)
        monkeypatch.setattr(connection_watch, "tcp_state", lambda _: unanswered)
    new = served.dial(b"new", Hello(pid=9, host="another", rank=1))
    served.until(lambda: served.server._connections._claims)
    served.lost_after(0 if old == "closed" else PROBE_WALL_S)
    assert new.poll(10_000)
    assert type(from_coordinator(new.recv())) is answer
    assert served.roster.of(1).host == ("h" if answer is Refuse else "another")


def test_returned_device_keeps_reports_that_have_not_arrived(served, monkeypatch):
    """Rounds were measured without it; if it forgot these reports, a broken connection would lose them."""
    sent = []
    monkeypatch.setattr(served.server, "_send", sent.extend)
    monkeypatch.setattr("coordinator.control.server.LOGGED_WALL_S", 0)
    monkeypatch.setattr(served.folder.history, "num_measured", 23)
    for member, rounds in zip(served.roster.members, (24, 22, 23), strict=True):
        member.rounds = rounds
    served.server._acknowledge()
    assert [outgoing.message.rounds for outgoing in sent] == [23, 22, 23]
