"""The asynchronous inbox: the end of a round, its frames, and the neighbours that it waits for."""

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from node.aggregation.gossip.asynchronous.changing_inbox import AsyncChangingInbox
from node.aggregation.gossip.asynchronous.inbox import AsyncInbox
from node.peers.frame_filter import Frame, FrameStatus
from protocol.topology.links import MixingRow
from protocol.wire.frame import FLAG_FINAL, FLAG_LEAVES, FLAG_VOID, Kind
from tests.support.inboxes import EXPECTED, NEIGHBOURS, behind, header

STALENESS_ROUNDS, NUM_ROUNDS = 2, 20
AIRTIME_S = 0.5
ROUND = 4
NOTHING = np.zeros(0, dtype=np.uint8)


def async_inbox_at(round_, *, airtime_s=AIRTIME_S, keeps_time=True, kind=AsyncInbox, max_attempts=1):
    inbox = kind(
        replace(EXPECTED, max_attempts=max_attempts),
        NEIGHBOURS,
        staleness_rounds=STALENESS_ROUNDS,
        num_rounds=NUM_ROUNDS,
        airtimes_s={2: airtime_s, 3: 3 * airtime_s} if keeps_time else None,
    )
    inbox.begin(round_)
    return inbox


def frame(sender, round_, arrival_s, *, airtime_s=AIRTIME_S):
    """Return a frame whose last bit arrives at `arrival_s`."""
    head = header(sender, round_)._replace(air_s=arrival_s - airtime_s)
    return Frame(head, np.zeros(head.payload_bytes, dtype=np.uint8))


def round_passed(sender, round_, air_s, *, leaves=False):
    head = header(sender, round_)._replace(kind=Kind.ROUND_PASSED, modulation=0, payload_bytes=0, air_s=air_s)
    return Frame(head._replace(flags=head.flags | (FLAG_LEAVES if leaves else 0)), NOTHING)


IN_TIME = frame(2, 3, 1.0), frame(2, 4, 9.0)
"""Frames of device 2 in tests that are about device 1."""


def rounds_of(frames):
    return [one.header.round for one in frames]


def feed(inbox, *frames):
    assert {inbox.feed(one) for one in frames} == {FrameStatus.TAKEN}


def test_round_ends_with_recent_frames():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 1, 3.0), frame(1, 2, 8.0), frame(1, 3, 9.0), frame(2, 2, 6.0), frame(2, 3, 8.5))
    assert inbox.settle(7.0, inf) == (8.0, True)
    assert rounds_of(inbox.take(1)) == [1, 2]
    assert rounds_of(inbox.take(2)) == [2]


def test_frames_at_the_end_of_a_round():
    """Without airtime all frames arrive at the same time, also those of later rounds."""
    inbox = async_inbox_at(ROUND, airtime_s=0.0)
    feed(inbox, *(frame(1, round_, 7.0, airtime_s=0.0) for round_ in range(3, 7)))
    feed(inbox, frame(2, 4, 7.0, airtime_s=0.0))
    assert inbox.settle(7.0, inf) == (7.0, True)  # the next frame of device 2 is from a later round
    assert rounds_of(inbox.take(1)) == [3, 4]
    assert rounds_of(inbox.take(2)) == [4]
    inbox.begin(ROUND + 1)
    assert inbox.settle(7.0, inf) == (7.0, False)
    assert inbox.mark_silent() == [2]


def test_round_waits_for_earlier_frames():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 3, 5.0), *IN_TIME)
    assert inbox.settle(7.0, inf) == (7.0, False)
    assert inbox.waits_for == [1]
    feed(inbox, round_passed(1, 4, 6.4))
    assert inbox.settle(7.0, inf) == (7.0, False)
    feed(inbox, round_passed(1, 4, 6.6))  # a frame that starts then arrives after 7.1 s
    assert inbox.settle(7.0, inf) == (7.0, True)


def test_next_frame_takes_its_airtime():
    """Receivers therefore continue at once, and not only after the sender's next training."""
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 2, 7.0), *IN_TIME)
    assert inbox.settle(6.0, inf) == (7.0, True)
    assert inbox.settle(7.5, inf) == (7.5, False)
    assert inbox.waits_for == [1]


def test_clock_advances_while_waiting():
    """Neighbours receive this time, so that they need not wait for earlier frames."""
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 1, 8.0), *IN_TIME)
    assert inbox.settle(7.0, inf) == (8.5, False)
    assert inbox.waits_for == [1]
    feed(inbox, round_passed(1, 2, 8.25))
    assert inbox.settle(7.0, inf) == (8.75, False)
    feed(inbox, frame(1, 2, 8.8))
    assert inbox.settle(7.0, inf) == (8.8, True)


def test_first_rounds_need_no_frames():
    inbox = async_inbox_at(STALENESS_ROUNDS - 1)
    feed(inbox, *(round_passed(sender, 0, 9.0) for sender in NEIGHBOURS))
    assert inbox.settle(1.0, inf) == (1.0, True)
    assert inbox.why_missing(1) == "air"
    inbox.begin(STALENESS_ROUNDS)
    assert inbox.settle(2.0, inf) == (9.5, False)


def test_round_ends_at_its_time_limit():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 3, 5.0), frame(1, 4, 9.0), frame(2, 1, 8.5))
    assert inbox.settle(7.0, 8.0) == (8.0, True)
    assert rounds_of(inbox.take(1)) == [3]
    assert rounds_of(inbox.take(2)) == []
    assert inbox.why_missing(2) == "air"


def test_neighbour_after_its_last_round():
    inbox = async_inbox_at(NUM_ROUNDS - 2)
    feed(inbox, frame(1, NUM_ROUNDS - 1, 1.0), frame(2, NUM_ROUNDS - 2, 1.0))
    assert inbox.settle(7.0, inf) == (7.0, False)
    assert inbox.waits_for == [2]


def test_leaving_neighbour():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 1, 3.0), *IN_TIME)
    assert inbox.settle(4.0, inf) == (4.0, False)
    feed(inbox, round_passed(1, 2, 6.0, leaves=True))
    assert inbox.settle(4.0, inf) == (6.5, True)  # a frame that started before would have arrived by now
    assert rounds_of(inbox.take(1)) == [1]
    assert inbox.why_missing(1) == "dead"
    assert not inbox.is_dead(1)  # it may still have been active at that time
    inbox.begin(ROUND + 1)
    assert inbox.settle(7.0, inf) == (7.0, True)
    assert inbox.is_dead(1)


def test_neighbour_that_leaves_later():
    """The message has arrived already, but the neighbour leaves only at 6 s of simulated time."""
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 3, 3.0), round_passed(1, 4, 6.0, leaves=True), *IN_TIME)
    assert inbox.settle(4.0, inf) == (4.0, True)
    assert rounds_of(inbox.take(1)) == [3]
    assert not inbox.is_dead(1)


def test_void_frame():
    inbox = async_inbox_at(ROUND)
    feed(inbox, *IN_TIME, frame(1, 3, 3.0))
    head = header(1, 4)._replace(modulation=0, payload_bytes=0, air_s=12.0)
    feed(inbox, Frame(head._replace(flags=head.flags | FLAG_VOID), NOTHING))
    assert inbox.settle(4.0, inf) == (4.0, False)
    feed(inbox, round_passed(1, 4, 6.0, leaves=True))
    assert inbox.settle(4.0, inf) == (4.0, True)


def test_dead_neighbours():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 3, 3.0), frame(2, 1, 3.0))
    assert not inbox.died(1, NEIGHBOURS[1] + 1)
    assert not inbox.died(9, 0)
    assert inbox.died(1, NEIGHBOURS[1])
    assert inbox.died(2, NEIGHBOURS[2])
    assert inbox.settle(4.0, inf) == (4.0, True)
    assert rounds_of(inbox.take(1)) == [3]
    assert inbox.is_dead(1)
    assert inbox.why_missing(2) == "dead"


def test_silent_neighbour_returns():
    inbox = async_inbox_at(ROUND)
    feed(inbox, *IN_TIME)
    assert inbox.settle(4.0, inf) == (4.0, False)
    assert inbox.mark_silent() == [1]
    assert inbox.settle(4.0, inf) == (4.0, True)
    assert inbox.why_missing(1) == "wall"
    feed(inbox, frame(1, 0, 3.0))
    assert inbox.settle(4.0, inf) == (4.0, True)
    feed(inbox, frame(1, ROUND - STALENESS_ROUNDS - 1, 3.0))
    assert inbox.settle(4.0, inf) == (4.0, False)
    assert inbox.waits_for == [1]


def test_neighbour_too_far_ahead():
    inbox = async_inbox_at(ROUND)
    farthest = ROUND + STALENESS_ROUNDS + 1
    assert not inbox.is_behind(ROUND + 1)
    feed(inbox, frame(1, farthest, 5.0), *IN_TIME)
    assert not inbox.is_behind(ROUND + 1)
    assert inbox.feed(frame(1, farthest + 1, 6.0)) is FrameStatus.TOO_EARLY
    assert inbox.is_behind(ROUND + 1)  # only a suspended device falls so far behind
    assert inbox.settle(4.0, inf) == (5.0, True)  # with the newest accepted frame
    inbox.take(1)
    inbox.begin(farthest + STALENESS_ROUNDS + 1)
    inbox.settle(4.0, inf)
    inbox.take(1)
    assert inbox.why_missing(1) == "wall"


@pytest.mark.parametrize(
    ("change", "verdict"),
    [
        ({"round": 3}, FrameStatus.DUPLICATE),
        ({"round": 2}, FrameStatus.STALE),
        ({"sender": 3}, FrameStatus.NOT_A_NEIGHBOUR),
        ({"incarnation": 1}, FrameStatus.OTHER_INCARNATION),
        ({"run": 8}, FrameStatus.FOREIGN_RUN),
        ({"attempt": 3}, FrameStatus.FORMAT),
        ({"part": 1}, FrameStatus.FORMAT),
        ({"num_values": 11}, FrameStatus.FORMAT),
    ],
)
def test_invalid_frames_are_dropped(change, verdict):
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 3, 3.0))
    other = frame(1, 4, 4.0)
    wrong = Frame(other.header._replace(**change), other.payload)
    assert inbox.feed(wrong) is verdict
    assert inbox.dropped == {(wrong.header.sender, verdict): 1}
    inbox.settle(9.0, inf)
    assert rounds_of(inbox.take(1)) == []  # not settled


def test_rounds_without_simulated_time():
    inbox = async_inbox_at(ROUND, keeps_time=False)
    feed(inbox, frame(1, 1, 3.0), frame(1, 2, 8.0), frame(1, 3, 9.0), frame(2, 1, 6.0))
    assert inbox.settle(0.0, inf) == (0.0, False)
    assert inbox.waits_for == [2]
    feed(inbox, frame(2, 2, 6.0))
    assert inbox.settle(0.0, inf) == (0.0, True)
    assert rounds_of(inbox.take(1)) == [1, 2, 3]
    feed(inbox, round_passed(2, 3, 0.0, leaves=True))
    assert inbox.is_dead(2)
    inbox.begin(ROUND + 1)
    assert inbox.settle(0.0, inf) == (0.0, True)
    inbox.take(2)
    assert inbox.why_missing(2) == "dead"


def test_max_frames_to_come():
    inbox = async_inbox_at(ROUND)
    feed(inbox, frame(1, 4, 3.0), frame(2, 2, 3.0), frame(2, 3, 5.0))
    inbox.settle(3.5, inf)
    feed(inbox, frame(1, 5, 9.0))
    assert inbox.settle(3.5, inf) == (3.5, True)
    inbox.take(1)
    inbox.take(2)
    farthest = ROUND + 1 + STALENESS_ROUNDS + 1
    assert inbox.max_frames_to_come == (farthest - 4) + (farthest - 2)
    inbox.died(2, NEIGHBOURS[2])
    assert inbox.max_frames_to_come == (farthest - 4) + 1  # the frame of round 3 is still to come
    inbox.begin(NUM_ROUNDS - 2)
    assert inbox.max_frames_to_come == (NUM_ROUNDS - 1 - 4) + 1


def test_neighbour_is_awaited_while_it_catches_up():
    inbox = async_inbox_at(10, keeps_time=False)
    inbox.died(2, NEIGHBOURS[2])
    inbox.settle(0.0, inf)
    assert inbox.mark_silent() == [1]
    for round_, one, awaited in ((11, frame(1, 1, 1.0), []), (12, behind(frame(1, 2, 2.0)), [1])):
        feed(inbox, one)
        inbox.begin(round_)
        inbox.settle(0.0, inf)
        assert inbox.waits_for == awaited


def test_local_steps_are_skipped_only_if_that_helps():
    inbox = async_inbox_at(ROUND)
    inbox.feed(frame(1, ROUND + 9, 9.0))
    assert not inbox.can_catch_up(ROUND)
    inbox.feed(behind(frame(2, ROUND, 1.0)))
    assert inbox.can_catch_up(ROUND)


def test_clock_ignores_neighbour_too_far_ahead():
    inbox = async_inbox_at(ROUND)
    feed(inbox, *IN_TIME)
    assert inbox.feed(frame(1, ROUND + 9, 50.0)) is FrameStatus.TOO_EARLY
    assert inbox.settle(4.0, inf) == (4.0, True)


def test_neighbour_that_returns_behind_is_awaited():
    inbox = async_inbox_at(15, keeps_time=False)
    inbox.died(2, NEIGHBOURS[2])
    inbox.returned(1, NEIGHBOURS[1])
    assert inbox.feed(behind(frame(1, 2, 2.0))) is FrameStatus.STALE
    inbox.begin(16)
    inbox.settle(0.0, inf)
    assert inbox.waits_for == [1]


def test_old_frames_do_not_accumulate():
    inbox = async_inbox_at(19, keeps_time=False)
    for round_ in range(18):
        inbox.feed(behind(frame(1, round_, 2.0)))
    assert rounds_of(inbox.take(1)) == [*range(2 * STALENESS_ROUNDS + 2), 17]


# Retransmissions


def last_attempt(sender, round_, arrival_s):
    """Return the void frame that completes a frame."""
    head = header(sender, round_)._replace(modulation=0, payload_bytes=0, air_s=arrival_s)
    return Frame(head._replace(flags=head.flags | FLAG_VOID | FLAG_FINAL), NOTHING)


def test_frame_arrives_with_its_last_attempt():
    inbox = async_inbox_at(ROUND, max_attempts=3)
    inbox.died(2, NEIGHBOURS[2])
    feed(inbox, frame(1, 2, 3.0))
    assert not inbox.settle(4.0, inf)[1]
    feed(inbox, last_attempt(1, 2, 6.0))
    assert inbox.settle(4.0, inf) == (6.0, True)
    assert rounds_of(inbox.take(1)) == [2]


def test_frame_of_which_the_host_lost_a_part_is_dropped():
    inbox = async_inbox_at(ROUND, max_attempts=3)
    inbox.died(2, NEIGHBOURS[2])
    feed(inbox, frame(1, 2, 3.0))
    assert inbox.feed(last_attempt(1, 3, 4.0)) is FrameStatus.STALE
    feed(inbox, frame(1, 4, 5.0), last_attempt(1, 4, 5.0))
    assert inbox.settle(4.0, inf) == (5.0, True)
    assert rounds_of(inbox.take(1)) == [4]


# Changing graphs

WITH_1, ALONE = MixingRow({1: 0.5}, {1: 0.5}), MixingRow({}, {})


def enter(inbox, round_, row, *, is_all_due=False):
    inbox.partners = row.partners
    inbox.begin(round_)
    inbox.expect(row, is_all_due=is_all_due)


def changing_inbox(row=WITH_1, **options):
    inbox = async_inbox_at(ROUND, kind=AsyncChangingInbox, **options)
    enter(inbox, ROUND, row)
    return inbox


def finish(inbox, air_s):
    """Return the round of each frame that is taken, or why it is missing."""
    assert inbox.settle(air_s, inf)[1], inbox.waits_for
    return [got if isinstance(got, str) else got.header.round for _, got in inbox.take_arrived()]


def test_late_frame_is_awaited_when_it_is_due():
    inbox = changing_inbox()
    assert inbox.settle(1.0, inf) == (1.0, False)
    assert inbox.waits_for == [1]
    feed(inbox, frame(1, ROUND, 9.0))
    assert finish(inbox, 1.0) == []
    enter(inbox, ROUND + STALENESS_ROUNDS, ALONE)
    assert inbox.settle(2.0, inf) == (9.0, True)
    assert finish(inbox, 2.0) == [ROUND]
    assert inbox.max_frames_to_come == 0


@pytest.mark.parametrize(
    ("news", "reason"),
    [
        (lambda inbox: inbox.died(1, NEIGHBOURS[1]), "dead"),
        (lambda inbox: inbox.feed(round_passed(1, ROUND, 0.0, leaves=True)), "dead"),
        (lambda inbox: inbox.feed(frame(1, ROUND + 7, 9.0)), "wall"),
        (lambda inbox: inbox.returned(1, NEIGHBOURS[1] + 1), "wall"),
        (lambda inbox: inbox.mark_silent(), "wall"),
    ],
    ids=["died", "left", "passed", "returned", "silent"],
)
def test_frame_that_cannot_come_is_reported_when_it_is_due(news, reason):
    inbox = changing_inbox()
    assert not inbox.settle(1.0, inf)[1]
    news(inbox)
    assert finish(inbox, 1.0) == []
    enter(inbox, ROUND + 1, ALONE, is_all_due=True)
    assert finish(inbox, 2.0) == [reason]


def test_sender_on_a_directed_link_cannot_run_ahead():
    inbox = changing_inbox(MixingRow({}, {1: 0.5}))
    assert finish(inbox, 1.0) == []
    enter(inbox, ROUND + STALENESS_ROUNDS, ALONE)
    assert inbox.settle(2.0, inf) == (2.0, False)
    reply = header(1, ROUND)._replace(modulation=0, payload_bytes=0, air_s=50.0)
    feed(inbox, Frame(reply._replace(flags=reply.flags | FLAG_VOID), NOTHING))
    assert inbox.settle(2.0, inf) == (2.0, True)
    assert finish(inbox, 2.0) == []


def test_returned_neighbour_is_notified_and_awaited_once_it_is_in_touch():
    inbox = changing_inbox()
    inbox.returned(1, NEIGHBOURS[1])
    assert inbox.take_notices() == {1: False}
    assert finish(inbox, 1.0) == []
    feed(inbox, round_passed(1, ROUND, 0.0))
    assert inbox.take_notices() == {1: False}
    assert inbox.settle(1.0, inf) == (1.0, False)
    feed(inbox, frame(1, ROUND, 1.0))
    assert not inbox.take_notices()
    assert finish(inbox, 1.0) == [ROUND]


def test_frames_of_later_rounds_do_not_accumulate():
    inbox = changing_inbox()
    verdicts = [inbox.feed(frame(1, ROUND + k, 1.0 + k)) for k in range(2 * STALENESS_ROUNDS + 3)]
    assert verdicts == [FrameStatus.TAKEN] * (2 * STALENESS_ROUNDS + 2) + [FrameStatus.TOO_EARLY]
    assert inbox.can_catch_up(ROUND)
    assert finish(inbox, 99.0) == [ROUND]
