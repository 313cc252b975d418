"""The coordinator's side of runs whose devices are scripts: their end, and the wait for them."""

import pytest

from coordinator.control.member import State
from coordinator.control.roster import RunPhase
from coordinator.control.start.script_runs import LateScripts
from protocol.errors import RunError
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import Bye, ResetCorrections
from protocol.wire.messages.from_device import Failed, Hello
from tests.support.builders import make_report
from tests.support.rosters import done, roster, sent, started

SCRIPT = {"training": {"loop": "script"}}


@pytest.mark.parametrize("longest", [3, 5])
def test_loops_end_the_run_and_corrections_are_reset_once_if_some_are_longer(longest):
    it = started(3, **SCRIPT, runtime={"checkpoint_every": 0})
    replies = it.receive(b"0", done(0, rounds=3), 1.0)
    for round_ in range(2, longest):
        for device in (1, 2):
            replies += it.receive(b"%d" % device, make_report(device, round_), 60.0 * round_)
    assert sent(replies) == [(b"1", ResetCorrections), (b"2", ResetCorrections)] * (longest > 3)
    assert it.overdue(60.0 * longest - 30) == []
    it.receive(b"1", done(1, longest), 300.0)
    assert sent(it.receive(b"2", done(2, longest), 300.0)) == [(b"0", Bye), (b"1", Bye), (b"2", Bye)]
    assert not any(member.lost or member.left for member in it.members)


def test_an_exception_in_one_script_leaves_the_others_running():
    it = started(3, **SCRIPT)
    it.receive(b"1", Failed(reason="ValueError: x", is_exception=True), 1.0)
    assert (it.phase, it.can_return(1), it.of(1).state) == (RunPhase.RUNNING, True, State.LOST)


def test_scripts_that_have_joined_are_kept_waiting_for_the_others():
    it = roster(3, **SCRIPT)
    it.receive(b"1", Hello(pid=1, host="h", rank=1), 0.0)
    late = LateScripts(it.experiment, it.members, began_s=0.0)
    assert [sent(late.heartbeats(now_s)) for now_s in (0, 1, 4)] == [[(b"1", Working)], [], [(b"1", Working)]]
    assert [len(late.notes(now_s)) for now_s in (5, 20, 30, 70)] == [0, 1, 0, 1]


@pytest.mark.parametrize(("runtime", "wait_wall_s"), [({}, 3600), ({"join_wall_s": 5}, 5)])
def test_scripts_that_run_without_joining_have_a_deadline(runtime, wait_wall_s):
    it = roster(2, **SCRIPT, runtime=runtime)
    late = LateScripts(it.experiment, it.members, began_s=10.0)
    late.check_deadline(10 + wait_wall_s, "logs")
    with pytest.raises(RunError, match=rf"devices 0, 1 .* {wait_wall_s} s.*runtime\.join_wall_s"):
        late.check_deadline(11 + wait_wall_s, "logs")
