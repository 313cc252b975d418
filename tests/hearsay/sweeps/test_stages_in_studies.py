"""Each point of a study runs all stages: it has the scores of the last one, and the costs of all."""

import numpy as np
import pytest

import hearsay
from hearsay.sweeps.analysis.curves import read_curves

FILE = """
devices = 2
rounds = 2
data = { kind = "synthetic", num_samples = 200 }
model = { kind = "mlp", hidden = [4] }
transport.kind = "memory"
[variants.Plain]
method = "fedavg"
[variants.Tuned]
method = "fedavg"
stage = [{ name = "together" }, { name = "alone", aggregation.kind = "none", training.local_steps = 3 }]
"""


@pytest.fixture
def file(tmp_path):
    (tmp_path / "e.toml").write_text(FILE)
    return tmp_path / "e.toml"


def sweep(file, settings=None, **options):
    swept = {"variant": "all", "radio.tx_power_dbm": [20]}
    return hearsay.sweep(file, swept, settings, out=file.with_name("study"), progress=False, **options)


@pytest.mark.long
def test_a_point_equals_a_run_of_its_stages_and_is_kept_until_one_of_them_changes(file):
    study = sweep(file, target=0.01)
    plain, tuned = study.record.points
    single = hearsay.run(
        file, {"variant": "Tuned", "radio.tx_power_dbm": 20}, out=file.with_name("run"), progress=False
    )
    together, alone = (stage.summary for stage in single.stages.values())
    assert (tuned.numbers.score_mean, tuned.numbers.loss_mean) == (alone.score_mean, alone.loss_mean)
    assert plain.numbers.joules == together.joules
    assert tuned.numbers.joules == together.joules + alone.joules
    assert tuned.numbers.tx_bytes == plain.numbers.tx_bytes > 0
    assert tuned.numbers.joules_to_target == plain.numbers.joules_to_target
    curves = read_curves([study.folder], x="joules", y="", band="seed").curves
    assert [curve.x[-1] for curve in curves] == pytest.approx([plain.numbers.joules, tuned.numbers.joules])
    assert np.array_equal(curves[1].mean[:1], curves[0].mean[:1])

    assert read_curves([single.folder], x="joules", y="", band="seed").curves[0].x == pytest.approx(
        curves[1].x
    )

    def identities(done):
        return [run.summary.run_id for run in (done.runs[0], done.runs[1].stages["together"], done.runs[1])]

    before = identities(study)
    assert identities(sweep(file)) == before
    file.write_text(FILE.replace('"together"', '"together", training.batch_size = 8'))
    assert [new == old for new, old in zip(identities(sweep(file)), before, strict=True)] == [
        True,
        False,
        False,
    ]


@pytest.mark.long
def test_tuning_scores_the_last_stage(file):
    tune = {"training.learning_rate": [0.2]}
    done = hearsay.compare(file, ["Tuned"], seeds=[1], out=file.with_name("c"), tune=tune, progress=False)
    last = [hearsay.load(run) for run in sorted(file.parent.glob("c/tuning/Tuned*"))]
    assert done.tuning["Tuned"].scores == [[run.summary.score_mean for run in last]]
    [reported] = done.runs["Tuned"]
    first = reported.stages["together"]
    assert (first.experiment.training.learning_rate, first.experiment.data.holdout) == (0.2, 0)
    assert done.table["joules"].item() == first.summary.joules + reported.summary.joules


def test_a_failed_stage_fails_its_point(file):
    file.write_text(FILE.replace('"together"', '"together", model.local = ["nothing"]'))
    with pytest.warns(UserWarning, match="failed"):
        done = hearsay.sweep(file, {"variant": ["Tuned"]}, out=file.with_name("study"), progress=False)
    assert done.record.points[0].reason.startswith("stage together: ")


@pytest.mark.long
def test_runs_that_differ_only_in_an_earlier_stage_share_no_curve(file):
    folders = [file.with_name(str(seed)) for seed in (1, 2, 3)]
    for seed, folder in enumerate(folders, start=1):
        file.write_text(FILE.replace('"together"', f'"together", training.learning_rate = 0.{2 + seed // 3}'))
        hearsay.sweep(file, {"seed": [seed]}, {"variant": "Tuned"}, out=folder, progress=False)
    assert [curve.num_runs for curve in read_curves(folders, x="round", y="", band="seed").curves] == [2, 1]
