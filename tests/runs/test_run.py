"""Whole runs with real processes, sockets and signals."""

import json
import os
import pty
import signal
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event

import numpy as np
import psutil
import pytest

from coordinator.control.interrupt import AGAIN_WALL_S
from protocol.wire.messages.from_device import Stages
from tests.support.preloaded import HEARSAY, WARM_UP
from tests.support.run_settings import ARQ, GOES_ON, LONG, PACED, same
from tests.support.runs import (
    ACK_AIR_S,
    COMPUTE_AIR_S,
    FRAME_AIR_S,
    HEADER_AIR_S,
    NUM_PACKETS,
    NUM_PARAMETERS,
    RUN_WALL_S,
    Run,
    alive,
    end_session,
    events,
    parameters,
    session,
    wait_until,
)
from tests.support.simulated import during

pytestmark = pytest.mark.processes


def test_run_over_lossy_radio(hearsay, small):
    run = hearsay(small, "rounds=20", "data.num_classes=4", "training.local_steps=4", options=("--figure",))
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)  # exactly one object
    assert summary == json.loads((run.out / "summary.json").read_text())
    assert summary["devices"] == 4
    assert summary["rounds"] == 20
    assert summary["accuracy_mean"] > 0.6  # four classes
    assert 0 < summary["packets_lost"] < summary["packets_sent"]
    assert summary["bit_errors"] > 0
    assert summary["frames_missing_wall"] == 0
    assert len(set(summary["pids"])) == 4
    assert run.process.pid not in summary["pids"]
    assert not alive(summary["pids"])
    reports = run.events("report")
    assert {(r["device"], r["round"]) for r in reports} == {(d, r) for d in range(4) for r in range(20)}
    assert all(set(r["stages_wall_s"]) == set(Stages.model_fields) for r in reports)
    assert len(run.events("consensus")) == 20
    assert {p.name for p in run.out.iterdir()} == {
        "origins.json",
        "experiment.toml",
        "data.json",
        "events.jsonl",
        "checkpoints",
        "format.json",
        "summary.json",
        "report.png",
        *(f"device-{i}.safetensors" for i in range(4)),
    }
    # Packet loss is the same in both directions of a link.
    for r in reports:
        for other, heard in r["links"].items():
            twin = next(t for t in reports if t["device"] == int(other) and t["round"] == r["round"])[
                "links"
            ][str(r["device"])]
            assert heard["packets_lost"] == twin["packets_lost"]


def test_consensus_distance_of_full_sample(whole_run):
    run = whole_run()
    summary = run.summary
    assert summary["num_parameters"] <= 4096
    assert summary["consensus_distance"] == pytest.approx(run.events("consensus")[-1]["distance"], rel=1e-5)
    x = np.stack(list(run.parameters().values()))
    exact = np.sqrt(((x - x.mean(0)) ** 2).sum(1).mean())
    assert summary["consensus_distance"] == pytest.approx(exact, rel=1e-5)


UNICAST = ("radio.cast=unicast", "radio.access=parallel")
ACCEPT = ("radio.bad_packets=accept", "radio.max_abs_value=10")
WALK = ("mobility.kind=random_waypoint", "mobility.speed_min_m_s=10", "mobility.speed_max_m_s=30")
ANALOG = ("radio.kind=analog",)
DIFFERENCES = (
    *ANALOG,
    "radio.analog.superposition=orthogonal",
    "radio.analog.payload=differences",
    "radio.analog.refresh_rounds=3",
)


def test_runs_are_reproducible_on_all_transports(simulated, whole_run):
    runs = [whole_run(*settings) for settings in ((), ("transport.kind=memory",), ("name=again",))]
    for run in runs:
        assert run.summary["packets_lost"] > 0
        assert run.summary["frames_missing_wall"] == 0
    first, *others = runs
    assert [run.summary["transport"] for run in others] == ["memory", "zmq"]
    assert all(same(first, other) for other in others)
    assert same(first, simulated())
    assert not same(first, simulated("seed=2"))


@pytest.mark.parametrize("settings", [ARQ, ANALOG, ("codec.kind=int8",)], ids=["arq", "analog", "int8"])
def test_single_options_on_all_transports(whole_run, settings):
    zmq, memory = whole_run(*settings), whole_run(*settings, "transport.kind=memory")
    assert (zmq.summary["transport"], memory.summary["transport"]) == ("zmq", "memory")
    assert zmq.summary["packets_lost"] == memory.summary["packets_lost"] > 0
    assert same(zmq, memory)
    assert not same(zmq, whole_run())


def both_sides(run):
    """Return (round, sender, receiver) -> link reports of the receiver and of the sender."""
    said = {
        (report["round"], int(sender), report["device"]): heard
        for report in run.events("report")
        for sender, heard in report["links"].items()
    }
    return {
        (round_, sender, receiver): (heard, said[round_, receiver, sender])
        for (round_, sender, receiver), heard in said.items()
    }


def sound(run, *, packets_sent=6 * 8 * NUM_PACKETS):
    """Return a run's summary, after checking for host faults, missing frames and divergence."""
    summary = run.summary
    assert (summary["how"], summary["rounds"], summary["devices_lost"]) == ("finished", 6, [])
    assert summary["frames_missing_wall"] == summary["frames_missing_dead"] == summary["frames_dropped"] == 0
    assert summary["frames_missing_air"] == 0
    assert summary["packets_sent"] == packets_sent
    assert 0 <= summary["packets_lost"] < packets_sent
    assert len(run.parameters()) == 4
    assert all(np.isfinite(x).all() for x in run.parameters().values())
    return summary


def test_selective_repeat(whole_run):
    run = whole_run(*ARQ)
    summary, without = sound(run), whole_run().summary
    assert summary["packets_resent"] > 0
    # Attempt 0 has the same channel; failures of further attempts are added.
    assert summary["packets_corrupted"] > without["packets_corrupted"]
    assert summary["packets_lost"] < without["packets_lost"]
    assert summary["air_s"] > without["air_s"]
    assert summary["joules_tx"] > without["joules_tx"]
    sides = both_sides(run)
    assert len(sides) == 6 * 8
    for heard, sent in sides.values():
        assert (heard["attempts"] > 1) == (sent["packets_resent"] > 0)
        assert heard["packets_lost"] == sent["packets_lost"]
        # Packets are given up only after four attempts in one of the directions.
        assert heard["packets_lost"] == 0 or max(heard["attempts"], sent["attempts"]) == 4
    assert {heard["attempts"] for heard, _ in sides.values()} >= {1, 4}


def test_unicast_over_parallel_bands(simulated, whole_run):
    run, broadcast = simulated(*UNICAST), whole_run()
    summary = sound(run)
    for what in ("packets_lost", "packets_corrupted", "bit_errors"):
        assert summary[what] == broadcast.summary[what] > 0
    assert same(run, broadcast)
    # Each of four devices sends a frame and an ACK to each of two neighbours, one band per link.
    assert summary["tx_air_s"] == pytest.approx(6 * 8 * (FRAME_AIR_S + ACK_AIR_S), rel=1e-12)
    assert summary["air_s"] == pytest.approx(6 * (COMPUTE_AIR_S + FRAME_AIR_S + ACK_AIR_S), rel=1e-12)
    assert summary["slot_wait_air_s"] == 0
    assert broadcast.summary["tx_air_s"] == pytest.approx(24 * (FRAME_AIR_S + 2 * ACK_AIR_S), rel=1e-12)


# Without a CRC there are 30 packets of up to 16 values. Analog: two values per symbol, norms after a header.
UNCHECKED_PACKETS = 30
SYMBOLS_AIR_S = NUM_PARAMETERS / 2 / 1e6
NORMS_AIR_S = HEADER_AIR_S + 32 / 1e6


def test_analog_aggregation(whole_run):
    run = whole_run(*ANALOG)
    summary = sound(run, packets_sent=6 * 8 * UNCHECKED_PACKETS)
    assert summary["packets_corrupted"] == summary["packets_resent"] == summary["bit_errors"] == 0
    sides = both_sides(run)
    for heard, sent in sides.values():
        assert heard["packets_lost"] == sent["packets_lost"]  # channels are reciprocal
        assert heard["packets_lost"] in (0, UNCHECKED_PACKETS)  # one fade lasts for the round
    num_loud = sum(heard["packets_lost"] == 0 for heard, _ in sides.values())
    assert num_loud < len(sides)
    # Norms on each link, symbols on links above the threshold, and the power scales from each receiver.
    tx_air_s = num_loud * SYMBOLS_AIR_S + (len(sides) + 24) * NORMS_AIR_S
    assert summary["tx_air_s"] == pytest.approx(tx_air_s, rel=1e-12)
    side_j = 1e-3 * (tx_air_s - num_loud * SYMBOLS_AIR_S)  # at full power, 1 mW
    # In a superposition, only the weakest link uses full power.
    assert side_j < summary["joules_tx"] < 1e-3 * tx_air_s
    assert summary["air_s"] < whole_run().summary["air_s"]


def test_refresh_of_analog_differences(simulated, whole_run):
    run, models, digital = simulated(*DIFFERENCES), whole_run(*ANALOG), whole_run()
    summary = sound(run)
    fades, packets = both_sides(models), both_sides(digital)
    for (round_, *link), (heard, _) in both_sides(run).items():
        as_digital, _ = packets[round_, *link]
        if round_ in (2, 5):  # same channel as in digital gossip, and an ACK of the replaced packets
            assert heard["packets_lost"] == as_digital["packets_lost"]
            assert heard["tx_air_s"] == pytest.approx(as_digital["tx_air_s"] + ACK_AIR_S / 2, rel=1e-12)
            assert heard["rx_air_s"] == pytest.approx(as_digital["rx_air_s"] + ACK_AIR_S, rel=1e-12)
        else:
            assert (heard["packets_lost"] > 0) == (fades[round_, *link][0]["packets_lost"] > 0)
    # Without superposition, all devices send at full power, 1 mW.
    assert summary["joules_tx"] == pytest.approx(1e-3 * summary["tx_air_s"], rel=1e-9)
    assert summary["consensus_distance"] < models.summary["consensus_distance"]


def test_accepted_packets_keep_bit_errors(simulated, whole_run):
    run, erased = simulated(*ACCEPT), whole_run()
    summary = sound(run)
    assert summary["packets_lost"] == 0
    for what in ("packets_corrupted", "bit_errors", "air_s", "joules"):
        assert summary[what] == erased.summary[what] > 0
    assert summary["consensus_distance"] > erased.summary["consensus_distance"]
    # Bit errors in exponents give values of up to 1e38. Accepted values are at most max_abs_value = 10, and
    # so are their means; an SGD step adds little.
    assert max(np.abs(x).max() for x in run.parameters().values()) < 20


def test_mobility_changes_links_after_round_0(simulated, whole_run):
    run, still = simulated(*WALK), whole_run()
    summary = sound(run)
    begun, stayed = both_sides(run), both_sides(still)
    assert all(begun[link] == stayed[link] for link in begun if link[0] == 0)
    assert any(begun[link][0]["bit_errors"] != stayed[link][0]["bit_errors"] for link in begun if link[0] > 0)
    for what in ("packets_sent", "air_s", "joules"):  # the slots stay the same
        assert summary[what] == still.summary[what]


def test_ideal_radio(simulated):
    summary = sound(simulated("radio.kind=ideal"), packets_sent=6 * 8 * UNCHECKED_PACKETS)
    assert summary["packets_lost"] == summary["tx_air_s"] == 0


MIXED = (
    *ARQ,
    "codec.kind=int8",
    "radio.rate=adaptive",
    "radio.cast=unicast",
    "radio.coherence_packets=5",
    "radio.doppler_hz=20",
    "radio.fading=nakagami",
    "radio.burst_packets=2",
    "radio.bad_packets=accept",
    "radio.symmetric=false",
    "radio.shadowing_std_db=4",
    "aggregation.step=0.5",
    "aggregation.step_decay_rounds=3",
)


def test_combined_options_on_all_transports(whole_run):
    run, memory = whole_run(*MIXED), whole_run(*MIXED, "transport.kind=memory")
    summary = sound(run, packets_sent=run.summary["packets_sent"])
    assert summary["packets_resent"] > 0
    for what, value in memory.summary.items():
        if "packets" in what or what in ("bytes_sent", "bit_errors", "frames_dropped"):
            assert summary[what] == value, what
        # Joules and seconds are summed in the order of arrival, which depends on the host.
        elif what.endswith("air_s") or (what.startswith("joules") and isinstance(value, float)):
            assert summary[what] == pytest.approx(value, rel=1e-12), what
    assert same(run, memory)


def test_memory_transport_uses_one_process(whole_run):
    pids = whole_run("transport.kind=memory").summary["pids"]
    assert len(pids) == 4
    assert len(set(pids)) == 1
    assert len(set(whole_run().summary["pids"])) == 4


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted_run_writes_summary(hearsay, small, number):
    run = hearsay(small, LONG, PACED)
    pids = run.wait_for_round(3)
    os.killpg(run.process.pid, number)  # as a terminal does, to the whole process group
    code, stdout, stderr = run.finish()
    assert code == 128 + number, stderr
    summary = json.loads(stdout)
    assert summary["how"] == "stopped"
    assert summary["rounds"] >= 3
    assert summary["devices_lost"] == []
    assert len(run.parameters()) == 4
    wait_until(lambda: not session(run.process))
    assert not alive(pids)


def test_run_continues_after_terminal_closes(hold, commands, small, tmp_path):
    out, (terminal, end) = tmp_path / "run", pty.openpty()
    redirect = f"import os; end = os.open({os.ttyname(end)!r}, os.O_RDWR | os.O_NOCTTY)"
    redirect += "; os.dup2(end, 1); os.dup2(end, 2)"
    hold.after(0)
    process = commands.start("run", small, "--no-figure", "--out", out, before=redirect)
    try:
        wait_until(lambda: events(out, "report"), process)
        os.close(terminal)
        hold.release()
        assert process.wait(RUN_WALL_S) == 0
    finally:
        os.close(end)
        end_session(process)
    assert json.loads((out / "summary.json").read_text())["rounds"] == 6
    assert len(parameters(out)) == 4


SLOW_LIBRARY = """
import signal, time

while not signal.sigpending():  # the fork server has blocked them, or else it dies
    time.sleep(0.02)
"""


def test_interrupt_before_start(hearsay, small):
    run = hearsay(small, LONG, preloaded=False)
    run.wait_until(lambda: len(session(run.process)) > 2)  # the fork server is loading
    assert_ends_early(run, signal.SIGINT)


def test_termination_while_fork_server_loads(commands, small, tmp_path, request):
    (tmp_path / "slow_library.py").write_text(SLOW_LIBRARY)
    program = (
        f"import sys; sys.path.append({str(tmp_path)!r})\n"
        "from coordinator.launch.fork_server import PRELOAD; PRELOAD.append('slow_library')\n"
        "from coordinator.launch import launcher\n"
        f"launcher.fetch = lambda _: open({str(tmp_path / 'preparing')!r}, 'w').close()\n"
        f"{WARM_UP}\n{HEARSAY}"
    )
    run = Run(partial(commands.python, program), [small, "--set", LONG], tmp_path / "run")
    request.addfinalizer(partial(end_session, run.process))
    run.wait_until((tmp_path / "preparing").exists)
    assert_ends_early(run, signal.SIGTERM)


def assert_ends_early(run, number):
    os.killpg(run.process.pid, number)
    code, stdout, stderr = run.finish()
    assert code == 128 + number, stderr
    assert "Traceback" not in stderr
    assert stdout == "" or json.loads(stdout)["how"] == "stopped"
    assert stdout or not run.out.exists()
    wait_until(lambda: not session(run.process))


def test_devices_leave_after_coordinator_death(hearsay, shell, small):
    """`hearsay report` then makes summary and picture from the log."""
    run = hearsay(small, LONG, PACED, "runtime.coordinator_grace_s=1")
    pids = run.wait_for_round(3)
    run.process.kill()
    run.process.wait()
    wait_until(lambda: not alive(pids))
    assert len(run.parameters()) == 4
    wait_until(lambda: not session(run.process))
    code, stdout, stderr = shell("report", run.out, "--json")
    assert code == 0, stderr
    assert "its log has no end" in stderr
    summary = json.loads(stdout)
    assert summary == json.loads((run.out / "summary.json").read_text())
    assert (summary["how"], summary["rounds"] >= 4) == ("stopped", True)
    assert (run.out / "report.png").is_file()


def test_coordinator_killed_during_start(hearsay, small, monkeypatch):
    """The fork server notices it once torch is loaded; then neither processes nor files are left."""
    with TemporaryDirectory() as folder:
        monkeypatch.setenv("TMPDIR", folder)
        run = hearsay(small, LONG, preloaded=False)
        run.wait_until(lambda: fork_servers(run))
        run.process.kill()
        run.process.wait()
        wait_until(lambda: not session(run.process))
        assert not list(Path(folder).glob("pymp-*"))
    assert not [log for log in run.out.glob("logs/*") if log.read_text()], "a device waited in vain"


def fork_servers(run):
    """Return the processes that load torch, and fork devices from themselves."""
    pids = session(run.process)
    living = psutil.process_iter(["cmdline"], ad_value=[])
    return [one.pid for one in living if one.pid in pids and "forkserver" in " ".join(one.info["cmdline"])]


def test_run_outlives_fork_server(hearsay, small):
    """It is started again before the devices are there, and not needed afterwards."""
    run = hearsay(small, LONG, preloaded=False)
    run.wait_until(lambda: fork_servers(run))
    os.kill(fork_servers(run)[0], signal.SIGKILL)
    pids = run.wait_for_round(3)
    os.kill(psutil.Process(pids[0]).ppid(), signal.SIGKILL)
    run.wait_for_round(run.events("report")[-1]["round"] + 20)
    run.process.send_signal(signal.SIGINT)
    code, stdout, stderr = run.finish()
    assert code == 130, stderr
    assert json.loads(stdout)["devices_lost"] == []


def test_devices_finish_without_coordinator(hold, hearsay, shell, small, whole_run):
    """`hearsay report` then adds to the log what they reported meanwhile."""
    hold.after(2)
    run = hearsay(small)
    pids = run.wait_for_round(2)
    run.process.kill()
    run.process.wait()
    hold.release()
    wait_until(lambda: not alive(pids))
    assert same(run, whole_run())
    code, stdout, stderr = shell("report", run.out, "--json", "--no-figure")
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["how"], summary["rounds"], summary["devices_lost"]) == ("finished", 6, [])
    assert sorted((e["device"], e["round"]) for e in run.events("report")) == [
        (device, round_) for device in range(4) for round_ in range(6)
    ]
    assert [e["distance"] for e in run.events("consensus")] == [
        e["distance"] for e in whole_run().events("consensus")
    ]
    assert not (run.out / "unsent").exists()


def test_killed_device(hold, hearsay, small):
    hold.after(3)
    run = hearsay(small, "rounds=8", "graph.kind=complete", "runtime.restarts=0", GOES_ON)
    pids = run.wait_for_round(3)
    os.kill(pids[2], signal.SIGKILL)
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["devices_lost"] == [2]
    assert summary["rounds"] == 8
    assert summary["frames_missing_dead"] > 0
    assert summary["frames_missing_wall"] == 0  # known from the operating system, not from a time-out
    [died] = run.events("died")
    assert died["device"] == 2
    assert died["reason"] == "killed by SIGKILL"
    assert died["rounds"] < 8
    assert len(summary["accidents"]) == 1


def test_all_devices_killed(hearsay, small):
    run = hearsay(small, LONG, PACED, "runtime.restarts=0")
    for pid in run.wait_for_round(1):
        os.kill(pid, signal.SIGKILL)
    code, _, stderr = run.finish()
    assert code == 1
    assert "no device is left (killed by SIGKILL)" in stderr
    [ended] = run.events("ended")
    assert ended["how"] == "failed"
    assert ended["failure"].startswith("no device is left (killed by SIGKILL); see ")


def test_hung_device_costs_one_deadline(simulated):
    settings = ("graph.kind=complete", "runtime.liveness_wall_s=2", "runtime.restarts=0", GOES_ON)
    run = simulated("rounds=25", *settings, faults=[during(3, "pause", 1)])
    assert run.summary["devices_lost"] == [1]
    others = [r for r in run.events("report") if r["device"] != 1]
    waited = [r["device"] for r in others if r["wall_s"] > 1.9]
    assert sorted(waited) == [0, 2, 3]  # one deadline once, then nothing
    assert run.events("died")[0]["reason"] == "silent for 4 s, twice runtime.liveness_wall_s"


def test_compare_adds_isolated_and_ideal_runs(hearsay, small):
    run = hearsay(small, "radio.tx_power_dbm=-10", options=("--compare", "isolated,ideal"))
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert set(summary["compare"]) == {"isolated", "ideal"}
    isolated, ideal = summary["compare"]["isolated"], summary["compare"]["ideal"]
    assert isolated["packets_sent"] == isolated["tx_air_s"] == 0
    assert isolated["air_s"] == isolated["compute_air_s"] == pytest.approx(6 * 0.064)
    assert ideal["packets_lost"] == 0 < summary["packets_lost"]
    assert ideal["consensus_distance"] < summary["consensus_distance"] < isolated["consensus_distance"]
    assert (run.out / "compare" / "ideal" / "events.jsonl").exists()


def test_frames_after_air_deadline(simulated):
    at_once = simulated("aggregation.round_deadline_air_s=1e-6", "radio.access=parallel").summary
    assert at_once["frames_missing_air"] == 4 * 2 * 6
    # With slots, one of two neighbours has finished before the other begins, so that the other is late. With
    # symmetric losses, a link on which one direction is late loses all packets.
    in_turn = simulated("aggregation.round_deadline_air_s=1e-6").summary
    assert in_turn["frames_missing_air"] == 4 * 1 * 6
    for summary in (at_once, in_turn):
        assert summary["frames_missing_wall"] == 0
        assert summary["packets_lost"] == summary["packets_sent"] > 0


def test_missing_coordinator_is_reported(node):
    device = node(["--coordinator", "tcp://127.0.0.1:9", "--connect-wall-s", "1", "--insecure"])
    _, stderr = device.communicate(RUN_WALL_S)
    assert (device.returncode, len(stderr.splitlines())) == (2, 1)
    assert "no coordinator responded at tcp://127.0.0.1:9" in stderr


def test_suspended_device_catches_up(simulated):
    """It is back after the others have gone on without it, and before it counts as lost."""
    pause = during(2, "pause", 1, lasts_s=10.5)
    run = simulated("rounds=18", "graph.kind=complete", "runtime.liveness_wall_s=6", GOES_ON, faults=[pause])
    without_it = [r["round"] for r in run.events("report") if r["device"] != 1 and _unheard(r, "1")]
    assert len(without_it) > 15
    assert max(without_it) - min(without_it) > 5
    newest = {r["device"]: r for r in run.events("report")}
    assert all(not h["missing"] for r in newest.values() for h in r["links"].values())
    assert run.summary["devices_lost"] == []
    skipped = [r for r in run.events("report") if r["loss"] is None]
    assert {r["device"] for r in skipped} == {1}  # it did not train until it had caught up


def _unheard(report, neighbour):
    return report["links"][neighbour]["missing"] == "wall"


@pytest.mark.parametrize("who", ["run", pytest.param("coordinator", marks=pytest.mark.long)])
def test_run_suspended_past_deadlines(hold, hearsay, small, whole_run, who):
    """As by Ctrl-Z and fg, or in a frozen container: no device counts as silent, and no message is lost."""
    hold.after(3, device=0)  # its neighbours wait for its frame
    run = hearsay(small, "rounds=9", "runtime.liveness_wall_s=2", "runtime.coordinator_grace_s=0.5")
    run.wait_for_round(3)
    stop = os.killpg if who == "run" else os.kill
    stop(run.process.pid, signal.SIGSTOP)
    hold.release()
    Event().wait(7)
    stop(run.process.pid, signal.SIGCONT)
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["devices_lost"] == []
    assert summary["frames_missing_wall"] == 0
    assert len(run.events("report")) == 4 * 9
    assert same(run, whole_run("rounds=9"))


def test_terminated_device_leaves_at_once(hold, hearsay, small):
    hold.after(3)
    run = hearsay(small, "rounds=8", "graph.kind=complete", GOES_ON)
    pids = run.wait_for_round(3)
    os.kill(pids[2], signal.SIGTERM)
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["devices_lost"] == [2]
    assert summary["frames_missing_wall"] == 0
    [died] = run.events("died")
    assert died["reason"].startswith("left after ")
    assert (run.out / "device-2.safetensors").exists()


def test_interrupt_with_suspended_device(hearsay, small):
    run = hearsay(small, LONG, PACED)
    pids = run.wait_for_round(3)
    os.kill(pids[1], signal.SIGSTOP)
    run.process.send_signal(signal.SIGINT)
    run.wait_until(lambda: len(list(run.out.glob("device-*.safetensors"))) == 3)
    Event().wait(AGAIN_WALL_S)  # an earlier signal would count as the same request
    run.process.send_signal(signal.SIGINT)  # the second interrupt does not wait
    code, stdout, stderr = run.finish()
    assert code == 130, stderr
    assert json.loads(stdout)["devices_lost"] == [1]
    assert run.events("died")[0]["reason"] == "did not stop in time"
    wait_until(lambda: not session(run.process))


def test_second_interrupt_with_all_suspended(hearsay, small):
    run = hearsay(small, LONG, PACED, options=("--figure",))
    pids = run.wait_for_round(3)
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    run.process.send_signal(signal.SIGTERM)
    Event().wait(2 * AGAIN_WALL_S)
    run.process.send_signal(signal.SIGINT)
    code, stdout, stderr = run.finish()
    assert code == 128 + signal.SIGTERM, stderr
    assert json.loads(stdout)["devices_lost"] == [0, 1, 2, 3]
    assert (run.out / "report.png").exists()
    wait_until(lambda: not session(run.process))


def test_memory_transport_with_many_sockets(whole_run):
    # Each device has a socket for each of its 33 neighbours: more than ZeroMQ's default limit of 1,023.
    cheap = "rounds=1", "radio.kind=ideal", "codec.packet_bytes=2048"
    summary = whole_run("transport.kind=memory", "graph.kind=complete", "devices=34", *cheap).summary
    assert summary["devices_lost"] == []
    assert summary["rounds"] == 1
