"""Which runs share a curve and a row: one tiny tuned sweep of two variants, and edited copies of it."""

import json
import re
import shutil

import numpy as np
import pandas as pd
import pytest
from matplotlib import pyplot

import hearsay
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.curves_figure import caption
from tests.support.cli import invoke

pytestmark = pytest.mark.processes

X = "radio.snr_db"
EXPERIMENT = """
devices = 2
rounds = 2
data = {kind = "table", file = "rows.csv", label = "kind"}
model = {kind = "mlp", hidden = [4]}
validation.fraction = 0.2

[variants.Ours]
aggregation.method = "ours:Ours"

[variants.Plain]
radio.kind = "ideal"
"""
OURS = """
import hearsay

class Ours(hearsay.Method):
    def update_(self, x, answers, step):
        answers.mix_(x, 0.5 * step.size)
"""


@pytest.fixture(scope="module")
def project(once, commands):
    def build(folder):
        rows = pd.DataFrame(np.random.default_rng(0).normal(size=(200, 2)), columns=["a", "b"])
        rows.assign(kind=np.where(rows["a"] > 0, "high", "low")).to_csv(folder / "rows.csv", index=False)
        (folder / "experiment.toml").write_text(EXPERIMENT)
        (folder / "ours.py").write_text(OURS)
        axes = f"variant=all {X}=10,25 seed=1:2 --tune training.learning_rate=0.01,0.3 --tune-on validation"
        ended = commands.run(
            "sweep", "experiment.toml", *axes.split(), "--jobs", 1, "--out", "sweep", cwd=folder
        )
        assert ended.returncode == 0, ended.stderr

    folder, _ = once(build)
    return folder


@pytest.fixture
def sweep(project, tmp_path):
    return shutil.copytree(project / "sweep", tmp_path / "sweep", ignore=shutil.ignore_patterns("tuning"))


def points(sweep, variant="*", snr_db="*", seed="*"):
    found = sorted(sweep.glob(f"points/{X}={snr_db},variant={variant},seed={seed}"))
    assert found
    return found


def edit(file, pattern, new):
    text, count = re.subn(pattern, new, file.read_text(), count=1, flags=re.MULTILINE)
    assert count
    file.write_text(text)


def edit_record(sweep, folders, **changes):
    record = json.loads((sweep / "sweep.json").read_text())
    for point in record["points"]:
        point |= changes if sweep / point["folder"] in folders else {}
    (sweep / "sweep.json").write_text(json.dumps(record))


def as_run_by_part(folder):
    """Give a run another duration than the one in `sweep.json`, which a part does not write."""
    summary = json.loads((folder / "summary.json").read_text())
    (folder / "summary.json").write_text(json.dumps(summary | {"wall_s": summary["wall_s"] + 1}))


def seeds_by_curve(*folders):
    found = read_curves(folders, x=X, y="", band="seed")
    return {name: sum(seed.trace is not None for seed in seeds) for name, seeds in found.rows}


def test_ticks_do_not_depend_on_the_layout(sweep):
    """Otherwise they can get longer labels than it has made room for, and cut off the label of the axis."""
    axes = hearsay.plot(sweep, x=X)
    axes.set_ylim(0.619, 0.956)
    ticks = set()
    for height_in in (2, 6):
        axes.figure.set_figheight(height_in)
        axes.figure.draw_without_rendering()
        ticks.add(tuple(axes.get_yticks()))
    assert len(ticks) == 1
    pyplot.close(axes.figure)


def test_table_equals_a_calculation_from_the_export(sweep):
    assert invoke("export", sweep).exit_code == 0
    rounds = pd.read_csv(sweep / "rounds.csv")
    last = rounds[rounds["round"] == 1].groupby(["variant", X, "seed"])
    for metric in ("accuracy", "loss"):
        expected = last[metric].mean().groupby(["variant", X]).agg(["mean", "std", "count"])
        frame = hearsay.table(sweep, x=X, y=metric)
        assert list(zip(frame["curve"], frame[X], strict=True)) == list(expected.index)
        assert frame[["mean", "std", "num_seeds"]].to_numpy() == pytest.approx(expected.to_numpy())
        curves = read_curves([sweep], x=X, y=metric, band="std").curves
        assert [y for curve in curves for y in curve.high] == pytest.approx(
            list(frame["mean"] + frame["std"])
        )
    assert frame["num_candidates"].tolist() == [2] * 4
    assert frame["std"].min() > 0
    assert "write 0.9 for 90 %" in invoke("table", sweep, "--target", 90).stderr


@pytest.mark.parametrize("x", [X, ""])
def test_differences_and_totals_equal_a_calculation_from_the_export(sweep, x):
    devices = hearsay.load_sweep(sweep).devices
    joules = devices.groupby(["variant", X, "seed"])["joules_tx"].sum()
    expected = (joules["Ours"] - joules["Plain"]).groupby(X).mean()
    frame = hearsay.table(sweep, x=x, y="joules_tx", against="Plain", labels={"Plain": "Ideal"})
    assert frame["difference"].dropna().tolist() == pytest.approx(expected.tolist())
    assert frame["num_pairs"].tolist() == [2, 2, 0, 0]
    assert "Δ is the difference from Ideal, paired by seed" in frame.attrs["notes"]
    with pytest.raises(hearsay.BadInput, match="a run has one such total"):
        hearsay.plot(sweep, y="joules")


def test_variant_keeps_its_colour(sweep):
    def styles(*folders, x):
        lines = hearsay.plot(*folders, x=x).lines
        pyplot.close()
        return [(line.get_color(), line.get_marker()) for line in lines]

    ours, plain = styles(sweep, x=X)
    assert ours[0] != plain[0]
    assert styles(*points(sweep, "Plain"), x=X) == [plain]
    assert styles(*points(sweep, "Plain", 25), *points(sweep, "Ours", 25), x="round") == [plain, ours]
    over_rounds = styles(sweep, x="round")
    assert [colour for colour, _ in over_rounds] == [ours[0]] * 2 + [plain[0]] * 2
    assert len(set(over_rounds)) == 4


@pytest.mark.parametrize("x", [X, "round", "air_s", "joules", "bytes", "wall_s"])
def test_sweep_is_plotted_over_every_axis(sweep, tmp_path, x):
    result = invoke("plot", sweep, "--x", x, "--label", "Ours=Proposed", "--out", tmp_path / "f.svg")
    assert (
        f"tuned by the validation loss on 3 other seeds; {X} has no effect on variant=Plain; "
        "aggregation.correction is none (Proposed), exact_diffusion (Plain)\n" in result.stdout
    )
    labels = re.findall(r"<!-- ((?:Proposed|Plain).*) -->", (tmp_path / "f.svg").read_text())
    assert labels == (
        ["Proposed", "Plain"] if x == X else ["Proposed, 10", "Proposed, 25", "Plain, 10", "Plain, 25"]
    )


def test_tuned_values_and_their_consequences_may_change_along_a_curve(sweep):
    for folder in points(sweep, "Ours", 25):
        edit(folder / "experiment.toml", r"^learning_rate = .*", "learning_rate = 0.7")
    edit_record(sweep, points(sweep, "Ours", 25), tuned={"training.learning_rate": 0.7})
    edit_record(sweep, points(sweep, "Plain", 25), tuned={})  # no candidate has an effect there
    for folder in points(sweep, "Plain", 25):
        edit(folder / "experiment.toml", r"^method = .*", 'method = "ours:Ours"')
    assert seeds_by_curve(sweep) == {"Ours": 4, "Plain": 4}
    assert seeds_by_curve(*points(sweep, "Ours")) == {"Ours": 4}
    assert hearsay.table(sweep, x=X)["training.learning_rate (tuned)"][1] == 0.7


@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.parametrize(("snr_db", "seed"), [(25, "*"), ("*", 2)])
def test_changed_code_is_another_curve(sweep, snr_db, seed, is_recorded):
    for folder in points(sweep, "Ours", snr_db, seed):
        edit(folder / "ours.py", r"0\.5", "0.1")
        if not is_recorded:
            as_run_by_part(folder)
    assert seeds_by_curve(sweep) == {"Ours, version 1": 2, "Ours, version 2": 2, "Plain": 4}
    assert re.search("curves also differ in .*ours.py", caption(read_curves([sweep], x=X, y="", band="std")))


@pytest.mark.parametrize(
    ("seed", "pattern", "new", "expected"),
    [
        ("*", r"^rounds = .*", "rounds = 3", {"Ours, 2": 2, "Ours, 3": 2, "Plain, 2": 4}),
        ("*", r"^method = .*", 'method = "ours:B"', {"Ours, ours.py:Ours": 2, "Ours, ours:B": 2}),
        (2, r"^learning_rate = .*", "learning_rate = 0.7", {"Ours, version 1": 3, "Ours, version 2": 1}),
    ],
)
def test_half_updated_sweep_keeps_settings_apart(sweep, seed, pattern, new, expected):
    for folder in points(sweep, "Ours", 25, seed):
        edit(folder / "experiment.toml", pattern, new)
        as_run_by_part(folder)
    assert seeds_by_curve(sweep).items() >= expected.items()
    with pytest.warns(UserWarning, match=rf"possibly outdated, .*: .*Ours, {X}=25, seed=2\]$"):
        hearsay.table(sweep, x=X)


@pytest.mark.parametrize(
    ("partition", "new_seeds", "expected"),
    [("groups", {2}, [2, 2, 2, 2]), ("groups", set(), [4, 4]), ("iid", {2}, [4, 4])],
)
def test_no_mean_mixes_the_old_and_new_scores_of_clients(sweep, partition, new_seeds, expected):
    for seed in (1, 2):
        for folder in points(sweep, seed=seed):
            edit(folder / "experiment.toml", r'^partition = "iid"', f'partition = "{partition}"')
            summary = json.loads((folder / "summary.json").read_text())
            summary["has_local_tests"] = seed in new_seeds
            if seed not in new_seeds:
                del summary["score_p10"]
            (folder / "summary.json").write_text(json.dumps(summary))
    assert list(seeds_by_curve(sweep).values()) == expected


@pytest.mark.parametrize(("has_same_data", "num_curves"), [(True, 2), (False, 4)])
def test_moved_project_keeps_its_curves(project, sweep, has_same_data, num_curves):
    for folder in points(sweep, seed=2):
        settings = folder / "experiment.toml"
        assert f"{project}/rows.csv" in settings.read_text()
        settings.write_text(settings.read_text().replace(str(project), "/cluster/project"))
        if not has_same_data:
            edit(folder / "data.json", r"[0-9a-f]{16}", "0" * 16)
    assert len(seeds_by_curve(sweep)) == num_curves


def test_caption_counts_runs_that_end_with_an_earlier_model(sweep):
    assert "earlier round" not in str(hearsay.table(sweep, x=X).attrs["notes"])
    edit(points(sweep)[0] / "summary.json", r'"best_round": \d+', '"best_round": 1')
    assert "which validation has chosen: 1 of 8" in str(hearsay.table(sweep, x=X).attrs["notes"])


def test_all_clients_report_their_validation_loss(project, tmp_path):
    """Tuning on the rows of the server's device alone would be unfair to such a baseline."""
    settings = {"method": "fedavg", "training.evaluate": "mean"}
    run = hearsay.run(project / "experiment.toml", settings, out=tmp_path / "run", progress=False)
    losses = run.rounds.groupby("device")["validation_loss"].last()
    assert losses.notna().all()
    assert run.summary.metrics_mean["validation_loss"] == pytest.approx(losses.mean())
    assert losses.nunique() > 1
    shown = [hearsay.table(run, y=y)["metric"].item() for y in ("accuracy", "score_mean")]
    assert shown == ["mean_model_accuracy", "accuracy"]


def test_faults_are_named(sweep, tmp_path):
    [failed] = points(sweep, "Ours", 10, 1)
    [invalid] = points(sweep, "Ours", 25, 2)
    missing = points(sweep, "Plain")
    edit_record(sweep, [failed], state="failed", numbers=None)
    edit_record(sweep, missing, state="waiting", numbers=None)
    for folder in (failed, *missing):
        shutil.rmtree(folder)
    edit(invalid / "summary.json", '"valid": true', '"valid": false')
    table = " ".join(invoke("table", sweep, "--x", X).stdout.split())
    figure = invoke("plot", sweep, "--x", X, "--out", tmp_path / "f.svg").stdout
    for text in (table, figure):
        assert f"failed: [variant=Ours, {X}=10, seed=1];" in text
        assert f"invalid: [variant=Ours, {X}=25, seed=2];" in text
        assert f"missing: [variant=Plain, {X}=10, seed=1], [variant=Plain, {X}=10, seed=2], " in text
    assert re.search(r"Ours 2 [\d.]+† \(1\) [\d.]+ ± [\d.]+† \(2\) Plain . .† \(0\) .† \(0\)", table)


def test_missing_seed_is_marked_over_a_setting_that_is_not_swept(sweep):
    [missing] = points(sweep, "Ours", 10, 1)
    edit_record(sweep, [missing], state="waiting", numbers=None)
    shutil.rmtree(missing)
    with pytest.warns(UserWarning, match="^missing: "):
        frame = hearsay.table(sweep, x="devices")
    assert frame[frame["faults"] != ""][["variant", X, "num_seeds"]].to_numpy().tolist() == [["Ours", 10, 1]]


@pytest.mark.parametrize(("how", "fault"), [("failed", "failed"), ("stopped", "unfinished")])
def test_single_run_is_named_by_its_end(sweep, tmp_path, how, fault):
    run = shutil.copytree(points(sweep, "Ours", 10, 1)[0], tmp_path / "run")
    edit(run / "events.jsonl", '"how":"finished"', f'"how":"{how}"')
    with pytest.warns(UserWarning, match=f"^{fault}: "):
        assert hearsay.table(run)["faults"].item() == fault


def test_diverged_run_leaves_its_cell_without_a_mean(project, tmp_path):
    x = "training.learning_rate"
    invoke("sweep", project / "experiment.toml", f"{x}=0.1,1e30", "--jobs", 1, "--out", tmp_path / "s")
    table = " ".join(invoke("table", tmp_path / "s", "--x", x, "--y", "loss").stdout.split())
    assert re.search(r"all 0\.\d+ diverged† ", table)
    assert f"† diverged: [{x}=1e+30]" in table
    for axis in (x, "joules"):
        assert (
            f"diverged: [{x}=1e+30]"
            in invoke("plot", tmp_path / "s", "--x", axis, "--out", tmp_path / "f.svg").stdout
        )
