"""The epsilon of a site: what it prints, what its policy accepts, and what all its runs have spent."""

import json
import re
import shutil
import tomllib

import pytest
from typer.testing import CliRunner

from hearsay.cli.app import app
from hearsay.fleet.folder_health import read_health
from node.learning.privacy.library import opacus
from node.records.privacy_ledger import PrivacyLedger
from protocol.errors import RunError
from protocol.host.storage.run_files import privacy_file
from protocol.stored.privacy_spent import read_privacy_spent
from protocol.stored.site import DISCLOSURES, RECORD_SETTINGS
from protocol.stored.site_privacy import privacy_of_runs
from tests.simulation.hospitals import Hospitals, patients
from tests.simulation.plan import COORDINATOR
from tests.support.dictionaries import write_dictionary

FULL_BATCHES = {"batch_size": 512}
"""Their accounting has a closed form, and takes no time."""
FIELDS = [
    {"name": "age", "type": "number", "constraints": {"minimum": 0, "maximum": 120}},
    {"name": "outcome", "type": "string", "constraints": {"enum": ["ill", "well"]}},
]
DECLARED = {"schema_from": "dictionary.json", "ignore": []}
DRAFT = {"dry_run": True, "write_policy": True}


@pytest.fixture
def hospitals(tmp_path):
    hospitals = Hospitals(tmp_path)
    write_dictionary(hospitals.hub / DECLARED["schema_from"], FIELDS)
    return hospitals


def private(**privacy):
    return {"data": DECLARED, "training": FULL_BATCHES, "privacy": privacy}


def status(folder):
    return CliRunner().invoke(app, ["status", str(folder)]).output


def test_each_site_derives_its_noise_and_all_commands_print_its_epsilon(hospitals):
    hospitals.write(1, patients(1, 800))
    settings = private(epsilon=3) | {"training": {"batch_size": 128}}
    dry = hospitals.run("dry", options={"dry_run": True}, **settings)
    fleet = hospitals.run(**settings)
    noises = set()
    for site, folder in enumerate(hospitals.folders):
        spent = read_privacy_spent(folder / privacy_file(site))
        [phase] = spent.phases
        accountant = opacus("accountants").RDPAccountant()
        num_samples = fleet.messages(site, "ready")[0]["num_samples"]
        accountant.history = [(phase.noise_multiplier, min(1, 128 / num_samples), 2 * 5)]
        assert spent.epsilon == pytest.approx(accountant.get_epsilon(1e-5))
        assert 2.95 < spent.epsilon == fleet.summary.epsilon_per_device[site] <= 3
        for text in (dry.output(site), fleet.output(site), status(folder)):
            assert re.search(rf"epsilon +{spent.epsilon:.4g} \(no guarantee\)", text)
        noises.add(phase.noise_multiplier)
    assert len(noises) == 2
    assert re.search(rf"epsilon +{fleet.summary.epsilon:.4g}", status(fleet.folder))


@pytest.mark.parametrize("privacy", [{"noise_multiplier": 10}, {"epsilon": 1.3}], ids="".join)
def test_a_drafted_policy_limits_epsilon(hospitals, privacy):
    hospitals.run("dry", options=DRAFT, **private(**privacy))
    limit = tomllib.loads((hospitals.homes[0] / "policy.toml").read_text())["max_epsilon"]
    assert 0.9 * limit < hospitals.run(**private(**privacy)).summary.epsilon <= limit
    longer = hospitals.run("longer", rounds=4, **private(noise_multiplier=10))
    assert longer.exit_codes == [5, 5]
    assert f"epsilon must be at most {limit}" in longer.output(COORDINATOR)
    assert not longer.messages(0, "data_read")


def test_the_total_counts_a_crashed_run_and_outlasts_the_size_limit(hospitals, monkeypatch):
    hospitals.set_policy(max_total_epsilon=5, allow=["log.max_site_bytes"])
    folder = hospitals.folders[0]
    spend = PrivacyLedger.spend

    def crash_in_first_round(ledger, round_, wanted):
        spend(ledger, round_, wanted)
        raise RunError("crashed")

    with monkeypatch.context() as patch:
        patch.setattr(PrivacyLedger, "spend", crash_in_first_round)
        hospitals.run("crashed", **private(epsilon=2))
    lost = read_privacy_spent(folder / privacy_file(0)).epsilon
    second = hospitals.run("second", log={"max_site_bytes": 1}, **private(epsilon=2))
    assert not list(folder.glob("earlier/*/*privacy*"))
    total = read_health(folder).privacy
    assert (total.num_runs, total.total_delta) == (2, 2e-5)
    assert 3.2 < total.total_epsilon == pytest.approx(lost + second.summary.epsilon_per_device[0])
    assert f"total epsilon {total.total_epsilon:.4g}" in status(folder)
    for options in ({"dry_run": True}, {}):
        third = hospitals.run(f"third{len(options)}", options=options, **private(epsilon=2))
        assert third.exit_codes == [5, 5]
        assert "must sum to at most 5" in third.output(0)
    assert "have spent" not in third.output(COORDINATOR)
    assert hospitals.run("smaller", **private(epsilon=1.5)).exit_codes == [0, 0]


@pytest.mark.parametrize("rule", ["max_epsilon", "max_total_epsilon"])
def test_a_run_that_starts_again_stays_within_the_policy(hospitals, monkeypatch, rule):
    """Without a coordinator, a site that has lost the files of a run begins it anew."""
    shutil.copy(hospitals.homes[0] / "site-0.csv", hospitals.hub)
    hospitals.set_policy(**{rule: 1.5})
    for _ in range(2):
        fleet = hospitals.run(has_coordinator=False, **private(noise_multiplier=10))
        assert fleet.exit_codes == [0, 0]
        spent = read_privacy_spent(hospitals.folders[0] / privacy_file(0))
        monkeypatch.setattr("tests.simulation.hospitals.invite", lambda *_, **__: None)  # the same run again
        for folder in hospitals.folders:
            for name in ("checkpoints", "site-log"):
                shutil.rmtree(folder / name)
            for file in folder.glob("device-*"):
                file.unlink()
    assert 10 < spent.steps < 20
    assert "already, and repeated steps count again" in fleet.output(0)
    assert read_health(hospitals.folders[0]).privacy.total_epsilon == spent.epsilon <= 1.5


def test_a_policy_admits_what_the_seed_lets_a_site_spend(hospitals):
    hospitals.set_policy(max_epsilon=2.9)
    sampled = {"method": "fedavg", "rounds": 8, "aggregation": {"participation": 0.5}}
    fleet = hospitals.run(**sampled, **private(epsilon=3, noise_for="all_rounds"))
    assert 0 < fleet.summary.epsilon <= 2.9
    everyone = hospitals.run("everyone", method="fedavg", rounds=8, **private(epsilon=3))
    assert everyone.exit_codes == [5, 5]


def test_the_total_counts_a_run_that_has_used_the_folder_while_the_site_waited(hospitals, monkeypatch):
    hospitals.run("other", **private(epsilon=2))
    folder = hospitals.folders[0]
    aside = folder.rename(folder.with_name("aside"))
    spend = PrivacyLedger.spend

    def spend_after_the_other_run(ledger, round_, wanted):
        shutil.copytree(aside / DISCLOSURES, folder / DISCLOSURES, dirs_exist_ok=True)
        return spend(ledger, round_, wanted)

    monkeypatch.setattr(PrivacyLedger, "spend", spend_after_the_other_run)
    hospitals.set_policy(max_total_epsilon=4.5)
    shutil.rmtree(hospitals.folders[1])
    assert hospitals.run(**private(epsilon=3)).exit_codes == [0, 0]
    assert 4 < read_health(folder).privacy.total_epsilon <= 4.5


def test_an_evaluation_spends_nothing_and_erases_nothing(hospitals):
    settings = private(epsilon=8, test_scores="local")
    for name in ("first", "second"):
        dictionary = write_dictionary(hospitals.hub / f"{name}.json", FIELDS, public=name == "second")
        settings["data"] = {"schema_from": dictionary.name, "ignore": []}
        fleet = hospitals.run(name, **settings)
        (hospitals.hub / "first.json").unlink(missing_ok=True)
    folder = hospitals.folders[0]
    assert read_health(folder).held_model is None
    assert re.search(r"spends epsilon [\d.]+ per row.* have spent [\d.]+ \(no guarantee\)", fleet.output(0))
    runs = privacy_of_runs(folder)
    evaluation = hospitals.run(rounds=0, model={"start_from": "second"}, **settings)
    assert evaluation.exit_codes == [0, 0]
    assert privacy_of_runs(folder) == runs
    # As if it had had the ID of a run whose files the size limit has deleted.
    shutil.rmtree(folder / "earlier")
    [evaluated] = folder.glob(f"{DISCLOSURES}/run-*/{RECORD_SETTINGS}")
    shutil.copy(evaluated, next(folder.glob(f"{DISCLOSURES}/first-*")))
    assert [run.spent for run in privacy_of_runs(folder).values()] == [run.spent for run in runs.values()]


@pytest.mark.parametrize("earlier", [{}, private(epsilon=1, secret=False)], ids=["plain", "seeded"])
def test_no_total_holds_after_a_run_without_secret_noise(hospitals, earlier):
    if earlier:
        hospitals.set_policy(require={"privacy.secret": False})
    assert hospitals.run("earlier", **earlier).exit_codes == [0, 0]
    hospitals.set_policy(max_total_epsilon=5)
    assert "has trained without secret noise" in hospitals.run(**private(epsilon=1)).output(0)


def test_a_damaged_record_stops_only_a_site_that_needs_the_total(hospitals):
    hospitals.run("first", **private(epsilon=1))
    for folder in hospitals.folders:
        next(folder.glob("disclosures/*/totals.json")).write_text("{")
    assert hospitals.run("second", **private(epsilon=1)).exit_codes == [0, 0]
    assert "totals.json: is damaged" in status(hospitals.folders[0])
    hospitals.set_policy(max_total_epsilon=5)
    assert hospitals.run("third", **private(epsilon=1)).exit_codes == [5, 5]


def test_test_scores_stay_at_the_site(hospitals):
    fleet = hospitals.run(**private(epsilon=8))
    assert (fleet.summary.valid, fleet.summary.metrics_mean) == (True, {})
    assert not any(one.get("metrics") or one.get("classes") for one in fleet.messages(0, "report"))
    assert "test scores stay at the sites" in json.dumps(fleet.summary.warnings)
    assert read_health(hospitals.folders[0]).model.score is not None


def test_a_site_refuses_to_send_statistics_in_a_new_private_run(hospitals):
    fleet = hospitals.run(**private(epsilon=8, statistics="coordinator"))
    assert fleet.exit_codes == [5, 5]
    assert not fleet.messages(0, "data_read")
