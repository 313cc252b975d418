"""A new coordinator takes the place of one that was killed; the devices go on."""

import json
import os
import signal
import subprocess
import sys

import pytest

from coordinator.control.roster import Roster, RunPhase
from coordinator.launch.local import LocalProcesses
from coordinator.launch.takeover import state_file
from coordinator.network.network import lay_out
from coordinator.results.history.history import History
from coordinator.results.log.events import Died, Left, Started
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.graph import Graph
from protocol.host.loss import Loss
from protocol.host.storage.files import shared_lock
from protocol.host.storage.run_files import find_checkpoints
from protocol.host.storage.unsent import UnsentFile, take_unsent
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.messages.from_coordinator import DeviceDied, DeviceReturned, Schedule, Start, Stop
from protocol.wire.messages.from_device import Gains, Hello, Rejoin
from tests.support.builders import make_ready, make_report
from tests.support.run_settings import GOES_ON, LONG, PACED
from tests.support.runs import RUN_WALL_S, alive, end_session, events, parameters, wait_until


def kill(run):
    run.process.kill()
    run.process.wait()


@pytest.mark.processes
def test_coordinator_is_killed_twice(hold, hearsay, small, whole_run):
    """Every report is in the log once, and the parameters are those of a run that nobody disturbed."""
    hold.after(2)
    run = hearsay(small, "rounds=9")
    pids = run.wait_for_round(2)
    kill(run)
    hold.after(4)
    second = hearsay(small, "rounds=9", options=("--resume",))
    second.wait_for_round(4)
    assert alive(pids) == pids
    kill(second)
    state = state_file(run.events("started")[0]["run_id"])  # as release 0.2 writes it
    state.write_text(
        json.dumps({k: v for k, v in json.loads(state.read_text()).items() if k != "is_gathering"})
    )
    hold.after(6)
    third = hearsay(small, "rounds=9", options=("--resume",))
    third.wait_for_round(6)
    hold.release()
    code, stdout, stderr = third.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["how"], summary["devices_lost"], summary["pids"]) == ("finished", [], pids)
    reports = sorted((e["device"], e["round"]) for e in events(run.out, "report"))
    assert reports == [(device, round_) for device in range(4) for round_ in range(9)]
    whole = whole_run("rounds=9")
    assert [e["distance"] for e in run.events("consensus")] == [
        e["distance"] for e in whole.events("consensus")
    ]
    assert (len(run.events("coordinator_lost")), run.events("resumed")) == (2, [])
    expected = whole.parameters()
    assert all((x == expected[name]).all() for name, x in parameters(run.out).items())
    assert not alive(pids)


@pytest.mark.long
@pytest.mark.processes
def test_devices_return_before_and_after(hold, hearsay, commands, small):
    """A new coordinator keeps the new process of a device, and starts those that died meanwhile."""
    small.write_text(small.read_text() + '[[fault]]\nkind = "kill"\ndevices = [3]\nround = 5\n')
    hold.after(8)
    run = hearsay(small, "rounds=40", "graph.kind=complete", options=("--insecure",))
    run.wait_until(lambda: run.events("returned"))
    hold.after(15)
    pids = run.wait_for_round(15)
    kill(run)
    for pid in pids[1:3]:
        os.kill(pid, 9)
    second = commands.start("resume", run.out, "--no-figure", "--json")
    wait_until(lambda: len(run.events("returned")) == 3, second)
    hold.release()
    stdout, stderr = second.communicate(RUN_WALL_S)
    assert second.returncode == 0, stderr
    assert sorted(event["device"] for event in run.events("returned")) == [1, 2, 3]
    assert sorted(event["device"] for event in run.events("died")) == [1, 2, 3]
    assert json.loads(stdout)["devices_lost"] == []


@pytest.mark.long
@pytest.mark.processes
def test_devices_die_without_coordinator(hold, hearsay, shell, small, whole_run):
    """They have written checkpoints meanwhile, and keep the newest ones."""
    hold.after(10)
    run = hearsay(small, "rounds=60", "runtime.checkpoint_every=5")
    run.wait_for_round(10)
    kill(run)
    hold.after(52)
    wait_until(lambda: all(max(saved) >= 50 for saved in find_checkpoints(run.out).values()))
    end_session(run.process)
    assert all(len(saved) <= 5 for saved in find_checkpoints(run.out).values())
    code, _, stderr = shell("resume", run.out, "--no-figure")
    assert code == 0, stderr
    [resumed] = run.events("resumed")
    assert resumed["round"] >= 45
    expected = whole_run("rounds=60").parameters()
    assert all((x == expected[name]).all() for name, x in run.parameters().items())


def dies_before(event):
    """Return code that makes a coordinator kill itself instead of recording the start or the end."""
    return (
        "import os\nfrom coordinator.control.recorder import Recorder\n"
        f"Recorder.{event} = lambda *_, **__: os.kill(os.getpid(), 9)"
    )


@pytest.mark.processes
def test_coordinator_dies_before_its_devices_begin(hold, hearsay, small, whole_run):
    """They are ready and hold their locks, but cannot join a new one. It waits until they have left."""
    settings = ("rounds=9", "runtime.checkpoint_every=4", "runtime.coordinator_grace_s=60")
    hold.after(4)
    run = hearsay(small, *settings)
    run.wait_for_round(4)
    end_session(run.process)
    hold.release()
    second = hearsay(small, *settings, options=("--resume",), before=dies_before("started"))
    assert second.process.wait(RUN_WALL_S) == -9
    code, _, stderr = hearsay(small, *settings, options=("--resume",)).finish()
    assert code == 0, stderr
    assert (run.events("died"), [event["round"] for event in run.events("resumed")]) == ([], [4])
    expected = whole_run("rounds=9").parameters()
    assert all((x == expected[name]).all() for name, x in run.parameters().items())


@pytest.mark.processes
def test_coordinator_dies_after_its_last_device(hold, hearsay, small):
    """A device that is still ending holds its lock, so the run is taken over; it must not wait for any."""
    settings = ("rounds=6", "runtime.checkpoint_every=3", "graph.kind=complete", GOES_ON)
    hold.after(3)
    run = hearsay(small, *settings, before=dies_before("ended"))
    pids = run.wait_for_round(3)
    run.process.send_signal(signal.SIGSTOP)  # or the first dead device might return to a living one
    for pid in pids:
        os.kill(pid, 9)
    wait_until(lambda: not alive(pids))
    run.process.send_signal(signal.SIGCONT)
    assert run.process.wait(RUN_WALL_S) == -9
    end_session(run.process)
    hold.release()
    with shared_lock(run.out / "experiment.toml"):
        second = hearsay(small, *settings, options=("--resume",))
        assert any("all devices start again" in line for line in second.process.stderr)
    code, stdout, stderr = second.finish()
    assert code == 0, stderr
    assert (json.loads(stdout)["rounds"], run.events("resumed")[0]["round"]) == (6, 3)


@pytest.mark.processes
def test_stop(hearsay, shell, small):
    """The devices of a dead coordinator write their parameters; one of them was killed meanwhile."""
    run = hearsay(small, LONG, PACED, "graph.kind=complete")
    pids = run.wait_for_round(3)
    kill(run)
    os.kill(pids[2], 9)
    wait_until(lambda: not alive([pids[2]]))
    code, stdout, stderr = shell("stop", run.out, "--no-figure", "--json")
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["how"], summary["devices_lost"]) == ("stopped", [2])
    assert {f"device-{device}.safetensors" for device in (0, 1, 3)} == set(run.parameters())
    assert not alive(pids)
    code, _, stderr = shell("stop", run.out)
    assert (code, "no device of this run is running" in stderr) == (2, True), stderr


KILLED = Loss("killed by SIGKILL", "killed")


def taken_over(*died, devices=4, loss=KILLED, left=(), **sections):
    """Return the roster of a new coordinator after three rounds, with the devices at their new peers."""
    experiment = Experiment(devices=devices, rounds=9, graph=Graph(kind="ring"), **sections)
    started = Started(
        run_id="run-1",
        num_parameters=10,
        payload_bytes=40,
        pids=tuple(range(1, devices + 1)),
        num_samples=(5,) * devices,
        positions_m=((0, 0),) * devices,
        edges=(),
        startup_wall_s=1.0,
    )
    deaths = [
        Died(device=device, rounds=2, reason=loss.reason, cause=loss.cause, wall_s=1.0) for device in died
    ]
    log = [
        started,
        *(make_report(device, round_) for round_ in range(3) for device in range(devices)),
        *deaths,
        *(Left(device=device, rounds=3, reason="budget") for device in left),
    ]
    roster = Roster(experiment, "run-1", "/nowhere", lay_out(experiment))
    roster.take_over(History(log), 0.0)
    return roster


def rejoin(device, **changes):
    return Rejoin(
        run_id="run-1",
        device=device,
        incarnation=0,
        pid=device + 1,
        host="h",
        ready=make_ready(device),
        **changes,
    )


def told(replies):
    """Return the devices that each peer is told of."""
    return {
        (reply.peer, type(reply.message), getattr(reply.message, "neighbour", reply.message).device)
        for reply in replies
    }


@pytest.mark.parametrize(
    ("died", "left", "phase"),
    [((0, 1, 2), (), RunPhase.RUNNING), ((0, 1, 2, 3), (), RunPhase.OVER), ((0, 1, 2), (3,), RunPhase.OVER)],
)
def test_no_device_was_left_before(died, left, phase):
    """None could return without a neighbour."""
    roster = taken_over(*died, left=left)
    roster.end_if_none_rejoins(0.0)
    assert roster.phase is phase


@pytest.mark.parametrize(("rejoins", "phase"), [(True, RunPhase.RUNNING), (False, RunPhase.OVER)])
def test_all_devices_were_only_silent(rejoins, phase):
    roster = taken_over(0, 1, 2, 3, loss=taken_over().silence)
    roster.end_if_none_rejoins(roster.silence_timeout_s)
    assert roster.phase is RunPhase.RUNNING
    if rejoins:
        roster.receive(b"new", rejoin(1), roster.silence_timeout_s)
    roster.end_if_none_rejoins(roster.silence_timeout_s + 1)
    assert roster.phase is phase


def test_peers_before_devices_rejoin():
    """Longer ids belong to connections for files, so unsent messages would be taken for pieces of these."""
    peers = [member.peer for member in taken_over(devices=101).members]
    assert len(set(peers)) == 101
    assert max(map(len, peers)) <= DEVICE_ID_BYTES


def test_news_are_repeated():
    """A device may not know who died before or after the old coordinator, nor who has returned."""
    roster = taken_over(1, aggregation={"correction": "none"})
    assert roster.receive(b"a", rejoin(3), 0.0) == []
    expected = {(b"b", DeviceDied, 1), (b"b", DeviceReturned, 3), (b"a", DeviceReturned, 0)}
    assert told(roster.receive(b"b", rejoin(0), 0.0)) == expected
    roster.lose(2, Loss("its process has ended"))
    expected = {(b"a", DeviceDied, 2), (b"a", DeviceReturned, 0), (b"b", DeviceReturned, 3)}
    assert told(roster.receive(b"a", rejoin(3), 0.0)) == expected


def test_device_returns_before_others_rejoin():
    roster = taken_over(1, aggregation={"correction": "none"})
    roster.receive(b"n", Hello(pid=9, host="h", rank=1), 0.0)
    [stopped] = roster.receive(b"n", make_ready(1), 0.0)
    assert isinstance(stopped.message, Start)
    assert (b"n", DeviceReturned, 0) in told(roster.receive(b"a", rejoin(0), 0.0))


def test_device_whose_place_is_taken():
    """It went on without being seen, while the run was continued from checkpoints."""
    roster = taken_over()
    roster.receive(b"a", rejoin(3), 0.0)
    [told] = roster.receive(b"old", rejoin(3), 0.0)
    assert (told.peer, told.message) == (b"old", Stop())
    assert roster.of(3).peer == b"a"


def test_schedule_that_others_do_without():
    """All devices get a schedule or none; here one has asked the dead coordinator, and gossips."""
    roster = taken_over(aggregation={"kind": "tree", "epoch_rounds": 3})
    for device in range(3):
        roster.receive(b"%d" % device, rejoin(device), 0.0)
        assert roster.receive(b"%d" % device, Gains(round=3, snr_db={}), 0.0) == []
    replies = roster.receive(b"3", rejoin(3, scheduled_until=4), 0.0)
    answers = [reply for reply in replies if isinstance(reply.message, Schedule)]
    assert [(answer.peer, answer.message) for answer in answers] == [
        (b"%d" % device, Schedule(round=3, place=None)) for device in range(3)
    ]


def test_unsent_messages(tmp_path):
    """They are taken once, in order, and only from files that no device writes to."""
    later, earlier = UnsentFile(str(tmp_path), 1, 20), UnsentFile(str(tmp_path), 1, 3)
    later.write(b"{3}", b"")
    earlier.write(b"{1}", b"\n\t\0")
    earlier.write(b"{2}", b"x")
    assert not list(take_unsent(tmp_path))
    earlier.close()
    later.close()
    with next((tmp_path / "unsent").glob("device-1-3.*")).open("ab") as file:
        file.write(b"{cut of")
    assert list(take_unsent(tmp_path)) == [(1, b"{1}", b"\n\t\0"), (1, b"{2}", b"x"), (1, b"{3}", b"")]
    assert not (tmp_path / "unsent").exists()


@pytest.mark.processes
def test_number_of_a_process_is_used_again(tmp_path):
    """Another process is neither watched nor killed."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as other:
        (tmp_path / f"{other.pid}.log").touch()
        with LocalProcesses.launch((), "", "", tmp_path) as processes:
            processes.adopt(2, other.pid)
            [(device, _)] = processes.deaths()
            assert device == 2
            processes.kill(2)
        assert other.poll() is None
        other.communicate(b"\n")
    assert other.returncode == 0
