"""A coordinator that admits invitations, on real sockets."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import Context
from threading import Event
from time import monotonic

import pytest
import typer
import zmq

from coordinator.control import admission
from coordinator.control.admission import Admission, InvitedKeys
from coordinator.control.interrupt import Interrupt
from coordinator.control.roster import Roster
from coordinator.control.server import Server, control_socket
from coordinator.launch import takeover
from coordinator.launch.invited import InvitedLauncher, launcher_to_resume
from coordinator.launch.launcher import ExternalLauncher, ExternalProcesses, LocalLauncher
from coordinator.network.network import lay_out
from coordinator.results.folder.run_folder import RunFolder
from hearsay import shard, waiting
from hearsay.cli.join import join
from hearsay.fleet.issuing import update_invitations
from hearsay.planning.calibration import NullView
from node.control.control import Control
from protocol.errors import BadInput, Interrupted
from protocol.experiment.experiment import Experiment
from protocol.host.network.connections import monitored, new_key_pair, use_key
from protocol.host.network.invitations import KNOCK, REVOKED, Invitation
from protocol.partition import partition
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import DeviceDied, Refuse, Stop, from_coordinator
from protocol.wire.messages.from_device import Hello, Rejoin
from tests.support.builders import make_ready
from tests.support.rosters import roster as gathering
from tests.support.rosters import sent, started

WAIT_MS = 30_000
ADDRESS = "127.0.0.1:1"
"""Never dialed: the tests use the address of their own socket."""


class Fleet:
    """Three invitations, and connections that use them."""

    def __init__(self, folder):
        self.folder, self.file = folder, folder / "coordinator.key"
        update_invitations(folder, 3, address=ADDRESS)

    def key(self, device):
        return Invitation.read(self.folder / f"device-{device}.invitation").key

    @contextmanager
    def served(self, path):
        experiment, keys, interrupt = Experiment(devices=3), InvitedKeys.read(self.file), Interrupt()
        with (
            RunFolder.create(experiment, path) as folder,
            zmq.Context() as self.context,
            control_socket(self.context, "tcp://127.0.0.1:*", keys) as (socket, self.url),
            ThreadPoolExecutor(1) as pool,
            ExitStack() as self.sockets,
        ):
            roster = Roster(experiment, folder.run_id, str(path), lay_out(experiment))
            gate = Admission(keys, roster, path)
            server = Server(socket, roster, folder, NullView(), launched_s=monotonic(), admission=gate)
            serving = pool.submit(server.serve, ExternalProcesses(), interrupt)
            try:
                yield self
            finally:
                interrupt.count = 1
                with pytest.raises(Interrupted):
                    serving.result()

    def dial(self, device, peer):
        dealer, key = self.sockets.enter_context(self.context.socket(zmq.DEALER)), self.key(device)
        use_key(dealer, key, key.coordinator)
        for option, value in {zmq.ROUTING_ID: peer, zmq.RCVTIMEO: WAIT_MS, zmq.LINGER: 0}.items():
            dealer.set(option, value)
        dealer.connect(self.url)
        return dealer


@pytest.fixture
def fleet(tmp_path):
    with Fleet(tmp_path / "invitations").served(tmp_path / "run") as served:
        yield served


def ask(dealer, message):
    dealer.send(pack(message))
    return from_coordinator(dealer.recv())


def test_invitation_admits_only_its_device(fleet):
    peer = b"2" * DEVICE_ID_BYTES
    two, one = fleet.dial(2, peer), fleet.dial(1, b"1" * DEVICE_ID_BYTES)
    welcome = ask(two, Hello(pid=1, host="h", world_size=7))
    assert welcome.device == 2
    refusal = Refuse(reason="this invitation admits device 1, not device 2")
    assert ask(one, Hello(pid=1, host="h", rank=2)) == refusal
    rejoin = Rejoin(run_id=welcome.run_id, device=2, incarnation=0, pid=1, host="h", ready=make_ready(2))
    assert ask(one, rejoin) == refusal
    files = fleet.dial(1, peer + b"files")
    files.send_multipart([b"{}", b""])
    own = fleet.dial(2, peer + b"own")
    own.send_multipart([b"{}", b""])
    assert own.poll(WAIT_MS)
    assert ask(one, Hello(pid=1, host="h")).device == 1
    assert not files.poll(200)


def test_revoked_device_is_told_cut_and_replaced(fleet, monkeypatch):
    monkeypatch.setattr(admission, "CUT_WALL_S", 0.2)
    key, old = fleet.key(1), fleet.dial(1, b"1" * DEVICE_ID_BYTES)
    ask(old, Hello(pid=1, host="old"))
    with monitored(old, zmq.Event.DISCONNECTED) as ends:
        update_invitations(fleet.folder, 3, replace=[1])
        assert from_coordinator(old.recv()) == Stop(failure=REVOKED, bad_input=True, is_final=True)
        assert ends.poll(WAIT_MS)
    with pytest.raises(BadInput, match="was revoked"):
        waiting.wait_for_coordinator(fleet.url, key, 30)
    with Control.open(fleet.context, fleet.url, Event(), key) as control:
        assert control._has_event(WAIT_MS)
        with pytest.raises(BadInput, match="was revoked"):
            control.check()
    waiting.wait_for_coordinator(fleet.url, fleet.key(1), 30)
    assert ask(fleet.dial(1, b"n" * DEVICE_ID_BYTES), Hello(pid=2, host="new")).device == 1


def test_a_site_gets_its_shard_before_it_joins(fleet, tmp_path):
    Invitation(device=1, coordinator=fleet.url, key=fleet.key(1)).write(file := tmp_path / "site")
    expected = partition(range(30), 3, Experiment().data, seed=Experiment().seed)[1]
    assert Context().run(shard, range(30), file=file) == expected.tolist()


def test_invitation_of_another_coordinator(fleet, monkeypatch):
    monkeypatch.setattr(waiting, "PAUSE_WALL_S", 0)
    other = fleet.key(0).model_copy(update={"coordinator": new_key_pair().public})
    with pytest.raises(BadInput, match="is not for its run"):
        waiting.wait_for_coordinator(fleet.url, other, 30)
    dealer = fleet.dial(0, b"0")
    dealer.send(KNOCK)
    assert dealer.recv() == KNOCK


@pytest.mark.parametrize(("joined_after_s", "error"), [(60, "within 0 s"), (-60, "is not for its run")])
def test_invitation_that_has_worked_waits_out_another_coordinator(
    fleet, tmp_path, monkeypatch, capsys, joined_after_s, error
):
    monkeypatch.setattr(waiting, "PAUSE_WALL_S", 0)
    invitation, marker = Fleet(tmp_path / "other").folder / "device-0.invitation", tmp_path / "site/site.json"
    marker.parent.mkdir()
    marker.write_text('{"run_id": "first", "device": 0}')
    os.utime(marker, (0, invitation.stat().st_mtime + joined_after_s))
    with pytest.raises(typer.Exit):
        join(invitation, coordinator=fleet.url.removeprefix("tcp://"), folder=marker.parent, wait_wall_s=0)
    assert error in capsys.readouterr().err


def test_new_coordinator_applies_revocations_of_its_absence(tmp_path):
    fleet = Fleet(tmp_path / "invitations")
    assert not Admission(InvitedKeys.read(fleet.file), started(3), tmp_path).follow(0)
    update_invitations(fleet.folder, 3, replace=[1])
    roster = started(3)
    gate = Admission(InvitedKeys.read(fleet.file), roster, tmp_path)
    assert set(sent(gate.follow(0))) >= {(b"0", DeviceDied), (b"1", Stop), (b"2", DeviceDied)}
    assert roster.of(1).lost.reason == "its invitation was revoked"
    fleet.file.write_text("{")
    assert not gate.follow(1)
    assert "invitations stay valid" in roster.notices[-1]


def test_revoked_device_is_not_admitted_from_the_queue(tmp_path):
    """Device 3 is late, and waits for one of its neighbours."""
    fleet, roster = Fleet(tmp_path / "invitations"), gathering(5, "ring", runtime={"start_devices": 2})
    update_invitations(fleet.folder, 5)
    gate = Admission(InvitedKeys.read(fleet.file), roster, tmp_path)
    gate.follow(0)
    for device in (0, 1, 3):
        roster.receive(b"%d" % device, Hello(pid=device, host="h", rank=device), 0)
        roster.receive(b"%d" % device, make_ready(device), 0)
    assert 3 in roster._reception.waiting
    update_invitations(fleet.folder, 5, revoke=[3])
    assert sent(gate.follow(1)) == [(b"3", Stop)]
    assert not roster._reception.waiting


def test_waiting_site_is_no_living_device(monkeypatch):
    """`hearsay resume` would otherwise wait for devices that have not started."""
    monkeypatch.setattr(takeover, "RECONNECT_WALL_S", 0.2)
    with (
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as router,
        monitored(router, zmq.Event.HANDSHAKE_SUCCEEDED) as handshakes,
        ExitStack() as stack,
    ):
        url = f"tcp://127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}"
        for message, is_device in ((KNOCK, False), (b"rejoin", True)):
            for _ in range(2):
                dealer = stack.enter_context(context.socket(zmq.DEALER))
                dealer.set(zmq.IMMEDIATE, 1)  # so that sending waits for the handshake
                dealer.set(zmq.LINGER, 0)
                dealer.connect(url)
                dealer.send(message)
            assert takeover._hears_more_than_knocks(router, handshakes) == is_device


def test_resumed_run_accepts_no_shared_key(tmp_path):
    fleet = Fleet(tmp_path / "invitations")
    Admission(InvitedKeys.read(fleet.file), started(3), tmp_path).follow(0)
    assert launcher_to_resume(tmp_path, LocalLauncher()) == InvitedLauncher.of(fleet.file)
    with pytest.raises(BadInput, match="admits only its invitations"):
        launcher_to_resume(tmp_path, ExternalLauncher("tcp://127.0.0.1:*"))
