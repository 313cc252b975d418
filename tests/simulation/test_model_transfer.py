"""Models of many buckets for scripts that begin and for devices that return."""

import signal

import pytest
import torch

from node.host.tensor_bytes import TensorBytes
from node.peers.membership import Membership
from node.peers.model_transfer import WINDOW, Download, Signal, Upload
from node.peers.neighbours import Peers
from node.script.snapshot import snapshot
from tests.simulation.kernel import running
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate
from tests.simulation.scripts import Scripts


def joined(model):
    return b"".join(model.read(bucket).tobytes() for bucket in range(model.num_buckets))


@pytest.fixture
def transfers(monkeypatch):
    """Return donor and receiver of each complete transfer; it must give the offered model."""
    monkeypatch.setattr("node.host.tensor_bytes.BUCKET_BYTES", 50)
    offer, feed, offered, complete = Upload.offer, Download.feed, {}, []

    def offering(upload, devices):
        offered[upload.peers.device, upload.round] = joined(upload.model)
        return offer(upload, devices)

    def feeding(download, frame, now_s):
        assert frame.header.bucket < download._next + WINDOW or frame.header.sender != download._chosen.sender
        if is_complete := feed(download, frame, now_s):
            assert joined(download.model) == offered[frame.header.sender, frame.header.round]
            complete.append((frame.header.sender, download.peers.device))
        return is_complete

    monkeypatch.setattr(Upload, "offer", offering)
    monkeypatch.setattr(Download, "feed", feeding)
    return complete


def instead_of_a_bucket(monkeypatch, action):
    """Call a function once, in place of sending the fifth bucket; return a list for its sender."""
    send, senders = Peers.send_model, []

    def sending(peers, devices, outgoing, round_, stamp, **options):
        if (stamp.attempt, stamp.bucket) != (Signal.BUCKET, 4) or senders:
            return send(peers, devices, outgoing, round_, stamp, **options)
        senders.append(peers.device)
        action()
        return devices

    monkeypatch.setattr(Peers, "send_model", sending)
    return senders


def die(fleet):
    fleet.world.after(0.1, running.thread.process.signal, signal.SIGKILL)
    running.thread.compute(1)


@pytest.mark.parametrize("mode", ["scripts", "standalone"])
def test_a_lost_bucket_is_requested_again(mode, transfers, monkeypatch):
    senders = instead_of_a_bucket(monkeypatch, tuple)
    with simulate(Plan(mode, (Fault("kill", 1, round=2, lasts_s=1),), {"rounds": 14})):
        assert senders
        assert sorted(receiver for _, receiver in transfers) == ([1, 1, 2] if mode == "scripts" else [1])


def test_another_donor_replaces_all_buckets_of_one_that_dies(transfers, monkeypatch):
    with Scripts.launch(
        Plan("scripts", (Fault("kill", 1, 2, lasts_s=1),), {"devices": 4, "rounds": 24})
    ) as fleet:
        fleet.world.run(lambda: len(transfers) == 3)
        senders = instead_of_a_bucket(monkeypatch, lambda: die(fleet))
        fleet.world.run(lambda: len(transfers) == 4)
        assert transfers[3] == (2 - senders[0], 1)


def test_a_script_does_not_begin_with_half_a_model(transfers, monkeypatch):
    with Scripts.launch(Plan("scripts", (Fault("late", 2, 9),), {"runtime": {"start_devices": 2}})) as fleet:
        instead_of_a_bucket(monkeypatch, lambda: die(fleet))
        receiver = fleet.processes[1]
        fleet.world.run(lambda: not receiver.is_alive)
        assert "a part of it has overwritten this model" in fleet.world.transcript


def test_buckets_cross_tensors_of_any_type_and_layout(transfers):
    def drawn():
        odd = torch.rand(3) > 0.5, torch.empty(0), torch.rand(()).double()
        return [*odd, torch.rand(9, 7).T, torch.rand(80).bfloat16()[::2], torch.rand(40)]

    sent, received = drawn(), drawn()
    for bucket in range(TensorBytes(sent).num_buckets):
        TensorBytes(received).write_(bucket, TensorBytes(sent).read(bucket))
    assert all(map(torch.equal, sent, received))
    kept = snapshot(received)
    received[-1].zero_()
    assert all(map(torch.equal, sent, kept))


def test_a_slow_receiver_does_not_await_a_neighbour_that_may_be_training(transfers, monkeypatch):
    instead_of_a_bucket(monkeypatch, tuple)  # so the other receiver is done first, and offers its model
    serve, awaited = Membership._serve, []

    def serving(membership, upload):
        awaited.append(len(upload.requests))
        serve(membership, upload)

    monkeypatch.setattr(Membership, "_serve", serving)
    with simulate(Plan("scripts", (), {"rounds": 2})):
        assert awaited == [2, 1, 0]
