"""Who is alive, lost or absent after some events."""

import pytest

from coordinator.results.history.attendance import Attendance
from coordinator.results.log.events import Died, Joined, Left, Resumed, Returned, Started

STARTS_WITHOUT = Started.model_construct(absent=(1,))
RESUMES_WITH = Resumed.model_construct(returned=(1,))
RESUMES_WITHOUT = Resumed.model_construct(returned=(), absent=(1,))
DIES, LEAVES = (kind.model_construct(device=1, reason="why") for kind in (Died, Left))
JOINS, RETURNS = (kind.model_construct(device=1) for kind in (Joined, Returned))


@pytest.mark.parametrize(
    ("events", "state"),
    [
        ([STARTS_WITHOUT], "absent"),
        ([STARTS_WITHOUT, JOINS], "alive"),
        ([RESUMES_WITHOUT], "absent"),
        ([LEAVES], "left"),
        ([DIES, RETURNS], "alive"),
        ([DIES, RESUMES_WITH], "alive"),
        ([DIES, RESUMES_WITHOUT], "lost"),
        # The live view of a resumed run has not seen the death, and that of a new coordinator not the join.
        ([STARTS_WITHOUT, RESUMES_WITHOUT, RETURNS], "alive"),
        ([STARTS_WITHOUT, DIES], "lost"),
    ],
)
def test_state_after(events, state):
    attendance = Attendance()
    for event in events:
        attendance.add(event)
    assert [status.state for status in attendance.statuses(2)] == ["alive", state]
    assert attendance.missing == ({1} if state in ("lost", "absent") else set())
    assert attendance.gone == (set() if state == "alive" else {1})
