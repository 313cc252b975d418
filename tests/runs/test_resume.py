"""Interrupted runs continue from their folder, and end as if nothing had happened."""

import json
import os
import signal

import numpy as np
import pytest

from coordinator.control.checkpoints import CheckpointSchedule
from coordinator.results.folder.resume_point import find_resume_point
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Consensus, Died, Resumed
from node.radio.real_time_clock import RealTimeClock
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.faults import Fault
from protocol.experiment.sections.runtime import Runtime
from protocol.host.storage.run_files import checkpoint_file, find_checkpoints
from tests.simulation.plan import ALL
from tests.support.builders import make_link, make_report, make_stages
from tests.support.runs import end_session, events, parameters
from tests.support.simulated import during

pytestmark = pytest.mark.processes

ROUNDS = 16
COMMON = (f"rounds={ROUNDS}", "data.partition=shards", "runtime.checkpoint_every=5", "training.momentum=0.5")
ARQ = ("radio.arq=selective_repeat",)
METHODS = {
    "two bits": ("codec.kind=rotated", "codec.packet_bytes=80", *ARQ),
    "gradient tracking": ("aggregation.method=gradient_tracking", "training.momentum=0"),
    "push-sum": ("aggregation.method=push_sum", "radio.symmetric=false", *ARQ),
    "exact diffusion": ("training.local_steps=2",),
    "asynchronous gossip": (
        "aggregation.staleness_rounds=2",
        "radio.symmetric=false",
        "codec.kind=int8",
        "device.cpu_hz=[1e9,2.5e8,1e9,1e9]",
    ),
    "analog differences": (
        "radio.kind=analog",
        "radio.analog.payload=differences",
        "radio.analog.refresh_rounds=7",
        "radio.modulation=bpsk",
        *ARQ,
    ),
    "random access": ("radio.access=csma", "radio.contention.window_min=64", "graph.sleep_share=0.2", *ARQ),
    "two bits in range": (
        *("graph.range_m=50", "mobility.round_s=10", "graph.sleep_share=0.2", "radio.cast=unicast"),
        *("codec.kind=rotated", "codec.packet_bytes=80"),
    ),
    "push-sum to random neighbours": ("graph.fanout=1", "aggregation.method=push_sum", "codec.kind=int8"),
    "fedadam": ("aggregation.kind=server", "aggregation.outer_adam=true", "aggregation.outer_rate=0.01"),
    "tree": ("aggregation.kind=tree", "aggregation.epoch_rounds=7", *ARQ),
}


def results(out):
    """Return all reports without host times, and the parameters."""
    reports = {(e["device"], e["round"]): e for e in events(out, "report")}
    for report in reports.values():
        # Clock messages depend on the host, and so do the bytes.
        for name in ("run_id", "wall_s", "stages_wall_s", "evaluation_wall_s", "bytes_sent"):
            report.pop(name)
    return reports, parameters(out)


def test_killed_processes_end_as_if_nothing_had_happened(hold, hearsay, shell, small, whole_run):
    """SIGKILL to coordinator and devices at once."""
    hold.after(14, device=1)
    run = hearsay(small, *COMMON)
    run.wait_for_round(12)
    end_session(run.process)
    code, stdout, stderr = shell("resume", run.out, "--no-figure", "--json")
    assert code == 0, stderr
    assert_resumed(run, json.loads(stdout), whole_run(*COMMON))


@pytest.mark.parametrize(("lacking", "does"), [((), "continues the run"), ((0, 1, 2), "restarts it, since")])
def test_ctrl_c_says_whether_a_resume_keeps_rounds(hold, hearsay, small, lacking, does):
    """Only devices that are ahead may have written the first automatic checkpoint."""
    hold.after(7)
    run = hearsay(small, *COMMON)
    run.wait_for_round(7)
    for device in lacking:
        checkpoint_file(run.out, device, 5).unlink()
    run.process.send_signal(signal.SIGINT)
    code, _, stderr = run.finish()
    assert (code, f"hearsay resume {run.out} {does}" in stderr) == (130, True), stderr


@pytest.mark.parametrize(
    "method",
    [
        pytest.param(
            name, marks=() if name in ("exact diffusion", "asynchronous gossip") else pytest.mark.long
        )
        for name in METHODS
    ],
)
def test_killed_run_ends_as_if_nothing_had_happened(simulated, method):
    run = simulated(*COMMON, *METHODS[method], faults=[during(14, "kill", ALL, lasts_s=1)])
    assert_resumed(run, run.summary, simulated(*COMMON, *METHODS[method]))


def assert_resumed(run, summary, whole):
    assert events(run.out, "resumed")[0]["round"] >= 10
    for key in ("how", "rounds", "loss_mean", "consensus_distance", "packets_sent", "joules", "air_s"):
        assert summary[key] == whole.summary[key], key
    (expected, x), (found, resumed) = results(whole.out), results(run.out)
    assert len(events(run.out, "report")) == 4 * ROUNDS, "rounds that are done twice count once"
    assert found == expected
    for name, values in x.items():
        np.testing.assert_array_equal(resumed[name], values)
    assert all(saved == [ROUNDS] for saved in find_checkpoints(run.out).values())


@pytest.mark.long
def test_killed_after_every_checkpoint(simulated):
    settings = (*COMMON, *METHODS["exact diffusion"], "runtime.checkpoint_every=3", "rounds=36")
    run = simulated(*settings, faults=[during(at, "kill", ALL, lasts_s=1) for at in range(4, 36, 3)])
    assert run.summary["how"] == "finished"
    assert len(run.events("resumed")) == 11
    assert_same_results(run, simulated(*settings))


def assert_same_results(run, whole):
    (expected, x), (found, resumed) = results(whole.out), results(run.out)
    assert found == expected
    assert all(np.array_equal(resumed[name], values) for name, values in x.items())


def test_devices_killed_before_their_coordinator(hold, hearsay, shell, small, whole_run):
    """As by a scheduler: right after a checkpoint, and again before the first report of the resumed run."""
    hold.after(5)
    run = hearsay(small, *COMMON, "runtime.restarts=0")
    for pid in run.wait_for_round(5):
        os.kill(pid, signal.SIGKILL)
    assert run.finish()[0] == 1
    hold.after(4)
    second = hearsay(small, *COMMON, "runtime.restarts=0", options=("--resume",))
    second.wait_until(lambda: run.events("resumed"))
    for pid in run.events("resumed")[0]["pids"]:
        os.kill(pid, signal.SIGKILL)
    assert second.finish()[0] == 1
    hold.after(12)
    third = hearsay(small, *COMMON, "runtime.restarts=0", options=("--resume",))
    third.wait_for_round(12)
    end_session(third.process)
    code, _, stderr = shell("resume", run.out, "--no-figure")
    assert code == 0, stderr
    assert [event["rounds"] for event in run.events("died")] == [6, 5]  # the first death ends an attempt
    assert [event["round"] for event in run.events("resumed")] == [5, 5, 10]
    assert_same_results(run, whole_run(*COMMON))


def test_devices_killed_after_a_takeover(hold, hearsay, small, whole_run):
    """As when a resume begins while killed devices still hold their locks: it starts them all again."""
    hold.after(9)
    run = hearsay(small, *COMMON)
    run.wait_for_round(9)
    run.process.kill()
    run.process.wait()
    hold.after(10)
    second = hearsay(small, *COMMON, options=("--resume",))
    second.wait_for_round(10)
    end_session(run.process)
    hold.release()
    code, _, stderr = second.finish()
    assert code == 0, stderr
    assert len(run.events("died")) == 1
    assert_same_results(run, whole_run(*COMMON))


def test_thinned_run_is_resumed(simulated, whole_run):
    thinned = ("log.roll_bytes=40000", "log.keep_every=4", "runtime.checkpoint_every=2")
    run = simulated(*COMMON, *thinned, faults=[during(14, "kill", ALL, lasts_s=1)])
    kinds = [event.kind for event in read_events(run.out)]
    assert kinds.index("thinned") < kinds.index("resumed")
    assert len(run.events("report")) < 4 * ROUNDS
    found, expected = run.summary, whole_run(*COMMON).summary
    for key in ("rounds", "loss_mean", "consensus_distance", "packets_sent", "joules", "air_s"):
        assert found[key] == pytest.approx(expected[key], rel=1e-12), key


def test_lost_and_left_devices(simulated, small):
    """A device that was killed as planned takes part again; one whose budget ran out does not."""
    budgets = "budget.joules=[inf,0.12,inf,inf]"
    small.write_text(small.read_text() + '[[fault]]\nkind = "kill"\ndevices = [3]\nround = 45\n')
    settings = (
        "rounds=120",
        budgets,
        "training.evaluate_every=0",
        "aggregation.correction=none",
        "runtime.restarts=0",
    )
    run = simulated(*COMMON, *settings, faults=[during(53, "kill", ALL, lasts_s=1)])
    [died], [left] = run.events("died"), run.events("left")
    [resumed] = run.events("resumed")
    assert resumed["returned"] == [3]
    assert resumed["round"] >= 50 > died["rounds"]
    assert left["rounds"] < resumed["round"]
    assert run.events("ended")[0]["rounds"] == [120, left["rounds"], 120, 120]
    distance = {event["round"]: event["distance"] for event in run.events("consensus")}
    assert distance[119] < distance[resumed["round"] - 1] / 2, "without device 3, the others drift apart"
    summary = run.summary
    assert (summary["how"], summary["devices_lost"], summary["faults_met"]) == ("finished", [], [1])


def test_what_cannot_be_resumed(hold, hearsay, shell, small, whole_run):
    """A run that is under way, finished, or another one; `hearsay run` says how others continue."""
    hold.after(3)
    run = hearsay(small, "rounds=100000")
    run.wait_for_round(3)
    for command in ("resume", "stop"):
        code, _, stderr = shell(command, run.out)
        assert (code, "this run is in progress" in stderr) == (2, True), stderr
    end_session(run.process)
    code, _, stderr = shell("run", small, "--out", run.out)
    assert (code, "add --resume to continue its run" in stderr) == (2, True), stderr
    code, _, stderr = shell("run", small, "--out", run.out, "--resume", "--set", "seed=7")
    assert (code, "another experiment: seed differs" in stderr) == (2, True), stderr
    code, _, stderr = shell("resume", whole_run().out)
    assert (code, "this run is finished" in stderr) == (2, True), stderr


def checkpointed(device, rounds, took_s):
    """Return the report of a round that ended with a checkpoint, unless it took no time."""
    return make_report(device, rounds - 1, stages_wall_s=make_stages(checkpoint=took_s))


def test_interval_of_checkpoints():
    """Rounds of 0.1 s: none in the first 10 s, then every 100; a slow one doubles the interval."""
    schedule = CheckpointSchedule(is_automatic=True)
    assert schedule.receive(checkpointed(0, 50, 0.0), run_wall_s=5.0, rounds=50) == 0
    assert schedule.receive(checkpointed(0, 100, 0.0), run_wall_s=10.0, rounds=100) == 100
    assert schedule.receive(checkpointed(0, 200, 0.1), run_wall_s=20.0, rounds=200) == 0
    assert schedule.receive(checkpointed(1, 200, 0.7), run_wall_s=20.0, rounds=200) == 400


def test_paced_clock_continues():
    """After 5 simulated seconds, which took 5000 s, it waits no more for them."""
    clock = RealTimeClock(Runtime(clock="paced", time_scale=1000), 5.0)
    clock.wait_until(5.0, membership=None)
    assert clock.missed() == 0


def test_job_that_is_queued_again(shell, small, tmp_path):
    """The same command starts, continues and shows runs, and those of all stages."""
    small.write_text(small.read_text() + '[[stage]]\nname = "one"\n[[stage]]\nname = "two"\n')
    command = ("run", small, "--resume", "--no-figure", "--json", "--out", tmp_path / "out")
    code, first, stderr = shell(*command)
    assert code == 0, stderr
    second = tmp_path / "out/2-two"
    (second / "summary.json").unlink()
    log = events(second, "report")
    code, again, stderr = shell(*command)
    assert code == 0, stderr
    assert parameters(second)
    assert len(events(second, "report")) == len(log)
    assert json.loads(again)["score_mean"] == json.loads(first)["score_mean"]
    assert "1-one: round" not in stderr, "the first stage was finished"


def rounds_of(devices, begin, end):
    """Return the events of rounds that these devices have done."""
    for round_ in range(begin, end):
        yield from (make_report(device, round_) for device in devices)
        yield Consensus(round=round_, distance=1.0, devices=len(devices))


def died(device, rounds):
    return Died(device=device, rounds=rounds, reason="killed by SIGKILL", wall_s=1.0)


def out_of_step(device, round_):
    return make_report(device, round_, links={1: make_link(missing="wall")})


@pytest.fixture
def interrupted(tmp_path):
    """Return a function that finds where a run of three devices continues; saved: device -> rounds."""
    (tmp_path / "checkpoints").mkdir()
    kill = Fault(kind="kill", devices=(2,), round=27)

    def find(saved, *events, **sections):
        for device, rounds in saved.items():
            for done in rounds:
                checkpoint_file(tmp_path, device, done).touch()
        return find_resume_point(
            tmp_path, events, Experiment(devices=3, rounds=100, fault=(kill,), **sections)
        )

    return find


def is_exact(point):
    return not any(start.anew or start.parameters for start in point.devices.values())


@pytest.mark.parametrize("rounds", [40, 41, 45])
def test_all_devices_killed(interrupted, rounds):
    """As by a second Ctrl-C: each continues with its own checkpoint, as if none had died."""
    deaths = [died(device, rounds) for device in range(3)]
    point = interrupted({0: [20, 40], 1: [20, 40], 2: [20, 40]}, *rounds_of(range(3), 0, rounds), *deaths)
    assert (point.rounds, point.returned, is_exact(point)) == (40, (0, 1, 2), True)


@pytest.mark.parametrize("saved", [[20], [20, 40]])
@pytest.mark.parametrize(
    ("dead", "resumed_at", "expected"),
    [((0, 1, 2), 0, (20, True)), ((2,), 0, (40, False)), ((0, 1, 2), 20, (40, False))],
    ids=["all", "one", "all again"],
)
def test_killed_amid_a_checkpoint(interrupted, saved, dead, resumed_at, expected):
    """Device 2 has not reported round 40. The checkpoint before is whole, if that is not where it began."""
    resumed = [Resumed(round=20, pids=(1, 2, 3), returned=(), faults_from=(20,) * 3)] if resumed_at else []
    log = [*rounds_of(range(3), 0, 20), *resumed, *rounds_of(range(3), 20, 39), *rounds_of((0, 1), 39, 40)]
    deaths = [died(device, 39 if device == 2 else 40) for device in dead]
    point = interrupted({0: [20, 40], 1: [20, 40], 2: saved}, *log, *deaths)
    assert (point.rounds, is_exact(point)) == expected


def test_one_death_amid_a_checkpoint_ends_all_in_lockstep(interrupted):
    log = [*rounds_of(range(3), 0, 39), *rounds_of((0, 1), 39, 40), died(2, 39)]
    point = interrupted({0: [20, 40], 1: [20, 40], 2: [20]}, *log, transport={"kind": "gloo"})
    assert (point.rounds, is_exact(point)) == (20, True)


def test_goes_back_only_to_an_exact_checkpoint(interrupted):
    log = [*rounds_of(range(3), 0, 15), died(2, 15), *rounds_of((0, 1), 15, 45), died(0, 45), died(1, 45)]
    assert interrupted({0: [20, 40], 1: [20, 40]}, *log).rounds == 40


def test_late_reports_on_a_fixed_graph(interrupted):
    """Device 0 cannot be eight rounds behind; only its reports are."""
    log = [*rounds_of(range(3), 0, 37), *(make_report(k, at) for at in range(37, 45) for k in (1, 2))]
    point = interrupted({0: [40], 1: [40], 2: [40]}, *log, died(2, 45), *rounds_of([0], 37, 45))
    assert (point.rounds, is_exact(point)) == (40, True)


def test_goes_back_at_most_one_checkpoint(interrupted):
    """Without a coordinator, two devices have gone on for long, and kept their last common checkpoint."""
    log = [*rounds_of(range(3), 0, 22), *rounds_of((0, 1), 22, 39), checkpointed(0, 40, 0.1)]
    log += [*rounds_of((0, 1), 40, 80), died(2, 22), died(0, 80), died(1, 80)]
    assert interrupted({0: [20, 80], 1: [20, 80], 2: [20]}, *log).rounds == 80


@pytest.mark.parametrize(("slowest", "exact"), [(39, False), (40, True)])
@pytest.mark.parametrize("what", ["death", "missing frame"])
def test_trouble_just_after_a_checkpoint(interrupted, what, slowest, exact):
    """It resets corrections, and so is in the checkpoint of a device that had not written it yet."""
    log = [
        *rounds_of(range(3), 0, slowest),
        *(make_report(k, at) for at in range(slowest, 41) for k in (1, 2)),
    ]
    log += [died(2, 41) if what == "death" else out_of_step(2, 41)]
    point = interrupted({0: [40], 1: [40], 2: [40]}, *log, *rounds_of([0], slowest, 41))
    assert (point.rounds, is_exact(point)) == (40, exact)


@pytest.mark.parametrize(("trouble", "exact"), [(died(2, 15), True), (out_of_step(2, 15), False)])
def test_trouble_before_an_earlier_resume(interrupted, trouble, exact):
    """That resume has begun corrections anew. But for a missing frame, any later takeover does so, too."""
    log = [*rounds_of(range(3), 0, 15), trouble, *rounds_of((0, 1), 15, 20)]
    log += [Resumed(round=20, pids=(1, 2, 3), returned=(2,), faults_from=(20,) * 3)]
    point = interrupted({0: [40], 1: [40], 2: [40]}, *log, *rounds_of(range(3), 20, 45))
    assert (point.rounds, is_exact(point)) == (40, exact)


@pytest.mark.parametrize(("rounds", "exact"), [(40, False), (50, True)])
def test_second_resume_after_a_missing_frame(interrupted, rounds, exact):
    """The first resume has removed the report of that frame, which its checkpoint may have seen."""
    log = [*rounds_of(range(3), 0, 39), *(make_report(k, at) for at in (39, 40) for k in (1, 2))]
    log += [out_of_step(2, 41), *rounds_of([0], 39, 41)]
    first = interrupted({k: [40] for k in range(3)}, *log)
    log = [*filter(first.includes, log), first.resumed(pids=(1, 2, 3)), *rounds_of(range(3), 40, rounds + 2)]
    second = interrupted({k: [rounds] for k in range(3)}, *log)
    assert (is_exact(first), second.rounds, is_exact(second)) == (False, rounds, exact)


@pytest.mark.parametrize(("slowest", "anew"), [(30, True), (41, False)])
def test_a_death_far_ahead_on_a_changing_graph(interrupted, slowest, anew):
    """A device that is behind resets its correction before the checkpoint, and the others after it."""
    log = [
        *rounds_of(range(3), 0, slowest),
        *(make_report(k, at) for at in range(slowest, 70) for k in (1, 2)),
    ]
    log += [died(2, 70), *rounds_of([0], slowest, 45)]
    point = interrupted({0: [40], 1: [40, 60], 2: [40, 60]}, *log, graph={"kind": "in_range"})
    assert point.rounds == 40
    assert [start.anew for start in point.devices.values()] == [anew] * 3


def test_interrupted_soon_after_a_return(interrupted):
    """The device that had returned has no checkpoint yet, and again takes another one's parameters."""
    log = [*rounds_of(range(3), 0, 25), died(2, 25), *rounds_of((0, 1), 25, 45)]
    first = interrupted({0: [20, 40], 1: [20, 40], 2: [20]}, *log)
    assert (first.rounds, first.returned) == (40, (2,))
    assert first.devices[2].parameters.endswith("device-0-40.safetensors")
    assert [start.faults_from for start in first.devices.values()] == [45, 45, 28]
    resumed = Resumed(round=40, pids=(1, 2, 3), returned=(2,), faults_from=(45, 45, 28))
    log = [event for event in log if getattr(event, "round", 0) < 40]
    second = interrupted({}, *log, resumed, *rounds_of(range(3), 40, 43))
    assert (second.rounds, second.returned, is_exact(second)) == (40, (2,), False)
    assert [start.faults_from for start in second.devices.values()] == [45, 45, 43]
