"""The runs in a folder: which are found, how they differ, and that nothing outside of it is read."""

import json
import os

import pytest

from hearsay.dashboard.catalogue import Catalogue
from hearsay.dashboard.html_file import embedded
from tests.support.logs import ENDED, STARTED
from tests.support.pages import write_run


def index_of(catalogue):
    catalogue.search()
    return catalogue.index()


def test_runs_and_their_differences(tmp_path):
    catalogue = Catalogue(tmp_path)
    write_run(tmp_path / "old", [STARTED, ENDED], name="a", seed=4)
    os.utime(tmp_path / "old" / "experiment.toml", (0, 0))
    assert index_of(catalogue)["differing"] == []
    write_run(tmp_path / "old" / "compare" / "ideal", [STARTED], seed=4, radio={"kind": "ideal"})
    write_run(tmp_path / "sweep" / "points" / "seed=5.0a1b.partial", seed=5)
    index = index_of(catalogue)
    assert index["differing"] == ["seed", "radio.kind"]
    assert [(run["id"], run["status"], *run["settings"].values()) for run in index["runs"]] == [
        ("sweep/points/seed=5", "starting", "5", "digital"),
        ("old", "finished", "4", "digital"),
        ("old/compare/ideal", "running", "4", "ideal"),
    ]


def test_setting_without_effect_has_no_value(tmp_path):
    write_run(tmp_path / "fixed", [STARTED], radio={"snr": "given", "snr_db": 5})
    write_run(tmp_path / "plain", [STARTED])
    runs = index_of(Catalogue(tmp_path))["runs"]
    assert {run["id"]: run["settings"]["radio.snr_db"] for run in runs} == {"fixed": "5.0", "plain": None}


def test_name_that_is_not_utf8(tmp_path):
    write_run(tmp_path / os.fsdecode(b"caf\xe9"), [STARTED])
    [run] = json.loads(embedded(tmp_path))["runs"].values()
    assert run["status"] == "running"


@pytest.mark.parametrize(
    "name", ["sample.txt", "summary.json", "events.jsonl", "experiment.toml", "events", "events/000001.jsonl"]
)
def test_link_that_leads_outside_is_not_read(tmp_path, name):
    outside, run = tmp_path / "outside", tmp_path / "served" / "run"
    write_run(outside, [STARTED.model_copy(update={"run_id": "private"})], name="private")
    (outside / "sample.txt").write_text("private")
    (outside / "summary.json").write_text('{"score": {"name": "private"}}')
    (outside / "events").mkdir()
    (outside / "events" / "000001.jsonl").write_bytes((outside / "events.jsonl").read_bytes())
    write_run(run, [STARTED])
    (run / name).parent.mkdir(exist_ok=True)
    (run / name).unlink(missing_ok=True)
    (run / name).symlink_to(outside / name)
    (run.parent / "other").symlink_to(outside)
    text = embedded(run.parent)
    assert b"private" not in text
    [(id_, document)] = json.loads(text)["runs"].items()
    assert (id_, "leads out" in document["warnings"][0]) == ("run", True)
    assert json.loads(embedded(tmp_path))["runs"]["served/run"]["warnings"] == []


def test_profile_outside_is_not_read(tmp_path):
    write_run(tmp_path / "run", [STARTED])
    (tmp_path / "run" / "experiment.toml").write_text('radio.profile = "../outside.toml"')
    (tmp_path / "outside.toml").write_text("private = 1")
    text = embedded(tmp_path / "run")
    assert b"private" not in text
    assert "radio.profile" in json.loads(text)["runs"]["."]["warnings"][0]


def test_pipe_is_not_waited_for(tmp_path):
    write_run(tmp_path, [STARTED])
    os.mkfifo(tmp_path / "sample.txt")
    assert json.loads(embedded(tmp_path))["runs"]["."]["warnings"] == ["sample.txt: is not an ordinary file"]
