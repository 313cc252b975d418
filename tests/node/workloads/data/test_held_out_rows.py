"""Test and validation rows by groups or by time, and the warnings of a split that leaks."""

import re

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

from hearsay import Dataset
from node.learning.model.model_file import save_model
from node.workloads.data.datasets import forget_data, open_all
from node.workloads.data.split_advice import advise_split
from node.workloads.export import export_model
from node.workloads.trained import build_untrained
from protocol.data.stored import DATA, StoredData
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.sections.learning import Model
from protocol.experiment.site_policy.checks import with_allowed_columns
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.host.storage.run_files import parameters_file
from tests.support.data import load
from tests.support.dependent_rows import fleet, independent, log, visits, windows, write

BY_TIME = {"time": "date", "test_by": "time"}
BY_PATIENT = {"group": "patient_id", "test_by": "groups", "min_groups": 5}
RECIPE = [f"data.{key}={value}" for key, value in BY_PATIENT.items()]


@pytest.fixture
def table(tmp_path):
    """Return a function that writes a common file, or one for each site, and returns their experiment."""

    def experiment(*files, recipe=(), devices=None, **data):
        file, *_ = [write(rows, tmp_path / f"site-{k}") for k, rows in enumerate(files)]
        name = str(file).replace("site-0", "site-{device}") if len(files) > 1 else str(file)
        settings = {
            "recipe": list(recipe),
            "devices": devices or len(files),
            "data": {"kind": "table", "file": name, **data},
            "model": {"kind": "mlp"},
            "validation": {"fraction": 0.15},
        }
        return with_overrides(settings, [], source="test")

    return experiment


def opened(experiment):
    forget_data()
    return open_all(experiment, "auto" if experiment.data.file.endswith(".npz") else kind_of(experiment))


def kind_of(experiment):
    labels = pd.read_csv(experiment.data.file.replace("{device}", "0"))["y"]
    return "numbers" if labels.dtype.kind == "f" else "classes"


def three_sets(data):
    """Return the rows for training, validation and testing."""
    is_held_out = data._held_out_for_validation(data.rows.train, (), pytest.fail)
    return data.rows.train[~is_held_out], data.rows.train[is_held_out], data.rows.test


def leaks(experiment):
    return [line for line in opened(experiment)[1].warnings if "optimistic" in line]


@pytest.mark.parametrize("rows", [log(), fleet()], ids=["one machine", "one clock"])
@pytest.mark.parametrize("as_numbers", [False, True])
def test_latest_rows_of_an_unsorted_log(table, rows, as_numbers):
    rows = rows.sample(frac=1, random_state=0).reset_index(drop=True)
    written = rows.assign(date=rows["date"].astype("datetime64[s]").astype(int)) if as_numbers else rows
    [data], _ = opened(table(written, **BY_TIME))
    train, validation, test = (rows["date"][some] for some in three_sets(data))
    assert train.max() < validation.min() <= validation.max() < test.min()
    assert (len(test) / len(rows), len(validation) / len(rows)) == pytest.approx((0.2, 0.12), abs=0.01)


def test_devices_that_share_a_log_validate_on_the_same_period(table):
    rows = log()
    [data], schema = opened(table(rows, devices=3, **BY_TIME))
    marks = [
        (mine := data.rows.train[part])[data._held_out_for_validation(mine, (), pytest.fail)]
        for part in data.parts(schema)
    ]
    assert sorted(np.concatenate(marks)) == list(range(204, 240))


def test_rows_without_a_time_train(table):
    rows = log()
    rows.loc[290:, "date"] = None
    [data], _ = opened(table(rows, **BY_TIME))
    assert data.rows.test.tolist() == list(range(230, 290))


def test_classes_that_were_recorded_in_turn(table):
    rows = log().assign(y=np.repeat(["walk", "run", "sit"], [150, 100, 50]))
    [data], _ = opened(table(rows, **BY_TIME))
    assert data.rows.test.tolist() == [*range(120, 150), *range(230, 250), *range(290, 300)]
    assert set(rows["y"][three_sets(data)[1]]) == {"walk", "run", "sit"}


def test_mixed_classes_are_cut_at_one_time(table):
    [data], _ = opened(table(log().assign(y=np.resize(["a", "a", "b"], 300)), **BY_TIME))
    assert data.rows.test.tolist() == list(range(240, 300))


@pytest.mark.parametrize(
    ("step", "periods"), [("min", ()), ("30min", (1,)), ("6h", (7, 1)), ("3D", (365.2425, 7))]
)
def test_time_gives_only_covered_cycles(table, step, periods):
    rows = log(step=step)
    rows["end"] = rows["date"] + pd.Timedelta(step if step != "min" else "1min")
    rows["born"] = pd.Timestamp("1950-01-01") + pd.to_timedelta(np.arange(300) * 7919 % 20_000, "D")
    [data], schema = opened(table(rows[["date", "end", "born", "a", "y"]], **BY_TIME))
    date, end, born, _ = schema.columns
    assert (date.periods_days, date.has_trend, end.has_trend, born.has_trend) == (periods, False, False, True)
    x = data.share(schema).test.whole().x.numpy()
    days = ((rows["date"] - pd.Timestamp(0)) / pd.Timedelta("1D")).to_numpy()[240:]
    cycles = [f(2 * np.pi * days / period) for period in periods for f in (np.sin, np.cos)]
    assert x.shape[1] == 4 * len(periods) + 5 + 1
    assert pytest.approx(np.reshape(cycles, (-1, 60)), abs=1e-5) == x[:, : len(cycles)].T


def test_file_without_the_new_settings_keeps_its_rows_and_features(table):
    [data], schema = opened(table(log(20)))
    assert data.rows.test.tolist() == [3, 7, 13, 14]  # as in release 0.6
    assert schema.form.shape == (3 + 7,)


def test_windows_by_their_time_array(table):
    arrays = windows(32) | {"start": np.datetime64("2024-01-01") - np.arange(150).astype("timedelta64[D]")}
    [data], schema = opened(table(arrays, time="start", test_by="time"))
    assert (data.rows.test.tolist(), schema.form.shape) == (list(range(30)), (2, 32))


def test_site_with_too_few_groups(table):
    files = visits(), visits(4, 25, seed=1)
    sites, schema = opened(table(*files, **BY_PATIENT))
    train, validation, test = (set(files[0]["patient_id"][rows]) for rows in three_sets(sites[0]))
    assert (len(train), len(validation), len(test), len(train | validation | test)) == (27, 5, 8, 40)
    assert list(map(len, three_sets(sites[1]))) == [68, 12, 20]
    [warning] = schema.warnings[:1]
    assert re.match(r"device 1 \(.*\) has too few groups .* split by rows, at random", warning)


def test_two_groups_are_enough_without_a_minimum(table):
    sites, _ = opened(table(visits(2, 20), visits(1, 20), group="patient_id", test_by="groups"))
    assert [len(one.rows.test) for one in sites] == [20, 4]
    assert ["too few groups" in one for site in sites for one in site.rows.warnings] == [True]


def test_each_device_keeps_a_group(table):
    [data], schema = opened(table(visits(6, 20), devices=6, partition="groups", **BY_PATIENT))
    assert len(data.parts(schema)) == 6


@pytest.mark.parametrize("fault", ["missing", "gap", "policy"])
def test_split_of_a_recipe_gives_way_to_a_site(table, fault):
    rows = visits(seed=1)
    faulty = {
        "missing": rows.drop(columns="patient_id"),
        "gap": rows.assign(patient_id=rows["patient_id"].mask(rows.index == 3)),
        "policy": rows,
    }

    def experiment(recipe):
        found = table(visits(), faulty[fault], recipe=recipe, **BY_PATIENT)
        policy = SitePolicy(columns=[*"abcdy", "pulse"])
        return with_allowed_columns(policy, found) if fault == "policy" else found

    _, schema = opened(experiment(RECIPE))
    assert any("site-1.csv cannot be split by patient_id" in line for line in schema.warnings)
    assert [column.name for column in schema.columns] == [*"abcd", "pulse"]
    with pytest.raises(BadInput, match="patient_id"):
        opened(experiment([]))


def store(folder, schema):
    stored = StoredData(is_local=False, fingerprints=("",), encoding=schema)
    folder.mkdir()
    (folder / DATA).write_text(stored.model_dump_json())


@pytest.mark.parametrize("earlier", [{}, BY_PATIENT], ids=["identifier as a feature", "groups"])
def test_groups_of_a_recipe_give_way_to_an_earlier_model(table, tmp_path, earlier):
    [first], schema = opened(table(visits(), **earlier))
    store(tmp_path / "run", schema)
    experiment = table(visits(), recipe=RECIPE, **BY_PATIENT)
    model = experiment.model.model_copy(update={"start_from": str(tmp_path / "run")})
    [data], kept = opened(experiment.model_copy(update={"model": model}))
    assert data.rows.test.tolist() == first.rows.test.tolist()
    assert torch.equal(data.share(kept).test.whole().x, first.share(schema).test.whole().x)


def test_export_of_a_forecast(table, tmp_path):
    experiment = table(log(), **BY_TIME)
    experiment = experiment.model_copy(update={"model": Model(kind="tabular", hidden=(4,))})
    _, schema = opened(experiment)
    store(tmp_path / "run", schema)
    file = tmp_path / "run" / parameters_file(0)
    file.parent.mkdir(exist_ok=True)
    save_model(build_untrained(experiment, schema), file, {})
    export_model(experiment, tmp_path / "run", 0, tmp_path / "out")
    tensors = load_file(tmp_path / "out/model.safetensors")
    assert (tensors["numbers"].shape, tensors["mlp.0.weight"].shape) == ((0,), (4, 3 + 2))  # a daily cycle


def test_refusals(table):
    with pytest.raises(BadInput, match=r"test_by = time: needs data\.time"):
        table(log(), test_by="time")
    with pytest.raises(BadInput, match="neither a date nor a number"):
        opened(table(log().assign(date="soon"), **BY_TIME))
    with pytest.raises(BadInput, match="test_by = time: the data have a test set"):
        opened(table(log().assign(part=np.arange(300) % 2), test="part", **BY_TIME))
    with pytest.raises(BadInput, match=r"data\.time = date is not listed"):
        opened(with_allowed_columns(SitePolicy(columns=list("abcy")), table(log(), log(), **BY_TIME)))


def shuffled(rows):
    return rows.sample(frac=1, random_state=0)


def with_column(name, values, *, drives_label=True):
    rows = independent()
    codes = pd.Series(values).rank(pct=True).to_numpy()
    return rows.assign(**{name: values, "y": rows["y"] + 6 * codes * drives_label})


RNG = np.random.default_rng(0)
BIRTHS = pd.Timestamp("1940-01-01") + pd.to_timedelta(RNG.integers(22_000, size=300), "D")
SIGNUPS = pd.Timestamp("2020-01-01") + pd.to_timedelta(RNG.integers(10**8, size=300), "s")
INDEPENDENT = {
    "plain": independent(),
    "sorted by label": independent().sort_values("y"),
    "sorted by class": independent().assign(y=lambda rows: rows["a"].round().astype(int)).sort_values("y"),
    "date of birth": with_column("date_of_birth", BIRTHS),
    "sorted births": with_column("geboren", BIRTHS.sort_values()),
    "births under any name": with_column("date", BIRTHS),
    "date of an attribute": with_column("signup", SIGNUPS),
    "zip code": with_column("zip", RNG.integers(10_000, 10_030, size=300)),
    "identifier of a category": with_column("category_id", RNG.integers(15, size=300)),
    "unique identifier": with_column("patient_id", np.arange(300), drives_label=False),
    "duration": with_column("time", RNG.integers(200, size=300)),
    "treatment group": with_column("group", RNG.integers(6, size=300)),
    "discrete rows": independent(1000).clip(-1, 1).round().assign(y=RNG.integers(2, size=1000)),
    "adjacent windows": windows(32),
    "kind of device": with_column("device", RNG.choice(["desktop", "mobile", "tablet"], 300)),
    "flag": with_column("student", RNG.choice(["Y", "N"], 300)),
    "reading of a sensor": with_column("sensor", RNG.integers(200, size=300)),
    "questionnaire": pd.DataFrame(RNG.integers(5, size=(8000, 11)), columns=list("abcdefghijy")),
}
DEPENDENT = {
    "visits": (visits(), "have the same patient_id", {"group": "patient_id"}),
    "subjects": (visits(name="Subject"), "have the same Subject", {"group": "Subject"}),
    "three persons": (
        visits(3, 60, name="subject").assign(subject=lambda rows: rows["subject"].map("S{}".format), y=0.5),
        "have the same subject",
        {"group": "subject"},
    ),
    "time since the first visit": (
        visits(10, 30).assign(day=lambda rows: rows.groupby("patient_id").cumcount()),
        "have the same patient_id",
        {"group": "patient_id"},
    ),
    "unnamed persons": (visits(80, 8).drop(columns="patient_id"), "nearly duplicate", {}),
    "copied rows": (pd.concat([independent()] * 2), "nearly duplicate", {}),
    "log": (log(), "in time order", {"time": "date"}),
    "unsorted log": (shuffled(log(name="zeit")), "in time order", {"time": "zeit"}),
    "irregular log": (log(900, name="zeit").sample(300, random_state=0), "in time order", {"time": "zeit"}),
    "seconds": (log().assign(date=np.arange(300) / 10), "in time order", {"time": "date"}),
    "log without times": (log().drop(columns="date"), "as in a log", {}),
    "one clock": (fleet(), "have the same machine_id", {"time": "date", "concurrent": "machine_id"}),
    "overlap": (windows(16), "overlap with windows", {}),
    "time before channels": (windows(16) | {"x": windows(16)["x"].swapaxes(1, 2)}, "overlap with", {}),
    "flat windows": (windows(16) | {"x": windows(16)["x"][:, 0]}, "overlap with windows", {}),
    "group array": (windows(32) | {"group": np.arange(150) % 8}, "the same group", {"group": "group"}),
}


def advice(experiment):
    [data], _ = opened(experiment)
    return advise_split(data.found, data.summary.label_kind).model_dump(exclude_defaults=True)


@pytest.mark.parametrize("rows", INDEPENDENT.values(), ids=INDEPENDENT)
def test_independent_rows(table, rows):
    assert (leaks(table(rows)), advice(table(rows))) == ([], {})


@pytest.mark.parametrize(("rows", "cause", "columns"), DEPENDENT.values(), ids=DEPENDENT)
def test_dependent_rows(table, rows, cause, columns):
    [warning] = leaks(table(rows, rows))
    assert cause in warning
    assert not re.search(r"\d", warning), "a site discloses neither values nor counts"
    assert advice(table(rows)) == columns


def test_right_splits_are_not_warned_of(table):
    assert leaks(table(visits(), **BY_PATIENT)) == leaks(table(log(), **BY_TIME)) == []
    assert leaks(table(fleet(), categories=["machine_id"], **BY_TIME)) == []
    assert "if the model is only for these" in leaks(table(fleet(), **BY_TIME))[0]


def test_machines_that_share_their_times(table):
    rows = pd.concat([log().assign(machine_id=k, a=k) for k in range(6)])
    assert "in time order" in leaks(table(rows, group="machine_id", test_by="groups"))[0]


def test_one_fault_for_each_machine_is_not_held_out(table):
    rows = visits(6, 30, name="machine_id")
    assert advice(table(rows.assign(y=rows["machine_id"].map("fault {}".format)))) == {}


def test_ignored_identifier_is_found(table):
    assert "the same patient_id" in leaks(table(visits(), ignore=["patient_id"]))[0]


def test_ignored_category_is_no_identifier(table):
    assert leaks(table(INDEPENDENT["kind of device"], ignore=["device"])) == []


def test_test_file(table, tmp_path):
    def against(train, test):
        return leaks(table(train, test_file=str(write(test, tmp_path / "test"))))

    def named(rows):
        return rows.assign(patient_id=rows["patient_id"].map("P{}".format))

    rows = named(visits())
    assert against(rows[:150], rows[150:])[0].endswith("test on new ones")
    assert against(rows, named(visits(seed=1))) == against(log()[:240], log()[240:]) == []


def test_windows_of_a_function(own):
    arrays = windows(16)
    [warning] = load(own(Dataset(arrays["x"], arrays["y"]))).schema.warnings
    assert "overlap with windows" in warning
