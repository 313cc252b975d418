"""The line that names the devices for which a run waits."""

from coordinator.control.membership.stalls import StallWatch
from tests.support.rosters import started


def test_each_stall_gets_one_line_with_the_devices_that_are_behind():
    members = started().members
    for member, rounds, heard_s in zip(members, (8, 7, 7, 9), (0, 50, 10, 0), strict=True):
        member.rounds, member.last_heard_s = rounds, heard_s
    watch = StallWatch(ended_s=10)
    assert watch.lines(members, 69, usual_s=1) == watch.lines(members, 109, usual_s=10) == []
    line = "no round has ended for 100 s; waiting for round 8 of devices 2, 1"
    assert watch.lines(members, 110, usual_s=10) == [line]
    assert watch.lines(members, 500, usual_s=10) == []
    watch.ended_s = 600
    assert watch.lines(members, 700, usual_s=10) == [line]
