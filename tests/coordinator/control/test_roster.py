"""The roster as a state machine: events in, instructions out, no sockets and no clock."""

from dataclasses import replace

import numpy as np
import pytest

from coordinator.control.member import OutgoingMessage
from coordinator.control.membership.hang_detector import ANSWER_WALL_S
from coordinator.control.roster import TOO_LATE, RunPhase
from protocol.errors import BadInput, RunError
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.runtime import Runtime
from protocol.host.loss import Loss
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.from_coordinator import (
    Bye,
    ChangeAddress,
    CheckpointEvery,
    DeviceDied,
    DeviceReturned,
    Refuse,
    ResetCorrections,
    Start,
    Stop,
    Welcome,
)
from protocol.wire.messages.from_device import Failed, Hello, Waiting
from tests.support.builders import make_link, make_ready, make_report
from tests.support.rosters import done, roster, sent, started


def test_refused_run_is_not_running():
    """The server then sends the reason to the devices; here their budgets allow no round."""
    it = roster(2, budget={"joules": 1e-9})
    for device in range(2):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    it.receive(b"0", make_ready(0), 0.0)
    with pytest.raises(BadInput, match="budget"):
        it.receive(b"1", make_ready(1), 0.0)
    assert it.phase is RunPhase.GATHERING


def test_process_restarted_before_the_start():
    it = roster(3)
    for device in range(3):
        it.receive(b"%d" % device, Hello(pid=1, host=f"container-{device}"), 0.0)
    it.receive(b"1", make_ready(1), 0.0)
    [reply] = it.receive(b"again", Hello(pid=1, host="container-1"), 5.0)
    assert isinstance(reply.message, Welcome)
    assert (reply.message.device, reply.message.incarnation) == (1, 1)
    assert it.receive(b"1", make_ready(1), 5.0) == []  # a late message of the former process
    for device, peer in ((0, b"0"), (2, b"2")):
        assert it.receive(peer, make_ready(device), 5.0) == []
    replies = it.receive(b"again", make_ready(1), 5.0)
    assert sent(replies) == [(b"0", Start), (b"again", Start), (b"2", Start)]
    assert [n.incarnation for n in replies[0].message.neighbours] == [1, 0]


def test_loopback_address_is_replaced():
    it = roster(2)
    for device in range(2):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    it.receive(b"0", make_ready(0, address="tcp://127.0.1.1:5", host="127.0.1.1", network="a"), 0.0)
    there = make_ready(1, address="tcp://10.0.0.2:6", host="10.0.0.2", network="b")
    assert it.receive(b"1", there, 0.0) == [OutgoingMessage(b"0", ChangeAddress(towards="10.0.0.2"))]
    assert it.phase is RunPhase.GATHERING
    first, second = it.receive(
        b"0", make_ready(0, address="tcp://10.0.0.1:7", host="10.0.0.1", network="a"), 0.0
    )
    assert [n.address for n in (*first.message.neighbours, *second.message.neighbours)] == [
        "tcp://10.0.0.2:6",
        "tcp://10.0.0.1:7",
    ]


def test_process_restarted_during_the_run():
    """The coordinator learns of the death from the new process."""
    it = started(4, aggregation=Aggregation(correction="none"))
    *deaths, welcome = it.receive(b"again", Hello(pid=101, host="h"), 5.0)
    assert sent(deaths) == [(b"0", DeviceDied), (b"2", DeviceDied)]
    assert (welcome.message.device, welcome.message.incarnation) == (1, 1)
    assert it.members[1].lost.reason == "its process was restarted"
    start, *others = it.receive(b"again", make_ready(1), 9.0)
    assert start.message.resume.joins
    told = [one for one in others if one.peer != b"again"]
    assert sent(told) == [(b"0", DeviceReturned), (b"2", DeviceReturned)]
    assert [one.message.needs_parameters for one in told] == [True, False]
    assert [one.message.neighbour.incarnation for one in told] == [1, 1]
    assert not it.members[1].lost


def test_numbered_process_started_again():
    """The new process takes its place at once; the former one ends, if it still lives."""
    it = started(4, aggregation=Aggregation(correction="none"))
    former, *deaths, welcome = it.receive(b"new", Hello(pid=7, host="h", rank=1), 5.0)
    assert (former.peer, former.message) == (b"1", Stop())
    assert sent(deaths) == [(b"0", DeviceDied), (b"2", DeviceDied)]
    assert (welcome.message.device, welcome.message.incarnation) == (1, 1)
    elsewhere = it.receive(b"x", Hello(pid=7, host="another", rank=2), 5.0)
    assert isinstance(elsewhere[0].message, Refuse)


def returning(**sections):
    """Return a roster of a ring of four; device 1 has died, and its new process is ready."""
    it = started(4, **sections)
    it.lose(1, Loss("killed"))
    it.receive(b"new", Hello(pid=7, host="h", rank=1), 1.0)
    return it, it.receive(b"new", make_ready(1), 2.0)


def test_returned_device_learns_when_to_write_checkpoints():
    _, replies = returning(runtime={"checkpoint_every": 7})
    assert [r.message.rounds for r in replies if isinstance(r.message, CheckpointEvery)] == [7]


def test_donor_of_parameters_dies():
    """Another neighbour takes its place; without one, the device cannot take part."""
    it, _ = returning(aggregation=Aggregation(correction="none"))
    told = it.lose(0, Loss("killed"))
    assert (b"2", DeviceReturned) in sent(told)
    assert (b"new", Stop) in sent(it.lose(2, Loss("killed")))
    assert it.members[1].lost == TOO_LATE


def test_returned_device_without_parameters():
    """Its donor's frame was lost: it counts as silent, however many rounds the donor reports."""
    it, _ = returning(aggregation=Aggregation(correction="none"))
    for round_ in range(1, 9):
        for device in (0, 2, 3):
            it.receive(b"%d" % device, make_report(device, round_), 10.0 * round_)
    assert it.overdue(80.0) == [1]


def test_next_to_dead_device():
    """It must not wait for a neighbour that had died before."""
    it = started(4)
    it.lose(1, Loss("killed"))
    it.lose(2, Loss("killed"))
    it.receive(b"new", Hello(pid=7, host="h", rank=1), 1.0)
    assert (b"new", DeviceDied) in sent(it.receive(b"new", make_ready(1), 2.0))


def test_corrections_begin_anew_once_all_are_in_step():
    """At a death, and after rounds in which only one end of a link may have mixed."""
    it, _ = returning()
    late, on_time = make_link(missing="wall"), make_link()

    def resets(device, round_, **links):
        report = make_report(device, round_, links={int(name[1:]): link for name, link in links.items()})
        peer = b"new" if device == 1 else b"%d" % device
        return [m.message.correction_epoch for m in it.receive(peer, report, 3.0)]

    assert resets(0, 1, d1=late) == []
    assert resets(1, 1, d0=on_time) == []
    assert resets(0, 2, d1=on_time) == [2] * 4
    assert resets(0, 3, d1=on_time) == []


@pytest.mark.parametrize(
    "sections",
    [
        {"transport": {"kind": "memory"}},
        {"radio": {"kind": "analog", "analog": {"payload": "differences"}}},
    ],
)
def test_devices_that_cannot_return(sections):
    it = started(4, **sections)
    it.lose(1, Loss("killed"))
    assert not it.can_return(1)
    assert isinstance(it.receive(b"new", Hello(pid=7, host="h"), 1.0)[0].message, Refuse)


def test_requested_device_number():
    it = roster(3)
    [reply] = it.receive(b"2", Hello(pid=1, host="a", rank=2), 0.0)
    assert reply.message.device == 2
    for number, reason in (
        (2, "device 2 of run run-1 is taken"),
        (3, "device 3 of run run-1 is none"),
    ):
        [reply] = it.receive(b"x", Hello(pid=1, host="b", rank=number), 0.0)
        assert isinstance(reply.message, Refuse)
        assert reason in reply.message.reason
    others = [it.receive(b"%d" % device, Hello(pid=2 + device, host="c"), 0.0) for device in range(2)]
    assert [reply.message.device for [reply] in others] == [0, 1]


def test_device_lost_before_the_start():
    it = roster(3)
    it.receive(b"2", Hello(pid=1, host="a", rank=2), 0.0)
    with pytest.raises(RunError, match="device 2 was lost before the start: gone"):
        it.lose(2, Loss("gone"))


def test_start_of_a_run():
    it = roster(3)
    for device in range(3):
        [reply] = it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
        assert isinstance(reply.message, Welcome)
        assert reply.message.device == device
    assert it.receive(b"2", make_ready(2), 0.0) == []
    assert it.receive(b"0", make_ready(0), 0.0) == []
    replies = it.receive(b"1", make_ready(1), 0.0)
    assert sent(replies) == [(b"0", Start), (b"1", Start), (b"2", Start)]
    row = replies[0].message.neighbours
    assert [n.device for n in row] == [1, 2]
    assert [n.address for n in row] == ["tcp://host:1", "tcp://host:2"]
    assert [n.weight for n in row] == pytest.approx([1 / 3, 1 / 3])


def starts(it):
    """Register all devices of a roster; return the start message of each."""
    for device in range(it.experiment.devices):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    for device in range(it.experiment.devices):
        replies = it.receive(b"%d" % device, make_ready(device), 0.0)
    return [reply.message for reply in replies]


def test_slots_and_positions_in_start():
    table = PacketErrorTable(
        modulation="qpsk",
        code_rate=0.5,
        packet_bits=100,
        snr_db=(0.0,),
        packet_loss=(1.0,),
        residual_ber=(0.5,),
        num_packets=(10,),
    )
    it = roster(5, "star", radio={"snr": "given", "snr_db": 12.5})
    it = replace(it, packet_errors=(table,))
    received = starts(it)
    # In a star all devices are within two hops of each other, so each has a slot of its own.
    assert [start.slot for start in received] == [0, 1, 2, 3, 4]
    assert {(start.num_slots, start.max_degree) for start in received} == {(5, 4)}
    places_m = [it.network.graph.nodes[device]["position_m"] for device in range(5)]
    assert [start.position_m for start in received] == places_m
    assert all(start.packet_errors == (table,) for start in received)
    hub, *leaves = received
    assert [(n.slot, n.turn, n.position_m) for n in hub.neighbours] == [
        (leaf, 0, places_m[leaf]) for leaf in (1, 2, 3, 4)
    ]
    # The turn is this device's index among the neighbours of its neighbour: the hub has 1, 2, 3 and 4.
    assert [(n.slot, n.turn, n.position_m) for leaf in leaves for n in leaf.neighbours] == [
        (0, turn, places_m[0]) for turn in range(4)
    ]
    assert {(n.mean_snr_db, n.mean_snr_there_db) for start in received for n in start.neighbours} == {
        (12.5, 12.5)
    }


def test_snr_of_both_directions_in_start():
    """Device 1 transmits with 20 dB more than device 0, so the signal at device 0 is stronger."""
    received = starts(roster(2, "complete", radio={"tx_power_dbm": (0, 20)}))
    [at_zero], [at_one] = (start.neighbours for start in received)
    assert at_zero.mean_snr_db - at_zero.mean_snr_there_db == pytest.approx(20)
    assert (at_one.mean_snr_there_db, at_one.mean_snr_db) == (at_zero.mean_snr_db, at_zero.mean_snr_there_db)


@pytest.mark.parametrize("scheme", ["tree", "ring"])
def test_slots_of_a_schedule_fit_its_own_links(scheme, tmp_path):
    """One link of six is weak: gossip uses it, a tree or a ring avoids it."""
    snrs_db = np.full((4, 4), 40.0)
    snrs_db[0, 1] = snrs_db[1, 0] = 11.0
    np.savetxt(tmp_path / "snrs", snrs_db)
    radio = {"rate": "adaptive", "fading": "none", "snr": "matrix", "snr_file": str(tmp_path / "snrs")}
    for start in starts(roster(4, "complete", radio=radio, aggregation={"kind": scheme})):
        assert (start.slowest, start.schedule.place.slowest) == ("bpsk", "qam256")


def test_neighbours_in_start():
    it = roster(5, "star")
    for device in range(5):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    for device in range(4):
        it.receive(b"%d" % device, make_ready(device), 0.0)
    replies = it.receive(b"4", make_ready(4), 0.0)
    assert [[n.device for n in t.message.neighbours] for t in replies] == [[1, 2, 3, 4], [0], [0], [0], [0]]
    alone = started(5, "star", aggregation={"kind": "none"})
    assert alone.phase is RunPhase.RUNNING


def test_refused_devices():
    it = roster(2, "complete")
    [reply] = it.receive(b"x", Hello(protocol=99, pid=1, host="h"), 0.0)
    assert isinstance(reply.message, Refuse)
    assert "99" in reply.message.reason
    assert not it.members
    for device in range(2):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    [reply] = it.receive(b"y", Hello(pid=9, host="h"), 0.0)
    assert isinstance(reply.message, Refuse)
    assert "has its 2 devices" in reply.message.reason


def test_failures_before_the_start():
    it = roster(2, "complete")
    for device in range(2):
        it.receive(b"%d" % device, Hello(pid=device, host="h"), 0.0)
    it.receive(b"0", make_ready(0), 0.0)
    with pytest.raises(RunError, match="different models"):
        it.receive(b"1", make_ready(1, schema_hash="b"), 0.0)
    with pytest.raises(BadInput, match="too few"):
        it.receive(b"1", Failed(reason="too few samples", bad_input=True), 0.0)
    with pytest.raises(RunError, match="boom"):
        it.receive(b"1", Failed(reason="boom"), 0.0)
    with pytest.raises(RunError, match="before the start"):
        it.lose(1, Loss("killed"))


@pytest.mark.parametrize("correction", ["exact_diffusion", "none"])
def test_devices_receive_a_death_once(correction):
    """Without a correction only neighbours need to know."""
    it = started(4, aggregation=Aggregation(correction=correction))
    resets = [(b"0", ResetCorrections), (b"2", ResetCorrections), (b"3", ResetCorrections)]
    others = resets if correction != "none" else []
    assert sent(it.lose(1, Loss("killed"))) == [(b"0", DeviceDied), (b"2", DeviceDied), *others]
    assert it.lose(1, Loss("killed")) == []
    assert sent(it.lose(2, Loss("killed"))) == [(b"3", DeviceDied), *others[::2]]
    assert it.receive(b"1", make_report(1, 2), 1.0) == []  # reports of dead devices are ignored
    assert it.members[1].rounds == 0


def test_end_of_a_run():
    it = started(3)
    assert it.receive(b"0", done(0), 1.0) == []
    it.lose(2, Loss("killed"))
    replies = it.receive(b"1", done(1), 1.0)
    assert sent(replies) == [(b"0", Bye), (b"1", Bye)]
    assert it.phase is RunPhase.OVER


def test_failure_during_the_run():
    it = started(3, aggregation=Aggregation(correction="none"))
    assert sent(it.receive(b"1", Failed(reason="out of memory"), 1.0)) == [
        (b"0", DeviceDied),
        (b"2", DeviceDied),
    ]
    assert it.members[1].lost.reason == "out of memory"
    it.lose(0, Loss("x"))
    it.lose(2, Loss("x"))
    assert it.phase is RunPhase.OVER


def test_early_end_of_a_device():
    it = started(3, aggregation=Aggregation(correction="none"))
    replies = it.receive(b"1", done(1, rounds=2), 1.0)
    assert sent(replies) == [(b"1", Bye), (b"0", DeviceDied), (b"2", DeviceDied)]
    assert it.members[1].lost.reason == "left after 2 rounds"
    it.stop()
    assert it.receive(b"0", done(0, rounds=1), 1.0) == []
    assert it.members[0].done


def test_no_liveness_check_before_the_start():
    it = roster(2, "complete", runtime=Runtime(liveness_wall_s=1))
    it.receive(b"0", Hello(pid=1, host="h"), 0.0)
    it.receive(b"0", make_ready(0), 0.0)
    assert it.overdue(100.0) == []
    it.receive(b"1", Hello(pid=2, host="h"), 100.0)
    it.receive(b"1", make_ready(1), 100.0)
    assert it.phase is RunPhase.RUNNING
    assert it.overdue(101.0) == []  # waiting for others does not count as silence


def test_overdue_devices():
    it = started(3, runtime=Runtime(liveness_wall_s=10))
    it.receive(b"0", make_report(0, 0), 15.0)
    it.receive(b"1", done(1), 1.0)
    assert it.overdue(20.0) == []
    assert it.overdue(20.1) == [2]  # device 0 sent a report at 15 s, and device 1 is done
    assert it.overdue(35.1) == [0, 2]


def test_stop_reaches_active_devices():
    it = started(3)
    it.receive(b"1", done(1), 1.0)
    it.lose(2, Loss("killed"))
    assert sent(it.stop()) == [(b"0", Stop)]
    assert it.stopped


def test_unknown_peers_are_ignored():
    it = started(2, "complete")
    assert it.receive(b"?", make_report(0, 7), 1.0) == []
    assert it.members[0].rounds == 0


def of_rank(rank, world_size=3):
    return Hello(pid=10 + rank, host="h", rank=rank, world_size=world_size)


@pytest.mark.parametrize("kind", ["zmq", "gloo"])
def test_torchrun_rank_is_the_device_number(kind):
    it = roster(3, transport={"kind": kind})
    for rank in (2, 0, 1):
        [reply] = it.receive(b"%d" % rank, of_rank(rank), 0.0)
        assert (reply.message.device, reply.message.incarnation) == (rank, 0)
    assert [member.device for member in it.members] == [0, 1, 2]
    for rank in (1, 2):
        assert it.receive(b"%d" % rank, make_ready(rank, address=""), 0.0) == []
    replies = it.receive(b"0", make_ready(0, address="here:5"), 0.0)
    assert sent(replies) == [(b"0", Start), (b"1", Start), (b"2", Start)]
    assert {reply.message.rendezvous for reply in replies} == {"here:5" if kind == "gloo" else ""}


def test_torchrun_with_wrong_world_size():
    it = roster(3)
    with pytest.raises(BadInput, match=r"started 2 processes, and this run needs 3; set --nnodes"):
        it.receive(b"0", of_rank(0, world_size=2), 0.0)
    memory = roster(3, transport={"kind": "memory"})
    with pytest.raises(BadInput, match="started 3 processes, and this run needs 1"):
        memory.receive(b"0", of_rank(0), 0.0)
    [reply] = memory.receive(b"0", of_rank(0, world_size=1), 0.0)
    assert reply.message.device == 0


def test_torchrun_after_the_start():
    it = started(3)
    [reply] = it.receive(b"late", of_rank(1, world_size=2), 5.0)
    assert isinstance(reply.message, Refuse)
    assert all(member.active for member in it.members)


def test_rank_restarted_before_the_start():
    it = roster(3)
    for rank in (2, 1):
        it.receive(b"%d" % rank, of_rank(rank), 0.0)
    former, reply = it.receive(b"again", of_rank(2).model_copy(update={"pid": 99}), 1.0)
    assert (former.peer, former.message) == (b"2", Stop())
    assert (reply.message.device, reply.message.incarnation) == (2, 1)


def test_lockstep_run_ends_with_a_lost_device():
    it = started(4, transport={"kind": "gloo"})
    replies = it.lose(2, Loss("killed by SIGKILL"))
    failure = "device 2: killed by SIGKILL; over gloo no device can continue without it"
    assert [(reply.peer, reply.message) for reply in replies] == [
        (peer, Stop(failure=failure)) for peer in (b"0", b"1", b"3")
    ]
    assert (it.phase, it.failure) == (RunPhase.OVER, failure)
    assert it.receive(b"1", Failed(reason="device 2 has gone"), 1.0) == []  # already known
    assert it.failure == failure


def test_device_cannot_stop_the_others_outside_of_lockstep():
    it = started(3)
    replies = it.receive(b"2", Failed(reason="device 1 has gone", missed=(1,)), 1.0)
    assert Stop not in {kind for _, kind in sent(replies)}
    assert [member.active for member in it.members] == [True, True, False]


def searching(devices=4):
    """Return a roster over gloo whose last device misses the previous one, which may miss another one."""
    it = started(devices, transport={"kind": "gloo"}, runtime=Runtime(liveness_wall_s=10))
    last = devices - 1
    reason = f"device {last - 1} said nothing for 10 s"
    stop = Stop(failure=f"device {last}: {reason}")
    replies = it.receive(b"%d" % last, Failed(reason=reason, missed=(last - 1,)), 11.0)
    assert [(reply.peer, reply.message) for reply in replies] == [(b"%d" % d, stop) for d in range(last)]
    return it, stop.failure


def test_lockstep_hung_device():
    it, failure = searching()
    assert it.receive(b"2", Failed(reason="device 1 said nothing for 10 s", missed=(1,)), 11.1) == []
    assert it.overdue(11.1 + ANSWER_WALL_S + 1) == []  # device 0 or 1 may still wait for the other
    assert it.receive(b"0", Failed(reason=failure, was_stopped=True), 15.0) == []
    assert it.overdue(15.0 + ANSWER_WALL_S) == []
    assert it.overdue(15.1 + ANSWER_WALL_S) == [1]
    assert sent(it.lose(1, it.silence)) == []
    assert it.phase is RunPhase.OVER
    assert it.failure.startswith(f"device 1: does not respond ({failure}); over gloo")


def test_lockstep_several_hung_devices():
    it, _ = searching()
    it.receive(b"2", Failed(reason="devices 0 and 1 are silent", missed=(0, 1)), 11.1)
    assert it.overdue(11.2 + 10 + ANSWER_WALL_S) == [0, 1]


def test_lockstep_training_device_is_not_hung():
    it, failure = searching()
    for peer in (b"1", b"2"):
        it.receive(peer, Failed(reason=failure, was_stopped=True), 11.5)
    late_s = 11.6 + ANSWER_WALL_S
    assert it.overdue(late_s) == it.end_search(late_s - 1) == []
    assert sent(it.end_search(late_s)) == [(b"0", Stop)]
    assert (it.phase, it.failure) == (RunPhase.OVER, failure)
    assert not any(member.lost for member in it.members)
    assert it.end_search(late_s + 1) == []


def test_lockstep_finished_device_ends_the_search():
    it, failure = searching(3)
    it.receive(b"1", Failed(reason=failure, was_stopped=True), 11.5)
    assert it.phase is RunPhase.RUNNING
    it.receive(b"0", done(0), 12.0)
    assert (it.phase, it.failure) == (RunPhase.OVER, failure)


def test_lockstep_missing_device_after_stop():
    it = started(2, transport={"kind": "gloo"})
    it.stop()
    it.receive(b"0", done(0, rounds=2), 1.0)
    assert sent(it.receive(b"1", Failed(reason="device 0 has gone", missed=(0,)), 1.1)) == [
        (b"0", Bye),
        (b"1", Bye),
    ]
    assert (it.phase, it.failure) == (RunPhase.OVER, "")


def test_lockstep_join_time():
    it = started(2, transport={"kind": "gloo"}, runtime=Runtime(liveness_wall_s=10, join_wall_s=60))
    assert it.overdue(79.0) == []
    assert it.overdue(81.0) == [0, 1]


def test_lockstep_slow_device():
    it, failure = searching(3)
    for peer in (b"0", b"1"):
        assert it.phase is RunPhase.RUNNING
        it.receive(peer, Failed(reason=failure, was_stopped=True), 11.5)
    assert it.phase is RunPhase.OVER
    assert it.failure == failure
    assert not any(member.lost for member in it.members)


def test_lockstep_failed_device():
    it, _ = searching()
    assert sent(it.receive(b"1", Failed(reason="out of memory"), 11.5)) == [(b"0", Stop), (b"2", Stop)]
    assert it.failure.startswith("device 1: out of memory; over gloo")


def test_lockstep_failure_of_the_last_device():
    it = started(2, transport={"kind": "gloo"})
    it.receive(b"1", done(1), 1.0)
    assert it.receive(b"0", Failed(reason="device 1 has gone", missed=(1,)), 2.0) == []
    assert it.phase is RunPhase.OVER
    assert it.failure == "device 0: device 1 has gone"


def test_lockstep_early_end_of_a_device():
    it = started(3, transport={"kind": "gloo"})
    assert sent(it.receive(b"1", done(1, rounds=2), 1.0)) == [(b"1", Bye), (b"0", Stop), (b"2", Stop)]
    assert "device 1: left after 2 rounds" in it.failure
    it = started(3, transport={"kind": "gloo"})
    it.stop()
    assert it.receive(b"1", done(1, rounds=2), 1.0) == []
    assert sent(it.lose(0, Loss("did not stop in time"))) == [(b"2", DeviceDied)]
    assert not it.failure


def test_gpus_in_welcome():
    it = roster(3)
    it.gpus = (1, None, "seen")
    received = [it.receive(b"%d" % n, Hello(pid=n, host="h"), 0.0)[0].message.gpu for n in range(3)]
    assert received == [1, None, "seen"]
    [again] = it.receive(b"again", Hello(pid=0, host="h"), 1.0)
    assert again.message.gpu == 1
    assert roster(1).receive(b"0", Hello(pid=1, host="h"), 0.0)[0].message.gpu is None


def test_a_site_that_is_cut_off_stays_alive_and_learns_who_has_finished():
    it = started()
    it.receive(b"1", done(1), 1.0)
    it.lose(0, it.silence)
    *_, reply = it.receive(b"0", Waiting(is_cut_off=True), 1000.0)
    assert reply.message.devices == (1,)
    assert it.of(0).active
    assert 0 not in it.overdue(1001.0)
