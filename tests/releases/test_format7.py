"""Private sites, an encoder, half-done runs, a sweep and a Compose file of release 0.7 keep working."""

import runpy
import shlex
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
import yaml
from safetensors.torch import load_file
from typer.main import get_command

import hearsay
from hearsay.cli.app import app
from node.__main__ import create_parser
from tests.support.cli import invoke
from tests.support.fleet import NO_EXEC
from tests.support.runs import RUN_WALL_S, end_session
from tests.support.stored_study import (
    MODEL_TOLERANCE,
    assert_reports_again,
    assert_reports_as_written,
    assert_sweep_ends_as,
    copy_study,
    read_json,
    repeat_sweep,
    resume,
)

STORED = Path(__file__).with_name("stored") / "format7"
HALF_DONE = ("overlap", "asynchronous")
WINDOWS = STORED / "encoder/new.npz"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


def assert_probabilities(found, name):
    expected = pd.read_csv(STORED / name / "probabilities.csv").select_dtypes("number")
    np.testing.assert_allclose(found, expected, atol=MODEL_TOLERANCE)


def assert_site_predicts(site):
    # The last two rows have a value outside the declared range, and the code for a missing one.
    with pytest.warns(UserWarning, match="the dictionary has numbers from -4 to 4|missing cells"):
        found = hearsay.load(site).predict_proba(STORED / "rows.csv")
    assert_probabilities(found, "sites")


@pytest.mark.parametrize("name", ["sites", "encoder", *HALF_DONE])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", HALF_DONE)
def test_run_predicts_as_it_did(study, name):
    with pytest.warns(UserWarning, match="far from those of training in load"):
        found = hearsay.load(study / name / "run").predict_proba(STORED / "rows.csv", 0)
    assert_probabilities(found, name)


@pytest.mark.processes
@pytest.mark.parametrize("name", HALF_DONE)
def test_run_resumes_with_the_exchanges_that_were_under_way(shell, study, name):
    resume(shell, study / name)


def test_site_predicts_by_the_dictionary_in_its_folder(study):
    (study / "sites/dictionary.json").unlink()
    shutil.rmtree(study / "sites/run")
    assert_site_predicts(study / "sites/site-0")


def test_site_and_coordinator_know_the_spent_epsilon(study):
    status = invoke("status", study / "sites/site-0").output
    assert "total epsilon 2.992 at delta 1e-05, in 1 private run\n" in status
    assert str(study / "sites/policy.toml") in status
    assert_reports_again(study / "sites/run", "epsilon_per_device", "epsilon_caveats")


@pytest.mark.processes
def test_site_refuses_a_run_that_exceeds_its_total_epsilon(commands, study):
    """The site folder remembers a policy that allows 5 in total, and each run spends about 3."""
    folder = study / "sites"
    (folder / "site-0.csv").symlink_to(study / "site-0.csv")  # a new run reads only the working folder
    coordinator = commands.start("run", "experiment.toml", "--no-figure", cwd=folder)
    invitation = "experiment.invitations/device-0.invitation"
    site = commands.python(NO_EXEC, "join", invitation, "--folder=site-0", cwd=folder)
    try:
        _, stderr = site.communicate(RUN_WALL_S)
    finally:
        end_session(site)
        end_session(coordinator)
    assert site.returncode == 5, stderr
    assert "must sum to at most 5" in stderr
    assert "have spent 2.992" in stderr
    assert_site_predicts(folder / "site-0")


def test_encoder_predicts_as_it_did(study):
    assert_probabilities(hearsay.load(study / "encoder/run").predict_proba(WINDOWS, common=True), "encoder")


@pytest.mark.parametrize("export", ["exported", "again"])
def test_export_predicts_like_its_run(study, export):
    """A program that was written for the stored export must also read today's."""
    run = hearsay.load(study / "encoder/run")
    folder = study / "encoder" / export
    if export == "again":
        run.save_model(folder)
    description = read_json(folder / "encoder.json")
    module, function = description["function"].split(":")
    encode = runpy.run_path(folder / f"{module}.py")[function]
    columns = pd.DataFrame(description["columns"])
    with np.load(WINDOWS) as windows:
        vectors = (encode(windows["x"]) - columns["mean"].to_numpy()) / columns["deviation"].to_numpy()
    model = run.model()
    model.load_state_dict(load_file(folder / "model.safetensors"))
    assert description["classes"] == ["good", "worn"]
    assert_probabilities(model(torch.tensor(vectors).float()).softmax(1).detach(), "encoder")


def test_half_done_sweep_opens(study):
    sweep = hearsay.load_sweep(study / "sweep/interrupted")
    assert [point.state for point in sweep.record.points] == ["finished", "waiting"]
    (run,) = sweep.runs
    assert sweep.table["score_mean"][0] == read_json(run.folder / "summary.json")["score_mean"]


@pytest.mark.processes
def test_sweep_keeps_its_finished_point_and_runs_the_other(shell, study):
    sweep = repeat_sweep(
        shell, study / "sweep", "seed=2:3", keeps=[study / "sweep/interrupted/points/seed=2"]
    )
    assert_sweep_ends_as(sweep, study / "sweep/finished")


def test_commands_of_the_compose_file_are_accepted():
    services = yaml.safe_load((STORED / "compose/compose.yaml").read_text())["services"]
    coordinator = shlex.split(services["coordinator"]["command"].replace("${HEARSAY_ARGS:-}", ""))
    commands = get_command(app).commands
    for _, name, *arguments in (coordinator, services["page"]["command"]):
        commands[name].make_context(name, arguments)
    node = services["node"]["command"]
    create_parser().parse_args(node[node.index("node") + 1 :])
    assert hearsay.load_experiment(STORED / "compose/experiment.toml").devices == 2


def test_copies_of_shipped_components_still_import():
    """Run folders of `hearsay reproduce` have them, and they name `hearsay.language`."""
    assert runpy.run_path(STORED / "copied/format_only.py")["reward"]("1+2", "3", "3") == 1
    assert runpy.run_path(STORED / "copied/plain_alternatives.py")["multi_head"]().layers
