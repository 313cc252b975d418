"""Whole sweeps with real runs: interrupted, killed, resumed and parallel."""

import json
import os
import shutil
import signal
from pathlib import Path

import psutil
import pytest

from tests.support.runs import RUN_WALL_S, SMALL, end_session, events, parameters, session, wait_until

pytestmark = pytest.mark.processes

AXES = ("radio.tx_power_dbm=-5:5:10", "seed=1:2")
NAMES = {f"radio.tx_power_dbm={power},seed={seed}" for power in (-5, 5) for seed in (1, 2)}


class Sweep:
    """A `hearsay sweep` process in the background."""

    def __init__(self, commands, arguments, out):
        self.out = out
        self.process = commands.start("sweep", *arguments, "--out", out)

    def under_way(self, name):
        """Return the folder of a running point, once all its devices have reported a round."""
        wait_until(lambda: any(self._is_learning(folder) for folder in self._partial(name)), self.process)
        return next(folder for folder in self._partial(name) if self._is_learning(folder))

    def finish(self):
        """Wait for the end; return the exit code, stdout and stderr."""
        stdout, stderr = self.process.communicate(timeout=RUN_WALL_S)
        return self.process.returncode, stdout, stderr

    def _partial(self, name):
        return list((self.out / "points").glob(f"{name}.*.partial"))

    def _is_learning(self, folder):
        return len({e["device"] for e in events(folder, "report") if e["round"] >= 1}) == 4


@pytest.fixture
def start(commands, small, tmp_path):
    """Return a function that starts a sweep of the small experiment; its processes end with the test."""
    sweeps = []

    def start(*arguments):
        sweeps.append(Sweep(commands, [small, *arguments], tmp_path / "sweep"))
        return sweeps[-1]

    yield start
    for sweep in sweeps:
        end_session(sweep.process)


def record(out):
    return json.loads((out / "sweep.json").read_text())


def states(out):
    return {Path(point["folder"]).name: point["state"] for point in record(out)["points"]}


def run_ids(out):
    return {
        folder.name: json.loads((folder / "summary.json").read_text())["run_id"]
        for folder in (out / "points").iterdir()
        if folder.suffix != ".partial"
    }


@pytest.fixture(scope="module")
def swept(shell, once):
    """Sweep the small experiment, one run at a time."""

    def build(folder):
        file = folder / "small.toml"
        file.write_text(SMALL)
        code, stdout, stderr = shell(
            "sweep", file, *AXES, "--out", folder / "sweep", "--set", "rounds=2", "--json"
        )
        assert code == 0, stderr
        return stdout, stderr

    folder, (stdout, stderr) = once(build)
    return folder / "small.toml", folder / "sweep", stdout, stderr


def test_finished_sweep_gets_a_target(swept, shell, tmp_path):
    file, out = swept[0], shutil.copytree(swept[1], tmp_path / "sweep")
    before, best = run_ids(out), max(point["numbers"]["score_mean"] for point in record(out)["points"])
    code, stdout, stderr = shell(
        "sweep", file, *AXES, "--out", out, "--set", "rounds=2", "--target", "0", draws=False
    )
    assert (code, run_ids(out)) == (0, before), stderr
    assert "J to 0" in stdout
    assert [cell["estimates"]["rounds_to_target"]["mean"] for cell in record(out)["cells"]] == [1, 1]
    shell("sweep", file, *AXES, "--out", out, "--set", "rounds=2", "--target", str(best - 1e-9), draws=False)
    reached = [point["numbers"]["rounds_to_target"] is not None for point in record(out)["points"]]
    for cell, seeds in zip(record(out)["cells"], (reached[:2], reached[2:]), strict=True):
        assert ("rounds_to_target" in cell["estimates"]) == all(seeds)
    assert any(reached)


def test_output_of_sweep(swept):
    _, out, stdout, stderr = swept
    found = json.loads(stdout)  # exactly one object
    assert found == record(out)
    assert (found["name"], found["keys"]) == ("small", ["radio.tx_power_dbm", "seed"])
    assert {Path(point["folder"]).name for point in found["points"]} == NAMES
    for point in found["points"]:
        folder = out / point["folder"]
        summary = json.loads((folder / "summary.json").read_text())
        assert summary["run_dir"] == str(folder)
        assert (point["state"], point["sound"], point["reason"]) == ("finished", True, "")
        assert point["numbers"]["packet_loss"] == summary["packets_lost"] / summary["packets_sent"]
        for name in point["numbers"].keys() & summary.keys():
            assert point["numbers"][name] == summary[name]
        assert len(parameters(folder)) == 4
        assert 'name = "small"' in (folder / "experiment.toml").read_text()
    weak, strong = found["cells"]
    assert (weak["settings"], weak["num_finished"]) == ({"radio.tx_power_dbm": -5.0}, 2)
    losses = [point["numbers"]["packet_loss"] for point in found["points"]]
    assert weak["estimates"]["packet_loss"]["mean"] == pytest.approx((losses[0] + losses[1]) / 2)
    # Two values and one degree of freedom: Student's 12.706 times half their distance.
    assert weak["estimates"]["packet_loss"]["half_width"] == pytest.approx(
        12.706 * abs(losses[0] - losses[1]) / 2, rel=1e-4
    )
    assert strong["estimates"]["packet_loss"]["mean"] < weak["estimates"]["packet_loss"]["mean"]
    assert (out / "sweep.png").read_bytes().startswith(b"\x89PNG")
    assert {p.name for p in out.iterdir()} == {
        "sweep.json",
        "sweep.png",
        "points",
        ".lock",
        ".study.json",
        "format.json",
    }
    assert stderr.index("1 of 4: ") < stderr.index("most frequent class"), "a warning follows its point"
    warnings = tuple(f"hearsay: warning: {one}" for one in ("the accuracy", "the devices split"))
    notes = (*warnings, "hearsay: devices share worker processes")
    lines = [line for line in stderr.splitlines() if not line.startswith(notes)]
    for number, line in enumerate(lines[:4], start=1):
        assert line.startswith(f"{number} of 4: radio.tx_power_dbm=")
    assert "4 of 4 points finished" in stderr
    assert "n = 2 seeds" in stderr


def test_plot_of_sweep(shell, swept, tmp_path):
    """Figures have the width of a column, TrueType fonts, and the same bytes each time."""
    _, out, *_ = swept
    files = [tmp_path / name for name in ("a.pdf", "b.pdf", "c.svg", "d.png")]
    for file in files:
        code, stdout, stderr = shell("plot", out, "--x", "joules", "--out", file)
        assert code == 0, stderr
        band = "mean and 95 % interval by Student's t, n = 2 seeds"
        apart = "† devices did not learn together: [radio.tx_power_dbm=-5, seed=1]"  # it has dead links
        assert stdout == f"{file}: {band}; seeds are averaged per evaluation; {apart}\n"
    pdf, again, svg, png = (file.read_bytes() for file in files)
    assert pdf == again
    assert b"/MediaBox [ 0 0 252 " in pdf
    assert b"/FontFile2" in pdf
    assert b"/Type3" not in pdf
    assert b'width="252pt"' in svg
    assert int.from_bytes(png[16:20]) == 1050
    for option, error in (
        ("--x=time", "--x time: expected one of: air_s"),
        ("--out=a.jpg", "end its name in"),
    ):
        code, _, stderr = shell("plot", out, "--out", tmp_path / "e.pdf", option)
        assert code == 2
        assert error in stderr


def test_parallel_jobs_change_no_result(shell, swept, tmp_path):
    file, out, *_ = swept
    both = tmp_path / "both"
    code, _, stderr = shell(
        "sweep", file, *AXES, "--out", both, "--set", "rounds=2", "--jobs", "2", draws=False
    )
    assert code == 0, stderr
    for one, other in zip(record(out)["points"], record(both)["points"], strict=True):
        assert one["settings"] == other["settings"]
        for name in ("score_mean", "score_worst", "loss_mean", "consensus_distance", "packet_loss"):
            assert one["numbers"][name] == other["numbers"][name], name
        for name in ("joules", "air_s"):  # summed in the order of arrival
            assert one["numbers"][name] == pytest.approx(other["numbers"][name], rel=1e-12)
        first, second = parameters(out / one["folder"]), parameters(both / other["folder"])
        assert len(first) == 4
        assert all((first[name] == second[name]).all() for name in first)


def test_extended_axes_run_new_points_only(shell, swept, tmp_path):
    file = swept[0]
    out = shutil.copytree(swept[1], tmp_path / "sweep")
    before = run_ids(out)
    sets = ("--set", "rounds=2", "--out", out)
    refused = {
        (*AXES, "--set", "radio.tx_power_dbm=0"): "this setting is also swept",
        (*AXES, "--set", "training.local_steps=2"): "training.local_steps = 1 there, 2 here",
        (
            "radio.tx_power_dbm=-5:5:10",
        ): "contains a sweep over radio.tx_power_dbm, seed, not radio.tx_power_dbm",
    }
    for arguments, what in refused.items():
        code, stdout, stderr = shell("sweep", file, *arguments, *sets)
        assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
        assert what in stderr
    code, _, stderr = shell("sweep", file, "radio.tx_power_dbm=5", "seed=1:2", *sets, draws=False)
    assert (code, "omits 2 finished runs (radio.tx_power_dbm=-5,seed=1; " in stderr) == (0, True), stderr
    assert [point["state"] for point in record(out)["points"]] == ["finished"] * 2
    assert run_ids(out) == before
    code, _, stderr = shell("sweep", file, "seed=1:3", "radio.tx_power_dbm=-5:5:10", *sets, draws=False)
    assert code == 0, stderr
    after = run_ids(out)
    assert after.keys() - before.keys() == {f"radio.tx_power_dbm={power},seed=3" for power in (-5, 5)}
    assert {name: after[name] for name in before} == before
    assert "5 of 6: " in stderr
    assert "1 of 6: " not in stderr
    # A point whose folder contains another experiment is run again.
    changed = out / "points" / "radio.tx_power_dbm=5,seed=3" / "experiment.toml"
    changed.write_text(changed.read_text().replace("local_steps = 1", "local_steps = 2"))
    code, _, stderr = shell("sweep", file, "seed=1:3", "radio.tx_power_dbm=-5:5:10", *sets, draws=False)
    assert code == 0, stderr
    assert [name for name, run_id in run_ids(out).items() if after[name] != run_id] == [changed.parent.name]


def test_failed_points_do_not_stop_a_sweep(shell, small, tmp_path):
    out = tmp_path / "sweep"
    arguments = ("sweep", small, "runtime.join_wall_s=1e-3,100", "radio.tx_power_dbm=-60,5", "--out", out)
    code, stdout, stderr = shell(*arguments, "--json", "--set", "rounds=2")
    assert code == 1, stderr
    failed = {tuple(p["settings"].values()): p["reason"] for p in json.loads(stdout)["points"] if p["reason"]}
    assert failed.keys() == {(1e-3, -60), (1e-3, 5), (100, -60)}
    assert "no link can deliver packets" in failed[100, -60]
    assert "of 4 devices were ready within 0.001 s (runtime.join_wall_s); see " in failed[1e-3, 5]
    logs = Path(failed[1e-3, 5].partition("; see ")[2])
    assert logs.is_dir()  # the folder named in the message exists
    assert "FAILED: runtime.join_wall_s=0.001, radio.tx_power_dbm=5: " in stderr
    assert "1 of 4 points finished" in stderr
    assert (out / "sweep.png").exists()
    assert states(out)["radio.tx_power_dbm=5,runtime.join_wall_s=100"] == "finished"
    code, _, stderr = shell(*arguments, "--set", "rounds=2", draws=False)
    assert code == 1  # tried again, and failed again
    assert not logs.exists()
    assert "2 of 4: " in stderr


@pytest.mark.long
def test_killed_sweep_is_resumed(hold, shell, start, small):
    axes = ("rounds=4,10", "seed=1")
    hold.after(5)
    sweep = start(*axes)
    half = sweep.under_way("rounds=10,seed=1")
    sweep.process.kill()
    sweep.process.wait()
    before = run_ids(sweep.out)
    assert states(sweep.out) == {"rounds=4,seed=1": "finished", "rounds=10,seed=1": "waiting"}
    # The devices of the half point go on, until this removes its folder.
    code, stdout, stderr = shell("sweep", small, *axes, "--out", sweep.out, "--json", draws=False)
    assert code == 0, stderr
    assert "2 of 2: rounds=10, seed=1" in stderr
    assert "1 of 2: " not in stderr
    assert run_ids(sweep.out).items() > before.items()
    whole = sweep.out / "points" / "rounds=10,seed=1"
    assert len(events(whole, "report")) == 4 * 10
    assert not half.exists()
    wait_until(lambda: not session(sweep.process))
    assert {p.name for p in (sweep.out / "points").iterdir()} == {"rounds=4,seed=1", "rounds=10,seed=1"}
    assert json.loads(stdout)["points"][1]["numbers"]["consensus_distance"] == pytest.approx(
        events(whole, "consensus")[-1]["distance"], rel=1e-5
    )


@pytest.mark.long
def test_interrupted_sweep_is_resumed(hold, shell, start, small):
    axes = ("rounds=4,10", "seed=1:2")
    hold.after(5)
    axes += ("--set", "resources.devices_per_process=1")
    sweep = start(*axes, "--jobs", "2")
    halves = [sweep.under_way(f"rounds=10,seed={seed}") for seed in (1, 2)]
    started = [event for half in halves for event in events(half, "started")]
    pids = [pid for event in started for pid in event["pids"]]
    assert len(set(pids)) == 8
    assert len({psutil.Process(pid).ppid() for pid in pids}) == 1  # one fork server has loaded torch
    code, _, stderr = shell("sweep", small, *axes, "--out", sweep.out)
    assert code == 2
    assert "the folder is in use by another process" in stderr
    os.killpg(sweep.process.pid, signal.SIGINT)  # as a terminal does, to the whole process group
    code, stdout, stderr = sweep.finish()
    assert code == 130, stderr
    wait_until(lambda: not session(sweep.process))
    assert "2 of 4 points finished" in stdout
    assert f"to resume, repeat the command with --out {sweep.out}" in stdout
    assert list(states(sweep.out).values()) == ["finished"] * 2 + ["waiting"] * 2
    assert (sweep.out / "sweep.png").exists()
    stopped = [json.loads((half / "summary.json").read_text()) for half in halves]
    assert [summary["how"] for summary in stopped] == ["stopped", "stopped"]
    before = run_ids(sweep.out)
    code, _, stderr = shell("sweep", small, *axes, "--out", sweep.out, "--jobs", "2", draws=False)
    assert code == 0, stderr
    after = run_ids(sweep.out)
    assert {name: after[name] for name in before} == before
    assert {p.name for p in (sweep.out / "points").iterdir()} == after.keys()
    assert len(after) == 4
    assert not {summary["run_id"] for summary in stopped} & set(after.values())


BAD = {
    "no axis": ([], "Missing argument"),
    "unknown key": (["radio.tx_powr_dbm=0:20:5"], "did you mean 'tx_power_dbm'?"),
    "an absurd grid": (["seed=1:1000", "devices=1:1000"], "a grid of 1,000,000 points; at most 10,000"),
    "no job": (["seed=1:2", "--jobs", "0"], "--jobs 0: expected a whole number from 1 to 256"),
    "half a job": (["seed=1:2", "--jobs", "1.5"], "--jobs 1.5: expected a whole number"),
}


@pytest.mark.parametrize("fault", BAD)
def test_bad_input_leaves_no_files(shell, small, tmp_path, fault):
    arguments, what = BAD[fault]
    code, stdout, stderr = shell("sweep", small, *arguments)
    assert (code, stdout) == (2, "")
    assert what in stderr
    assert arguments == [] or len(stderr.splitlines()) == 1
    assert [p.name for p in tmp_path.iterdir()] == ["small.toml"]
    assert not list(shell.folder.iterdir())


def test_folder_without_sweep_is_refused(shell, small, tmp_path):
    taken = tmp_path / "taken"
    taken.mkdir()
    (taken / "precious").write_text("1")
    code, _, stderr = shell("sweep", small, "seed=1:2", "--out", taken)
    assert (code, len(stderr.splitlines())) == (2, 1)
    assert "is not empty and contains no sweep" in stderr
    assert [p.name for p in taken.iterdir()] == ["precious"]
    (taken / "sweep.json").write_text("{}")
    code, _, stderr = shell("sweep", small, "seed=1:2", "--out", taken)
    assert (code, len(stderr.splitlines())) == (2, 1)
    assert "its sweep.json is damaged" in stderr
    assert (taken / "precious").exists()
