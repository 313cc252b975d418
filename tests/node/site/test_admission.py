"""What a site folder remembers of earlier runs, also of those of earlier releases."""

import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner

from hearsay.cli.app import app
from node.site.gate import Gate
from node.site.protections import OfferedProtections
from protocol.data.stored import read_schema
from protocol.errors import BadInput, PolicyRefusal
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_files, with_parts_in
from protocol.stored.reading import stored_experiment
from protocol.stored.site import read_site
from protocol.stored.site_protections import TERMS, SiteTerms
from protocol.wire.messages.from_coordinator import Welcome
from tests.simulation.plan import merged

STORED = Path(__file__).parents[2] / "releases/stored"
PROTECTED = {
    "devices": 3,
    "rounds": 2,
    "data": {"kind": "table", "file": "site-{device}.csv"},
    "radio": {"kind": "ideal"},
    "training": {"batch_size": 512},
    "aggregation": {"secure": True},
    "runtime": {"site_files": "local"},
    "privacy": {"epsilon": 1, "secret": True, "test_scores": "local"},
}


def welcome_to(experiment, run_id="run", **fields):
    return Welcome(
        run_id=run_id,
        correction_epoch=0,
        device=0,
        incarnation=0,
        experiment=experiment,
        run_dir="",
        **fields,
    )


def offer(folder, changes, num_samples=100, *, has_dictionary=True):
    schema = read_schema(STORED / "format7/sites/site-0") if has_dictionary else None
    welcome = welcome_to(Experiment.restore(merged(PROTECTED, changes)), start_schema=schema)
    return OfferedProtections(welcome, folder, has_coordinator=True, num_samples=num_samples)


def approve(folder):
    return CliRunner().invoke(app, ["approve", "--terms", str(folder)])


@pytest.mark.parametrize(
    ("changes", "lost"),
    [
        ({"privacy": {"epsilon": 1.1}}, "epsilon 1 at"),
        ({"privacy": {"delta": 0.01}}, "delta 1e-05"),
        ({"privacy": {"epsilon": 0}}, "secret noise"),
        ({"privacy": {"secret": False}}, "secret noise"),
        ({"privacy": {"epsilon": 0, "noise_multiplier": 0.5}}, "secret noise"),
        ({"privacy": {"test_scores": "coordinator"}}, "test_scores"),
        ({"aggregation": {"secure": False}}, "aggregation.secure"),
        ({"aggregation": {"secure": False}, "runtime": {"site_files": "coordinator"}}, "site_files"),
        ({"rounds": 0, "privacy": {"epsilon": 0}}, "test_scores"),
        ({}, "a data dictionary"),
    ],
)
def test_less_protection_is_refused_until_it_is_approved(tmp_path, changes, lost):
    offer(tmp_path, {}).remember()
    weaker = offer(tmp_path, changes, has_dictionary=bool(changes))
    with pytest.raises(PolicyRefusal, match=lost):
        weaker.check()
    assert lost in approve(tmp_path).output
    weaker.check()


@pytest.mark.parametrize(
    "changes",
    [
        {"privacy": {"epsilon": 0.5}},
        {"rounds": 0, "aggregation": {"secure": False}, "privacy": {"epsilon": 9}},
    ],
    ids=["smaller epsilon", "evaluation"],
)
def test_a_run_that_discloses_no_more_needs_no_approval(tmp_path, changes):
    offer(tmp_path, {}).remember()
    offer(tmp_path, changes).check()
    assert approve(tmp_path).exit_code == 2


def test_an_approval_covers_only_the_refused_run(tmp_path):
    offer(tmp_path, {}).remember()
    with pytest.raises(PolicyRefusal):
        offer(tmp_path, {"privacy": {"epsilon": 2}}).check()
    assert approve(tmp_path).exit_code == 0
    for changes in (
        {"privacy": {"epsilon": 3}},
        {"privacy": {"epsilon": 2}, "aggregation": {"secure": False}},
    ):
        with pytest.raises(PolicyRefusal):
            offer(tmp_path, changes).check()


def test_more_rounds_with_the_same_noise_have_a_larger_epsilon(tmp_path):
    noise = {"privacy": {"epsilon": 0, "noise_multiplier": 5}}
    offer(tmp_path, noise).remember()
    offer(tmp_path, noise).check()
    with pytest.raises(PolicyRefusal, match="secret noise with epsilon"):
        offer(tmp_path, noise | {"rounds": 3}).check()


def test_the_protections_of_an_earlier_release_follow_from_its_records(tmp_path):
    required = SiteTerms.read(STORED / "format7/sites/site-0").required
    assert (required.epsilon, required.dictionary, required.local_files) == (3, True, True)
    (tmp_path / TERMS).write_text("{")
    with pytest.raises(BadInput, match="is damaged; delete it"):
        SiteTerms.read(tmp_path)


@pytest.mark.parametrize("release", ["format5", "format10"])
def test_a_stored_run_keeps_its_terms_but_lends_them_to_no_other(tmp_path, release):
    home = shutil.copytree(STORED / release / "sites", tmp_path / "home")
    folder = home / "interrupted-0"
    (home / "site-0.csv").touch()
    stored = stored_experiment(home / "interrupted")
    run_id = read_site(folder).run_id

    def has_default_terms(experiment, run_id):
        gate = Gate()
        gate.admit(
            welcome_to(experiment, run_id), with_parts_in(experiment, home), folder, has_coordinator=True
        )
        return gate.terms.refuses_unsafe_settings

    assert [has_default_terms(stored, run_id) for _ in range(2)] == [False, False]
    assert has_default_terms(stored, "another")
    (tmp_path / "site-0.csv").write_text("another table")
    (home / "site-0.csv").unlink()
    elsewhere = stored.data.model_copy(update={"file": str(tmp_path / "site-{device}.csv")})
    with pytest.raises(PolicyRefusal, match="outside the site's working folder"):
        has_default_terms(stored.model_copy(update={"data": elsewhere}), run_id)
    (home / "site-0.csv").touch()
    assert not has_default_terms(stored, run_id)
    other_label = stored.data.model_copy(update={"label": "load"})
    assert has_default_terms(stored.model_copy(update={"data": other_label}), run_id)


def test_a_stored_run_still_reads_its_file_outside_the_working_folder_after_a_move(tmp_path):
    home = shutil.copytree(STORED / "format10/sites", tmp_path / "home")
    shutil.copy(STORED / "format10/site-0.csv", tmp_path)
    folder = home / "interrupted-0"
    moved = with_files(
        stored_experiment(home / "interrupted"), {"data.file": f"{tmp_path}/site-{{device}}.csv"}
    )
    gate = Gate()
    gate.admit(
        welcome_to(moved, read_site(folder).run_id), with_parts_in(moved, home), folder, has_coordinator=True
    )
    assert not gate.terms.refuses_unsafe_settings
