"""Half-done runs, sites, a script and a study of release 0.11 end as they did there, and its benchmark opens.

Their experiment files leave the defaults unwritten, so these tests fail if a new default reaches them.
"""

import os
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from safetensors.numpy import load_file

import hearsay
from hearsay.bench.answer import prediction_table
from hearsay.bench.record import read as read_bench
from tests.support.cli import invoke
from tests.support.runs import contents
from tests.support.stored_study import (
    MODEL_TOLERANCE,
    assert_predicts,
    assert_reports_as_written,
    assert_resumed,
    assert_sweep_ends_as,
    copy_study,
    finish,
    join,
    read_json,
    repeat_sweep,
    resume,
)

STORED = Path(__file__).with_name("stored") / "format11"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


def assert_predicts_rows(folder, probabilities, device=None):
    """One row has an empty cell, which gets the stored mean."""
    with pytest.warns(UserWarning, match="filled as in training: heat"):
        assert_predicts(folder, STORED / "rows.csv", STORED / probabilities, device)


def assert_has_columns(found, expected):
    pd.testing.assert_frame_equal(
        found[expected.columns], expected, check_dtype=False, rtol=0, atol=MODEL_TOLERANCE
    )


def assert_scores_clients(run, name):
    assert_has_columns(run.clients, pd.read_csv(STORED / name / "clients.csv", dtype={"name": str}))


def assert_table(folder, name, out, *options):
    result = invoke("table", folder, "--band", "std", *options, "--out", out / "table.csv")
    assert result.exit_code == 0, result.output
    assert_has_columns(pd.read_csv(out / "table.csv"), pd.read_csv(STORED / f"sweep/{name}.csv"))


def scaling_of(folder):
    columns = read_json(folder / "data.json")["encoding"]["columns"]
    return {one["name"]: (one["fill"], one["mean"], one["deviation"]) for one in columns}


@pytest.mark.parametrize("name", ["method", "local", "lora", "sites"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", ["local", "sites"])
def test_run_has_the_scores_of_its_clients(study, name):
    assert_scores_clients(hearsay.load(study / name / "run"), name)


@pytest.mark.parametrize(
    ("folder", "device", "probabilities"),
    [
        ("local/run", 0, "local/probabilities-0.csv"),
        ("local/run", 1, "local/probabilities-1.csv"),
        ("sites/run", None, "sites/probabilities.csv"),
        ("sites/run-0", None, "sites/probabilities.csv"),
    ],
)
def test_model_predicts_as_it_did(study, folder, device, probabilities):
    assert_predicts_rows(study / folder, probabilities, device)


@pytest.mark.processes
def test_custom_method_resumes_with_its_state_and_its_option(shell, study):
    """The run has its own copy of the method's file."""
    folder = study / "method"
    (folder / "heavy_ball.py").unlink()
    rounds = resume(shell, folder).rounds
    assert list(rounds["num_steps"]) == [1, 2, 3, 4] * 2
    assert_has_columns(rounds, hearsay.load(folder / "run").rounds[["speed"]])


@pytest.mark.processes
def test_personalised_layers_resume_with_the_file_of_their_user(shell, study):
    folder = study / "local"
    out = folder / "interrupted"
    code, _, stderr = shell("run", folder / "experiment.toml", "--resume", "--out", out, "--no-figure")
    assert code == 0, stderr
    assert "keeps the defaults of Hearsay 0.11" in stderr
    assert_scores_clients(assert_resumed(folder), "local")
    for device in range(2):
        assert_predicts_rows(out, f"local/probabilities-{device}.csv", device)


@pytest.mark.processes
def test_sites_rejoin_and_continue_with_their_stored_encoding(commands, study):
    folder = study / "sites"
    site = folder / "interrupted-0"
    (record,) = site.glob("disclosures/*/events.jsonl")
    before = record.read_text()
    finish(*join(commands, folder), commands.start("resume", "interrupted", "--no-figure", cwd=folder))
    for name in ("interrupted", "interrupted-0", "interrupted-1"):
        assert scaling_of(folder / name) == scaling_of(folder / "run"), name
    assert_resumed(folder)
    assert record.read_text().startswith(before)
    assert record.read_text() != before
    assert_predicts_rows(site, "sites/probabilities.csv")


@pytest.mark.processes
def test_script_resumes_its_adapters(commands, forked_python, study, monkeypatch):
    """The last epoch changes them by 0.04, and depends on the state of AdamW and of the dropout."""
    monkeypatch.setenv("PATH", str(Path(forked_python).parent), prepend=os.pathsep)
    folder = study / "lora"
    finish(commands.start("resume", "interrupted", "--no-figure", "--", "python", "train.py", cwd=folder))
    assert list(assert_resumed(folder, at_round=3).rounds["round"]) == [0, 1, 2, 3] * 2


def test_script_exports_the_adapter_that_it_did(study):
    stored = study / "lora/adapter"
    out = hearsay.load(study / "lora/run").save_model(study / "exported")
    found, expected = (load_file(folder / "adapter_model.safetensors") for folder in (out, stored))
    assert found.keys() == expected.keys() != set()
    for name, values in expected.items():
        np.testing.assert_allclose(found[name], values, rtol=0, atol=MODEL_TOLERANCE, err_msg=name)
    config = read_json(out / "adapter_config.json")
    assert (config["r"], config["lora_alpha"], sorted(config["target_modules"])) == (2, 4, ["0", "2"])


def test_half_done_study_has_its_variants_and_its_table(study, tmp_path):
    folder = study / "sweep/interrupted"
    before = contents(folder)
    table = hearsay.load_sweep(folder).table
    assert list(table["variant"]) == ["Gossip"] * 2 + ["Two bits"] * 2
    assert list(table["state"]) == ["finished"] * 2 + ["waiting"] * 2
    assert_table(folder, "interrupted", tmp_path)
    assert contents(folder) == before


@pytest.mark.processes
def test_repeated_study_keeps_its_runs_and_ends_the_others_as_they_did(shell, study, tmp_path):
    """One point was stopped before its first checkpoint, and one has not begun."""
    finished = list(study.glob("sweep/interrupted/points/variant=Gossip,*"))
    sweep = repeat_sweep(shell, study / "sweep", "variant=all", "seed=1:2", keeps=finished)
    assert len(finished) == 2
    assert_sweep_ends_as(sweep, study / "sweep/finished")
    assert_table(sweep.folder, "finished", tmp_path, "--against", "Gossip")


def test_benchmark_has_its_link_and_its_predictions():
    record = read_bench(STORED / "bench/bench.json")
    assert (record.link.rate_bits_per_s, record.link.delay_wall_s) == (10e6, 0.04)
    _, periods_ms, *_ = prediction_table(record).columns
    assert list(periods_ms.cells) == ["117", "113", "66.1", "53.3"]


def test_benchmark_is_compared():
    file = STORED / "bench/bench.json"
    result = invoke("bench", "compare", file, file)
    assert result.exit_code == 0, result.output
    assert "0 of 4 differences are significant" in result.output
