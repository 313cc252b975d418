"""The roster of a run whose devices share processes."""

import pytest

from coordinator.control.roster import RunPhase
from protocol.errors import BadInput
from protocol.experiment.files.resolve import parse
from protocol.host.loss import Loss
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import Refuse, Start
from protocol.wire.messages.from_device import Hello
from tests.support.builders import make_ready, make_report
from tests.support.rosters import done, roster

IN_THREES = {"resources": {"devices_per_process": 3}}


def greet(it, peer, now_s=0.0, pid=1, **hello):
    """Return the number of the device that a process becomes; None if it is refused."""
    answer = it.receive(peer, Hello(pid=pid, host="h", **hello), now_s)[-1].message
    return None if isinstance(answer, Refuse) else answer.device


def running(devices):
    it = roster(devices, **IN_THREES)
    for device in range(devices):
        greet(it, b"%d" % device, pid=device // 3, rank=device)
    for device in range(devices):
        it.receive(b"%d" % device, make_ready(device), 0.0)
    assert it.phase is RunPhase.RUNNING
    return it


def test_each_process_gets_a_whole_worker():
    it = roster(11, **IN_THREES)
    assert greet(it, b"a", pid=1, rank=1) == 1
    assert greet(it, b"b", pid=2) == 3
    assert greet(it, b"c", pid=3, worker=3) == 9
    assert greet(it, b"d", pid=4, rank=2, world_size=4) == 6
    assert greet(it, b"e", pid=5) is None
    assert greet(it, b"f", pid=6, worker=4) is None
    with pytest.raises(BadInput, match="started 11 processes, and this run needs 4"):
        greet(it, b"g", pid=7, rank=0, world_size=11)


@pytest.mark.parametrize("hello", [{"worker": 1}, {}], ids=["numbered", "any"])
def test_new_process_takes_the_devices_that_have_not_finished(hello):
    it = running(6)
    it.receive(b"3", done(3), 1.0)
    for device in (4, 5):
        it.lose(device, Loss("killed"))
    assert greet(it, b"new", 2.0, pid=7, **hello) == 4
    assert greet(it, b"another", 2.0, pid=8) is None


def test_devices_without_a_living_neighbour_return_at_once():
    it = running(9)
    for device in range(6):
        it.lose(device, Loss("killed"))
    for device in range(6):
        greet(it, b"new%d" % device, 1.0, pid=7 + device // 3, rank=device)
    for device in (1, 2, 3, 4):
        assert it.receive(b"new%d" % device, make_ready(device), 1.0) == []
    replies = it.receive(b"new5", make_ready(5), 1.0)
    assert sum(isinstance(reply.message, Start) for reply in replies) == 5
    assert [it.of(device).donor.device for device in range(1, 6)] == [2, 3, 4, 5, 6]


def test_device_that_waits_for_its_turn_is_not_silent():
    it = running(6)
    it.receive(b"4", Working(round=0), 100.0)
    assert it.overdue(101.0) == [0, 1, 2]


def test_checkpoints_of_a_worker_add_up():
    """With rounds of 1 s, 2 % of 10 rounds cover one checkpoint of 0.1 s, but not three."""
    it, report = running(6), make_report(0, 9)
    stages = report.stages_wall_s.model_copy(update={"checkpoint": 0.1})
    replies = it.receive(b"0", report.model_copy(update={"stages_wall_s": stages}), 10.0)
    assert {reply.message.rounds for reply in replies} == {20}


KILL, PAUSE = ({"kind": "kill"}, {"kind": "pause", "wall_s": 1.0})


@pytest.mark.parametrize(
    ("size", "settings", "reason"),
    [
        (2, {"fault": [KILL | {"devices": [0], "round": 1}]}, "fault.kind = kill"),
        ("auto", {"fault": [PAUSE | {"devices": [0], "round": 1}]}, "fault.kind = pause"),
        (2, {"transport": {"kind": "gloo"}}, "cannot be combined with transport.kind = gloo"),
        (2, {"runtime": {"clock": "paced"}}, "cannot be combined with runtime.clock = paced"),
        (2, {"training": {"loop": "script"}}, "cannot be combined with training.loop = script"),
    ],
)
def test_settings_that_need_a_process_per_device(size, settings, reason):
    with pytest.raises(BadInput, match=rf"{reason}.* set resources\.devices_per_process = 1"):
        parse(settings | {"resources": {"devices_per_process": size}}, source="test")
