"""Means over real runs: curves end at the table's value, and runs that did not learn together are marked."""

import pytest
from matplotlib.figure import Figure

import hearsay
from hearsay.papers.comparison import Measured, Run
from tests.support.cli import invoke

pytestmark = pytest.mark.processes

BASE = {
    "devices": 2,
    "rounds": 6,
    "data": {"kind": "synthetic", "num_samples": 200, "num_features": 4, "num_classes": 2},
    "model": {"kind": "mlp", "hidden": [4]},
}
APART = "devices did not learn together"
LOSS = "radio.packet_loss"


def new_axes():
    return Figure().add_subplot()


@pytest.mark.parametrize(
    "settings",
    [
        {
            "budget.joules": 0.2,
            "device.cycles_per_sample": 2e6,
            "data.partition": "dirichlet",  # so the seed decides the cost of an epoch
            "training.local_epochs": 1,
            "training.batch_size": 4,
        },
        {"validation.fraction": 0.2, "validation.patience_rounds": 2, "training.learning_rate": 2},
    ],
    ids=["budget", "early stop"],
)
def test_curve_ends_at_the_mean_of_the_table(tmp_path, settings):
    sweep = hearsay.sweep(BASE, {"seed": "1:3"}, {"rounds": 40, **settings}, out=tmp_path, progress=False)
    lengths = {run.rounds["round"].max() + 1 for run in sweep.runs}
    assert len(lengths) > 1
    for y in ("loss", "accuracy"):
        [mean] = hearsay.table(sweep, y=y)["mean"]
        for x in ("joules", "air_s", "round"):
            [line] = hearsay.plot(sweep, x=x, y=y, axes=new_axes()).get_lines()
            assert line.get_ydata()[-1] == pytest.approx(mean)
    assert line.get_xdata()[-1] == max(lengths)


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Return runs over dead links, over good ones, and without any exchange."""
    variants = {"dead": {LOSS: 0.999}, "good": {LOSS: 0}, "alone": {"aggregation.kind": "none"}}
    out = tmp_path_factory.mktemp("runs")
    return hearsay.compare(BASE, variants, seeds=[1], out=out, progress=False).runs


def folders(runs, *names):
    return [runs[name][0].folder for name in names or runs]


def test_comparison_and_page_mark_only_devices_that_should_have_learned_together(runs):
    head, scores, *_, note = repr(hearsay.Comparison(runs)).splitlines()
    assert head.split()[1:] == ["dead", "good", "alone"]
    assert [cell.endswith("†") for cell in scores.split()[1:]] == [True, False, False]
    assert note == f"† includes runs whose {APART}"
    measured = Measured(tuple(Run(name, run.folder) for name, [run] in runs.items()))
    table = measured.table(runs, {"score": lambda run: run.summary.score_mean})
    assert [row[1].endswith("†") for row in table.rows] == [True, False, False]


def test_tables_mark_means_and_differences(runs, tmp_path):
    with pytest.warns(UserWarning, match=APART):
        assert list(hearsay.table(*folders(runs))["faults"]) == [APART, "", ""]
    assert invoke("table", *folders(runs), "--out", tmp_path / "table.csv").exit_code == 0
    assert (tmp_path / "table.csv").read_text().count(APART) == 1
    assert invoke("table", *folders(runs), "--out", tmp_path / "table.tex").exit_code == 0
    rows = [line for line in (tmp_path / "table.tex").read_text().splitlines() if " & " in line]
    assert [r"\dagger" in row for row in rows] == [False, True, False, False]
    text = invoke("table", *folders(runs, "dead", "good"), "--against", "dead").stdout
    [good] = [line.split() for line in text.splitlines() if line.startswith("good")]
    assert [cell.endswith("†") for cell in good[-2:]] == [False, True], "only the difference includes it"


def test_figures_mark_curves_and_points(runs):
    axes = hearsay.plot(*folders(runs), axes=new_axes())
    assert [text.get_text() for text in axes.get_legend().get_texts()] == ["dead†", "good", "alone"]
    assert [mark.xy for mark in axes.texts] == [tuple(axes.get_lines()[0].get_xydata()[-1])]
    axes = hearsay.plot(*folders(runs, "dead", "good"), x=LOSS, axes=new_axes())
    assert [(mark.get_text(), mark.xy[0]) for mark in axes.texts] == [("†", 0.999)]
