"""Sampled clients that sleep through their idle rounds: runs in workers against a process per device."""

import json
import os
import signal
from random import Random

import numpy as np
import pytest

import hearsay
from node.aggregation.server.idle import lets_clients_sleep
from tests.support.runs import SMALL, events, parameters

IN_WORKERS = "resources.devices_per_process={}".format
SAMPLED = ("devices=7", "method=fedavg", "aggregation.participation=0.2")
METHOD = """\
import hearsay


class Halved(hearsay.Method):
    def update_(self, x, answers, step):
        answers.mix_(x, 0.5)
"""
CHOICES = (
    (["method=fedavg"], ["method=fedprox"], ["method=scaffold"], ["method=fedavgm"], ["method=fedadam"]),
    ([], [], ["aggregation.server_trains=false"]),
    (["aggregation.participation=0.15"], ["aggregation.participation=0.3"]),
    (
        ["radio.snr_db=12", "radio.fading=rayleigh"],
        ["radio.packet_loss=0.3", "radio.attempts=3"],
        ["radio.snr_db=9", "radio.cast=broadcast", "radio.attempts=2"],
        ["radio.snr_db=20", "aggregation.downlink=ideal"],
        ["radio.kind=ideal", "transport.bucket_bytes=512"],
    ),
    ([], [], ["codec.kind=rotated", "codec.packet_bytes=128"], ["codec.kind=float16"]),
    ([], ["training.evaluate=mean"], ["training.evaluate_every=3"]),
    (
        [],
        ["training.schedule=cosine"],
        ["aggregation.final_average=true"],
        ["aggregation.method=own:Halved"],
        ["runtime.checkpoint_every=5"],
    ),
    (["rounds=12"], ["rounds=12"], ["rounds=37"]),
)
OF_THE_HOST = (
    "wall_s",
    "stragglers",
    "run_id",
    "run_dir",
    "pids",
    "devices_per_process",
    "transport",
    "large_payload",
)
"""Parts of the names of fields that depend on the host or on the placement."""


@pytest.fixture
def file(tmp_path):
    (tmp_path / "own.py").write_text(METHOD)
    (tmp_path / "small.toml").write_text(SMALL.replace("tx_power_dbm = 0", ""))
    return tmp_path / "small.toml"


def load(file, overrides):
    return hearsay.load_experiment(file, dict(map(_as_item, overrides)))


def _as_item(override):
    key, _, text = override.partition("=")
    try:
        return key, json.loads(text)
    except ValueError:
        return key, text


def draw_settings(file, seed):
    """Return valid overrides with which clients sleep in workers."""
    random = Random(seed)  # noqa: S311
    while True:
        overrides = ["devices=7", f"seed={seed}", *(one for some in CHOICES for one in random.choice(some))]
        try:
            assert lets_clients_sleep(load(file, [*overrides, IN_WORKERS(2)]))
        except hearsay.BadInput:
            continue
        return overrides


def simulated(value):
    """Return a summary or a report without the fields that depend on the host."""
    if not isinstance(value, dict):
        return value
    return {key: simulated(one) for key, one in value.items() if not any(part in key for part in OF_THE_HOST)}


def results(out):
    """Return all results of a run that must not depend on its workers."""
    summary = simulated(json.loads((out / "summary.json").read_text()))
    reports = {(one["device"], one["round"]): simulated(one) for one in events(out, "report")}
    others = {kind: list(map(simulated, events(out, kind))) for kind in ("mean_evaluated", "consensus")}
    distances = [one.pop("distance") for one in others["consensus"]]  # sums in the order of arrival
    distances.append(summary.pop("consensus_distance"))
    return summary, reports, others, pytest.approx(distances, rel=1e-6, abs=1e-12)


def run(shell, file, overrides, out):
    code, _, stderr = shell("run", file, *(f"--set={one}" for one in overrides), "--out", out, draws=False)
    assert code == 0, stderr
    return out


@pytest.mark.processes
@pytest.mark.parametrize(
    "seed", [*range(1, 5), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(5, 41))]
)
def test_results_equal_those_of_processes(shell, file, tmp_path, monkeypatch, seed):
    monkeypatch.chdir(tmp_path)
    overrides = [one.replace("own:", f"{file.with_name('own.py')}:") for one in draw_settings(file, seed)]
    alone = run(shell, file, [*overrides, IN_WORKERS(1)], tmp_path / "alone")
    together = run(shell, file, [*overrides, IN_WORKERS((7, 3)[seed % 2])], tmp_path / "together")
    np.testing.assert_equal(parameters(together), parameters(alone))
    for found, expected in zip(results(together)[:3], results(alone)[:3], strict=True):
        assert found == expected, overrides
    assert results(together)[3].expected == results(alone)[3]


@pytest.mark.parametrize(
    ("overrides", "sleeps"),
    [
        ([IN_WORKERS(2)], True),
        ([IN_WORKERS(2), "training.evaluate=mean", "aggregation.final_average=true"], True),
        ([IN_WORKERS(1)], False),
        ([IN_WORKERS(2), "aggregation.participation=1"], False),
        ([IN_WORKERS(2), "budget.joules=5"], False),
        ([IN_WORKERS(2), "aggregation.clusters=2"], False),
        ([IN_WORKERS(2), "radio.kind=analog"], False),
        ([IN_WORKERS(2), "runtime.round_deadline_wall_s=9"], False),
    ],
)
def test_who_sleeps(file, overrides, sleeps):
    assert lets_clients_sleep(load(file, [*SAMPLED, *overrides])) == sleeps


@pytest.mark.processes
@pytest.mark.parametrize(
    ("size", "how"), [(7, "group"), (3, "coordinator"), (3, "group"), (7, "kill"), (3, "kill")]
)
def test_stopped_run_has_all_rounds_and_resumes(hold, hearsay, shell, file, tmp_path, size, how):
    """No checkpoint and no timeout wakes the clients between round 8 and the stop."""
    overrides = [*SAMPLED, "rounds=24", "runtime.checkpoint_every=8", "runtime.restarts=0"]
    hold.after(14)
    stopped = hearsay(file, *overrides, IN_WORKERS(size))
    stopped.wait_until(lambda: any(one["round"] >= 13 for one in stopped.events("report")))
    if how == "coordinator":
        stopped.process.send_signal(signal.SIGINT)
    else:
        os.killpg(stopped.process.pid, signal.SIGINT if how == "group" else signal.SIGKILL)
    stopped.finish()
    hold.release()
    before = results(stopped.out)[1] if how != "kill" else {}
    if how != "kill":
        [ended] = stopped.events("ended")
        assert ended["how"] == "stopped"
        assert min(ended["rounds"]) >= max(ended["rounds"]) - 1 >= 13
    code, _, stderr = hearsay(file, *overrides, IN_WORKERS(10 - size), options=("--resume",)).finish()
    assert code == 0, stderr
    whole = run(shell, file, [*overrides, IN_WORKERS(1)], tmp_path / "whole")
    np.testing.assert_equal(parameters(stopped.out), parameters(whole))
    assert before.items() <= results(whole)[1].items()
