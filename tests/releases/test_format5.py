"""Buckets, SparseLoCo, groups of ranks and sites of release 0.5 open, report, predict and resume."""

from pathlib import Path

import pytest

import hearsay
from coordinator.results.history.chosen_run import choose_model
from node.host.addresses import interface_of
from tests.support.preloaded import HEARSAY
from tests.support.stored_study import (
    assert_predicts,
    assert_reports_as_written,
    assert_resumed,
    assert_same_models,
    copy_study,
    finish,
    join,
)

STORED = Path(__file__).with_name("stored") / "format5"
ROWS = STORED / "site-0.csv"
WITH_TABLES = ("buckets", "sparseloco", "sites", "peers")
FIRST_RUN = "first-20261231-060525-338c"


@pytest.fixture
def study(tmp_path):
    return copy_study(STORED, tmp_path)


@pytest.mark.parametrize("name", [*WITH_TABLES, "group"])
def test_run_opens_and_reports_the_numbers_that_it_wrote(study, name):
    assert_reports_as_written(study, name)


@pytest.mark.parametrize("name", WITH_TABLES)
def test_run_predicts_as_it_did(study, name):
    assert_predicts(study / name / "run", ROWS, study / name / "probabilities.csv")


def test_site_uses_its_last_finished_model(study):
    assert_predicts(study / "sites/interrupted-0", ROWS, study / "sites/second.csv")


def test_site_has_its_earlier_model(study):
    assert_predicts(choose_model(study / "sites/interrupted-0", FIRST_RUN), ROWS, study / "sites/first.csv")


def test_shards_of_a_group_merge(study):
    merged = hearsay.load(study / "group/ranks")
    assert merged.summary.valid
    assert_same_models(merged.folder, study / "group/run")


@pytest.mark.processes
@pytest.mark.parametrize("name", ["buckets", "sparseloco"])
def test_run_resumes(commands, study, name):
    finish(commands.start("resume", study / name / "interrupted", "--no-figure"))
    assert_resumed(study / name)


@pytest.mark.long
@pytest.mark.processes
def test_group_continues_from_its_checkpoints(commands, study, monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", interface_of("127.0.0.1"))
    finish(
        commands.python("import runpy; runpy.run_path('train.py', run_name='__main__')", cwd=study / "group")
    )
    (ranks,) = study.glob("group/runs/*")
    assert_same_models(hearsay.load(ranks).folder, study / "group/run")


@pytest.mark.long
@pytest.mark.processes
def test_sites_resume_with_their_invitations_and_use_the_new_model(commands, study):
    folder = study / "sites"
    finish(*join(commands, folder), commands.start("resume", "interrupted", "--no-figure", cwd=folder))
    assert_resumed(folder)
    assert_predicts(folder / "interrupted-0", ROWS, folder / "probabilities.csv")


@pytest.mark.long
@pytest.mark.processes
def test_invitations_without_a_coordinator_give_the_same_run(commands, study):
    folder = study / "peers"
    finish(*join(commands, folder, "new", HEARSAY))  # each site replaces its process, as for a user
    for name in ("site", "new"):
        finish(commands.start("report", f"{name}-0", f"{name}-1", "--out", name, cwd=folder))
        assert_same_models(folder / name, folder / "run")
