"""Folders that releases have written open whole, and reading leaves them as they are."""

import json
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

import hearsay
from coordinator.results.outcome import report
from hearsay.bench.comparison.compare import compare_records
from hearsay.bench.record import read as read_bench
from node.host.checkpoint import read_checkpoint, write_checkpoint
from protocol.stored.version import FORMAT, check_format
from tests.support.runs import contents, events, parameters

RUNS = ("format1/run", "format1/tree", "format2/run", "format2/interrupted")
RELEASES = ("format1", "format2")


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


@pytest.fixture
def stored(tmp_path):
    """Return a copy of the folders of formats 1 and 2, in which runs find their table."""
    copy = shutil.copytree(
        Path(__file__).with_name("stored"),
        tmp_path / "stored",
        ignore=shutil.ignore_patterns("format[3-9]", "format1?"),
    )
    for name in ("run", "interrupted"):
        edit(copy / "format2" / name / "experiment.toml", '"/tmp/study', f'"{copy}/format2')
    return copy


@pytest.mark.parametrize("name", RUNS)
def test_run_has_the_numbers_that_its_release_wrote(stored, name):
    before, run = contents(stored), hearsay.load(stored / name)
    written = json.loads((run.folder / "summary.json").read_text())
    assert written.pop("compare").keys() == run.summary.compare.keys()
    assert run.summary.model_dump(mode="json", include=set(written)) == written
    assert run.summary.score_worst == run.devices["accuracy"].min() == written["accuracy_min"]
    assert run.summary.metrics_mean["test_loss"] == pytest.approx(run.devices["test_loss"].mean())
    assert len(run.rounds) == written["devices"] * written["rounds"]
    assert list(run.devices["joules"]) == pytest.approx(written["joules_per_device"])
    assert run.links["packets_sent"].sum() == written["packets_sent"]
    saved = load_file(run.folder / "device-1.safetensors")
    torch.testing.assert_close(dict(run.model(1).state_dict()), saved, rtol=0, atol=0)
    assert contents(stored) == before


@pytest.mark.processes
@pytest.mark.parametrize("release", RELEASES)
def test_run_starts_from_it(shell, stored, tmp_path, release):
    """Without training, the same parameters must meet the same test set."""
    old, out = stored / release / "run", tmp_path / "new"
    settings = (f"model.start_from={old}", "rounds=1", "training.local_steps=0", "aggregation.kind=none")
    code, _, stderr = shell(
        "run", old / "experiment.toml", *(f"--set={one}" for one in settings), "--no-figure", "--out", out
    )
    assert code == 0, stderr
    before, after = (hearsay.load(run).summary.metrics_mean for run in (old, out))
    assert {name: after[name] for name in before} == pytest.approx(before, rel=1e-5)


def test_local_steps_of_format_1(stored):
    assert set(hearsay.load(stored / "format1/run").rounds["local_steps"]) == {2}
    steps = hearsay.load(stored / "format1/tree").rounds.query("round == 0")["local_steps"]
    assert list(steps) == [3, 8, 14], "as `hearsay plan` of that release says"
    edit(stored / "format1/tree/experiment.toml", "cycles_per_sample = 2000000.0", "cycles_per_sample = 0.0")
    free = hearsay.load(stored / "format1/tree")
    assert free.rounds["local_steps"].isna().all()
    assert free.devices["local_steps"].isna().all()


@pytest.mark.processes
@pytest.mark.parametrize("release", RELEASES)
def test_commands_change_no_stored_file(shell, stored, tmp_path, release):
    run, sweep = stored / release / "run", stored / release / "sweep"
    (run / "report.png").write_text("of the release")
    before = contents(stored)
    for command in (
        ("report", run),
        ("export", run, sweep, "--out", tmp_path / "tables"),
        ("plot", sweep, "--out", tmp_path / "curves.png"),
        ("bench", "compare", stored / release / "bench", stored / "format1/bench/bench.json"),
    ):
        code, _, stderr = shell(*command)
        assert code == 0, stderr
    assert set(pd.read_csv(tmp_path / "tables/rounds.csv")["aggregation.kind"]) == {"gossip", "none"}
    assert contents(stored) == before


def test_report_writes_what_is_missing(stored):
    folder = stored / "format1/tree"
    written = hearsay.load(folder).summary
    (folder / "summary.json").unlink()
    report(folder, draws=True)
    assert hearsay.load(folder).summary.joules == pytest.approx(written.joules)
    assert (folder / "report.png").is_file()


@pytest.mark.parametrize("release", RELEASES)
def test_sweep(stored, release):
    sweep = hearsay.load_sweep(stored / release / "sweep")
    scores = [run.summary.accuracy_mean for run in sweep.runs]
    assert list(sweep.table["aggregation.kind"]) == ["gossip", "none"]
    assert list(sweep.table["score_mean"]) == scores
    assert [cell.estimates["score_mean"].mean for cell in sweep.record.cells] == scores
    assert list(sweep.rounds.columns[:4]) == ["run", "aggregation.kind", "training.local_steps", "device"]


@pytest.mark.parametrize("release", RELEASES)
def test_repeated_sweep_keeps_its_runs(stored, release):
    folder = stored / release / "sweep"
    before, file = contents(folder / "points"), next(folder.glob("points/*gossip*/experiment.toml"))
    swept = {"training.local_steps": [1], "aggregation.kind": ["gossip", "none"]}
    assert len(hearsay.sweep(file, swept, out=folder, progress=False).runs) == 2
    assert contents(folder / "points") == before
    assert check_format(folder) == FORMAT


def test_benchmarks_with_other_stages_are_compared(stored, monkeypatch):
    monkeypatch.setattr("hearsay.bench.comparison.compare.real", lambda p: [True] * len(p))
    old, new = (read_bench(stored / release / "bench") for release in RELEASES)
    assert compare_records(new, old, names=("new", "old")).differences[0].where


@pytest.mark.processes
def test_interrupted_run_of_format_2_ends_as_in_its_release(shell, stored):
    folder = stored / "format2/interrupted"
    code, _, stderr = shell("resume", folder, "--no-figure")
    assert code == 0, stderr
    assert [event["round"] for event in events(folder, "resumed")] == [2]
    for name, values in parameters(stored / "format2/run").items():  # processors round differently
        np.testing.assert_allclose(parameters(folder)[name], values, atol=1e-4)
    assert check_format(folder) == FORMAT


@pytest.mark.processes
def test_run_with_frozen_weights_opens_and_ends_as_in_its_release(shell, stored):
    """Its release sent frozen weights, and int8 changed them."""
    finished, folder = stored / "format2/frozen/run", stored / "format2/frozen/interrupted"
    for one in (finished, folder):
        edit(one / "experiment.toml", '"/tmp/frozen', f'"{stored}')
    expected = load_file(finished / "device-1.safetensors")
    torch.testing.assert_close(
        dict(hearsay.load(finished).model(1).named_parameters()), expected, atol=0, rtol=0
    )
    for rounds in ("4", "5"):  # the second time, the folder has the current format
        code, _, stderr = shell("resume", folder, "--rounds", rounds, "--no-figure")
        assert code == 0, stderr
        if rounds == "4":  # processors round differently
            found = dict(hearsay.load(folder).model(1).named_parameters())
            torch.testing.assert_close(found, expected, atol=1e-4, rtol=0)
    assert [event["round"] for event in events(folder, "resumed")] == [2, 4]


@pytest.mark.processes
def test_interrupted_run_of_format_1_is_not_overwritten(shell, stored):
    folder = stored / "format1/run"
    for name in ("events.jsonl", "summary.json"):
        edit(folder / name, '"finished"', '"stopped"')
    before = contents(stored)
    code, _, stderr = shell("resume", folder)
    assert (code, len(stderr.splitlines())) == (2, 1)
    assert "model.start_from" in stderr
    assert contents(stored) == before


@pytest.mark.processes
def test_newer_folders_are_refused(shell, stored):
    run, sweep, bench = (stored / "format2" / name for name in ("interrupted", "sweep", "bench"))
    for folder in (run, sweep):
        (folder / "format.json").write_text(json.dumps({"format": FORMAT + 1}))
    (sweep / ".lock").touch()
    edit(bench / "bench.json", '"version": 2', '"version": 3')
    before = contents(stored)
    for command in (
        *((name, run) for name in ("report", "export", "resume", "stop")),
        ("plot", run, "--out", run / "curves.png"),
        ("export", sweep),
        ("sweep", run / "experiment.toml", "seed=1:2", "--out", sweep),
        ("bench", "compare", bench, bench),
    ):
        code, _, stderr = shell(*command)
        assert (code, len(stderr.splitlines())) == (2, 1), command
        assert "upgrade hearsay" in stderr
    for load, folder in ((hearsay.load, run), (hearsay.load_sweep, sweep)):
        with pytest.raises(hearsay.BadInput, match=f"has format {FORMAT + 1}"):
            load(folder)
    assert contents(stored) == before


def test_newer_checkpoint_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr("node.host.checkpoint.FORMAT", FORMAT + 1)
    write_checkpoint(tmp_path / "newer", {"x": torch.ones(1)})
    with pytest.raises(hearsay.BadInput, match="upgrade hearsay"):
        read_checkpoint(tmp_path / "newer", torch.device("cpu"))


def test_damaged_line_of_format_1_is_named(stored):
    edit(stored / "format1/run/events.jsonl", '"spent"', '"spend"')
    with pytest.raises(hearsay.BadInput, match=r"events.jsonl:2: not an event"):
        _ = hearsay.load(stored / "format1/run").rounds
