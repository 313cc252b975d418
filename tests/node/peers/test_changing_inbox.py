"""The inbox of a changing graph: neighbours far ahead, its memory, and notices."""

from types import SimpleNamespace

import pytest

from node.control.heartbeats import Heartbeats
from node.peers.changing_inbox import ChangingInbox
from node.peers.frame_filter import Frame, FrameStatus
from node.peers.neighbours import NOTHING
from protocol.experiment.sections.runtime import Runtime
from protocol.wire.frame import FLAG_FINAL, Kind
from tests.support.inboxes import EXPECTED, NEIGHBOURS, frame, header


def enter(inbox, round_, *partners):
    inbox.partners = partners
    inbox.begin(round_)
    inbox.await_(partners, Kind.PARAMETERS)
    return inbox


def notice(round_, *, must_answer):
    flags = 0 if must_answer else FLAG_FINAL
    return Frame(
        header(1, round_)._replace(kind=Kind.ROUND_PASSED, payload_bytes=0, flags=flags), NOTHING.payload
    )


def test_a_neighbour_far_ahead_is_no_fault_and_has_one_round_kept():
    inbox = enter(ChangingInbox(EXPECTED, NEIGHBOURS), 4, 2)
    assert inbox.feed(frame(1, 90)) is FrameStatus.EARLY
    assert not inbox.is_behind(4)
    assert {inbox.feed(frame(1, round_)) for round_ in range(91, 200)} == {FrameStatus.TOO_EARLY}
    for round_ in range(5, 90):
        enter(inbox, round_)
    assert enter(inbox, 90, 1).get(1, Kind.PARAMETERS) is not None
    assert inbox.is_behind(90)
    assert enter(inbox, 91, 1).waiting_for() == []


def test_frames_are_freed_when_their_round_is_over():
    inbox = enter(ChangingInbox(EXPECTED, NEIGHBOURS), 4, 1)
    inbox.feed(frame(1, 4))
    assert inbox.take_notices() == {}
    enter(inbox, 5, 2)
    assert not inbox._senders[1].frames


def test_a_silent_neighbour_is_told_and_awaited_again_however_late_it_is():
    inbox = enter(ChangingInbox(EXPECTED, NEIGHBOURS), 4, 1)
    assert inbox.mark_silent() == [1]
    assert inbox.take_notices() == {1: False}
    assert enter(inbox, 20, 1).waiting_for() == []
    assert inbox.feed(frame(1, 4)) is FrameStatus.STALE
    assert enter(inbox, 30, 1).waiting_for() == [1]


def test_a_new_process_is_awaited_at_the_first_meeting_once_it_has_answered():
    inbox = enter(ChangingInbox(EXPECTED, NEIGHBOURS), 4)
    inbox.returned(1, NEIGHBOURS[1])
    assert inbox.take_notices() == {1: True}
    assert enter(inbox, 5, 1).waiting_for() == []
    inbox.feed(notice(5, must_answer=True))
    assert enter(inbox, 6).take_notices() == {1: False}
    inbox.feed(notice(6, must_answer=False))
    assert inbox.take_notices() == {}
    assert enter(inbox, 7, 1).waiting_for() == [1]


@pytest.mark.parametrize(("always", "num_heartbeats"), [(False, 0), (True, 3)])
def test_short_rounds_send_heartbeats_for_those_far_ahead(monkeypatch, always, num_heartbeats):
    said, now_s = [], 0
    monkeypatch.setattr("node.control.heartbeats.monotonic", lambda: now_s)
    heartbeats = Heartbeats(SimpleNamespace(say_working=said.append, absent=False), Runtime(), always=always)
    for round_ in range(10):
        heartbeats.begin(round_)
        now_s += 1
        heartbeats.advance()
    assert len(said) == num_heartbeats
