"""Compressed differences over real frames: memories agree, and the mean is kept, whatever is lost."""

from collections import defaultdict

import numpy as np
import pytest
import torch

from node.aggregation.methods.method import Method
from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.radio.phy import Phy
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.faults import Fault
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime
from protocol.link import memory
from protocol.link.channel import frame_layout
from protocol.link.memory import Copy, Receipt, Sender, Step
from protocol.wire.codecs.codec import Selection
from protocol.wire.frame import Kind
from tests.support import devices
from tests.support.devices import NUM_VALUES, Device, complete, drift, path, ring
from tests.support.ether import Ether, Faulty

CODECS = [
    Codec(kind="rotated", bits=2, packet_bytes=80),
    Codec(kind="top_k", share=0.5, packet_bytes=128),
    Codec(kind="rotated", bits=4, packet_bytes=140),
    Codec(kind="random_k", share=0.5, packet_bytes=96),
    Codec(kind="rotated", bits=1, packet_bytes=48),
]
RADIOS = [
    Radio(coherence_packets=1),
    Radio(coherence_packets=1, arq="selective_repeat", max_attempts=3),
    Radio(kind="ideal"),
    Radio(coherence_packets=1, arq="selective_repeat", max_attempts=2, cast="unicast"),
]


def experiment_of(codec=CODECS[0], radio=RADIOS[2]):
    return Experiment(
        devices=4, codec=codec, radio=radio, aggregation=Aggregation(step=0.5), runtime=Runtime()
    )


class Witness(Method):
    """Plain gossip that notes what was said and heard."""

    def __init__(self):
        self.said, self.heard = {}, defaultdict(dict)

    def update_(self, x, answers, step):
        self.said[step.device, step.round] = answers.own.clone()
        for one in answers.neighbours():
            self.heard[step.device, one.device][step.round] = one.values.clone(), one.received
        answers.mix_(x, step.size)

    def assert_agreement(self):
        """Every value that counted has the bits that its sender took it to have."""
        for (_, sender), of_rounds in self.heard.items():
            for round_, (values, received) in of_rounds.items():
                assert torch.equal(values[received], self.said[sender, round_][received])

    def rounds(self, receiver, sender):
        """Return the rounds in which a whole message counted."""
        return [round_ for round_, (_, received) in self.heard[receiver, sender].items() if received.all()]


@pytest.fixture
def witness(monkeypatch):
    witness = Witness()
    monkeypatch.setattr("node.aggregation.create.create_method", lambda *_: witness)
    monkeypatch.setattr(memory, "PATIENCE_STEPS", 2)
    return witness


def live(experiment, weights, rounds, lets_through=lambda *_: True, prepare=lambda device: None, seed=0):
    """Return the devices and their pasts; lets_through: of sender, receiver and header."""
    ether, members = Ether(len(weights), seed), []
    for k in range(len(weights)):
        port = Faulty(ether, k, lambda to, header, k=k: lets_through(k, to, header))
        members.append(Device(experiment, weights, k, port, snr_db=lambda a, b: 13.0 + 4 * ((a + b) % 3)))
        prepare(members[-1])
    return members, ether.run({one.number: lambda one=one: one.live(rounds) for one in members})


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed > 3 else ()) for seed in range(20)]
)
def test_memories_agree_and_mean_is_kept(witness, seed):
    """The radio loses packets; in every third case the host also loses frames and ACKs.

    With any codec one end of a link may then mix while the other reports a missing frame.
    """
    rng, host_loses = np.random.default_rng(seed), seed % 3 == 0
    experiment = experiment_of(CODECS[seed % 5], RADIOS[seed % 4])
    weights, is_lost = (ring, path, complete)[seed // 7](4), rng.random((4, 4, 14, 3, 2)) < 0.04 * host_loses

    def lets_through(sender, receiver, header):
        return not is_lost[sender, receiver, header.round, header.attempt, int(header.kind is Kind.ACK)]

    members, pasts = live(experiment, weights, range(14), lets_through, seed=seed)
    witness.assert_agreement()
    assert sum(len(of_rounds) for of_rounds in witness.heard.values()) > 14
    for one in members:
        for sender, copy in one.gossip._exchange.codec.copies.items():
            original = members[sender].gossip._exchange.codec.sender.copy
            same = copy.stamps == original.stamps
            assert np.array_equal(copy.memory[same], original.memory[same])
    for (one, other), of_rounds in list(witness.heard.items()):
        for round_, (_, received) in of_rounds.items():
            if not pasts[other].links[round_][one].missing:
                assert torch.equal(received, witness.heard[other, one][round_][1])
    assert host_loses or drift(pasts, 14) < 1e-5


def move_to_other_hosts(monkeypatch):
    start_of = devices.start_of

    def with_addresses(*arguments):
        start = start_of(*arguments)
        moved = [one.model_copy(update={"address": "tcp://192.0.2.1:1"}) for one in start.neighbours]
        return start.model_copy(update={"neighbours": tuple(moved)})

    monkeypatch.setattr(devices, "start_of", with_addresses)


def acknowledged_rounds(device):
    return sorted({header.round for _, header, _ in device.peers._transport.said if header.kind is Kind.ACK})


def test_acks_are_waived_between_hosts_without_changing_results(monkeypatch):
    near, expected = live(experiment_of(), ring(4), range(4))
    move_to_other_hosts(monkeypatch)
    far, pasts = live(experiment_of(), ring(4), range(4))
    assert [acknowledged_rounds(one) for one in near] == [[0, 1, 2, 3]] * 4
    assert [acknowledged_rounds(one) for one in far] == [[0]] * 4
    for k, past in pasts.items():
        assert np.array_equal(past.x, expected[k].x)
        assert (past.links, past.cost) == (expected[k].links, expected[k].cost)
        assert not far[k].peers.dropped()


@pytest.mark.parametrize(
    "settings",
    [
        {"radio": RADIOS[0]},
        {"runtime": Runtime(round_deadline_wall_s=5)},
        {"aggregation": Aggregation(round_deadline_air_s=5)},
        {"fault": (Fault(kind="mute", devices=(0,), round=9),)},
    ],
    ids=lambda settings: next(iter(settings)),
)
def test_acks_are_kept_if_losses_are_expected(monkeypatch, settings):
    move_to_other_hosts(monkeypatch)
    monkeypatch.setattr(Phy, "receive", lambda _, header, form, turn: (header.air_s, form.without_errors))
    members, _ = live(experiment_of().model_copy(update=settings), complete(2), range(2))
    assert acknowledged_rounds(members[0]) == [0, 1]


def test_frame_that_is_lost_while_acks_are_waived(witness, monkeypatch):
    move_to_other_hosts(monkeypatch)
    members, _ = live(experiment_of(), ring(4), range(11), lambda a, b, head: (a, b, head.round) != (0, 1, 2))
    witness.assert_agreement()
    # Round 3 shows that device 1 lacks the memory, and five more let a new one settle.
    assert witness.rounds(1, 0) == [0, 1, 9, 10]
    assert witness.rounds(0, 1) == [0, 1, 2, 9, 10]
    assert acknowledged_rounds(members[1]) == [0, 3, 4]


def test_deaf_neighbour_is_left_behind_and_catches_up(witness, monkeypatch):
    """Device 1 hears nothing of device 0 in rounds 2 to 9."""
    receive = Phy.receive

    def receive_or_lose(phy, header, frame_format, *, turn):
        arrival_air_s, reception = receive(phy, header, frame_format, turn=turn)
        is_lost = (header.sender, phy._peers.device) == (0, 1) and 2 <= header.round < 10
        return arrival_air_s, reception._replace(intact=reception.intact & (not is_lost))

    monkeypatch.setattr(Phy, "receive", receive_or_lose)
    members, pasts = live(experiment_of(), ring(4), range(18))
    witness.assert_agreement()
    # Round 10 shows that it lacks the memory, and five more let a new one settle.
    assert witness.rounds(1, 0) == witness.rounds(0, 1) == [0, 1, 16, 17]
    assert witness.rounds(3, 0) == [*range(11), 16, 17]
    layout, port = members[0].layout, members[0].peers._transport
    stamps = [
        layout.trailers(payload)["stamp"][0]
        for to, header, payload in port.said
        if to == 3 and header.kind is Kind.PARAMETERS
    ]
    assert stamps[1:11] == [1, 2, 2, *range(4, 11)]
    assert drift(pasts, 18) < 1e-5


def test_devices_with_other_first_parameters_begin_at_zero(witness, monkeypatch):
    firsts = iter(torch.arange(4.0))
    monkeypatch.setattr(devices, "fresh", lambda: torch.ones(NUM_VALUES) * next(firsts))
    live(experiment_of(), ring(4), range(8))
    witness.assert_agreement()
    assert witness.rounds(1, 0) == [6, 7]


def test_start_within_a_run_waits_for_the_memory(witness):
    members, pasts = live(
        experiment_of(), ring(4), range(30, 37), prepare=lambda one: one.peers.inbox.join(30)
    )
    assert witness.rounds(1, 0) == [35, 36]
    assert not any(links[0].packets_lost for links in pasts[1].links)
    assert members[1].peers.dropped()["device 0: memory or correction restarts"] == 5


@pytest.mark.parametrize("codec", CODECS[:2], ids=lambda codec: codec.kind)
def test_resumes_bit_for_bit(codec, tmp_path, monkeypatch):
    monkeypatch.setattr(memory, "PATIENCE_STEPS", 2)
    experiment = experiment_of(codec, RADIOS[0])
    _, whole = live(experiment, ring(4), range(10))
    before, _ = live(experiment, ring(4), range(5))

    def restore(device):
        write_checkpoint(tmp_path / "state", before[device.number].aggregator.state_dict())
        device.aggregator.load_state_dict(read_checkpoint(tmp_path / "state", device.x.device))
        device.x.copy_(before[device.number].x)
        device.peers.inbox.join(5)

    _, resumed = live(experiment, ring(4), range(5, 10), prepare=restore)
    assert all(np.array_equal(whole[k].x[-1], resumed[k].x[-1]) for k in range(4))


def test_diverged_message_is_not_remembered():
    layout, x = frame_layout(experiment_of(), NUM_VALUES), np.ones(NUM_VALUES, np.float32)
    sender, payload = Sender(layout, 0 * x, [1]), np.zeros(layout.payload_bytes, np.uint8)
    for number, said in enumerate((np.nan * x, x, x)):
        proposal = sender.write(said, Step(number, layout.draw(np.random.default_rng(number))), payload)
        sender.conclude({1: Receipt(np.ones(layout.num_packets, bool))})
    assert np.abs(proposal - x).mean() < 0.2


def test_dead_neighbour_is_not_awaited_and_old_stamps_are_void():
    layout, x = frame_layout(experiment_of(), NUM_VALUES), np.ones(NUM_VALUES, np.float32)
    sender, copy = Sender(layout, 0 * x, [1]), Copy(layout, 0 * x)
    packets = Selection(np.arange(2), layout, np.zeros(layout.payload_bytes, np.uint8))

    def is_read(number):
        step = Step(number, layout.draw(np.random.default_rng(number)))
        sender.write(x, step, packets.payload)
        sender.conclude({1: Receipt(None, is_gone=True)})
        return copy.read(packets, np.ones(2, bool), step)[1].all()

    assert is_read(0)
    assert is_read(1)
    assert copy.stamps.tolist() == [1, 1]
    copy.forget()
    assert not is_read(2)
