"""Studies of personal models: one kind of score, the named baselines, and their figures."""

import re
import shutil
from pathlib import Path

import pytest
import torch
from matplotlib import pyplot

import hearsay
from coordinator.results.figures.drawing import label_log_axis
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.curves_figure import draw
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.tuned_grid import lay_out_sweep
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load_stages
from protocol.host.bundled import EXAMPLES
from tests.support.cli import invoke

VARIANTS = ["Local", "FedAvg", "FedAvg-FT", "FedPer", "FedBN", "Ours"]
SMALLER = ["--set=rounds=3", "--set=devices=4", "--set=training.evaluate_every=1"]
STORED = Path(__file__).parents[2] / "releases/stored/format11"
processes = pytest.mark.processes
# In so few rounds, the custom method may choose no neighbour.
pytestmark = pytest.mark.filterwarnings("ignore:devices did not learn together")


@pytest.fixture(scope="module")
def project(once, commands):
    """Run the example without its line that asks for the own mix, so that the study has to choose it."""

    def build(folder):
        shutil.copytree(EXAMPLES / "personal", folder, dirs_exist_ok=True)
        file = folder / "experiment.toml"
        file.write_text(re.sub(r"test_mix = .*\n", "", file.read_text()))
        for out, *axes in (
            ("all", "variant=all"),
            (
                "common",
                "variant=FedAvg,Ours",
                "training.local_steps=1,2",
                "--tune=training.learning_rate=0.1,0.2",
            ),
        ):
            ended = commands.run("sweep", file, *axes, *SMALLER, "--out", out, cwd=folder)
            assert ended.returncode == 0, ended.stderr

    folder, _ = once(build)
    return folder


@pytest.fixture(autouse=True)
def close_figures():
    yield
    pyplot.close("all")


@processes
@pytest.mark.parametrize("variant", VARIANTS)
def test_each_score_equals_that_of_plain_pytorch(project, variant):
    run = hearsay.load(project / f"all/points/variant={variant}")
    clients, correct, rows = run.clients.set_index("device"), 0, []
    for device in range(4):
        x, y = run.test_samples(device)
        with torch.no_grad():
            hits = (run.model(device)(x).argmax(1) == y).sum().item()
        assert clients.loc[device, "accuracy"] == pytest.approx(hits / len(y))
        correct += hits
        rows.append(x)
    assert len(torch.cat(rows).unique(dim=0)) == len(torch.cat(rows)) == round(0.4 * 1797)
    assert run.summary.score_mean == pytest.approx(correct / len(torch.cat(rows)))
    assert run.summary.mean_model_score is None


@processes
def test_fine_tuning_follows_fedavg_whatever_the_rounds(project):
    run, fedavg = (hearsay.load(project / f"all/points/variant={name}") for name in ("FedAvg-FT", "FedAvg"))
    assert run.stages["federated"].summary.score_mean == fedavg.summary.score_mean
    assert (run.experiment.rounds, run.experiment.aggregation.kind) == (5, "none")
    assert run.summary.score_mean > fedavg.summary.score_mean


@processes
def test_no_table_mixes_the_two_kinds_of_score(project):
    both = invoke("table", project / "all", project / "common")
    assert both.exit_code == 2
    assert "data.test_mix" in both.stderr
    assert invoke("table", project / "all", project / "common", "--y", "joules").exit_code == 0
    assert "own mix of classes: 6 of 6" in " ".join(invoke("table", project / "all").stdout.split())


def mixes(file, *axes, overrides=(), out=None):
    grid = lay_out_sweep(file, overrides, parse_axes(axes), out=out)
    return [stage.has_own_test_mix for point in grid.points for stage in point.stages]


@processes
def test_a_study_keeps_its_kind_of_score(project):
    file = project / "experiment.toml"
    assert mixes(file, "variant=FedAvg") == [False]
    assert mixes(file, "variant=FedAvg", out=project / "all") == [True]
    with pytest.raises(BadInput, match=r"data\.test_mix"):
        mixes(file, "variant=FedAvg,FedPer", out=project / "common")
    with pytest.raises(BadInput, match=r"data\.test_mix"):
        hearsay.run_all({"a": {"method": "fedbn"}}, out=project / "common/points", progress=False)


@pytest.mark.parametrize("axis", ["method=fedavg,fedper", "model.local=[],['0']"])
def test_a_study_of_release_0_11_gets_no_personal_variant(tmp_path, axis):
    out = shutil.copytree(STORED / "sweep/interrupted", tmp_path / "study")
    (tmp_path / "x.toml").write_text("")
    with pytest.raises(BadInput, match=r"data\.test_mix"):
        mixes(tmp_path / "x.toml", axis, out=out)


@pytest.mark.parametrize(
    "common",
    [
        "policy.kind = 'random'\naggregation.participation = 0.5",
        "policy.power = 'channel_inversion'",
        "budget.joules = 5",
        "budget.seconds = 5\ntraining.local_steps = 'adaptive'",
        "budget.joules = 1\nbudget.harvest_joules = 0.1",
    ],
)
@pytest.mark.parametrize("is_override", [False, True])
def test_local_runs_beside_a_policy_or_a_budget(tmp_path, common, is_override):
    (tmp_path / "x.toml").write_text("" if is_override else common)
    overrides = common.replace(" ", "").splitlines() if is_override else ()
    assert mixes(tmp_path / "x.toml", "method=dpsgd,local", overrides=overrides) == [True, True]


def test_the_average_of_personal_models_is_not_scored(tmp_path):
    assert invoke("init", tmp_path).exit_code == 0
    file = tmp_path / "experiment.toml"
    recipe = file.read_text().replace("recipe = [", 'recipe = ["training.evaluate=mean", ')
    file.write_text(recipe.replace("[training]", '[training]\nevaluate = "mean"'))  # as release 0.11 wrote it
    axes = parse_axes(["method=two_bits,fedavg,local,fedper,fedbn,fedavg_ft"])
    points = lay_out_sweep(file, (), axes).points
    assert {stage.training.evaluate for point in points for stage in point.stages} == {"split"}


@processes
def test_a_value_has_one_line_style_in_all_variants(project):
    lines = hearsay.plot(project / "common").get_lines()
    styles = [(line.get_color(), line.get_linestyle(), line.get_marker()) for line in lines]
    assert styles[0][0] == styles[1][0] != styles[2][0] == styles[3][0]
    assert styles[0][1:] == styles[2][1:] != styles[1][1:] == styles[3][1:]


@processes
def test_words_on_the_axis_get_points(project):
    axes = hearsay.plot(project / "all", x="variant")
    assert [label.get_text() for label in axes.get_xticklabels()] == VARIANTS
    [line] = axes.get_lines()
    table = hearsay.table(project / "all", x="variant")
    assert line.get_linestyle() == "None"
    assert list(table["variant"]) == VARIANTS
    assert list(line.get_ydata()) == list(table["mean"])


@processes
def test_a_plot_of_tuning_runs_names_their_rows(project):
    assert (
        hearsay.plot(project / "common/tuning", x="training.learning_rate").get_ylabel()
        == "Held-out accuracy"
    )
    assert hearsay.plot(project / "common").get_ylabel() == "Test accuracy"


@processes
@pytest.mark.parametrize(("x", "label"), [("tx_bytes", r"[\d.]+ [kM]?B"), ("joules", r"[\d.]+")])
def test_logarithmic_axes_have_one_notation(project, monkeypatch, x, label):
    figures = []
    monkeypatch.setattr(
        "hearsay.sweeps.analysis.curves_figure.save_whole", lambda one, _: figures.append(one)
    )
    draw(read_curves([project / "common"], x=x, y="", band="seed"), Path("x.png"), width="column", log_x=True)
    [axes] = figures[0].axes
    figures[0].draw_without_rendering()
    low, high = axes.get_xlim()
    ticks = [one for one in axes.get_xticklabels(which="both") if low <= one.get_position()[0] <= high]
    texts = [one.get_text() for one in ticks if one.get_text()]
    assert len(texts) > 1
    assert all(re.fullmatch(label, text) for text in texts), texts


@pytest.mark.parametrize(("low", "high"), [(1e-6, 1e-2), (3e4, 2e6), (0.003, 40), (12, 18)])
def test_ticks_have_powers_of_ten_all_or_none(low, high):
    with hearsay.paper_style():
        figure, axes = pyplot.subplots()
        axes.set(xscale="log", xlim=(low, high))
        label_log_axis(axes.xaxis)
        figure.draw_without_rendering()
    ticks = [one for one in axes.get_xticklabels(which="both") if low <= one.get_position()[0] <= high]
    texts = [one.get_text() for one in ticks if one.get_text()]
    assert len(texts) > 1
    assert {"10^" in text for text in texts} == {low < 1e-4 or high >= 1e6}


def test_spelling_out_the_default_mix_changes_nothing(tmp_path):
    (file := tmp_path / "x.toml").write_text("")
    assert mixes(file, "method=fedavg,fedper", overrides=["data.test_mix=auto"]) == [True, True]
    assert mixes(file, "method=fedavg,fedper", overrides=["data.test_mix=own"]) == [True, True]
    assert mixes(file, "method=fedavg,fedper", overrides=["data.test_mix=common"]) == [False, False]
    assert mixes(file, "data.test_mix=own,common") == [True, False]


def test_fine_tuning_shares_the_budgets_with_the_training_before_it(tmp_path):
    (file := tmp_path / "x.toml").write_text("devices = 2\nbudget = { joules = [1, 2], run_seconds = 10 }")
    first, second = (one.budget for one in load_stages(file, ["method=fedavg_ft"]).values())
    assert [a + b for a, b in zip(first.joules, second.joules, strict=True)] == pytest.approx([1, 2])
    assert (first.run_seconds, second.run_seconds) == pytest.approx((9, 1))


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (["--set=aggregation.server_trains=false"], "aggregation.server_trains"),
        (["--compare=isolated"], "--compare"),
    ],
)
def test_fine_tuning_refuses_what_would_compare_other_things(tmp_path, options, named):
    (file := tmp_path / "x.toml").write_text('method = "fedavg_ft"')
    result = invoke("run", file, *options, "--out", tmp_path / "run")
    assert result.exit_code == 2
    assert named in result.stderr.splitlines()[-1]
