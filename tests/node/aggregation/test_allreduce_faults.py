"""Trees and rings with faults: waiting times, aborted schedules and recovery.

The clock of the simulated network stands still while frames are in transit, so it shows only the deadlines
that expired.
"""

import numpy as np
import pytest

from node.control.control import SLICE_WALL_S
from node.learning.training import Trained
from node.transport.payloads import SendBuffer
from node.transport.transport import Delivery
from protocol.experiment.sections.radio import Radio
from protocol.link.channel import frame_layout
from protocol.wire.codecs.codec import pack_selection
from protocol.wire.frame import Kind, unpack
from protocol.wire.messages.from_coordinator import DeviceDied, Schedule
from tests.support.covering import every_pair
from tests.support.devices import (
    LIVENESS_WALL_S,
    NUM_VALUES,
    experiment_of,
    header_of,
    incarnation_of,
    learned,
    use_link_layer,
)
from tests.support.ether import Ether, Gone, Port, frames_in
from tests.support.schedules import average, ring_places, scheduled, tree_places

IDEAL = Radio(kind="ideal")
ARQ = Radio(fading="none", arq="selective_repeat", max_attempts=6)
RADIOS = pytest.mark.parametrize("radio", [IDEAL, ARQ], ids=["ideal", "retransmissions"])
KINDS = pytest.mark.parametrize("kind", ["tree", "ring"])
FAULTY = 1
NUM_ROUNDS, NEW_SCHEDULE = 5, 3
"""Number of rounds, and the first round of the second schedule."""
ISSUED_S = 5 * LIVENESS_WALL_S
"""When the second schedule is issued; all devices have asked for it by then."""
PLACES = {"tree": tree_places([None, 0, 1, 1, 0]), "ring": ring_places([0, 1, 2, 3, 4])}
"""Device 1 is in the middle of the tree."""
SURVIVORS = {"tree": tree_places({0: None, 2: 0, 3: 0, 4: 3}), "ring": ring_places([3, 0, 4, 2])}
FRAMES = {
    ("tree", "ideal"): 9,
    ("tree", "digital"): 18,
    ("ring", "ideal"): 8,
    ("ring", "digital"): 16,
}
"""Frames of device 1 in a round: three up and three to each of two children, or eight steps; and ACKs."""


@pytest.fixture(autouse=True)
def in_chunks(monkeypatch):
    """Keep the chunks of a small model, so that faults can strike between them."""
    monkeypatch.setattr("protocol.link.buckets.ONE_CHUNK_BYTES", 0)


class FakeControl:
    """A control connection that reports failed devices and answers requests for a schedule."""

    def __init__(self, dead, ask_for_schedule):
        self.ask_for_schedule = ask_for_schedule
        self._dead = dead
        self._told = set()

    def say_given_up(self, devices):
        pass

    def news(self):
        new = sorted(self._dead - self._told)
        self._told.update(new)
        return [DeviceDied(device=device, incarnation=incarnation_of(device)) for device in new]


class Dying(Port):
    """The port of a process that ends after so many frames; `dead` then includes it."""

    def __init__(self, ether, num_frames, dead=None):
        super().__init__(ether, FAULTY)
        self._left, self._dead = num_frames, dead if dead is not None else set()

    def lets_through(self, device, header):
        if self._left == 0:
            self._dead.add(FAULTY)
            raise Gone
        self._left -= 1
        return True


class Stalling(Port):
    """The port of a process that is suspended for a while before one of its frames."""

    def __init__(self, ether, num_frames, wall_s):
        super().__init__(ether, FAULTY)
        self._left, self._wall_s = num_frames, wall_s

    def lets_through(self, device, header):
        if self._left == 0:
            self.stall(self._wall_s)
        self._left -= 1
        return True


class Full(Port):
    """A port that refuses the message with one frame, as if its queue were full."""

    def __init__(self, ether, kind, number):
        super().__init__(ether, FAULTY)
        self._kind, self._left = kind, number

    def send(self, device, header, outgoing):
        for frame in frames_in(Delivery("", header, outgoing.payload)):
            if unpack(frame.header).kind is self._kind:
                self._left -= 1
                if self._left == -1:
                    return False
        return super().send(device, header, outgoing)


def live(ether, experiment, kind, later, *, faulty=None, dead=frozenset()):
    """Run five devices with the schedule PLACES, and with `later` from NEW_SCHEDULE on.

    Returns the histories of the devices that reached the end, and when the last of them asked for the second
    schedule.
    """
    ports, asked_s = [Port(ether, number) for number in range(5)], []
    ports[FAULTY] = faulty or ports[FAULTY]

    def program(number):
        device = scheduled(experiment, PLACES[kind], number, ports[number])

        def answer(gains, _wait_wall_s):
            asked_s.append(ether.wall_s)
            ports[number].stall(ISSUED_S - ether.wall_s)
            return Schedule(round=gains.round, place=later.get(number))

        control = FakeControl(dead, answer)

        begin_round = device.aggregator.begin_round
        return lambda: device.live(range(NUM_ROUNDS), before_round=begin_round, control=control)

    pasts = ether.run({number: program(number) for number in range(5)})
    assert ether.wall_s == ISSUED_S  # no deadline expires afterwards
    return {number: past for number, past in pasts.items() if past is not None}, max(asked_s)


def broken(past):
    return [averaged and averaged.broken for averaged in past.averaged]


def breaks(pasts):
    """Return the round in which each device aborted its schedule."""
    return tuple(broken(past).index(True) for past in pasts.values())


def check_recovery(pasts, num_members, missing=()):
    """Check that all follow the first schedule, then gossip, then follow the second; `missing` never send.

    A device that completes the round in which others abort the schedule does so in the next one; the others
    do not wait for each other then.
    """
    first, complete = min(breaks(pasts)), len(set(breaks(pasts))) == 1
    for past, at in zip(pasts.values(), breaks(pasts), strict=True):
        assert at in (first, first + 1)
        assert broken(past)[:at] == [False] * at
        assert broken(past)[at + 1 :] == [None] * (NEW_SCHEDULE - at - 1) + [False, False]
        for round_ in range(first if complete else first + 1, NEW_SCHEDULE):
            silent = {other for other, heard in past.links[round_].items() if heard.missing}
            assert silent == set(missing)
        assert past.averaged[-1].contributors_min == num_members
        assert np.array_equal(past.x[-1], pasts[0].x[-1])


@RADIOS
@KINDS
def test_reported_failure_costs_no_deadline(kind, radio):
    """After a failure at any frame, the others abort the schedule and gossip without waiting."""
    experiment, ends = (
        experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE),
        set(),
    )
    for num_frames in range(0, FRAMES[kind, radio.kind] + 3, 1 if radio is IDEAL else 2):
        ether, dead = Ether(5, seed=num_frames), set()
        dying = Dying(ether, num_frames, dead)
        pasts, waited_s = live(ether, experiment, kind, SURVIVORS[kind], faulty=dying, dead=dead)
        assert waited_s <= SLICE_WALL_S  # polling interval of the control connection
        assert pasts.keys() == {0, 2, 3, 4}
        check_recovery(pasts, 4, missing=[FAULTY])
        ends.add(breaks(pasts))
    assert {(0, 0, 0, 0), (1, 1, 1, 1)} < ends  # all in one round, or some in the next one


@RADIOS
@KINDS
def test_unreported_failure_costs_two_deadlines(kind, radio):
    """One until the schedule is known to be broken, one until gossip shows which device failed."""
    experiment = experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE)
    for num_frames in range(0, FRAMES[kind, radio.kind] + 3, 3):
        ether = Ether(5, seed=num_frames)
        dying = Dying(ether, num_frames)
        pasts, waited_s = live(ether, experiment, kind, SURVIVORS[kind], faulty=dying)
        assert waited_s == 2 * LIVENESS_WALL_S
        check_recovery(pasts, 4, missing=[FAULTY])


@RADIOS
@KINDS
def test_short_stall(kind, radio):
    experiment = experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE)
    undisturbed, _ = live(Ether(5), experiment, kind, PLACES[kind])
    for num_frames in range(0, FRAMES[kind, radio.kind], 5 if radio is IDEAL else 15):
        ether, stall_s = Ether(5), 0.9 * LIVENESS_WALL_S
        stalling = Stalling(ether, num_frames, stall_s)
        pasts, waited_s = live(ether, experiment, kind, PLACES[kind], faulty=stalling)
        assert waited_s == stall_s
        for device, past in pasts.items():
            assert np.array_equal(past.x, undisturbed[device].x)
            assert broken(past) == [False] * NUM_ROUNDS


@every_pair(deadlines=[1.5, 2.5], kind=["tree", "ring"], radio=[IDEAL, ARQ])
def test_long_stall(deadlines, kind, radio):
    """The device catches up by gossip, and follows the next schedule with all others."""
    experiment = experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE)
    for num_frames in range(0, FRAMES[kind, radio.kind], 5):
        ether, stall_s = Ether(5, seed=num_frames), deadlines * LIVENESS_WALL_S
        stalling = Stalling(ether, num_frames, stall_s)
        pasts, waited_s = live(ether, experiment, kind, PLACES[kind], faulty=stalling)
        assert waited_s == stall_s  # the stalled device asks last for the next schedule, and does not wait
        if deadlines < 2:  # back while the others still wait for its gossip
            check_recovery(pasts, 5)
        else:
            assert set(breaks(pasts)) <= {0, 1}
            for past in pasts.values():
                assert broken(past)[NEW_SCHEDULE:] == [False, False]
                assert past.averaged[-1].contributors_min == 5
                assert np.array_equal(past.x[-1], pasts[0].x[-1])


@RADIOS
@KINDS
def test_frame_refused_by_full_queue(kind, radio):
    """A device that could not send aborts the schedule at once, so no deadline expires."""
    experiment = experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE)
    num_frames = 9 if kind == "tree" else 8
    for number in range(0, num_frames, 1 if radio is IDEAL else 3):
        ether = Ether(5, seed=number)
        full = Full(ether, Kind.PARAMETERS, number)
        pasts, waited_s = live(ether, experiment, kind, PLACES[kind], faulty=full)
        assert waited_s == 0
        check_recovery(pasts, 5)


@KINDS
def test_ack_refused_by_full_queue(kind):
    experiment, ether = (
        experiment_of(ARQ, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE),
        Ether(5),
    )
    full = Full(ether, Kind.ACK, 2)
    pasts, waited_s = live(ether, experiment, kind, PLACES[kind], faulty=full)
    assert waited_s == LIVENESS_WALL_S
    check_recovery(pasts, 5)


def play(ports, ether, experiment, places, *, trained=None, num_rounds=1):
    """Run allreduce on all devices through these ports; return devices and histories."""
    devices = [scheduled(experiment, places, number, ports[number]) for number in range(len(places))]
    pasts = ether.run(
        {
            d.number: lambda d=d: d.live(range(num_rounds), trained=(trained or {}).get(d.number))
            for d in devices
        }
    )
    return devices, pasts


@pytest.mark.parametrize(
    ("slow", "expected"),
    [(4, {0, 1, 2, 3}), (2, {0, 1, 3, 4}), (1, {0, 4}), (0, {0, 1, 2, 3, 4})],
    ids=["a leaf", "a leaf below another device", "with all below it", "the root"],
)
def test_late_device_in_tree(slow, expected):
    """The device is late in simulated time only. A frame that waited for a late one has one more deadline.

    Devices wait for the mean from above, and a late root includes all others.
    """
    radio = Radio(fading="none")
    experiment = experiment_of(radio, devices=5, kind="tree", chunks=3, deadline_air_s=5.0)
    ether = Ether(5)
    ports = [Port(ether, number) for number in range(5)]
    trained = {slow: Trained(loss=None, samples=10_000, processor_s=0.0)}  # 20 seconds of computing
    _, pasts = play(ports, ether, experiment, PLACES["tree"], trained=trained)
    assert ether.wall_s == 0
    mean = np.mean([learned(device, 0) for device in expected], axis=0, dtype=np.float64)
    for past in pasts.values():
        (averaged,) = past.averaged
        assert (averaged.broken, averaged.blocks_kept) == (False, 0)
        assert averaged.contributors_min == averaged.contributors_mean == len(expected)
        np.testing.assert_allclose(past.x[0], mean, rtol=0, atol=1e-6)
        assert np.array_equal(past.x[0], pasts[0].x[0])


def test_late_device_in_ring():
    experiment = experiment_of(Radio(fading="none"), devices=5, kind="ring", deadline_air_s=5.0)
    ether = Ether(5)
    ports = [Port(ether, number) for number in range(5)]
    trained = {2: Trained(loss=None, samples=10_000, processor_s=0.0)}
    _, pasts = play(ports, ether, experiment, PLACES["ring"], trained=trained)
    assert ether.wall_s == 0
    for past in pasts.values():
        (averaged,) = past.averaged
        assert (averaged.broken, averaged.blocks_kept) == (False, 0)
        assert averaged.contributors_min < 5
        assert np.array_equal(past.x[0], pasts[0].x[0])


def test_slightly_late_device_in_ring():
    """A device that is 8 s late misses only its first chunk: each step extends the deadline by 5 s."""
    experiment = experiment_of(Radio(fading="none"), devices=5, kind="ring", deadline_air_s=5.0)
    ether = Ether(5)
    ports = [Port(ether, number) for number in range(5)]
    trained = {2: Trained(loss=None, samples=4_000, processor_s=0.0)}
    _, pasts = play(ports, ether, experiment, PLACES["ring"], trained=trained)
    for past in pasts.values():
        (averaged,) = past.averaged
        assert (averaged.broken, averaged.contributors_min) == (False, 4)
        assert averaged.contributors_mean == pytest.approx(5 - 1 / 5, abs=0.05)


@pytest.fixture(params=[False, True], ids=["link layer", "buckets"])
def either_tree(request, monkeypatch):
    if not request.param:
        use_link_layer(monkeypatch)


class FalseCounts(Port):
    """A port that replaces the contributor counts in its partial means."""

    def __init__(self, ether, part, counts):
        super().__init__(ether, FAULTY)
        self._part, self._counts = part, counts

    def send(self, device, header, outgoing):
        payload = outgoing.payload.copy()
        for frame in frames_in(Delivery("", header, payload)):
            if (fields := unpack(frame.header)).part == self._part and fields.num_devices:
                header = fields._replace(num_devices=self._counts).pack()
            elif fields.part == self._part:
                frame.payload[:14].view("<u2")[:] = self._counts
        return super().send(device, header, SendBuffer(payload))


@pytest.mark.parametrize("counts", [0, 5, 65535])
@pytest.mark.usefixtures("either_tree")
def test_impossible_contributor_counts(counts):
    """Five devices exist, but a partial mean of all five would include its receiver."""
    experiment, ether = (
        experiment_of(IDEAL, devices=5, kind="tree", chunks=3, epoch_rounds=NEW_SCHEDULE),
        Ether(5),
    )
    ports = [Port(ether, number) for number in range(5)]
    ports[FAULTY] = FalseCounts(ether, 1, counts)  # first chunk, upwards
    _, pasts = play(ports, ether, experiment, PLACES["tree"])
    mean = np.mean([learned(device, 0) for device in (0, 4)], axis=0, dtype=np.float64)[:100]
    for past in pasts.values():
        assert past.averaged[0].contributors_min == 2
        assert past.averaged[0].blocks_kept == 0
        np.testing.assert_allclose(past.x[0][:100], mean, rtol=0, atol=1e-6)
        assert np.array_equal(past.x[0], pasts[0].x[0])


@pytest.mark.usefixtures("either_tree")
def test_mean_of_too_many_devices():
    experiment, ether = (
        experiment_of(IDEAL, devices=5, kind="tree", chunks=3, epoch_rounds=NEW_SCHEDULE),
        Ether(5),
    )
    ports = [Port(ether, number) for number in range(5)]
    ports[FAULTY] = FalseCounts(ether, 2, 6)  # first chunk, downwards
    _, pasts = play(ports, ether, experiment, PLACES["tree"])
    for device, past in pasts.items():
        assert past.averaged[0].blocks_kept == (7 if device in (2, 3) else 0)
        own = np.array_equal(past.x[0][:100], learned(device, 0)[:100])
        assert own == (device in (2, 3))


class Hostile(Port):
    """A port that sends malformed frames to all devices before each of its frames."""

    def __init__(self, ether, experiment):
        super().__init__(ether, FAULTY)
        self._wire = ether
        whole = frame_layout(experiment, NUM_VALUES)
        chunk = whole.cut(3)[0].layout
        frame = np.zeros(16 + chunk.payload_bytes, dtype=np.uint8)
        ack = np.zeros(1, dtype=np.uint8)
        again = pack_selection(frame[16:], chunk, np.array([0, 2]))
        self._malformed = [
            *(bad_frame(experiment, frame, part=part) for part in (0, 12, 255, 65535)),
            bad_frame(experiment, frame[:-1], part=1),
            bad_frame(experiment, np.append(frame, np.uint8(0)), part=1),
            bad_frame(experiment, np.zeros(0, dtype=np.uint8), part=2),
            bad_frame(experiment, frame, part=1, payload_bytes=1),
            bad_frame(experiment, frame, part=1, attempt=63),
            bad_frame(experiment, again[:-4], part=5, attempt=2),
            bad_frame(experiment, np.zeros(9, dtype=np.uint8), part=2, kind=Kind.ACK, modulation=0),
            bad_frame(experiment, frame, part=1, kind=Kind.SCALE, modulation=0),
            bad_frame(experiment, frame, part=1, run=9),
            bad_frame(experiment, frame, part=1, incarnation=9),
            Delivery(str(FAULTY), b"rubbish", frame),
        ]
        self._unexpected = [
            bad_frame(experiment, again, part=5, attempt=1),
            bad_frame(experiment, ack, part=1, kind=Kind.ACK, modulation=0),
            bad_frame(experiment, ack, part=6, kind=Kind.ACK, modulation=0),
        ]
        """Well-formed retransmissions and ACKs of frames that were never sent, for device 4."""

    def send(self, device, header, outgoing):
        for receiver in (0, 2, 3, 4):
            for delivery in self._malformed + (self._unexpected if receiver == 4 else []):
                self._wire.send(receiver, delivery)
        return super().send(device, header, outgoing)


def bad_frame(experiment, payload, **changes):
    return Delivery(str(FAULTY), header_of(experiment, FAULTY, payload, **changes).pack(), payload)


@RADIOS
@KINDS
def test_malformed_frames_are_dropped(kind, radio):
    experiment, ether = (
        experiment_of(radio, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE),
        Ether(5),
    )
    ports = [Port(ether, number) for number in range(5)]
    ports[FAULTY] = Hostile(ether, experiment)
    devices, pasts = play(ports, ether, experiment, PLACES[kind], num_rounds=2)
    undisturbed = average(experiment, PLACES[kind], 2)
    assert ether.wall_s == 0
    for device, past in pasts.items():
        assert np.array_equal(past.x, undisturbed[device].x)
        assert past.averaged == undisturbed[device].averaged
        if device != FAULTY:
            assert any("another model, codec or length" in named for named in devices[device].peers.dropped())


@KINDS
def test_gossip_if_one_device_has_no_schedule(kind):
    """The device cannot use its neighbours' chunks; its gossip tells them that it has no schedule."""
    experiment, ether = (
        experiment_of(IDEAL, devices=5, kind=kind, chunks=3, epoch_rounds=NEW_SCHEDULE),
        Ether(5),
    )
    places = PLACES[kind]
    devices = [scheduled(experiment, places, number, Port(ether, number)) for number in range(5)]
    devices[FAULTY].aggregator.follow(None)
    pasts = ether.run({d.number: lambda d=d: d.live(range(1)) for d in devices})
    assert ether.wall_s == 0
    mean = np.mean([learned(device, 0) for device in range(5)], axis=0, dtype=np.float64)
    for device, past in pasts.items():
        assert broken(past) == [None if device == FAULTY else True]
        assert not any(heard.missing for heard in past.links[0].values())
        np.testing.assert_allclose(past.x[0], mean, rtol=0, atol=1e-6)
    assert "another model, codec or length" in str(devices[FAULTY].peers.dropped())
