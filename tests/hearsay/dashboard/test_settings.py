"""The settings that the dashboard shows of a run."""

import json

from coordinator.results.log.events import Ended
from hearsay.dashboard.html_file import embedded
from protocol.experiment.files.origins import ORIGINS, dump_origins
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlText
from tests.support.logs import STARTED
from tests.support.pages import shown, write_run


def test_changed_settings_come_first(tmp_path):
    write_run(tmp_path, [STARTED], radio={"kind": "ideal"})
    devices, radio, *others = shown(tmp_path)["settings"]
    assert devices == {"name": "devices", "value": "3", "default": "8", "is_changed": True}
    assert (radio["name"], radio["value"], radio["default"]) == ("radio.kind", "ideal", "digital")
    assert not any(row["is_changed"] for row in others)
    assert {row["name"] for row in others} & {"rounds", "radio.fading"} == {"rounds"}


def test_files_lose_their_folders(tmp_path):
    """The runs differ in their files, so the list of runs has them too."""
    error = 'error in net.py:\n  File "/home/ann/net.py", line 7\n/home/ann/rows.csv: bad; see /home/ann/logs'
    for name, file in {"a": "/home/ann/rows.csv", "b": "../home/ann/my rows/more.csv"}.items():
        events = [STARTED, Ended(how="failed", rounds=(0, 0, 0), wall_s=1, failure=error)]
        write_run(tmp_path / name, events, data={"kind": "table", "file": file, "label": "y"})
    text = embedded(tmp_path)
    assert b"/ann" not in text
    documents = json.loads(text)
    assert {run["settings"]["data.file"] for run in documents["index"]["runs"]} == {"rows.csv", "more.csv"}
    assert documents["runs"]["a"]["invalid_reason"].endswith(error.replace("/home/ann", "…"))


def test_folders_with_spaces_are_removed_from_errors(tmp_path):
    error = "`/Users/Ann Lee/my runs/rows.csv` has no and/or; see /Users/Ann Lee/logs"
    write_run(tmp_path, [STARTED, Ended(how="failed", rounds=(0, 0, 0), wall_s=1, failure=error)])
    reason = json.loads(embedded(tmp_path))["runs"]["."]["invalid_reason"]
    assert reason == "the run failed: `…/rows.csv` has no and/or; see …/logs"


def test_quoted_folders_may_have_any_punctuation(tmp_path):
    paths = "/lab/patients 2026/a.csv", "/lab/St. Mary (old), 2/b.csv", "/lab/Ann's ward/c.csv"
    write_run(tmp_path, [STARTED, Ended(how="failed", rounds=(0, 0, 0), wall_s=1, failure=repr(paths))])
    reason = json.loads(embedded(tmp_path))["runs"]["."]["invalid_reason"]
    assert reason == """the run failed: ('…/a.csv', '…/b.csv', "…/c.csv")"""


def test_runs_of_a_sweep_over_files_lose_their_folders(tmp_path):
    for ward in ("north", "south"):
        write_run(tmp_path / f"data.file=%2Fhome%2Fann%2F{ward}%2Frows.csv,seed=1", [STARTED])
    text = embedded(tmp_path)
    assert b"%2Fann" not in text
    documents = json.loads(text)
    ids = {run["id"] for run in documents["index"]["runs"]}
    assert ids == documents["runs"].keys() == {f"data.file=…{k}…rows.csv,seed=1" for k in (1, 2)}


def test_no_secrets(tmp_path):
    for name in "ab":
        write_run(tmp_path / name, [STARTED])
        (tmp_path / name / "net.py").write_text("def build(api_key, store, pin, layers): ...")
        (tmp_path / name / "experiment.toml").write_text(
            f'devices = 3\n[model]\nkind = "net:build"\napi_key = "sesame-{name}"\n'
            f'store = ["db://ann:sesame@host"]\npin = 90210\nlayers = {ord(name)}\n'
        )
    text = embedded(tmp_path)
    assert b"sesame" not in text
    assert b"90210" not in text
    values = {row["name"]: row["value"] for row in json.loads(text)["runs"]["a"]["settings"]}
    assert (values["model.api_key"], values["model.layers"]) == ("(hidden)", "97")


def test_the_method_and_the_origins_are_shown(tmp_path):
    (tmp_path / "my-radio.toml").write_text("radio.tx_power_dbm = 3")
    file = TomlText('devices = 3\nmethod = "choco"')
    write_run(tmp_path, [STARTED], radio={"kind": "ideal"})
    (tmp_path / ORIGINS).write_text(dump_origins(load(file, [f"radio.profile={tmp_path}/my-radio.toml"])))
    rows = [(row["name"], row["value"], row.get("origin")) for row in shown(tmp_path)["settings"]]
    assert rows[:2] == [("method", "choco", "line 2"), ("radio.profile", "my-radio.toml", "override")]
    assert ("devices", "3", "line 1") in rows
    assert str(tmp_path) not in (tmp_path / ORIGINS).read_text()
