"""The states of a member, and their transitions."""

from dataclasses import replace

import pytest

from coordinator.control.member import Member, State
from protocol.host.loss import Loss, left_after
from protocol.wire.messages.from_device import Gains
from tests.support.builders import make_ready
from tests.support.rosters import done, started

READY, SILENT = make_ready(), Loss("silent", "silent")
TRANSITIONS = {
    "prepare": Member.prepare,
    "accept": lambda m: m.accept(READY),
    "refuse": Member.refuse,
    "start": Member.start,
    "miss_start": lambda m: m.miss_start(SILENT, 1.0),
    "take_from": lambda m: m.take_from(Member(1, b"1", 1, "h", 0.0)),
    "finish": Member.finish,
    "lose": lambda m: m.lose(SILENT),
    "terminate": lambda m: m.lose(left_after(1)),
    "dismiss": Member.dismiss,
    "load": lambda m: m.load(1.0),
    "readmit": lambda m: m.readmit(READY),
    "rejoin": lambda m: m.rejoin(READY),
}
ENDS = {"finish": "DONE", "lose": "LOST", "terminate": "DISMISSED"}
RETURNS = {"dismiss": "DISMISSED", "load": "LOADING", "readmit": "RUNNING", "rejoin": "RUNNING"}
AGAIN = {"prepare": "PREPARING", "refuse": "REFUSED"}
ALLOWED = {
    "PREPARING": AGAIN | {"accept": "READY", "miss_start": "LOADING"},
    "READY": AGAIN | {"accept": "READY", "start": "RUNNING"},
    "REFUSED": AGAIN | {"miss_start": "DISMISSED"},
    "EXPECTED": ENDS | {"rejoin": "RUNNING"},
    "JOINING": ENDS | {"take_from": "JOINING", "rejoin": "JOINING"},
    "RUNNING": ENDS | {"take_from": "JOINING", "rejoin": "RUNNING"},
    "DONE": dict.fromkeys(["finish", "rejoin", "take_from"], "DONE"),
    "LOST": RETURNS,
    "DISMISSED": RETURNS,
    "LOADING": RETURNS,
    "CANDIDATE": {},
}


@pytest.mark.parametrize("state", State)
def test_transitions_from_each_state(state):
    is_lost = state.name in ("LOST", "DISMISSED", "LOADING", "CANDIDATE")
    before = Member(0, b"0", 0, "h", 0.0, state=state, lost=SILENT if is_lost else None)
    reached = {}
    for name, transition in TRANSITIONS.items():
        member = replace(before)
        try:
            transition(member)
        except RuntimeError:
            assert member == before
        else:
            reached[name] = member.state.name
            assert bool(member.lost) == (member.state in (State.LOST, State.DISMISSED, State.LOADING))
    assert reached == ALLOWED[state.name]


@pytest.mark.parametrize("state", State)
def test_end_of_a_wait_changes_only_a_joining_device(state):
    member = Member(0, b"0", 0, "h", 0.0, state=state)
    member.end_wait()
    assert member.state is (State.RUNNING if state is State.JOINING else state)


@pytest.mark.parametrize("late", [done(1), make_ready(1), Gains(round=2, snr_db={})])
def test_late_messages_leave_a_device_done(late):
    it = started()
    it.receive(b"1", done(1), 1.0)
    assert it.receive(b"1", late, 2.0) == []
    assert [member.state for member in it.members] == [State.RUNNING, State.DONE, *[State.RUNNING] * 2]
