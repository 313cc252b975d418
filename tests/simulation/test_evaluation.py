"""`rounds = 0` scores a finished model at the sites, and leaves their folders alone."""

import io

import numpy as np
import pytest
from rich.console import Console
from safetensors.numpy import load_file
from sklearn import metrics

import hearsay
from coordinator.results.summary.site_scores import site_table
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.experiment.standalone import require_standalone
from protocol.stored.site_models import model_in_use
from tests.simulation.consecutive import run_sites
from tests.simulation.plan import COORDINATOR, Fault
from tests.support import ROOT
from tests.support.sites import EXPERIMENT, write_sites, write_table

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    file = write_sites(tmp_path_factory.mktemp("evaluation"))
    run_sites(file, "first", "rounds=2")
    return file


def evaluate(file, name, *settings, faults=()):
    return run_sites(
        file, name, "rounds=0", f"model.start_from={file.parent / 'first'}", *settings, faults=faults
    )


@pytest.mark.filterwarnings("ignore:.*missing cells")
def test_scores_equal_those_of_scikit_learn(file):
    """The sites' new files have two of three classes, so a new schema would differ."""
    lab = file.parent
    labels = [write_table(lab / f"test-{device}.csv", 40 + device, 10 + device) for device in range(3)]
    for device in range(3):
        write_table(lab / f"new-{device}.csv", 30, 20 + device, num_classes=2)
    before = {path: path.read_bytes() for path in lab.glob("model-*/**/*.safetensors")}
    summary = evaluate(
        file, "new", f"data.file={lab}/new-{{device}}.csv", f"data.test_file={lab}/test-{{device}}.csv"
    )
    assert before == {path: path.read_bytes() for path in lab.glob("model-*/**/*.safetensors")}
    assert (summary.valid, summary.rounds, summary.warnings) == (True, 0, ())
    assert summary.num_test_per_device == (40, 41, 42)
    each = [hearsay.load(lab / f"model-{d}").predict_proba(lab / f"test-{d}.csv", d) for d in range(3)]
    for found, true, probabilities in zip(
        (*summary.metrics_per_device, summary.metrics_mean),
        (*labels, np.concatenate(labels)),
        (*map(np.array, each), np.concatenate(each)),
        strict=True,
    ):
        predicted = each[0].columns[probabilities.argmax(1)]
        expected = {
            "accuracy": metrics.accuracy_score(true, predicted),
            "balanced_accuracy": metrics.balanced_accuracy_score(true, predicted),
            "macro_f1": metrics.f1_score(true, predicted, average="macro"),
            "test_loss": metrics.log_loss(true, probabilities),
        }
        assert found == pytest.approx(expected, rel=1e-5)  # float32
    Console(file=(text := io.StringIO())).print(site_table(summary))
    assert f"2│42│{summary.metrics_per_device[2]['accuracy']:.4f}" in text.getvalue().replace(" ", "")


@pytest.fixture(scope="module")
def regression(tmp_path_factory):
    """Finish a run of two sites that differ in size and noise."""
    lab, rng = tmp_path_factory.mktemp("regression"), np.random.default_rng(0)
    for device, (size, noise) in enumerate([(60, 1), (25, 30)]):
        for name in ("site", "test"):
            x = rng.normal(size=size)
            rows = np.c_[x, 100 + 20 * x + rng.normal(0, noise, size)]
            np.savetxt(lab / f"{name}-{device}.csv", rows, delimiter=",", header="x,crop", comments="")
    text = EXPERIMENT.replace("devices = 3", "devices = 2")
    (file := lab / "sites.toml").write_text(text + 'task.kind = "regression"\nmodel.hidden = []')
    run_sites(file, "first")
    return file


def test_regression_errors_equal_those_of_scikit_learn(regression):
    lab = regression.parent
    summary = evaluate(regression, "new", f"data.test_file={lab}/test-{{device}}.csv")
    labels = [np.loadtxt(lab / f"test-{d}.csv", delimiter=",", skiprows=1)[:, 1] for d in range(2)]
    each = [hearsay.load(lab / f"model-{d}").predict(lab / f"test-{d}.csv", d) for d in range(2)]
    for found, true, predicted in zip(
        (*summary.metrics_per_device, summary.metrics_mean),
        (*labels, np.concatenate(labels)),
        (*each, np.concatenate(each)),
        strict=True,
    ):
        expected = {
            "rmse": metrics.root_mean_squared_error(true, predicted),
            "mae": metrics.mean_absolute_error(true, predicted),
        }
        assert {name: found[name] for name in expected} == pytest.approx(expected, rel=1e-5)  # float32
    for found, true, predicted in zip(summary.metrics_per_device, labels, each, strict=True):
        assert found["r2"] == pytest.approx(metrics.r2_score(true, predicted), abs=1e-5)
    assert summary.score_mean == summary.metrics_mean["rmse"]


def test_a_diverged_model_replaces_no_finished_one(regression):
    folder = regression.parent / "model-0"
    before = model_in_use(folder)
    assert run_sites(regression, "diverged", "training.learning_rate=100").devices_diverged
    assert not all(np.isfinite(one).all() for one in load_file(folder / "device-0.safetensors").values())
    assert model_in_use(folder) == before


def test_late_sites_are_scored_and_a_reserved_place_is_named(file):
    late = Fault("late", 1, 0, delay_s=1), Fault("late", 3, 1)
    settings = "devices=4", "runtime.start_devices=1", "runtime.liveness_wall_s=3"
    summary = evaluate(file, "late", *settings, faults=late)
    assert [bool(one) for one in summary.metrics_per_device] == [True, True, True, False]
    assert summary.metrics_mean == pytest.approx(hearsay.load(file.parent / "first").summary.metrics_mean)
    assert (summary.valid, summary.how) == (True, "finished")
    assert [line.partition(":")[0] for line in summary.warnings] == ["no scores of device 3"]


def test_the_same_split_repeats_the_last_scores_without_a_warning(file):
    summary = evaluate(file, "same")
    assert summary.metrics_mean == hearsay.load(file.parent / "first").summary.metrics_mean
    assert not summary.warnings


@pytest.mark.parametrize(
    ("name", "setting", "reason"),
    [("seed", "seed=2", "seed or split"), ("copy", "data.test_file={}/site-0.csv", "repeats rows")],
)
def test_a_warning_names_training_rows_in_the_test_set(file, name, setting, reason):
    assert reason in str(evaluate(file, name, setting.format(file.parent)).warnings)


def test_a_lost_site_is_named_and_a_lost_coordinator_costs_no_score(file):
    summary = evaluate(file, "site", faults=(Fault("kill", 1, 0),))
    assert [bool(one) for one in summary.metrics_per_device] == [True, False, True]
    assert "no scores of device 1" in str(summary.warnings)
    summary = evaluate(file, "coordinator", faults=(Fault("kill", COORDINATOR, 0, lasts_s=1),))
    assert summary.metrics_mean == hearsay.load(file.parent / "first").summary.metrics_mean


def test_an_evaluation_needs_a_model_and_a_coordinator(file):
    with pytest.raises(BadInput, match=r"name its run in model\.start_from"):
        load(file, ["rounds=0"])
    with pytest.raises(BadInput, match="a coordinator is needed"):
        require_standalone(load(file, ["rounds=0", "model.start_from=first"]))


def test_an_evaluation_ignores_a_radio_profile():
    assert load(ROOT / "experiments/real-radios.toml", ["rounds=0", "model.start_from=first"]).is_evaluation
