"""`hearsay init` chooses the rows for testing, and the choice gives way to later settings."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import hearsay
from node.commands.describe import describe
from node.workloads.data.datasets import forget_data, open_all, open_data
from node.workloads.encoders.advice import advise
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load, load_stages
from protocol.stored.evaluated_run import evaluated_data, learned_rows_warnings
from tests.support.cli import invoke
from tests.support.dependent_rows import fleet, independent, log, visits, windows, write


@pytest.fixture
def init(tmp_path, monkeypatch):
    """Return a function that writes data and their experiment, and returns what init says."""

    def describe_here(experiment):
        forget_data()
        return describe(experiment)

    monkeypatch.setattr("hearsay.scaffold.table.describe", describe_here)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    monkeypatch.chdir(tmp_path)

    def run(*files, settings=()):
        file, *_ = [write(rows, tmp_path / f"site-{k}").name for k, rows in enumerate(files)]
        name = file.replace("0", "{device}") if len(files) > 1 else file
        result = invoke("init", "--data", name, *(f"--set={one}" for one in settings))
        assert result.exit_code == 0, result.output
        return result.output

    return run


def split(*overrides):
    data = load(FILE, overrides).data
    return data.test_by, data.group, data.time


FILE = Path("experiment.toml")
BY_PATIENT = ("groups", "patient_id", "")
BY_TIME = ("time", "", "date")
AT_RANDOM = ("samples", "", "")
COMPACT = log().assign(date=log()["date"].dt.strftime("%Y%m%dT%H%M%S"))
LONG = 'the "Patient" of this study, by a long id'
CHOICES = {
    "visits": ([visits()], [], BY_PATIENT, "patient_id repeats"),
    "sites": ([visits(), visits(3, 20, seed=1)], [], BY_PATIENT, "device 1 (site-1.csv) has too few"),
    "awkward name": ([visits(name=LONG)], [], ("groups", LONG, ""), "--set data.test_by=samples"),
    "logs": ([log(), log(seed=1)], [], BY_TIME, "are the latest ones"),
    "compact dates": ([COMPACT], [], BY_TIME, "date gives no trend"),
    "one clock": ([fleet()], [], BY_TIME, "add --set data.group=machine_id --set data.test_by=groups"),
    "new machines": (
        [fleet()],
        ["data.group=machine_id", "data.test_by=groups"],
        ("groups", "machine_id", "date"),
        "300 training and 60 test samples",
    ),
    "four machines": (
        [fleet(4)],
        ["data.group=machine_id", "data.test_by=groups"],
        ("groups", "machine_id", "date"),
        "180 training and 60 test samples",
    ),
    "time as the only input": ([log()[["y"]].assign(t=np.arange(300))], [], AT_RANDOM, "in time order"),
    "windows": ([windows(32) | {"group": np.arange(150) % 8}], [], ("groups", "group", ""), "group repeats"),
    "own test set": (
        [log().assign(part=np.arange(300) >= 250)],
        ["data.test=part"],
        ("samples", "", "date"),
        "so validation rows",
    ),
    "refused": ([visits()], ["data.test_by=samples"], AT_RANDOM, "have the same patient_id"),
    "no log": ([log()], ["data.time="], AT_RANDOM, "in time order"),
    "independent": ([independent()], [], AT_RANDOM, "240 training and 60 test samples"),
}


@pytest.mark.parametrize(("files", "settings", "chosen", "told"), CHOICES.values(), ids=CHOICES)
def test_choice(init, tmp_path, files, settings, chosen, told):
    assert told in init(*files, settings=settings).replace(f"{tmp_path}/", "")
    assert split() == chosen


@pytest.mark.parametrize(
    ("rows", "chosen"), [(visits(), BY_PATIENT), (log(), BY_TIME)], ids=["groups", "time"]
)
def test_later_settings(init, tmp_path, rows, chosen):
    assert "optimistic" not in init(rows.assign(y=np.resize(["a", "b"], len(rows))))
    column = chosen[1] or chosen[2]
    other = write(pd.read_csv("site-0.csv").drop(columns=column), tmp_path / "other")
    expected = {
        ("data.partition=dirichlet",): chosen,
        ("data.test_fraction=0.5",): chosen,
        ("devices=8",): chosen,
        (f'data.ignore=["{column}"]',): chosen,
        (f"data.file={other}",): chosen,
        ("data.test_file=site-0.csv",): ("samples", *chosen[1:]),
        ("data.test_by=samples",): AT_RANDOM,
        (f'data.categories=["{column}"]',): AT_RANDOM,
        ("data.group=", "data.time="): AT_RANDOM,
        ("data.kind=digits",): AT_RANDOM,
    }
    for overrides, settings in expected.items():
        assert split(*overrides) == settings, overrides
        forget_data()
        assert describe(load(FILE, overrides), with_sizes=False).num_test


def test_long_log_has_a_smaller_test_set(init):
    assert "1,170 training and 130 test samples" in init(log(1300))
    assert load(FILE, ["data.test_by=samples"]).data.test_fraction == 0.2
    assert split("data.test_file=site-0.csv") == ("samples", "", "date")


def test_only_a_log_gets_final_rounds(init):
    assert "final rounds" in init(log())
    assert load(FILE).validation.final_rounds == 10
    private = ["privacy.noise_multiplier=1", "privacy.secret=false"]
    for other in (private, ["validation.fraction=0"], ["data.test_by=samples"]):
        assert not load(FILE, other).has_final_rounds
    with pytest.raises(BadInput, match=r"validation\.final_rounds.*privacy"):
        load(FILE, [*private, "validation.final_rounds=5"])
    FILE.write_text(FILE.read_text() + '[[stage]]\nname = "a"\n[[stage]]\nname = "b"\n')
    assert [stage.has_final_rounds for stage in load_stages(FILE).values()] == [False, True]
    FILE.unlink()
    assert "final rounds" not in init(visits())
    assert not load(FILE).has_final_rounds


@pytest.mark.parametrize(("num_rows", "patience_rounds"), [(300, 0), (500, 30)])
def test_a_handful_of_validation_rows_does_not_stop_a_run(init, num_rows, patience_rounds):
    init(independent(num_rows))
    assert load(FILE).validation.patience_rounds == patience_rounds


@pytest.mark.parametrize(("settings", "num_learned"), [([], 300), (["data.test=part"], 250)])
def test_final_rounds_have_each_row_once_unless_the_user_keeps_it_for_testing(init, settings, num_learned):
    init(log().assign(part=np.arange(300) >= 250, y=np.arange(300) + 0.5), settings=settings)
    experiment = load(FILE)
    forget_data()
    _, schema = open_all(experiment, "numbers")
    shares = [open_data(experiment, "numbers", device).share(schema) for device in range(experiment.devices)]
    labels = np.concatenate([share.all_rows.whole().y.flatten() for share in shares])
    assert len(labels) == len(set(labels)) == num_learned


def test_final_rounds_of_a_site_have_its_test_rows(init):
    init(log(), log(200, seed=1))
    forget_data()
    sites, schema = open_all(load(FILE), "numbers")
    assert [len(site.share(schema).all_rows) for site in sites] == [300, 200]


def test_existing_file_is_told_how_to_read_compact_dates(init):
    init(COMPACT)
    forget_data()
    plain = load(FILE, ["data.date_format=", "data.test_by=samples"])
    assert any('set data.date_format = "ISO8601"' in line for line in describe(plain).data_warnings)


@pytest.mark.processes
def test_prediction_ignores_the_trend(init):
    init(COMPACT, settings=["devices=1", "rounds=3"])
    run = hearsay.run("experiment.toml", out="run")
    dates = ["20240401T060000", "20340327T060000", "20240401T180000"]  # all are Mondays
    assert not len(run.model().numbers)
    first, later, evening = run.predict(COMPACT.iloc[[0, 0, 0]].assign(date=dates))
    assert first == pytest.approx(later, abs=1e-4)
    assert first != pytest.approx(evening, abs=1e-4)
    again = load(FILE, ["rounds=0", "model.start_from=run"])
    assert any("learned its own in final rounds" in line for line in evaluated_data(again).encoding.warnings)
    continued = load(FILE, ["model.start_from=run"])
    assert [len(list(learned_rows_warnings(continued, num_train))) for num_train in (240, 300)] == [1, 0]
