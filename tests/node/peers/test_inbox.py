"""The inbox: accepted frames, awaited neighbours, independence of the order of arrival."""

import weakref
from collections import deque
from dataclasses import replace
from itertools import product

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.peers.inbox import ROUNDS_ALONE, SCHEDULED, Frame, FrameStatus, PartFormat, SyncInbox
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import FLAG_FINAL, Kind
from tests.support.inboxes import (
    ACK_BYTES,
    BOTH,
    EXPECTED,
    MAX_ATTEMPTS,
    MODULATIONS,
    NEIGHBOURS,
    PARAMETERS_BYTES,
    RETRANSMISSION_BYTES,
    ROUND,
    begin,
    behind,
    frame,
    header,
    inbox_at,
)

fixed = settings(derandomize=True, deadline=None)
"""Four packets: three with three numbers, the last with one."""
"""Device -> incarnation."""


def feed_round(inbox, device, round_):
    for kind in BOTH:
        inbox.feed(frame(device, round_, kind))


GOOD = header()
REFUSED = [
    (GOOD._replace(round=ROUND - 1), PARAMETERS_BYTES, FrameStatus.STALE),
    (GOOD._replace(round=ROUND + 2), PARAMETERS_BYTES, FrameStatus.TOO_EARLY),
    (GOOD._replace(run=8), PARAMETERS_BYTES, FrameStatus.FOREIGN_RUN),
    (GOOD._replace(sender=9), PARAMETERS_BYTES, FrameStatus.NOT_A_NEIGHBOUR),
    (GOOD._replace(incarnation=4), PARAMETERS_BYTES, FrameStatus.OTHER_INCARNATION),
    (GOOD._replace(incarnation=6), PARAMETERS_BYTES, FrameStatus.OTHER_INCARNATION),
    (GOOD._replace(codec=2), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(flags=0), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(num_values=11), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(packet_bytes=256), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(payload_bytes=55), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(payload_bytes=55), 55, FrameStatus.FORMAT),
    (GOOD, PARAMETERS_BYTES - 1, FrameStatus.FORMAT),
    (GOOD, PARAMETERS_BYTES + 1, FrameStatus.FORMAT),
    (GOOD, 0, FrameStatus.FORMAT),
    (GOOD._replace(kind=Kind.ACK), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(kind=Kind.ACK, payload_bytes=ACK_BYTES), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(kind=Kind.SCALE), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(flags=9), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(modulation=0), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(modulation=1), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (header(kind=Kind.ACK)._replace(modulation=2), ACK_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(attempt=1), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (GOOD._replace(part=1), PARAMETERS_BYTES, FrameStatus.FORMAT),
    (header(kind=Kind.ACK, attempt=MAX_ATTEMPTS), ACK_BYTES, FrameStatus.FORMAT),
    (header(kind=Kind.ACK, attempt=1), ACK_BYTES + 1, FrameStatus.FORMAT),
]


@pytest.mark.parametrize(("head", "num_bytes", "status"), REFUSED)
def test_refused_frame(head, num_bytes, status):
    inbox = inbox_at(ROUND)
    assert inbox.feed(Frame(head, np.zeros(num_bytes, dtype=np.uint8))) is status
    assert inbox.dropped == {(head.sender, status): 1}
    assert all(inbox.get(device, kind) is None for device in NEIGHBOURS for kind in BOTH)
    # A frame from two rounds ahead is refused, but shows that its sender has finished this round.
    assert inbox.waiting_for() == ([2] if status is FrameStatus.TOO_EARLY else [1, 2])


@pytest.mark.parametrize(
    ("payload", "sleeps", "status"),
    [
        (np.ones(32).tobytes(), True, FrameStatus.TAKEN),
        (b"", True, FrameStatus.TAKEN),
        (np.ones(1).tobytes(), False, FrameStatus.FORMAT),
        (np.ones(33).tobytes(), True, FrameStatus.FORMAT),
        (np.array([1, np.inf]).tobytes(), True, FrameStatus.FORMAT),
        (bytes(7), True, FrameStatus.FORMAT),
    ],
    ids=["full", "empty", "awake", "too long", "infinite", "cut"],
)
def test_only_a_sleeping_client_takes_the_ends_of_rounds(payload, sleeps, status):
    inbox = inbox_at(ROUND, expected=replace(EXPECTED, has_round_ends=sleeps))
    head = GOOD._replace(kind=Kind.ROUND_PASSED, modulation=0, payload_bytes=len(payload))
    assert inbox.feed(Frame(head, np.frombuffer(payload, np.uint8))) is status
    assert len(inbox.round_ends) == (status is FrameStatus.TAKEN)


def test_all_frame_statuses_occur():
    inbox = inbox_at(ROUND)
    fed = [inbox.feed(frame()), inbox.feed(frame()), inbox.feed(frame(round_=ROUND + 1))]
    assert fed == [FrameStatus.TAKEN, FrameStatus.DUPLICATE, FrameStatus.EARLY]
    assert set(fed) | {status for _, _, status in REFUSED} == set(FrameStatus) - {FrameStatus.RESTARTING}


def test_taken_frame_is_returned():
    inbox, mine = inbox_at(ROUND), frame()
    inbox.feed(mine)
    inbox.feed(frame())  # a duplicate must not replace it
    assert inbox.get(1, Kind.PARAMETERS) is mine
    assert inbox.get(1, Kind.ACK) is None
    assert inbox.get(2, Kind.PARAMETERS) is None


def test_early_frame_is_kept_for_its_round():
    inbox, tomorrow = inbox_at(ROUND), frame(round_=ROUND + 1)
    feed_round(inbox, 1, ROUND)
    assert inbox.feed(tomorrow) is FrameStatus.EARLY
    assert inbox.get(1, Kind.PARAMETERS) is not tomorrow
    begin(inbox, ROUND + 1)
    assert inbox.get(1, Kind.PARAMETERS) is tomorrow
    assert inbox.feed(frame(round_=ROUND + 1)) is FrameStatus.DUPLICATE
    assert inbox.may_come(1)  # its acknowledgement is still missing
    inbox.feed(frame(round_=ROUND + 1, kind=Kind.ACK))
    assert not inbox.may_come(1)


def test_waiting_for_all_frames():
    inbox = inbox_at(ROUND)
    assert inbox.waiting_for() == [1, 2]
    inbox.feed(frame(1))
    assert inbox.waiting_for() == [1, 2]
    inbox.feed(frame(1, kind=Kind.ACK))
    assert inbox.waiting_for() == [2]
    feed_round(inbox, 2, ROUND)
    assert inbox.waiting_for() == []
    begin(inbox, ROUND + 1)
    assert inbox.waiting_for() == [1, 2]


def test_waiting_for_parameters_only():
    inbox = inbox_at(ROUND, awaited=[(Kind.PARAMETERS, 0)])
    inbox.feed(frame(1))
    assert inbox.waiting_for() == [2]


@pytest.mark.parametrize("ahead", [1, 2, 9])
def test_neighbour_in_later_round_is_not_awaited(ahead):
    """Frames arrive in order, so the missing frames of this round were lost."""
    inbox = inbox_at(ROUND)
    inbox.feed(frame(1, ROUND))
    inbox.feed(frame(1, ROUND + ahead))
    assert inbox.waiting_for() == [2]
    begin(inbox, ROUND + 1)
    assert inbox.may_come(1) == (ahead == 1)  # awaited again when its own round begins


def test_silent_neighbour_is_awaited_once():
    inbox = inbox_at(ROUND)
    feed_round(inbox, 2, ROUND)
    assert inbox.mark_silent() == [1]
    assert inbox.waiting_for() == []
    for round_ in range(ROUND + 1, ROUND + 4):
        begin(inbox, round_)
        assert inbox.waiting_for() == [2]
        feed_round(inbox, 2, round_)
        assert inbox.mark_silent() == []
    begin(inbox, ROUND + 4)
    assert inbox.feed(frame(1, ROUND)) is FrameStatus.STALE
    assert not inbox.may_come(1)  # still behind: it would cost a timeout in every round
    inbox.feed(frame(1, ROUND + 4))
    assert inbox.may_come(1)
    assert inbox.get(1, Kind.PARAMETERS) is not None


def test_isolated_device_waits_again():
    """If all neighbours stay silent, the device itself is cut off, and must not run ahead of them."""
    inbox = inbox_at(ROUND)
    assert inbox.mark_silent() == [1, 2]
    for round_ in range(ROUND + 1, ROUND + 1 + ROUNDS_ALONE):
        begin(inbox, round_)
        assert inbox.waiting_for() == []  # two devices may have given each other up at the same moment
    for round_ in range(ROUND + 1 + ROUNDS_ALONE, ROUND + 4 + ROUNDS_ALONE):
        begin(inbox, round_)
        assert inbox.waiting_for() == [1, 2]
        if round_ == ROUND + 3 + ROUNDS_ALONE:
            feed_round(inbox, 1, round_)
        inbox.mark_silent()
        begin(inbox, round_, gossip_step=1)
        assert inbox.waiting_for() == ([1] if round_ == ROUND + 3 + ROUNDS_ALONE else [])
    begin(inbox, round_ + 1)
    assert inbox.waiting_for() == [1]  # frames of device 1 arrive, so device 2 is at fault


def test_early_frame_ends_silence():
    inbox = inbox_at(ROUND)
    inbox.mark_silent()
    inbox.feed(frame(1, ROUND + 1))
    begin(inbox, ROUND + 1)
    assert inbox.waiting_for() == [1]


def test_dead_neighbour_is_not_awaited():
    inbox = inbox_at(ROUND)
    inbox.feed(frame(1))
    inbox.died(1, NEIGHBOURS[1])
    assert inbox.is_dead(1)
    assert not inbox.is_dead(2)
    assert inbox.waiting_for() == [2]
    assert inbox.get(1, Kind.PARAMETERS) is not None  # frames from before its death still count
    begin(inbox, ROUND + 1)
    assert inbox.waiting_for() == [2]
    assert inbox.mark_silent() == [2]


@pytest.mark.parametrize(("device", "incarnation"), [(1, 4), (1, 6), (9, 0)])
def test_unrelated_death_is_ignored(device, incarnation):
    inbox = inbox_at(ROUND)
    inbox.died(device, incarnation)
    assert inbox.waiting_for() == [1, 2]


def test_memory_holds_two_rounds_of_frames():
    inbox, payloads = inbox_at(0), []
    for round_ in range(30):
        begin(inbox, round_)
        for sent in [round_ - 1, round_, round_ + 1, round_ + 2, round_ + 40] * 2:
            for sender in (1, 2, 9):
                for kind, attempt in product(BOTH, range(MAX_ATTEMPTS + 2)):
                    arrived = frame(sender, max(0, sent), kind, attempt)
                    payloads.append(weakref.ref(arrived.payload))
                    inbox.feed(arrived)
                    del arrived
        most = 2 * len(BOTH) * MAX_ATTEMPTS * len(NEIGHBOURS)
        assert sum(ref() is not None for ref in payloads) <= most
    begin(inbox, 32)
    assert not any(ref() is not None for ref in payloads)


# Frames that arrive from a neighbour: of each round one or both kinds, each once or twice.
some_frames = st.lists(
    st.tuples(st.sampled_from([(k,) for k in BOTH] + [BOTH, BOTH]), st.integers(1, 2)), min_size=5, max_size=5
)


def stream_of(device, rounds):
    """Return the frames of one neighbour in order; its last round is complete."""
    sent = [
        frame(device, round_, kind)
        for round_, (kinds, repeats) in enumerate(rounds)
        for kind in kinds
        for _ in range(repeats)
    ]
    return sent + [frame(device, len(rounds), kind) for kind in BOTH]


@fixed
@given(some_frames, some_frames, st.lists(st.booleans(), min_size=48, max_size=48))
def test_arrival_order_does_not_change_frames(first, second, order):
    """Frames are at most one round early, since their senders wait for this device, too."""
    streams = {1: stream_of(1, first), 2: stream_of(2, second)}
    coming = {device: deque(frames) for device, frames in streams.items()}
    turns = iter(order)
    inbox = inbox_at(0)
    for round_ in range(len(first) + 1):
        begin(inbox, round_)
        while inbox.waiting_for():
            ready = [d for d, frames in coming.items() if frames and frames[0].header.round <= round_ + 1]
            inbox.feed(coming[ready[next(turns) % len(ready)]].popleft())
        for device, frames in streams.items():
            for kind in BOTH:
                sent = next((f for f in frames if (f.header.round, f.header.kind) == (round_, kind)), None)
                assert inbox.get(device, kind) is sent


events = st.one_of(
    st.tuples(st.just("feed"), st.sampled_from([1, 2, 9]), st.integers(0, 8), st.sampled_from(BOTH)),
    st.tuples(st.just("begin"), st.integers(0, 2)),
    st.tuples(st.just("mark_silent")),
    st.tuples(st.just("died"), st.sampled_from([1, 2, 9]), st.sampled_from([0, 5])),
)


@fixed
@given(st.lists(events, max_size=40))
def test_arbitrary_events(happened):
    inbox, round_, fed, kept, alone = inbox_at(0), 0, 0, 0, 0
    dead, silent = set(), set()
    for event in happened:
        match event:
            case ("feed", sender, frame_round, kind):
                status = inbox.feed(frame(sender, frame_round, kind))
                fed += 1
                if status in (FrameStatus.TAKEN, FrameStatus.EARLY):
                    kept += 1
                    silent.discard(sender)
                    assert (status is FrameStatus.TAKEN) == (frame_round == round_)
                elif status is FrameStatus.STALE and frame_round >= round_ - 2:
                    silent.discard(sender)  # up to two rounds behind: in step again after one wait
                assert (status is FrameStatus.NOT_A_NEIGHBOUR) == (sender == 9)
            case ("begin", steps):
                round_ += steps
                living = NEIGHBOURS.keys() - dead
                if steps:
                    alone = alone + 1 if len(living) > 1 and living <= silent else 0
                if steps and alone > ROUNDS_ALONE:
                    silent.clear()  # the device itself is cut off
                begin(inbox, round_)
            case ("mark_silent",):
                waited_for = inbox.waiting_for()
                assert inbox.mark_silent() == waited_for
                silent.update(waited_for)
            case ("died", device, incarnation):
                inbox.died(device, incarnation)
                if NEIGHBOURS.get(device) == incarnation:
                    dead.add(device)
        assert not set(inbox.waiting_for()) & (dead | silent)
        assert {device for device in NEIGHBOURS if inbox.is_dead(device)} == dead
        assert inbox.dropped.total() == fed - kept
        for device in NEIGHBOURS:
            missing = [kind for kind in BOTH if inbox.get(device, kind) is None]
            assert missing or not inbox.may_come(device)


def test_is_behind():
    inbox = inbox_at(ROUND)
    assert not inbox.is_behind(ROUND)
    inbox.feed(frame(round_=ROUND + 1))
    assert inbox.is_behind(ROUND)
    assert not inbox.is_behind(ROUND + 1)
    assert inbox.died(1, NEIGHBOURS[1])
    assert not inbox.is_behind(ROUND)


def test_neighbour_is_awaited_while_it_catches_up():
    inbox = inbox_at(20)
    inbox.died(2, NEIGHBOURS[2])
    heard = [
        (frame(1, 3), []),  # it does not hear this device
        (behind(frame(1, 4)), [1]),
        (behind(frame(1, 5)), [1]),  # it takes longer than one deadline
        (behind(frame(1, 5)), []),  # it does not advance
    ]
    for round_, (one, awaited) in enumerate(heard, start=21):
        assert inbox.feed(one) is FrameStatus.STALE
        inbox.mark_silent()
        begin(inbox, round_)
        assert inbox.waiting_for() == awaited


def test_returned_neighbour_is_awaited_a_round_later():
    """It has dropped the frame of this round, so no acknowledgement will come."""
    inbox = inbox_at(ROUND)
    inbox.returned(1, NEIGHBOURS[1])
    assert inbox.feed(frame(1)) is FrameStatus.TAKEN
    assert inbox.waiting_for() == [2]
    begin(inbox, ROUND + 1)
    assert inbox.waiting_for() == [1, 2]


def test_local_steps_are_skipped_only_if_that_helps():
    inbox = inbox_at(ROUND)
    inbox.feed(frame(1, ROUND + 9))
    assert not inbox.can_catch_up(ROUND)  # it has to wait for device 2 anyway
    inbox.feed(behind(frame(2)))
    assert inbox.can_catch_up(ROUND)


# Retransmissions


def test_retransmission_is_awaited_on_request():
    inbox = inbox_at(ROUND)
    feed_round(inbox, 2, ROUND)
    feed_round(inbox, 1, ROUND)
    assert inbox.waiting_for() == []
    inbox.await_([1], Kind.PARAMETERS, attempt=1)
    assert inbox.waiting_for() == [1]
    assert inbox.may_come(1, Kind.PARAMETERS)
    assert not inbox.may_come(1, Kind.ACK)
    again = frame(attempt=1)
    assert inbox.feed(again) is FrameStatus.TAKEN
    assert inbox.get(1, Kind.PARAMETERS, attempt=1) is again
    assert inbox.get(1, Kind.PARAMETERS) is not again
    assert inbox.waiting_for() == []
    begin(inbox, ROUND + 1)
    assert inbox.get(1, Kind.PARAMETERS, attempt=1) is None
    assert inbox.waiting_for() == [1, 2]
    inbox.feed(frame(1, ROUND + 1))
    inbox.feed(frame(1, ROUND + 1, Kind.ACK))
    assert inbox.waiting_for() == [2]  # frames awaited in the previous round are forgotten


@pytest.mark.parametrize("kind", BOTH)
def test_attempts_are_separate(kind):
    inbox = inbox_at(ROUND)
    fed = [frame(kind=kind, attempt=attempt) for attempt in range(MAX_ATTEMPTS)]
    assert [inbox.feed(one) for one in fed] == [FrameStatus.TAKEN] * MAX_ATTEMPTS
    assert [inbox.feed(frame(kind=kind, attempt=k)) for k in range(MAX_ATTEMPTS)] == [
        FrameStatus.DUPLICATE
    ] * MAX_ATTEMPTS
    assert [inbox.get(1, kind, attempt=attempt) for attempt in range(MAX_ATTEMPTS)] == fed
    assert inbox.dropped == {(1, FrameStatus.DUPLICATE): MAX_ATTEMPTS}


@pytest.mark.parametrize("kind", BOTH)
@pytest.mark.parametrize("attempt", [MAX_ATTEMPTS, MAX_ATTEMPTS + 1, 2**32 - 1])
def test_attempt_beyond_maximum(kind, attempt):
    inbox = inbox_at(ROUND)
    assert inbox.feed(frame(kind=kind, attempt=attempt)) is FrameStatus.FORMAT
    assert inbox.dropped == {(1, FrameStatus.FORMAT): 1}
    assert inbox.get(1, kind, attempt=attempt) is None


def test_no_second_attempt_without_arq():
    inbox = SyncInbox(replace(EXPECTED, max_attempts=1), NEIGHBOURS)
    begin(inbox, ROUND)
    assert inbox.feed(frame()) is FrameStatus.TAKEN
    assert inbox.feed(frame(attempt=1)) is FrameStatus.FORMAT
    assert inbox.feed(frame(kind=Kind.ACK, attempt=1)) is FrameStatus.FORMAT


@pytest.mark.parametrize(
    "num_bytes",
    [
        0,
        1,
        7,
        8,
        RETRANSMISSION_BYTES - 1,
        RETRANSMISSION_BYTES + 1,
        RETRANSMISSION_BYTES + 8,
        PARAMETERS_BYTES,
    ],
)
def test_retransmission_of_wrong_size(num_bytes):
    inbox, whole = inbox_at(ROUND), frame(attempt=1)
    payload = np.resize(whole.payload, num_bytes)
    cut = Frame(whole.header._replace(payload_bytes=num_bytes), payload)
    assert inbox.feed(cut) is FrameStatus.FORMAT
    assert inbox.dropped == {(1, FrameStatus.FORMAT): 1}
    assert inbox.feed(whole) is FrameStatus.TAKEN


def test_retransmission_without_packets():
    nothing = Frame(header(attempt=1)._replace(payload_bytes=8), np.zeros(8, dtype=np.uint8))
    assert inbox_at(ROUND).feed(nothing) is FrameStatus.FORMAT


@pytest.mark.parametrize("attempt", range(MAX_ATTEMPTS))
def test_final_acknowledgement(attempt):
    whole = frame(kind=Kind.ACK, attempt=attempt)
    final = Frame(whole.header._replace(flags=1 | FLAG_FINAL), whole.payload)
    assert inbox_at(ROUND).feed(final) is FrameStatus.TAKEN


def test_silence_or_death_ends_wait():
    for end in (lambda inbox: inbox.mark_silent(), lambda inbox: inbox.died(1, NEIGHBOURS[1])):
        inbox = inbox_at(ROUND)
        feed_round(inbox, 1, ROUND)
        feed_round(inbox, 2, ROUND)
        inbox.await_([1], Kind.ACK, attempt=1)
        assert inbox.may_come(1, Kind.ACK)
        end(inbox)
        assert not inbox.may_come(1, Kind.ACK)
        assert inbox.waiting_for() == []


def test_no_retransmission_from_later_round():
    inbox = inbox_at(ROUND)
    feed_round(inbox, 1, ROUND)
    inbox.await_([1], Kind.PARAMETERS, attempt=1)
    inbox.feed(frame(1, ROUND + 1))
    assert not inbox.may_come(1, Kind.PARAMETERS)
    assert not inbox.may_come(1)


@fixed
@given(st.lists(st.tuples(st.sampled_from(BOTH), st.integers(0, 5), st.sampled_from([1, 2])), max_size=30))
def test_frames_are_kept_once_or_counted(fed):
    inbox, kept = inbox_at(ROUND), set()
    for kind, attempt, sender in fed:
        status = inbox.feed(frame(sender, kind=kind, attempt=attempt))
        key = (sender, kind, attempt)
        expected = FrameStatus.TAKEN if key not in kept else FrameStatus.DUPLICATE
        assert status is (expected if attempt < MAX_ATTEMPTS else FrameStatus.FORMAT)
        if status is FrameStatus.TAKEN:
            kept.add(key)
    assert inbox.dropped.total() == len(fed) - len(kept)
    for sender in NEIGHBOURS:
        for kind in BOTH:
            for attempt in range(MAX_ATTEMPTS):
                assert (inbox.get(sender, kind, attempt=attempt) is not None) == (
                    (sender, kind, attempt) in kept
                )


# Rounds of several parts

TWO_GOSSIP_STEPS = replace(EXPECTED, num_gossip_steps=2)
CHUNK = Layout("float32", 4, 16, checked=True)
CHUNK_BYTES = {Kind.PARAMETERS: 8 + CHUNK.payload_bytes, Kind.ACK: 1}


def chunk(sender=1, round_=ROUND, part=2):
    """Return a frame of a scheduled part."""
    payload = np.zeros(CHUNK_BYTES[Kind.PARAMETERS], dtype=np.uint8)
    return Frame(header(sender, round_, part=part)._replace(payload_bytes=len(payload)), payload)


def test_gossip_steps_are_separate():
    inbox = inbox_at(ROUND, expected=TWO_GOSSIP_STEPS)
    for gossip_step in (0, 1):
        assert inbox.feed(frame(part=gossip_step)) is FrameStatus.TAKEN
        assert inbox.feed(frame(part=gossip_step)) is FrameStatus.DUPLICATE
    assert inbox.feed(frame(part=2)) is FrameStatus.FORMAT
    assert inbox.get(1, Kind.PARAMETERS).header.part == 0
    begin(inbox, ROUND, gossip_step=1)
    assert inbox.get(1, Kind.PARAMETERS) is None  # its gossip step is over
    assert inbox.get(1, Kind.PARAMETERS, part=1).header.part == 1
    assert inbox.waiting_for() == [1, 2]
    assert not inbox.may_come(1, Kind.PARAMETERS)
    assert inbox.may_come(1, Kind.ACK)
    assert inbox.feed(frame(2)) is FrameStatus.STALE


def test_neighbour_in_next_gossip_step():
    inbox = inbox_at(ROUND, expected=TWO_GOSSIP_STEPS)
    inbox.feed(frame(1, part=1))
    assert inbox.waiting_for() == [2]
    assert inbox.is_gone(1)
    assert not inbox.is_behind(ROUND)  # it is still in this round


def test_scheduled_parts():
    inbox = inbox_at(ROUND, awaited=())
    inbox.begin(ROUND, SCHEDULED)
    assert inbox.feed(chunk()) is FrameStatus.FORMAT  # nothing is scheduled
    inbox.expect(
        {2: PartFormat(CHUNK_BYTES, CHUNK, MODULATIONS), 3: PartFormat(CHUNK_BYTES, CHUNK, MODULATIONS)}
    )
    inbox.await_([1], Kind.PARAMETERS, part=2)
    assert inbox.may_come(1, part=2)
    assert not inbox.may_come(1, part=3)
    assert inbox.feed(chunk(part=3)) is FrameStatus.TAKEN
    assert inbox.may_come(1, part=2)  # parts of a schedule have no order
    assert inbox.feed(chunk(part=4)) is FrameStatus.FORMAT
    assert inbox.feed(chunk()) is FrameStatus.TAKEN
    assert not inbox.may_come(1)
    assert inbox.feed(chunk(round_=ROUND + 1)) is FrameStatus.EARLY


def test_gossiping_neighbour_has_left_schedule():
    inbox = inbox_at(ROUND, awaited=())
    inbox.begin(ROUND, SCHEDULED)
    inbox.expect({2: PartFormat(CHUNK_BYTES, CHUNK, MODULATIONS)})
    inbox.await_([1, 2], Kind.PARAMETERS, part=2)
    assert inbox.feed(frame(1)) is FrameStatus.TAKEN
    assert inbox.is_gone(1)
    assert inbox.waiting_for() == [2]
    begin(inbox, ROUND)
    assert inbox.get(1, Kind.PARAMETERS) is not None
    assert inbox.feed(chunk(2)) is FrameStatus.STALE
    assert inbox.waiting_for() == [1, 2]


def test_schedule_abandoned_in_earlier_round():
    inbox = inbox_at(ROUND, awaited=())
    inbox.begin(ROUND, SCHEDULED)
    inbox.expect({2: PartFormat(CHUNK_BYTES, CHUNK, MODULATIONS)}, since=ROUND - 1)
    assert inbox.feed(frame(1, round_=ROUND - 2)) is FrameStatus.STALE  # before the schedule began
    assert not inbox.is_schedule_abandoned()
    assert inbox.feed(chunk(2)) is FrameStatus.TAKEN
    assert not inbox.is_schedule_abandoned()
    assert inbox.feed(frame(1, round_=ROUND - 1)) is FrameStatus.STALE
    assert inbox.is_schedule_abandoned()
    inbox.died(1, NEIGHBOURS[1])
    assert not inbox.is_schedule_abandoned()  # devices that need it notice this themselves


def test_no_wait_if_neighbour_completed_schedule():
    """That neighbour waits in the next round, and would give up this device, too, if it waited here."""
    inbox = inbox_at(ROUND, awaited=())
    inbox.expect({2: PartFormat(CHUNK_BYTES, CHUNK, MODULATIONS)})
    inbox.begin(ROUND, SCHEDULED)
    begin(inbox, ROUND)
    assert inbox.waiting_for() == [1, 2]
    assert inbox.feed(chunk(1, round_=ROUND + 1)) is FrameStatus.EARLY
    assert inbox.waiting_for() == []
    inbox.died(1, NEIGHBOURS[1])
    assert inbox.waiting_for() == [2]


def test_wait_for_others_if_one_moves_on():
    inbox = inbox_at(ROUND, awaited=())
    begin(inbox, ROUND)
    assert inbox.feed(frame(1, round_=ROUND + 1)) is FrameStatus.EARLY
    assert inbox.waiting_for() == [2]
