"""Rows that are planted at a site cannot be read from what it sends, and do not ruin training."""

import json
from contextlib import chdir
from datetime import date, timedelta
from functools import partial

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image

import hearsay
from node.site.coarse_statistics import coarse_moments
from node.site.statistics import released_summary
from node.workloads.data.datasets import forget_data, open_data
from protocol.data.schema import DataSummary
from protocol.data.stored import read_data
from protocol.experiment.files.resolve import parse
from protocol.experiment.site_policy.policy import MIN_COUNT
from tests.simulation.hospitals import EXPERIMENT, Hospitals
from tests.simulation.plan import COORDINATOR, Plan, merged
from tests.simulation.scripts import Scripts

MARK = "MarkSecret"
NUM_TEST = 6
NUM_DRAWS = 12
FACTORS = 0.8, 1.25
"""No estimate is within 10 % of both a number and its product with one of these."""
TABLE = {"data": {"label": "y", "test": "split", "ignore": []}}
ARRAYS = {"data": {"file": "site-{device}.npz", "label": "", "ignore": []}}
REGRESSION = {"task": {"kind": "regression"}}


@pytest.fixture
def hospitals(tmp_path):
    return Hospitals(tmp_path)


def usual(rng, size, *, is_sparse=False):
    return np.zeros(size) if is_sparse else rng.normal(60, 12, size).round(1)


def write_table(home, site, rng, size, planted, *, column, cell=float, is_sparse=False):
    """Write training and test rows; the first ones have the planted numbers, and a text of their own."""
    total = size + NUM_TEST
    table = {"x": usual(rng, total), "ward": ["north"] * total, "y": usual(rng, total)}
    table["split"] = ["train"] * size + ["test"] * NUM_TEST
    numbers = usual(rng, total, is_sparse=is_sparse)
    numbers[: len(planted)] = planted
    table[column] = list(map(cell, numbers))
    table["ward"][: len(planted)] = [f"{MARK}{row}" for row in range(len(planted))]
    pd.DataFrame(table).to_csv(home / f"site-{site}.csv", index=False)


def write_arrays(home, site, rng, size, planted, *, dtype, is_sparse=False):
    x = np.stack([usual(rng, size + NUM_TEST, is_sparse=is_sparse) for _ in range(4)], axis=1)
    x[: len(planted), 0] = planted
    x = x.astype(dtype) if dtype is float else x.astype(dtype).reshape(-1, 2, 2)
    y = usual(rng, len(x))
    np.savez(home / f"site-{site}.npz", x=x[:size], y=y[:size], x_test=x[size:], y_test=y[size:])


def as_date(days):
    return str(date(1970, 1, 1) + timedelta(int(days)))


KINDS = {
    "number": (TABLE, partial(write_table, column="x")),
    "mostly zero": (TABLE, partial(write_table, column="x", is_sparse=True)),
    "negative": (TABLE, partial(write_table, column="x", cell=np.negative)),
    "date": (TABLE, partial(write_table, column="x", cell=as_date)),
    "list": (TABLE, partial(write_table, column="x", cell=lambda x: f"[{x}, 1]")),
    "label": (TABLE, partial(write_table, column="y")),
    "mostly zero label": (TABLE, partial(write_table, column="y", is_sparse=True)),
    "label with an offset": (TABLE, partial(write_table, column="y", cell=lambda y: 1e13 + y)),
    "vector": (ARRAYS, partial(write_arrays, dtype=float)),
    "integer array": (
        merged(ARRAYS, {"data": {"standardise_integers": True}}),
        partial(write_arrays, dtype=int),
    ),
}


def released(home, settings):
    """Return what site 0 sends of its data, without their hash and the warnings, which have no numbers."""
    forget_data()
    with chdir(home):
        data = open_data(parse(merged(EXPERIMENT, settings), source="f"), "numbers", 0)
        return released_summary(data, None, MIN_COUNT).model_dump(exclude={"fingerprint", "warnings"})


@pytest.mark.parametrize("kind", KINDS)
def test_no_planted_value_follows_from_what_a_site_sends(hospitals, kind):
    settings, write = KINDS[kind]
    settings = settings | REGRESSION

    def sent(seed, size, planted):
        write(hospitals.homes[0], 0, np.random.default_rng(seed), size, planted)
        return released(hospitals.homes[0], settings)

    rng = np.random.default_rng(list(KINDS).index(kind))
    for seed in range(NUM_DRAWS):
        size = int(rng.integers(5, 13) if seed % 3 == 0 else rng.integers(13, 60))
        planted = rng.uniform(20_000, 60_000) * rng.uniform(1, 1.05, min(size, seed // 2 + 1))
        others = [sent(seed, size, factor * planted) for factor in FACTORS]
        true = sent(seed, size, planted)
        assert true in others, (size, planted)
        assert len(planted) >= MIN_COUNT or others[0] == others[1]
        assert MARK not in json.dumps(true)

    write(hospitals.homes[1], 1, rng, 100, [])
    fleet = hospitals.run(**settings)
    assert fleet.exit_codes == [0, 0]
    [message] = fleet.messages(0, "data_read")
    overheard = DataSummary.model_validate(message["summary"])
    assert overheard.model_dump(exclude={"fingerprint", "warnings"}) == true
    assert MARK.encode() not in b"".join(fleet.sent[0])


@pytest.mark.parametrize("seed", range(5))
def test_coarse_moments_still_standardise(seed):
    rng = np.random.default_rng(seed)
    for draw in rng.normal, rng.uniform, partial(rng.binomial, 1, 0.02), rng.exponential:
        x = 10.0 ** rng.integers(-6, 9) * (draw(size=2000) + rng.choice([0, 1e6]))
        moments = coarse_moments(x, MIN_COUNT)
        z = (x - moments.mean) / moments.squares**0.5
        assert abs(z.mean()) < 0.5
        assert 0.7 < z.std() < 1.5


@pytest.mark.parametrize(("ones", "is_withheld"), [(0, False), (1, True), (9, True), (10, False), (95, True)])
def test_a_flag_needs_enough_rows_of_each_value(ones, is_withheld):
    assert coarse_moments(1.0 * (np.arange(100) < ones), min_count=10).is_withheld == is_withheld


def test_an_extreme_pixel_does_not_leave(hospitals):
    def ranges(extreme):
        rng = np.random.default_rng(0)
        for number in range(30):
            pixels = rng.integers(29_000, 31_000, (8, 8)).astype(np.uint16)
            pixels[0, 0] = extreme if number < 4 else 30_000
            file = hospitals.homes[0] / f"images-0/{'ab'[number % 2]}/{number}.png"
            file.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray(pixels).save(file)
        settings = {"data": {"kind": "image_folder", "file": "images-{device}", "label": "", "ignore": []}}
        forget_data()
        with chdir(hospitals.homes[0]):
            data = open_data(parse(merged(EXPERIMENT, settings), source="f"), "classes", 0)
            return [(one.low, one.high) for one in released_summary(data, None, MIN_COUNT).pixels.ranges]

    assert ranges(48_213) == ranges(61_000) == [(28_672, 31_744)]


def train(hospitals, tables, **settings):
    """Train a regression on the columns of each site; return the model of site 1."""
    for site, table in enumerate(tables):
        table = table.assign(split=np.where(table.index % 5 == 4, "test", "train"))
        table.to_csv(hospitals.homes[site] / f"site-{site}.csv", index=False)
    training = {"optimiser": "adamw", "learning_rate": 0.03, "local_steps": 40}
    fleet = hospitals.run(**TABLE, **REGRESSION, training=training, rounds=6, **settings)
    assert fleet.exit_codes == [0, 0]
    return hearsay.load(hospitals.folders[1])


@pytest.mark.parametrize("column", ["x", "y"])
def test_an_extreme_row_does_not_ruin_training(hospitals, column):
    x = np.random.default_rng(0).normal(60, 12, (3, 300))
    *tables, new = (pd.DataFrame({"x": one, "y": 1000 * one}) for one in x)
    tables[0].loc[7, column] = 4e12
    errors = train(hospitals, tables).predict(new[["x"]]) - new["y"]
    assert errors.abs().mean() < 0.2 * new["y"].std()


def test_losses_and_a_verdict_do_not_depend_on_the_size_of_an_extreme_label(hospitals):
    def baselines(name, extreme):
        for site, home in enumerate(hospitals.homes):
            write_table(home, site, np.random.default_rng(site), 100, [extreme] * (site == 0), column="y")
        fleet = hospitals.run(name, **TABLE, **REGRESSION, validation={"fraction": 0.1, "verdict": True})
        [report] = [one for one in fleet.messages(0, "done") if one.get("verdict")]
        losses = [one["loss"] for one in fleet.messages(0, "report")]
        assert max(losses) > 2  # the label was drawn
        return losses + [report["verdict"]["scores"]["rmse"][name] for name in ("constant", "ridge", "alone")]

    assert baselines("first", 4e9) == pytest.approx(baselines("second", 9e12), rel=0.01)


def test_rare_ones_and_large_labels_are_learned(hospitals):
    """Each site has three training rows with the flag, whose labels lie 50 deviations from the others."""
    x = np.random.default_rng(0).normal(size=(2, 100))
    flag = (np.arange(100) < 3).astype(int)
    tables = [pd.DataFrame({"x": one, "flag": flag, "y": 1e6 * (one + 50 * flag)}) for one in x]
    model = train(hospitals, tables, model={"hidden": [16]})
    assert model.predict(pd.DataFrame({"x": [0, 0], "flag": [0, 1]})) == pytest.approx([0, 5e7], abs=5e6)


def test_rare_values_without_a_scale_get_a_warning(hospitals):
    for site, home in enumerate(hospitals.homes):
        rare = 50.0 * (np.arange(40) < 3)
        pd.DataFrame({"x": rare, "y": rare}).to_csv(home / f"site-{site}.csv", index=False)
    fleet = hospitals.run(data={"label": "y", "ignore": []}, **REGRESSION)
    warnings = read_data(fleet.folder).encoding.warnings
    assert [line.partition(",")[0] for line in warnings if "data dictionary" in line] == [
        "clipped to [-1",
        "the labels are not scaled",
    ]


@pytest.mark.parametrize(
    ("kind", "unscaled"), [("number", "x, the labels"), ("integer array", "the samples")]
)
def test_a_run_is_refused_if_all_sites_are_too_small_to_send_a_scale(hospitals, kind, unscaled):
    settings, write = KINDS[kind]

    def run(name, sizes):
        for site, size in enumerate(sizes):
            write(hospitals.homes[site], site, np.random.default_rng(site), size, [])
        return hospitals.run(name, **settings, **REGRESSION)

    refused = run("refused", [12, 12])
    assert refused.exit_codes != [0, 0]
    assert unscaled in refused.output(COORDINATOR)
    assert "min_count" in refused.output(COORDINATOR)
    assert run("accepted", [12, 13]).exit_codes == [0, 0]


def test_an_extreme_integer_sample_is_clipped(hospitals):
    settings, write = KINDS["integer array"]
    for site, home in enumerate(hospitals.homes):
        write(home, site, np.random.default_rng(site), 50, [4e12] * (site == 0))
    fleet = hospitals.run(**settings, **REGRESSION, training={"learning_rate": 0.02}, rounds=10)
    assert fleet.exit_codes == [0, 0]
    model = hearsay.load(hospitals.folders[1])
    typical, large, larger = (model.predict(np.full((1, 2, 2), value)) for value in (60, 10**6, 10**12))
    assert typical == pytest.approx([60], abs=6)
    assert large == larger


def test_a_constant_stays_constant_and_a_clipped_site_gets_a_warning(hospitals):
    rng = np.random.default_rng(0)
    tables = [
        pd.DataFrame({"x": rng.normal(mean, mean / 100, size), "dose": 0.1, "y": rng.normal(size=size)})
        for mean, size in [(50, 15), (1, 121)]
    ]
    for site, table in enumerate(tables):
        table.to_csv(hospitals.homes[site] / f"site-{site}.csv", index=False)
    fleet = hospitals.run(data={"label": "y", "ignore": []}, **REGRESSION)
    _, dose = read_data(fleet.folder).encoding.columns
    assert (dose.mean, dose.deviation) == (np.float32(0.1), 1)
    assert "which are clipped: x" in fleet.output(COORDINATOR)


@pytest.mark.filterwarnings("ignore:The given NumPy array is not writable")  # large simulated frames
def test_images_without_a_range_are_refused(hospitals):
    for site, home in enumerate(hospitals.homes):
        for number in range(12):
            file = home / f"images-{site}/{'ab'[number % 2]}/{number}.tiff"
            file.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray(np.random.default_rng(number).uniform(20, 40, (8, 8)).astype("f")).save(file)
    fleet = hospitals.run(data={"kind": "image_folder", "file": "images-{device}", "label": "", "ignore": []})
    assert fleet.exit_codes != [0, 0]
    assert "data.image_range" in fleet.output(COORDINATOR)


LOADER = """\
import numpy as np
import torch

import hearsay
from protocol.errors import BadInput

CELL = "Mark" + "Secret"


def data(device, **_):
    x = np.zeros((40, 2), "float32")
    y = np.arange(40) % 2
    if device == 0:
        {}
    return hearsay.Dataset(x, y)


class Rows(torch.utils.data.Dataset):
    targets = [0, 1] * 20

    def __len__(self):
        return 40

    def __getitem__(self, row):
        return np.array([float(CELL)]), 0


class Net(torch.nn.Linear):
    def __init__(self, **_):
        super().__init__(2, 2)

    def forward(self, x):
        return {{}}[CELL] if x.any() else super().forward(x)
"""
FAULTS = {
    "exception": ("float(CELL)", "ValueError in loader.py, line 14"),
    "own refusal": ("raise BadInput(CELL)", "BadInput in loader.py, line 14"),
    "lazy sample": ("return hearsay.Dataset(Rows())", "ValueError in loader.py, line 25"),
    "model": ("x += 1", "KeyError in loader.py, line 33"),
    "quoted label": ("y = np.array([0, {CELL}] * 20)", "BadInput in labels.py"),
}


@pytest.mark.parametrize(("line", "origin"), FAULTS.values(), ids=FAULTS)
def test_an_error_leaves_as_its_type_file_and_line(hospitals, line, origin):
    for folder in hospitals.hub, *hospitals.homes:
        (folder / "loader.py").write_text(LOADER.format(line))
    fleet = hospitals.run(data={"kind": "loader:data"}, model={"kind": "loader:Net"})
    assert MARK in fleet.output(0)
    assert origin in fleet.output(COORDINATOR)
    assert MARK.encode() not in b"".join(fleet.sent[0])


def test_an_error_in_a_script_leaves_as_its_type_file_and_line(monkeypatch):
    class UntilReported(Scripts):
        def has_ended(self):
            return "ValueError" in self.processes[COORDINATOR].output

    monkeypatch.setattr(torch.optim.SGD, "zero_grad", lambda _: float(MARK))
    with UntilReported.run(Plan("scripts", settings={"devices": 2})) as fleet:
        heard = fleet.processes[COORDINATOR].output
    assert "ValueError in test_planted_rows.py, line " in heard
    assert MARK not in heard


def test_sites_compare_the_data_of_a_common_function_before_statistics_leave(hospitals):
    for site, folder in enumerate([*hospitals.homes, hospitals.hub]):
        np.save(folder / "labels.npy", np.arange(40.0) + site)
        (folder / "loader.py").write_text(
            "import numpy as np, hearsay\n"
            "def data(**_): return hearsay.Dataset(np.zeros((40, 2)), np.load('labels.npy'))"
        )
    fleet = hospitals.run(data={"kind": "loader:data"}, **REGRESSION)
    assert "have different data" in fleet.output(COORDINATOR)
    assert fleet.messages(0, "data_read") == []
    alone = hospitals.run("alone", data={"kind": "loader:data"}, runtime={"start_devices": 1}, **REGRESSION)
    assert "no second site" in alone.output(0)
    assert alone.messages(0, "data_read") == []
