"""Whole runs with attackers: results count the honest devices, and attackers resume bit for bit."""

import json
from io import StringIO

import numpy as np
import pytest
from rich.console import Console

import hearsay as api
from coordinator.results.figures.report import headline
from coordinator.results.figures.series import over_devices
from coordinator.results.log.event_log import read_events
from coordinator.results.sink import metrics_by_round
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_table
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.terminal.live_view import LiveView
from tests.support.runs import events, parameters

pytestmark = pytest.mark.processes

ATTACKED = (
    "devices=5",
    "graph.kind=complete",
    "aggregation.rule=clipping",
    'attack=[{kind="alie",devices=[0]},{kind="label_flip",devices=[3]}]',
)
HONEST = [1, 2, 4]


@pytest.fixture
def run(whole_run):
    return api.load(whole_run(*ATTACKED).out)


def text_of(renderable):
    console = Console(file=StringIO(), width=200)
    console.print(renderable)
    return console.file.getvalue()


def test_results_count_honest_devices(run):
    rounds, summary = run.rounds, run.summary
    honest = rounds[rounds["device"].isin(HONEST)].groupby("round")
    accuracy, loss = honest["accuracy"].mean(), honest["loss"].mean()
    assert accuracy.iloc[-1] != pytest.approx(rounds.groupby("round")["accuracy"].mean().iloc[-1])
    assert (summary.score_mean, summary.loss_mean) == pytest.approx((accuracy.iloc[-1], loss.iloc[-1]))
    assert summary.score_worst == honest["accuracy"].min().iloc[-1]
    sunk = list(metrics_by_round(read_events(run.folder)))
    np.testing.assert_allclose([(one["accuracy"], one["loss"]) for one in sunk], np.c_[accuracy, loss])
    np.testing.assert_allclose(over_devices(run.history, "loss").mean, loss)
    np.testing.assert_allclose(
        read_curves([run.folder], x="round", y="loss", band="device").curves[0].mean, loss
    )
    assert len(summary.joules_per_device) == 5

    def vector(device):
        return np.concatenate([p.detach().reshape(-1) for p in run.model(device).parameters()])

    x = np.array([vector(device) for device in HONEST])
    np.testing.assert_allclose(vector("mean"), x.mean(0), atol=1e-6)
    distance = np.sqrt(x.var(0).sum())
    assert summary.consensus_distance == pytest.approx(distance, rel=1e-4)
    assert events(run.folder, "consensus")[-1]["devices"] == 3
    assert sunk[-1]["consensus_distance"] == pytest.approx(distance, rel=1e-4)

    console = Console(file=StringIO(), width=200, force_terminal=True, color_system=None)
    with LiveView(console, run.experiment, "run") as view:
        for event in read_events(run.folder):
            view.show(event)
    shown = console.file.getvalue()
    assert f"accuracy {summary.score_mean:.3f}" in shown
    assert "Byzantine devices [0]: alie" in shown
    assert "Byzantine: label_flip" in shown


def test_results_name_attackers(run, capsys):
    assert run.summary.attackers == {0: "alie", 3: "label_flip"}
    assert run.devices["attack_kind"].tolist() == ["alie", "", "", "label_flip", ""]
    assert "Byzantine devices, not scored" in text_of(summary_table(run.summary))
    assert "scores without 2 attackers" in headline(run.history)
    assert any("does not protect devices 1, 2, 4" in warning for warning in run.summary.warnings)
    run.model()
    assert "is an attacker" not in capsys.readouterr().err
    run.model(0)
    assert "device 0 is an attacker" in capsys.readouterr().err


def test_only_honest_devices_make_a_run_invalid(run):
    run.history.devices[0].diverged = 2
    summary = summarise(run.history, run.experiment, [], run.folder)
    assert (summary.valid, summary.devices_diverged) == (True, {0: 2})
    run.history.devices[1].diverged = 3
    reason = summarise(run.history, run.experiment, [], run.folder).invalid_reason
    assert reason.startswith("training diverged on 1 of 5 devices, first on device 1 in round 4")


@pytest.mark.long
def test_attackers_resume_bit_for_bit(whole_run, shell):
    attacked = (*ATTACKED[:-1], 'attack=[{kind="alie",devices=[0]},{kind="noise",devices=[3]}]')
    whole, half = whole_run(*attacked), whole_run(*attacked, "rounds=3")
    code, _, stderr = shell("resume", half.out, "--rounds", 6, "--no-figure")
    assert code == 0, stderr
    assert events(half.out, "resumed")[0]["round"] == 3
    np.testing.assert_equal(parameters(half.out), parameters(whole.out))


@pytest.mark.long
def test_sweep_names_attackers(shell, small, tmp_path):
    small.write_text(f"{small.read_text()}[[attack]]\nkind = 'ipm'\ndevices = [2]\n")
    code, stdout, stderr = shell("sweep", small, "attack.kind=ipm,alie", "--out", tmp_path / "sweep")
    assert code == 0, stderr
    assert "scores exclude the Byzantine devices [2]" in stdout
    first, second = json.loads((tmp_path / "sweep/sweep.json").read_text())["points"]
    assert first["numbers"]["loss_mean"] != second["numbers"]["loss_mean"]
