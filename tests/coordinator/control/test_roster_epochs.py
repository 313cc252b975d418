"""Schedules of the roster: sent to all active devices or to none, in any order of their requests."""

from itertools import permutations

import pytest

from coordinator.control.roster import RunPhase
from protocol.host.loss import Loss
from protocol.wire.messages.from_coordinator import Bye, DeviceDied, Schedule, TreePosition
from protocol.wire.messages.from_device import Done, Gains, Hello
from tests.support.builders import make_ready, make_report
from tests.support.rosters import done, sent, started

EPOCH = 2


def running(devices=4, **sections):
    """Return a roster with trees and epochs of two rounds, after two reports of each device."""
    it = started(
        devices,
        "complete",
        aggregation={"kind": "tree", "epoch_rounds": EPOCH},
        radio={"fading": "none", "tx_power_dbm": 20},
        **sections,
    )
    it.scheduled.clear()
    for device in range(devices):
        for round_ in range(EPOCH):
            it.receive(b"%d" % device, make_report(device, round_), 1.0)
    return it


def gains(device, round_=EPOCH, devices=4):
    return Gains(round=round_, snr_db={other: 20.0 + other for other in range(devices) if other != device})


def left(device, rounds=EPOCH):
    why = "0.1 J of its 1 J are left"
    return Done(run_id="run-1", device=device, rounds=rounds, parameters="", why_early=why)


def schedules(replies):
    return {int(reply.peer): reply.message for reply in replies if isinstance(reply.message, Schedule)}


def members_of(received):
    """Return the devices in the tree of a schedule, after checking that all positions fit together."""
    places = {device: schedule.place for device, schedule in received.items()}
    assert all(isinstance(place, TreePosition) for place in places.values())
    [root] = [device for device, place in places.items() if place.parent is None]
    for device, place in places.items():
        assert place.members == len(places)
        for turn, child in enumerate(place.children):
            assert (places[child].parent, places[child].turn) == (device, turn)
    reached, todo = set(), [root]
    while todo:
        device = todo.pop()
        reached.add(device)
        todo += places[device].children
    return reached


@pytest.mark.parametrize("order", [*permutations(range(4))])
def test_schedule_after_the_last_request(order):
    it = running()
    for device in order[:-1]:
        assert it.receive(b"%d" % device, gains(device), 2.0) == []
    received = schedules(it.receive(b"%d" % order[-1], gains(order[-1]), 2.0))
    assert sorted(received) == [0, 1, 2, 3]
    assert {schedule.round for schedule in received.values()} == {EPOCH}
    assert members_of(received) == {0, 1, 2, 3}
    [event] = it.scheduled
    assert (event.round, event.aggregation) == (EPOCH, "tree")
    assert all(member.gains is None for member in it.members)


@pytest.mark.parametrize("is_in_time", [True, False])
def test_device_that_returns_at_the_start_of_an_epoch_gets_a_schedule(is_in_time):
    """It asks before its first report, and would be left out of all trees for as long as it waits."""
    it = running()
    it.lose(3, Loss("killed"))
    it.receive(b"new", Hello(pid=7, host="h", rank=3), 2.0)
    it.receive(b"new", make_ready(3), 2.0)
    others = [(b"%d" % device, gains(device)) for device in range(3)]
    later = [(b"0", make_report(0, EPOCH)), (b"0", gains(0, 2 * EPOCH))]
    asks = [(b"new", gains(3)), *others] if is_in_time else [*others, (b"new", gains(3)), *later]
    replies = [reply for peer, message in asks for reply in it.receive(peer, message, 3.0)]
    [own] = [one.message for one in replies if one.peer == b"new" and isinstance(one.message, Schedule)]
    assert (own.round, own.place is not None) == (EPOCH, is_in_time)


ENDS = {
    "a death": lambda it: it.lose(3, Loss("killed")),
    "leaving": lambda it: it.receive(b"3", left(3), 2.0),
}


@pytest.mark.parametrize("after", range(4))
@pytest.mark.parametrize("end", ENDS)
def test_device_ends_while_others_wait(end, after):
    """The device ends before, between or after the requests of the others; the last case releases them."""
    it, received = running(), {}
    for number in range(4):
        if number == after:
            replies = ENDS[end](it)
            deaths = [peer for peer, kind in sent(replies) if kind is DeviceDied]
            assert deaths == ([b"0", b"1", b"2"] if end == "a death" else [])
            received |= schedules(replies)
        if number < 3:
            received |= schedules(it.receive(b"%d" % number, gains(number), 2.0))
    assert sorted(received) == [0, 1, 2]
    assert members_of(received) == {0, 1, 2}
    [event] = it.scheduled
    assert event.parents[3] == -2


def test_device_ends_after_its_request():
    it = running()
    for device in (3, 0, 1):
        assert it.receive(b"%d" % device, gains(device), 2.0) == []
    assert not schedules(it.receive(b"3", left(3), 2.0))
    assert members_of(schedules(it.receive(b"2", gains(2), 2.0))) == {0, 1, 2}


def test_request_after_others_have_continued():
    it = running()
    for device in (0, 1, 2):
        assert it.receive(b"%d" % device, gains(device), 2.0) == []
    it.receive(b"0", make_report(0, EPOCH), 40.0)  # after its time-out it has used gossip
    assert it.members[0].gains is None
    replies = it.receive(b"3", gains(3), 41.0)
    assert {reply.peer for reply in replies} == {b"1", b"2", b"3"}  # none of them has to wait any longer
    assert {reply.message for reply in replies} == {Schedule(round=EPOCH, place=None)}
    assert it.scheduled == []
    for device in (1, 2, 3):
        it.receive(b"%d" % device, make_report(device, EPOCH), 42.0)
    next_ = {}
    for device in range(4):  # the next epoch has a schedule again
        next_ |= schedules(it.receive(b"%d" % device, gains(device, 2 * EPOCH), 43.0))
    assert members_of(next_) == {0, 1, 2, 3}


def test_requests_for_different_rounds():
    it = running()
    for device in (0, 1, 2):
        it.receive(b"%d" % device, gains(device, 2 * EPOCH), 2.0)
    assert schedules(it.receive(b"3", gains(3, EPOCH), 2.0)) == {}
    assert it.scheduled == []


def test_waiting_devices_are_not_overdue():
    """Device 3 hangs. The others wait once for its gains and once for its frames, without any report."""
    it = running(runtime={"liveness_wall_s": 10})
    for device in (0, 1, 2):
        it.receive(b"%d" % device, gains(device), 2.0)
    assert it.overdue(2.0 + 2 * 10 + 1) == []
    for device in (0, 1, 2):
        it.receive(b"%d" % device, make_report(device, EPOCH), 23.0)
    assert it.overdue(1.0 + 4 * 10 + 0.1) == [3]


def test_all_devices_leave():
    it = running(3)
    assert it.receive(b"0", left(0), 2.0) == []
    assert (it.members[0].left, it.members[0].lost) == ("0.1 J of its 1 J are left", None)
    assert it.receive(b"2", done(2), 2.0) == []
    assert sent(it.receive(b"1", left(1), 2.0)) == [(b"0", Bye), (b"1", Bye), (b"2", Bye)]
    assert it.phase is RunPhase.OVER
