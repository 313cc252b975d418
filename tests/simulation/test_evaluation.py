"""`rounds = 0` scores a finished model at the sites, and leaves their folders alone."""

import io
from contextlib import nullcontext

import numpy as np
import pytest
from rich.console import Console
from sklearn import metrics

import hearsay
from coordinator.results.summary.site_scores import site_table
from node.learning.data import datasets
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.experiment.standalone import require_standalone
from tests.simulation.coordinated import Sites
from tests.simulation.invariants import no_process_crashes
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.support import ROOT
from tests.support.sites import write_sites, write_table

pytestmark = pytest.mark.long


def run_sites(file, name, *settings, faults=()):
    """Run an experiment whose folders are beside its file, and so outlast the simulation."""

    class FromFile(Plan):
        def experiment(self):
            return load(file, ["runtime.site_files=local", "radio.kind=ideal", f"name={name}", *settings])

    class Lasting(Sites):
        def __init__(self, plan):
            super().__init__(plan)
            for traced in self.truth.substitutes:
                del self.substitutes[traced]
            self.substitutes[datasets._opening] = nullcontext()  # simulated processes share no lock
            self.substitutes[load] = lambda path, *a, **k: (
                self.loaded if path == self.file else load(path, *a, **k)
            )

        def prepare(self):
            super().prepare()
            self.folder = file.parent / name

        def _show(self, event):
            if event.kind == "started":
                self._on_round(0)

        def site_folder(self, device):
            return file.parent / f"model-{device}"

    with Lasting.run(FromFile("sites", faults)) as fleet:
        no_process_crashes(fleet)
        assert faults or {process.exit_code for process in fleet.processes.values()} == {0}
        return fleet.summary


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
