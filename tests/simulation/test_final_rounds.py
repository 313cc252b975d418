"""Final rounds on all rows: what they learn, what precedes them, and how they survive faults."""

import shutil

import numpy as np
import pandas as pd
import pytest
from safetensors.numpy import load_file
from sklearn.metrics import r2_score

import hearsay
from node.control.control import Terminated
from node.validation.best_round import BestRound
from node.validation.final_rounds import AllRows
from protocol.errors import BadInput
from protocol.experiment.files.resolve import parse
from tests.simulation.hospitals import Hospitals
from tests.simulation.invariants import no_process_crashes
from tests.simulation.kernel import running
from tests.simulation.plan import ALL, Fault, Plan, merged
from tests.simulation.runner import FLEETS

LOG = {
    "rounds": 6,
    "data": {"label": "power", "ignore": [], "time": "hour", "test_by": "time", "test_fraction": 0.1},
    "task": {"kind": "regression"},
    "model": {"kind": "mlp", "hidden": [], "scale_labels": True},
    "training": {"learning_rate": 0.1, "local_steps": 10},
    "aggregation": {"final_average": True},
    "validation": {"fraction": 0.15, "verdict": True},
}


def building(site, gain=0.5):
    """Hourly readings; the heating runs only from hour 350 on, which is after the last training row."""
    draw = np.random.default_rng(site)
    hours = np.arange(500)
    rows = pd.DataFrame({"hour": pd.date_range("2024-07-20", periods=len(hours), freq="h")})
    rows["persons"] = draw.integers(0, 40, len(hours))
    rows["valve"] = (draw.uniform(0, 100, len(hours)) * (hours >= 350)).round()
    return rows.assign(power=20 + gain * rows.persons + 0.3 * rows.valve + draw.normal(0, 1, len(hours)))


def train(root, final_rounds, gains=(0.5, 0.5)):
    root.mkdir()
    hospitals = Hospitals(root)
    for site, gain in enumerate(gains):
        hospitals.write(site, building(site, gain)[:440].to_dict("records"))
    settings = merged(LOG, {"validation": {"final_rounds": final_rounds}})
    fleet = hospitals.run(**settings)
    assert fleet.exit_codes == [0, 0]
    return hospitals, fleet


def score_on_later_rows(hospitals, site, gain=0.5, **options):
    later = building(site, gain)[440:]
    return r2_score(later.power, hearsay.load(hospitals.folders[site]).predict(later, site, **options))


def test_the_model_learns_the_latest_rows_after_its_scores(tmp_path):
    plain, scored = train(tmp_path / "plain", 0)
    final, fleet = train(tmp_path / "final", 8)
    assert (
        score_on_later_rows(plain, 0, common=True) < 0.5 < 0.95 < score_on_later_rows(final, 0, common=True)
    )
    np.testing.assert_equal(*(load_file(final.folders[k] / f"device-{k}.safetensors") for k in range(2)))
    before, after = (hearsay.load(one.folder).summary for one in (scored, fleet))
    assert (after.metrics_mean, after.verdicts) == (before.metrics_mean, before.verdicts)
    assert (before.final_rounds, after.final_rounds, after.rounds) == (0, 8, 6)
    assert "rounds on all rows, after these scores" in after._repr_html_()
    assert "8 final rounds on all rows; the scores precede them" in fleet.output(1)


LACKS = "lacks some or all of its final rounds on the held-out rows"


@pytest.mark.parametrize("fault", ["none", "stop", "divergence"])
def test_predict_and_export_say_if_the_model_lacks_them(tmp_path, monkeypatch, capsys, recwarn, fault):
    real = AllRows.train

    def train_with_fault(steps, round_):
        real(steps, round_)
        if round_ == 1 and fault == "stop":
            raise Terminated("terminated")
        if round_ == 1 and fault == "divergence":
            steps._trainer._model.x.fill_(np.nan)

    monkeypatch.setattr(AllRows, "train", train_with_fault)
    monkeypatch.setattr("node.workloads.export._save_graphs", lambda *_: False)  # tracing takes seconds
    with FLEETS["local"].launch(Plan("local", settings=SMALL)) as fleet:
        fleet.finish()
        shutil.copytree(fleet.folder, tmp_path / "run")
    run = hearsay.load(tmp_path / "run")
    run.predict(np.zeros((2, 40), np.float32))
    assert sum(LACKS in str(one.message) for one in recwarn) == (fault != "none")
    capsys.readouterr()
    run.save_model(tmp_path / "model")
    assert capsys.readouterr().err.count(LACKS) == (fault != "none")


def test_a_personal_model_learns_them_too(tmp_path):
    hospitals, fleet = train(tmp_path / "sites", 8, gains=(0.5, -0.5))
    assert "preferred model: common" not in fleet.output(1)
    assert (
        score_on_later_rows(hospitals, 1, -0.5) > 0.95 > score_on_later_rows(hospitals, 1, -0.5, common=True)
    )


SMALL = {
    "rounds": 4,
    "validation": {"fraction": 0.2, "final_rounds": 3},
    "aggregation": {"final_average": True},
}
STOPS_EARLY = {"rounds": 20, "validation": {"patience_rounds": 2}}
SECURE = {"aggregation": {"secure": True}, "runtime": {"site_files": "local"}}


def finish(monkeypatch, mode, settings, fault=None):
    """Return the final models, the final rounds as trained, and all output. A fault hits the second."""
    trained = []
    real = AllRows.train

    def train(steps, round_):
        if fault and round_ == 1 and 1 not in trained:
            fleet.later(0.0, fleet._apply, fault)
        trained.append(round_)
        running.thread.compute(0.1)
        real(steps, round_)

    with monkeypatch.context() as patch:
        patch.setattr(AllRows, "train", train)
        if "patience_rounds" in settings.get("validation", {}):
            patch.setattr(BestRound, "validate", stall)
        with FLEETS[mode].launch(Plan(mode, settings=merged(SMALL, settings))) as fleet:
            fleet.finish()
            no_process_crashes(fleet)
            files = [
                (fleet.site_folder(device) or fleet.folder) / f"device-{device}.safetensors"
                for device in fleet.devices
            ]
            return [load_file(file) for file in files if file.exists()], trained, fleet.world.transcript


def stall(best, rounds_done):
    best._loss = 1.0
    return rounds_done - 1.5


@pytest.mark.parametrize(
    ("mode", "settings", "num_learners"),
    [
        ("local", {"aggregation": {"final_average": False}}, 3),
        ("local", {"aggregation": {"kind": "tree"}} | STOPS_EARLY, 3),
        ("local", {"aggregation": {"kind": "server"}}, 3),
        ("local", {"aggregation": {"kind": "server", "server_trains": False}}, 2),
        ("sites", SECURE, 3),
        ("standalone", STOPS_EARLY, 3),
    ],
    ids=str,
)
def test_all_devices_end_with_one_model(mode, settings, num_learners, monkeypatch):
    models, trained, output = finish(monkeypatch, mode, settings)
    np.testing.assert_equal(models[1:], [models[0]] * 2)
    assert sorted(trained) == sorted([0, 1, 2] * num_learners)
    assert "final rounds, since" not in output


@pytest.mark.parametrize(
    ("mode", "settings", "kind"),
    [
        ("local", STOPS_EARLY, "terminate"),
        ("sites", SECURE, "kill"),
        ("standalone", {}, "kill"),
        ("standalone", {}, "terminate"),
    ],
    ids=str,
)
def test_an_interrupted_run_repeats_them(mode, settings, kind, monkeypatch):
    expected, _, _ = finish(monkeypatch, mode, settings)
    models, trained, _ = finish(monkeypatch, mode, settings, Fault(kind, ALL, 0, lasts_s=1))
    np.testing.assert_equal(models, expected)
    assert trained.count(0) == 6


@pytest.mark.parametrize("mode", ["sites", "standalone"])
def test_a_restarted_site_ends_with_the_model_of_the_others(mode, monkeypatch):
    models, _, _ = finish(monkeypatch, mode, {}, Fault("kill", 1, 0, lasts_s=0.2))
    np.testing.assert_equal(models[1:], [models[0]] * 2)


def test_a_terminated_site_does_not_count_as_finished(monkeypatch):
    _, _, output = finish(monkeypatch, "sites", {}, Fault("terminate", 1, 0))
    assert "Died(kind='died', device=1" in output


def test_privacy_refuses_them():
    settings = {"validation": {"fraction": 0.2, "final_rounds": 3}, "privacy": {"noise_multiplier": 1.0}}
    with pytest.raises(BadInput, match="privacy"):
        parse(settings, source="test")
