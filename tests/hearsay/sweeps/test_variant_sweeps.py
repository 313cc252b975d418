"""Sweeps over named variants, settings that only some points use, and tuning on the validation loss."""

import shutil
import warnings
from dataclasses import replace
from statistics import fmean
from types import SimpleNamespace

import numpy as np
import pytest

import hearsay
from hearsay.sweeps.analysis.bands import Trace
from hearsay.sweeps.analysis.curves import Seed
from hearsay.sweeps.analysis.pairs import TableCell, paired_differences
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.folder import SweepFolder
from hearsay.sweeps.points.tuned_grid import lay_out_sweep
from hearsay.sweeps.recorder import Recorder
from hearsay.sweeps.tuning import tuning_of
from protocol.errors import RunError
from tests.protocol.experiment.test_named_variants import OURS
from tests.support.fake_runs import summary
from tests.support.runs import SMALL, parameters
from tests.support.studies import assert_same_sweep, record, run_ids

RATE = "training.learning_rate"
PULL = "aggregation.pull"
VARIANTS = """
[validation]
fraction = 0.2

[variants."D-PSGD, plain"]
method = "dpsgd"

[variants.Ours]
method = "dpsgd"
aggregation.method = "ours:Ours"
tune.aggregation.pull = [0.1, 1]
"""
PLAIN = "D-PSGD, plain"
SWEEP = ("variant=all", "seed=1", "--tune", f"{RATE}=0.3", "--tune-on", "validation")


def write(folder, variants=VARIANTS):
    (folder / "ours.py").write_text(OURS)
    file = folder / "study.toml"
    file.write_text(SMALL.replace("rounds = 6", "rounds = 3") + variants)
    return file


def lay_out(file, axes, tuned="", overrides=(), **options):
    return lay_out_sweep(file, overrides, parse_axes(axes.split()), parse_axes(tuned.split()), **options)


def tried(grid):
    """Return the candidates of each variant."""
    found = {}
    for run in grid.tuning.points[::3]:
        values = {key: run.settings[key] for key in grid.tuned_keys if key in run.settings}
        found.setdefault(run.settings["variant"], []).append(values)
    return found


def test_variant_is_an_axis_like_any_other(tmp_path):
    file = write(tmp_path)
    grid = lay_out(file, "rounds=2,4 variant=all")
    assert [tuple(point.settings.values()) for point in grid.points] == [
        (2, PLAIN),
        (2, "Ours"),
        (4, PLAIN),
        (4, "Ours"),
    ]
    for point in grid.points:
        assert point.experiment == hearsay.load_experiment(file, point.settings)
    assert [point.name for point in lay_out(file, "variant=Ours").points] == ["variant=Ours"]


def test_variant_adds_candidates(tmp_path):
    grid = lay_out(write(tmp_path, f"{VARIANTS}tune.{RATE} = [1.0, 2]"), "variant=all", f"{RATE}=0.5,1")
    assert tried(grid) == {
        PLAIN: [{RATE: 0.5}, {RATE: 1}],
        "Ours": [{RATE: rate, PULL: pull} for rate in (0.5, 1, 2) for pull in (0.1, 1)],
    }
    assert [point.num_candidates for point in grid.points] == [2, 6]


def test_option_of_one_variant_is_tuned_only_there(tmp_path):
    file = write(tmp_path, VARIANTS.replace("tune.", "# "))
    grid = lay_out(file, "variant=all", f"{PULL}=0.1,0.5,1")
    assert tried(grid) == {PLAIN: [{}], "Ours": [{PULL: 0.1}, {PULL: 0.5}, {PULL: 1}]}
    assert [point.num_candidates for point in grid.points] == [1, 3]


def test_decorated_constructor_may_take_any_option(tmp_path):
    file = write(tmp_path)
    (tmp_path / "ours.py").write_text(OURS.replace("    def __init__", "    @with_gain\n    def __init__"))
    [point] = lay_out(file, "variant=Ours aggregation.gain=2").points
    assert not point.omitted


def test_record_keeps_the_choices_while_tuning_runs_again(tmp_path):
    """Figures of the stored runs need them, to tell tuned settings from conditions."""
    grid = lay_out(write(tmp_path), "variant=all", f"{RATE}=0.5")
    chosen = replace(grid, points=tuple(replace(point, tuned={RATE: 0.5}) for point in grid.points))
    for one in (chosen, grid):
        Recorder(one, SweepFolder.shared(tmp_path / "out", one))
    assert [point["tuned"] for point in record(tmp_path / "out")["points"]] == [{RATE: 0.5}] * 2


def test_variant_with_its_own_tuned_setting_may_be_left_out_again(tmp_path):
    file = write(tmp_path, VARIANTS.replace(PLAIN, "Plain"))
    out = tmp_path / "out"
    larger = lay_out(file, "variant=all", f"{RATE}=0.5")
    Recorder(larger, SweepFolder.shared(out, larger))
    Recorder(larger.tuning, SweepFolder.shared(out / "tuning", larger.tuning))
    smaller = lay_out(file, "variant=Plain", f"{RATE}=0.5")
    Recorder(smaller, SweepFolder.shared(out, smaller))
    assert record(out)["tuning"]["keys"] == [RATE]


def test_one_variant_may_follow_another_in_a_folder(tmp_path):
    file = write(tmp_path, "[variants.A]\nrounds = 2\ndevices = 3\n[variants.B]\ndevices = 5")
    for axes in ("variant=all", "variant=A", "variant=B"):
        grid = lay_out(file, axes)
        Recorder(grid, SweepFolder.shared(tmp_path / "out", grid))
    assert [point["settings"] for point in record(tmp_path / "out")["points"]] == [{"variant": "B"}]


@pytest.mark.processes
def test_table_names_an_inherited_codec_and_the_model_of_a_target(tmp_path):
    (tmp_path / "ours.py").write_text(OURS)
    file = tmp_path / "study.toml"
    file.write_text(
        'devices = 2\nrounds = 2\nmethod = "two_bits"\ndata.kind = "digits"\nmodel.kind = "mlp"\n'
        'training.evaluate = "mean"\n[variants.Ours]\naggregation.method = "ours:Ours"\n'
        '[variants.Plain]\nmethod = "dpsgd"\n'
    )
    with warnings.catch_warnings(action="ignore"):  # that the runs differ
        sweep = hearsay.sweep(file, {"variant": ["Ours", "Plain"]}, out=tmp_path / "out", progress=False)
    notes = hearsay.table(sweep, y="score_mean", target=0.01).attrs["notes"]
    assert "the target applies to the averaged model" in notes
    assert "codec.kind is rotated (Ours), float32 (Plain)" in notes


def test_differences_of_a_variant_with_fewer_values_on_the_axis():
    def cell(variant, snr_db, last_db, score):
        run = SimpleNamespace(value=lambda key: 1)
        seeds = [Seed(run, Trace(np.zeros(1), np.full((3, 1), score)), [])]
        return TableCell(variant, {"snr": snr_db}, {"variant": variant, "snr": last_db}, seeds)

    cells = [cell("Base", 6, 12, 0.25), cell("Base", 12, 12, 0.5), cell("Ours", 6, 6, 0.75)]
    assert [list(one.differences) for one in paired_differences(cells, "Base")] == [[], [], [0.5]]


def test_candidates_without_tuning_get_a_note(tmp_path, capsys):
    lay_out(write(tmp_path), "variant=all")
    assert "the candidates of the variant Ours are only tried with --tune" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("axes", "tuned", "overrides", "message"),
    [
        ("variant=all", "", ["method=fedavg"], "method: the variant D-PSGD, plain sets it"),
        ("variant=all method=dpsgd,fedavg", "", [], "method: the variant D-PSGD, plain sets it"),
        ("variant=all", "aggregation.method=ours:Ours", [], "aggregation.method: the variant Ours sets it"),
        ("seed=1", "", ["variant=Ours", "aggregation={step=1}"], "aggregation: the variant Ours sets it"),
        (f"variant=all {PULL}=1,2", f"{RATE}=1", [], f"{PULL}: the variant Ours tunes it"),
        ("seed=1", "variant=all", [], "variant: cannot be tuned"),
        ("variant=all", "", ["variant=Ours"], "this setting is also swept"),
        ("variant=Ours,Ours", "", [], "variant=Ours occurs twice"),
        ("variant=Ours,Theirs", "", [], "variant = Theirs: unknown variant"),
        ("variant=all", "", ["aggregation.participation=0.5"], "aggregation.participation"),
        ("variant=all", "aggregation.pul=1,2", [], "aggregation.pul"),
    ],
)
def test_refusals(tmp_path, axes, tuned, overrides, message):
    with pytest.raises(hearsay.BadInput, match=message):
        lay_out(write(tmp_path), axes, tuned, overrides)


@pytest.mark.parametrize(
    ("axes", "overrides"), [("aggregation.participation=0.5", []), ("", ["aggregation.participation=0.5"])]
)
def test_setting_needs_an_effect_in_one_point(small, axes, overrides):
    gossip, server = lay_out(small, f"method=dpsgd,fedavg {axes}", "", overrides).points
    assert gossip.experiment == hearsay.load_experiment(small, {"method": "dpsgd"})
    assert (list(gossip.omitted), list(server.omitted)) == (["aggregation.participation"], [])
    assert server.experiment.aggregation.participation == 0.5


@pytest.mark.parametrize(
    ("tuned", "overrides", "on", "message"),
    [
        (f"{RATE}=1", ["validation.fraction=0"], "validation", "needs validation rows in every run"),
        ("", [], "validation", "nothing is tuned"),
        (f"{RATE}=1", [], "valid", 'expected "test", "holdout" or "validation"'),
    ],
)
def test_tuning_on_validation_is_refused(tmp_path, tuned, overrides, on, message):
    with pytest.raises(hearsay.BadInput, match=message):
        lay_out(write(tmp_path), "variant=all", tuned, overrides, tune_on=on)


@pytest.mark.parametrize(("on", "best"), [("test", 1), ("validation", 2)])
def test_criterion_decides(on, best):
    results = [(0.9, 0.5, {}), (0.8, 0.4, {}), (0.7, 0.6, {}), (1.0, 0.1, {0: 1})]
    runs = [
        [summary(score_mean=one, metrics_mean={"validation_loss": loss}, devices_diverged=bad)]
        for one, loss, bad in results
    ]
    assert tuning_of([{"a": a} for a in (1, 2, 3, 4)], runs, on).best == {"a": best}


@pytest.fixture(scope="module")
def swept(shell, once):
    def build(folder):
        code, stdout, stderr = shell("sweep", write(folder), *SWEEP, "--out", folder / "sweep", draws=False)
        assert code == 0, stderr
        return stdout

    folder, stdout = once(build)
    return folder / "study.toml", folder / "sweep", stdout


@pytest.mark.processes
def test_tuned_variants(swept, shell, tmp_path):
    file, out, stdout = swept
    assert "tuned by the validation loss on 3 other seeds" in stdout
    assert "candidates" in stdout
    stored = record(out)
    assert stored["tuning"]["on"] == "validation"
    assert [cell["num_candidates"] for cell in stored["cells"]] == [1, 2]
    losses = {}
    for pull in (0.1, 1):
        runs = map(hearsay.Run, (out / "tuning" / "points").glob(f"{PULL}={pull},*"))
        losses[pull] = fmean(run.summary.metrics_mean["validation_loss"] for run in runs)
    best = min(losses, key=losses.get)
    assert [cell["tuned"] for cell in stored["cells"]] == [{RATE: 0.3}, {RATE: 0.3, PULL: best}]
    settings = {"variant": "Ours", RATE: 0.3, PULL: best, "seed": 1}
    alone = hearsay.run(file, settings, out=tmp_path / "run", progress=False)
    np.testing.assert_equal(parameters(out / "points" / "variant=Ours,seed=1"), parameters(alone.folder))
    assert lay_out(file, "variant=all seed=1", f"{RATE}=0.3", out=out).tune_on == "validation"


@pytest.mark.processes
def test_part_and_python_continue_the_sweep(swept, shell, tmp_path):
    file = swept[0]
    out = tmp_path / "sweep"
    shutil.copytree(swept[1] / "tuning", out / "tuning")
    code, _, stderr = shell("sweep", file, *SWEEP, "--part=2/2", "--out", out, draws=False)
    assert code == 0, stderr
    before = run_ids(out)
    assert [name for name in before if name.startswith("points")] == ["points/variant=Ours,seed=1"]
    axes = {"variant": [PLAIN, "Ours"], "seed": [1]}
    with pytest.warns(UserWarning, match="at an end of its range"):
        hearsay.sweep(file, axes, tune={RATE: [0.3]}, out=out, progress=False)  # as its parts were tuned
    assert run_ids(out).items() > before.items()
    assert_same_sweep(out, swept[1])


def test_compare_takes_stages_as_variants(tmp_path, monkeypatch):
    file = write(tmp_path, VARIANTS + '[[stage]]\nname = "a"\n[[stage]]\nname = "b"\nrounds = 5\n')

    def refuse(experiments, *_, **__):
        raise RunError(str([hearsay.load_experiment(*one).rounds for one in experiments.values()]))

    monkeypatch.setattr("hearsay.comparison.run_all", refuse)
    variants = {"a": {"stage": "a"}, "b": {"stage": "b", "variant": "Ours"}}
    with pytest.raises(RunError, match=r"\[3, 5\]"):
        hearsay.compare(file, variants, seeds=[1], out=tmp_path / "runs")


@pytest.mark.processes
def test_compare_reads_the_variants_of_the_file(swept, tmp_path):
    options = {"seeds": [1], "out": tmp_path, "tune": {RATE: [0.3]}, "progress": False}
    with pytest.warns(UserWarning, match="at an end of its range"):
        compared = hearsay.compare(swept[0], "all", tune_on="validation", **options)
    assert {name: len(one.candidates) for name, one in compared.tuning.items()} == {PLAIN: 1, "Ours": 2}
    assert "tuned by the validation loss" in repr(compared)
    with pytest.warns(UserWarning, match="at an end of its range"):
        assert repr(hearsay.compare(swept[0], "all", **options)) == repr(compared)
    expected = parameters(swept[1] / "points" / "variant=Ours,seed=1")
    np.testing.assert_equal(parameters(compared.runs["Ours"][0].folder), expected)
