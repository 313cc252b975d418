"""Stored folders keep their settings when a later release renames one, changes a default, or refuses more."""

import json
import re
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

import hearsay
from hearsay.settings import source
from hearsay.sweeps.analysis.frames import settings_of_runs
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from node.site.gate import Gate
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import options_of
from protocol.experiment.files.inactive import defaults
from protocol.experiment.files.toml_file import by_content, dump, load
from protocol.stored.begun import Study, as_begun, read_study, record_study
from protocol.stored.formats.settings import (
    FORMER_DEFAULTS,
    RELEASE,
    RENAMED_KEYS,
    Release,
    former_defaults,
    parse_release,
)
from protocol.stored.reading import stored_experiment
from protocol.stored.version import FORMAT
from tests.releases.surface import settings
from tests.support import ROOT
from tests.support.runs import contents, events
from tests.support.stored_study import copy_study

STORED = Path(__file__).with_name("stored")
LAST = Release(0, RELEASE.minor - 1)
BEGUN = Release(0, 10)
"""The release that wrote the folders of `study`."""
KEEPS = "keeps the defaults of Hearsay 0.10, which began it; a new folder gets today's"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED / "format10", tmp_path)


@pytest.fixture
def changed(monkeypatch):
    """Pretend that release 0.10 had 2 devices and 4 rounds by default, as the stored sweep has."""
    pretended = {"devices": 2, "rounds": 4, "graph.radius_m": 7.0}
    monkeypatch.setitem(FORMER_DEFAULTS, BEGUN, {**FORMER_DEFAULTS[BEGUN], **pretended})
    defaults.cache_clear()
    yield
    defaults.cache_clear()


def edit(file, old, new=""):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def test_release_and_format_are_those_of_the_package():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert parse_release(version) == RELEASE == (0, FORMAT)


def test_each_changed_default_has_its_former_value_recorded():
    recorded = json.loads(Path(__file__).with_name(f"surface-{LAST}.json").read_text())
    today = json.loads(json.dumps(dict(settings())))
    was = {
        fact.split("`")[1]: recorded[fact]
        for fact in today.keys() & recorded.keys()
        if fact.endswith("default") and today[fact] != recorded[fact]
    }
    listed = {key: value for key, value in former_defaults(LAST).items() if f"`{key}` default" in recorded}
    assert json.loads(json.dumps(listed).replace("Infinity", '"inf"')) == was, "update FORMER_DEFAULTS"
    assert all(changed.keys() <= defaults().keys() for changed in FORMER_DEFAULTS.values())


def test_missing_key_has_the_default_of_the_release_that_wrote_the_file(study, changed, notes):
    folder = study / "clients/run"
    edit(folder / "experiment.toml", "\nrounds = 4\n", "\n")
    assert stored_experiment(folder).rounds == load(folder / "experiment.toml").rounds == 4
    assert notes()[0].endswith(
        "0.10 wrote it, so its defaults apply to data.test_mix, training.channels_last, rounds"
    )
    edit(folder / "experiment.toml", "# hearsay 0.10.0", f"# hearsay {RELEASE}.0")
    assert stored_experiment(folder).rounds == Experiment().rounds


def test_setting_without_effect_is_accepted_at_a_former_default(write, changed):
    assert load(write("graph = {kind = 'ring', radius_m = 7.0}")) == load(write(""))
    with pytest.raises(BadInput, match=r"graph\.radius_m has no effect"):
        load(write("graph = {kind = 'ring', radius_m = 8.0}"))


@pytest.mark.parametrize("name", ["clients", "privacy", "table", "sites"])
def test_file_of_a_run_repeats_it_also_without_its_comments(study, name):
    """That is how `hearsay render kubernetes` has written it."""
    folder = study / name / "run"
    stored, file = stored_experiment(folder), folder / "experiment.toml"
    assert by_content(load(file)) == by_content(stored)
    file.write_text("".join(line for line in file.read_text().splitlines(True) if not line.startswith("#")))
    assert by_content(load(file)) == by_content(stored)


def test_new_refusal_locks_no_stored_run(study, monkeypatch):
    before = hearsay.load(study / "table/run").experiment
    monkeypatch.setattr(Experiment, "_conflicts", lambda self: ["is refused today"] * (self.rounds == 8))
    with pytest.raises(BadInput, match="is refused today"):
        load(study / "table/experiment.toml")
    assert hearsay.load(study / "table/run").experiment == before
    assert len(hearsay.table(study / "table/run")) == 1


@pytest.mark.processes
def test_run_whose_settings_conflict_today_resumes(shell, study):
    folder = study / "clients/interrupted"
    with (folder / "experiment.toml").open("a") as file:
        file.write('[[fault]]\nkind = "slow"\ndevices = [9]\nround = 1\nwall_s = 1.0\n')
    edit(folder / "experiment.toml", "fault = []\n")
    with pytest.raises(BadInput, match="fault"):
        load(folder / "experiment.toml")
    code, _, stderr = shell("resume", folder, "--rounds", "5", "--no-figure")
    assert code == 0, stderr
    assert [event["release"] for event in events(folder, "resumed")] == [str(RELEASE)]


@pytest.mark.processes
@pytest.mark.filterwarnings("ignore:the best training.learning_rate lies at an end")
def test_repeated_sweep_reads_the_file_with_the_defaults_that_began_it(study, changed, notes):
    file, out = study / "sweep/experiment.toml", study / "sweep/interrupted"
    edit(file, "devices = 2\nrounds = 4\n")
    for stored in (*out.rglob("experiment.toml"), *out.rglob("sweep.json")):  # a setting without effect
        stored.write_text(re.sub(r'(\bradius_m(?:":| =)) [\d.]+', r"\1 7.0", stored.read_text()))
    finished = {run: contents(run) for run in out.glob("points/*") if run.suffix != ".partial"}
    swept = {"radio.snr_db": [12], "seed": [1, 2, 3]}
    tuned = {"training.learning_rate": [0.02, 0.3]}
    for _ in range(2):  # by then, this release has written the record
        sweep = hearsay.sweep(file, swept, tune=tuned, out=out, progress=False)
        assert [(run.experiment.devices, run.experiment.rounds) for run in sweep.runs] == [(2, 4)] * 3
    assert sum(KEEPS in line for line in notes()) == 1
    assert finished == {run: contents(run) for run in finished}
    assert set(sweep.rounds.columns) & defaults().keys() == {"radio.snr_db", "seed"}
    edit(file, ", hidden = [4]")
    with pytest.raises(BadInput, match=r"another sweep \(model.hidden"):
        hearsay.sweep(file, swept, tune=tuned, out=out, progress=False)


@pytest.mark.processes
def test_folder_remembers_its_release_when_all_its_runs_are_replaced(study, changed, notes):
    file, out = study / "sweep/experiment.toml", study / "study"
    edit(file, "devices = 2\nrounds = 4\n")
    out.mkdir()
    (study / "clients/run").rename(out / "one")
    before = contents(out / "one")
    runs = hearsay.run_all({"one": file}, out=out, progress=False)
    assert (runs["one"].experiment.devices, read_study(out / "one").begun_by, read_study(out).begun_by) == (
        2,
        RELEASE,
        BEGUN,
    )
    assert list(contents(out / ".replaced/1/one").values()) == list(before.values())
    assert [line for line in notes() if "replaced runs are kept in" in line]
    assert read_study(study / "new").begun_by == RELEASE


@pytest.mark.processes
def test_command_with_resume_continues_the_run(shell, study):
    file, out = study / "table/experiment.toml", study / "table/interrupted"
    code, _, stderr = shell("run", file, "--resume", "--out", out, "--no-figure")
    assert (code, stderr.count(KEEPS)) == (0, 1), stderr
    edit(file, "budget.joules = [0.2, 1]\n")
    code, _, stderr = shell("run", file, "--resume", "--out", out, "--no-figure")
    assert code == 2
    assert "budget.joules differs" in stderr


def test_experiment_object_keeps_its_values_in_an_older_folder(study, changed):
    given = hearsay.load_experiment({"seed": 2})
    assert load(as_begun(source({"seed": 2}), study / "sweep/interrupted")).rounds == 4
    assert load(as_begun(source(given), study / "sweep/interrupted")) == given


def test_key_that_is_renamed_later_is_converted(study, monkeypatch):
    before = stored_experiment(study / "table/run")
    monkeypatch.setitem(RENAMED_KEYS, BEGUN, {"rounds_": "rounds", "radio.phy.kind_": "radio.phy.kind"})
    edit(study / "table/run/experiment.toml", "\nrounds = ", "\nrounds_ = ")
    edit(study / "table/run/experiment.toml", "[radio.phy]\nkind = ", "[radio.phy]\nkind_ = ")
    assert stored_experiment(study / "table/run") == before


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"privacy": {"epsilon": 1}, "validation": {"fraction": 0.1}}, "validation.fraction"),
        ({"privacy": {"noise_multiplier": 1e-9}}, "privacy.noise_multiplier"),
        ({"aggregation": {"secure": True}, "devices": 2}, "aggregation.secure"),
        ({"device": {"cpu_hz": [1e9]}}, "device.cpu_hz"),
    ],
)
def test_site_checks_what_protects_it(table, reason, tmp_path):
    welcome = SimpleNamespace(run_id="run", device=0)
    with pytest.raises(BadInput, match=reason):
        Gate().admit(welcome, Experiment.restore(table), tmp_path, has_coordinator=True)


def test_equal_runs_of_two_releases_have_equal_settings(study, changed, tmp_path):
    old, new = study / "table/run", tmp_path / "new"
    new.mkdir()
    text = dump(stored_experiment(old, finds_files=False))
    (new / "experiment.toml").write_text(text)
    edit(old / "experiment.toml", f"radius_m = {Experiment().graph.radius_m}", "radius_m = 7.0")
    found = settings_of_runs([old, new])
    assert found[old] == found[new]


@pytest.mark.parametrize(
    ("former", "line"),
    [
        ("training.local_rounds=3", "training.local_rounds: has been renamed; write training.local_steps"),
        ("aggregation.scheme='isolated'", "has been renamed; write aggregation.kind = 'none'"),
        ("device.frequency='just_in_time'", "has been renamed; write device.frequency = 'deadline'"),
        ("log.former_fields=true", "log.former_fields: no longer exists; remove it"),
    ],
)
def test_former_setting_gets_one_line_with_its_name_of_today(write, former, line):
    for attempt in (
        lambda: load(write(former)),
        lambda: load(write(""), [former]),
        lambda: lay_out_grid(write(""), [], parse_axes([former])),
    ):
        with pytest.raises(BadInput) as refused:
            attempt()
        assert str(refused.value).endswith(line)
        assert "\n" not in str(refused.value)


def test_option_of_a_custom_component_may_have_a_former_name(write, tmp_path):
    (tmp_path / "mine.py").write_text("def read(dataset): ...")
    experiment = load(write('data = {kind = "mine:read", dataset = "a"}'))
    write(dump(experiment))
    assert (
        options_of(experiment, "data") == options_of(stored_experiment(tmp_path), "data") == {"dataset": "a"}
    )


@pytest.mark.parametrize(
    ("function", "line", "options", "is_setting"),
    [
        ("takes", "local_epochs = 2", {"local_epochs": 2}, False),
        ("takes", "", {}, False),
        ("plain", "local_epochs = 2", {}, True),
    ],
)
def test_new_key_takes_no_option_away(write, tmp_path, function, line, options, is_setting):
    (tmp_path / "mine.py").write_text(
        "def takes(parameters, local_epochs=1): ...\ndef plain(parameters): ..."
    )
    experiment = load(write(f'[training]\noptimiser = "mine:{function}"\n{line}'))
    assert options_of(experiment, "training") == options
    assert (experiment.training.local_epochs == 2) is is_setting
    assert load(write(dump(experiment))) == experiment == stored_experiment(tmp_path)


def test_the_two_files_of_release_11_become_one_record(tmp_path):
    (tmp_path / "tuning").mkdir()
    (tmp_path / ".begun-by").write_text("0.9\n")
    (tmp_path / "tuning/.tuned-on").write_text("validation")
    record_study(tmp_path)
    for file in (".begun-by", "tuning/.tuned-on"):
        (tmp_path / file).unlink()
    assert (
        read_study(tmp_path)
        == read_study(tmp_path / "tuning")
        == Study(begun_by=(0, 9), tuned_on="validation")
    )
    record_study(tmp_path / "tuning", "test")
    assert read_study(tmp_path) == Study(begun_by=(0, 9), tuned_on="test")
