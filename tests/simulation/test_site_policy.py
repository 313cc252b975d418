"""What the owner of a site sees: refusals, dry runs, records, and which model is in use."""

import json
import shutil
import sys
import tomllib
from functools import partial
from hashlib import sha256

import pytest
from typer.testing import CliRunner

import hearsay
from coordinator.results.history.chosen_run import choose_model
from hearsay.cli.app import app
from hearsay.fleet.folder_health import read_health
from hearsay.fleet.issuing import update_invitations
from node.site.gate import KEPT_TEXT, Gate
from protocol.data.stored import read_schema
from protocol.errors import BadInput
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.stored.remembered_policy import REMEMBERED, open_site_policy, remembered_policy
from protocol.stored.site_models import snapshots
from protocol.wire.messages.from_device import Done, Ready, Report
from tests.simulation.hospitals import Hospitals, patients
from tests.simulation.plan import COORDINATOR, Plan
from tests.simulation.scripts import Scripts

FLIPPED = [{"kind": "label_flip", "devices": [0]}]


@pytest.fixture
def hospitals(tmp_path):
    return Hospitals(tmp_path)


def run_in_use(hospitals):
    return read_health(hospitals.folders[0]).model.run_id.partition("-")[0]


def approve(hospitals):
    return CliRunner().invoke(app, ["approve", str(hospitals.folders[0])]).exit_code


def train_useless_model(hospitals, name, **settings):
    """Weight decay at this rate flips the sign of the model, and multiplies it, in each step."""
    return hospitals.run(name, training={"weight_decay": 10, "local_steps": 1}, **settings)


@pytest.mark.parametrize(
    ("rules", "settings"),
    [
        ({"files": ["other.csv"]}, {}),
        ({"columns": ["age"]}, {}),
        ({"min_count": 500}, {}),
        ({"require": {"privacy": {"noise_multiplier": {"min": 1}}}}, {}),
        ({"allow": []}, {"log": {"max_site_bytes": 1}}),
    ],
    ids=lambda value: "".join(value),
)
@pytest.mark.parametrize("has_coordinator", [True, False])
def test_a_refusal_names_its_rule(hospitals, rules, settings, has_coordinator):
    shutil.copy(hospitals.homes[0] / "site-0.csv", hospitals.hub)  # for the schema of the invitations
    hospitals.set_policy(messages="local", **rules)
    fleet = hospitals.run(has_coordinator=has_coordinator, **settings)
    assert fleet.exit_codes == [5 if has_coordinator else 2] * 2
    for target in fleet.targets:
        assert f"refused by the site policy, rule {next(iter(rules))}:" in fleet.output(target)
    assert not fleet.messages(0, "data_read")


@pytest.mark.parametrize("kind", [Ready, Report, Done])
def test_the_text_of_a_warning_stays_at_the_site(kind):
    message = kind.model_construct(warnings=("the row of Ada has no age",))
    [released] = Gate(SitePolicy(messages="local")).release(message).warnings
    assert released == f"a site has a warning, but {KEPT_TEXT}"
    assert Gate().release(message).warnings == message.warnings


def test_a_mistyped_policy_is_refused_before_any_connection(hospitals):
    hospitals.set_policy(min_cuont=5)
    fleet = hospitals.run()
    assert (fleet.exit_codes, fleet.sent[0]) == ([2, 2], [])
    assert "did you mean 'min_count'" in fleet.output(0)


def test_a_mistyped_ignore_refuses_the_run_unless_a_later_site_may_have_the_column(hospitals):
    fleet = hospitals.run("all", data={"ignore": ["infection", "remarks"]})
    assert fleet.processes[COORDINATOR].exit_code == 2
    assert "data.ignore = remarks: no device has such a column" in fleet.output(COORDINATOR)
    fleet = hospitals.run(data={"ignore": ["infection", "remarks"]}, devices=3, runtime={"start_devices": 2})
    assert fleet.exit_codes == [0, 0]


def test_a_site_with_a_rare_class_takes_part_and_says_what_it_sends(hospitals):
    rows = sorted(patients(0), key=lambda row: row["outcome"])
    hospitals.write(0, rows[:50] + rows[-3:])
    hospitals.set_policy(min_count=12, allow=["attack"])
    fleet = hospitals.run(attack=FLIPPED)
    assert fleet.exit_codes == [0, 0]
    assert fleet.messages(0, "data_read")[0]["summary"]["labels"]["values"] == [["ill", 48]]
    assert "categories with counts of ward (2); mean and variance of age" in fleet.output(0)
    assert "test scores stay at a site" in str(fleet.summary.warnings)
    assert read_health(hospitals.folders[0]).model.score is not None


def test_a_run_is_valid_if_all_sites_keep_their_scores(hospitals):
    hospitals.set_policy(min_count=40)
    summary = hospitals.run().summary
    assert (summary.valid, summary.metrics_mean) == (True, {})


@pytest.mark.parametrize("has_coordinator", [True, False])
def test_a_dry_run_sends_nothing_and_its_policy_accepts_the_run(hospitals, has_coordinator):
    shutil.copy(hospitals.homes[0] / "site-0.csv", hospitals.hub)
    options = {"dry_run": True, "write_policy": True}
    dry = hospitals.run("dry", options=options, has_coordinator=has_coordinator)
    assert dry.exit_codes == [0, 0]
    assert set(dry.sent[0]) <= {b"knock", b"experiment"}
    assert not hospitals.folders[0].exists()
    policy = tomllib.loads((hospitals.homes[0] / "policy.toml").read_text())
    assert (policy["files"], policy["columns"]) == (["site-0.csv"], ["age", "ward", "outcome"])
    real = hospitals.run(has_coordinator=has_coordinator)
    assert real.exit_codes == [0, 0]
    assert ("north" in dry.output(0)) == has_coordinator
    for message in real.messages(0, "data_read"):
        age, ward = message["summary"]["columns"]
        assert f"mean {age['total'] / age['num_filled']:.6g}" in dry.output(0)
        assert f"north ({dict(ward['categories'])['north']})" in dry.output(0)


def test_the_record_has_what_was_sent_and_outlasts_the_size_limit(hospitals):
    privacy = {"noise_multiplier": 1.5, "secret": False, "test_scores": "coordinator"}
    hospitals.set_policy(require={"privacy.secret": False}, allow=["log.max_site_bytes"])
    fleet = hospitals.run("first", runtime={"site_files": "coordinator"}, privacy=privacy)
    own = tomllib.loads((hospitals.folders[0] / "experiment.toml").read_text())
    hospitals.run("second", log={"max_site_bytes": 1}, privacy=privacy)
    assert own["runtime"] == {"site_files": "coordinator"}
    assert "training" not in own
    assert 'site_files = "local"' in (hospitals.folders[0] / "experiment.toml").read_text()
    (record,) = hospitals.folders[0].glob("*/*first*")
    events = {
        one["event"]: one["content"]
        for one in map(json.loads, (record / "events.jsonl").read_text().splitlines())
    }
    totals = json.loads((record / "totals.json").read_text())
    file = hospitals.homes[0] / "site-0.csv"
    assert tomllib.loads((record / "settings.toml").read_text())["training"]["learning_rate"] == 0.5
    assert events["files"] == {str(file): f"sha256:{sha256(file.read_bytes()).hexdigest()}"}
    assert [events["data_read"]] == fleet.messages(0, "data_read")
    assert totals["evaluation"]["last"]["metrics"] == fleet.messages(0, "report")[-1]["metrics"]
    assert (totals["report"]["count"], totals["report"]["last"]["parameters"]) == (2, 8)
    model = fleet.folder / "device-0.safetensors"
    assert totals[f"upload of {model.name}"]["last"]["bytes"] == model.stat().st_size
    (spent,) = fleet.folder.glob("device-0*.json")
    assert totals["privacy"]["last"]["epsilon"] == json.loads(spent.read_text())["epsilon"] > 0


def test_each_model_waits_for_approval(hospitals):
    hospitals.set_policy(adopt="manual")
    folder = hospitals.folders[0]
    first = hospitals.run("first").summary.run_id
    health = read_health(folder)
    assert (health.model, health.held_model.run_id, health.healthy) == (None, first, True)
    for use in (lambda: choose_model(folder, ""), lambda: hearsay.load(folder).predict(patients(0))):
        with pytest.raises(BadInput, match="no model is approved yet"):
            use()
    assert choose_model(folder, first) == folder
    assert [approve(hospitals), approve(hospitals)] == [0, 2]
    hospitals.run("second", model={"start_from": "first"})
    assert run_in_use(hospitals) == "first"
    assert (approve(hospitals), run_in_use(hospitals), read_health(folder).held_model) == (0, "second", None)


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_a_useless_model_does_not_replace_a_good_one(hospitals, task):
    tables = [[row | {"outcome": int(row["age"] > 60)} for row in patients(site)] for site in range(2)]
    for site, rows in enumerate(tables):
        hospitals.write(site, rows)
    hospitals.run("good", task={"kind": task}, training={"learning_rate": 0.2})
    hospitals.write(0, [dict(reversed(row.items())) for row in tables[0]])  # the new run has another schema
    fleet = train_useless_model(hospitals, "bad", task={"kind": task}, log={"max_site_bytes": 1})
    assert (fleet.exit_codes, run_in_use(hospitals)) == ([0, 0], "good")
    status = CliRunner().invoke(app, ["status", str(hospitals.folders[0])])
    assert "awaits hearsay approve: it is no better than a constant" in status.output
    hospitals.run("next", task={"kind": task}, training={"learning_rate": 0.2})
    assert (run_in_use(hospitals), read_health(hospitals.folders[0]).held_model) == ("next", None)


def test_the_size_limit_spares_a_good_model_that_could_not_be_compared(hospitals):
    hospitals.run("good")
    (in_use,) = snapshots(hospitals.folders[0]).values()
    (in_use / "device-0.safetensors").write_bytes(b"damaged")
    fleet = train_useless_model(hospitals, "other", log={"max_site_bytes": 1})
    assert "without a comparison" in fleet.output(0)
    assert (run_in_use(hospitals), len(snapshots(hospitals.folders[0]))) == ("other", 2)


@pytest.mark.parametrize("file", ["site-{device}.csv", "all.csv"])
def test_a_continued_model_keeps_its_columns_and_classes(hospitals, file):
    name = file.replace("device", "")
    for site in range(2):
        hospitals.write(site, patients(0), name)
    first = hospitals.run("first", data={"file": file})
    for site in range(2):
        hospitals.write(site, [dict(reversed(row.items())) for row in patients(1) if row["age"] < 55], name)
    settings = {"data": {"file": file}, "training": {"learning_rate": 1e-6}}
    second = hospitals.run("second", model={"start_from": "first"}, **settings)
    assert second.summary.score_mean == 1
    for folder in (second.folder, hospitals.folders[1]):
        assert read_schema(folder).columns == read_schema(first.folder).columns
        assert read_schema(folder).labels.classes == ("ill", "well")


def test_a_model_that_only_the_sites_have_is_not_given_other_columns(hospitals):
    hospitals.run("first")
    hospitals.write(0, [dict(reversed(row.items())) for row in patients(0)])
    fleet = hospitals.run("second", model={"start_from": "model"})
    assert fleet.exit_codes == [5, 5]
    assert "data.schema_from" in fleet.output(COORDINATOR)


def test_a_model_that_only_the_sites_have_warns_of_another_scaling(hospitals):
    hospitals.run("first")
    hospitals.write(0, [row | {"age": row["age"] + 15} for row in patients(0)])
    assert "another scaling" in str(hospitals.run(model={"start_from": "model"}).summary.warnings)


def with_names(site):
    return [row | {"who": f"MarkName{site}x{k // 5}"} for k, row in enumerate(patients(site))]


def test_tables_without_a_device_number_are_compared_before_any_value_leaves(hospitals):
    for site in range(2):
        hospitals.write(site, with_names(site), "patients.csv")
    fleet = hospitals.run(data={"file": "patients.csv"})
    assert "write {device} in data.file" in fleet.output(COORDINATOR)
    assert b"MarkName" not in b"".join(fleet.sent[0] + fleet.sent[1])


def test_identifiers_in_an_earlier_schema_are_named(hospitals):
    for site in range(2):
        hospitals.write(site, with_names(site))
    hospitals.set_policy(min_count=1)
    hospitals.run("first", data={"categories": ["who"]})
    assert "schema already has of who" in hospitals.run(model={"start_from": "first"}).output(0)


def test_a_drafted_policy_names_a_rare_class_and_keeps_it_and_identifiers(hospitals):
    for site in range(2):
        rows = with_names(site)
        hospitals.write(site, rows + [row | {"outcome": "dead"} for row in rows[:3]])
    dry = hospitals.run("dry", options={"dry_run": True, "write_policy": True})
    draft = (hospitals.homes[0] / "policy.toml").read_text()
    assert tomllib.loads(draft)["min_count"] == 5
    assert "withholds the classes dead" in dry.output(0)
    assert hospitals.run("unnamed").exit_codes == [5, 5]
    classes = {"classes": ["dead", "ill", "well"]}
    assert hospitals.run(data=classes).exit_codes == [0, 0]
    assert hospitals.run("released", data=classes | {"categories": ["who"]}).exit_codes == [5, 5]
    hospitals.set_policy(min_count=5, columns=["age", "wrad", "outcome"])
    output = hospitals.run("strict", options={"dry_run": True}).output(0)
    assert "withholds the classes dead" in output
    assert "has no column wrad" in output


@pytest.mark.parametrize(
    ("settings", "renamed", "reason"),
    [
        ({"data": {"label": "ward"}}, {}, "it predicts ward, and the model in use outcome"),
        ({"task": {"kind": "regression"}}, {}, "and the model in use 2 classes"),
        ({}, {0: 1, 1: 2}, "it never predicts 0"),
        ({"data": {"label": "Outcome", "classes": [2, 1, 0]}}, {}, ""),
    ],
    ids=["label", "task", "codes", "further class"],
)
def test_a_model_that_predicts_something_else_waits_for_approval(hospitals, settings, renamed, reason):
    for name, codes, changes in (("first", {}, {}), ("second", renamed, settings)):
        for site in range(2):
            labels = [(row, int(row["age"] > 60)) for row in patients(site)]
            hospitals.write(site, [row | {"outcome": codes.get(label, label)} for row, label in labels])
        assert hospitals.run(name, **changes).exit_codes == [0, 0]
    if reason:
        assert run_in_use(hospitals) == "first"
        assert reason in read_health(hospitals.folders[0]).held_model.reason
        assert approve(hospitals) == 0
    assert run_in_use(hospitals) == "second"


def test_the_model_of_a_script_replaces_only_that_of_a_script(hospitals):
    class InTheSameFolders(Scripts):
        def site_folder(self, device):
            return hospitals.folders[device]

    hospitals.run("first", runtime={"site_files": "coordinator"})
    for num_snapshots in (1, 3):
        with InTheSameFolders.run(Plan("scripts", seed=num_snapshots, settings={"devices": 2})):
            assert len(snapshots(hospitals.folders[0])) == num_snapshots
        if num_snapshots == 1:
            assert "that of a script" in read_health(hospitals.folders[0]).held_model.reason
            assert approve(hospitals) == 0


@pytest.mark.parametrize("has_coordinator", [True, False])
def test_a_site_folder_remembers_its_policy(hospitals, has_coordinator):
    shutil.copy(hospitals.homes[0] / "site-0.csv", hospitals.hub)
    run = partial(hospitals.run, has_coordinator=has_coordinator)
    file = hospitals.root / "terms.toml"
    file.write_text("min_count = 2")
    for folder in hospitals.folders:
        open_site_policy(file, folder)
    assert run("first").output(0).count(f"using the site policy {file}") == 1
    assert f"site policy   {file}" in CliRunner().invoke(app, ["status", str(hospitals.folders[0])]).output
    file.write_text("require.rounds = 3")
    for options in ({}, {"dry_run": True}):
        assert "rounds must be 3" in run(f"edited{len(options)}", options=options).output(0)
    file.unlink()
    missing = run("missing")
    assert (missing.exit_codes, missing.sent[0]) == ([2, 2], [])
    assert "which is missing" in missing.output(0)
    (hospitals.folders[0] / REMEMBERED).unlink()
    hospitals.set_policy(min_count=3)
    (hospitals.homes[0] / "policy.toml").unlink()
    last = run("last")
    assert last.exit_codes == [0, 0]
    assert "site policy" not in last.output(0)
    assert remembered_policy(hospitals.folders[1]) == hospitals.homes[1] / "policy.toml"


def test_a_policy_moves_with_its_site_folder(tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "old/policy.toml").write_text("max_total_epsilon = 8")
    with pytest.raises(BadInput, match="name it with --folder"):
        open_site_policy(tmp_path / "old/policy.toml", None)
    open_site_policy(tmp_path / "old/policy.toml", tmp_path / "old/model")
    (tmp_path / "old").rename(tmp_path / "new")
    assert open_site_policy(None, tmp_path / "new/model").max_total_epsilon == 8


def test_a_useless_model_is_held_if_the_policy_forbids_the_old_one(hospitals):
    hospitals.run("good")
    hospitals.set_policy(columns=["age", "outcome"], allow=["attack"])
    train_useless_model(hospitals, "bad")
    assert run_in_use(hospitals) == "good"


def test_the_size_limit_spares_a_good_model_that_awaits_approval(hospitals):
    hospitals.set_policy(adopt="manual", allow=["log.max_site_bytes", "attack"])
    good = hospitals.run("good").summary.run_id
    train_useless_model(hospitals, "bad", log={"max_site_bytes": 1})
    assert choose_model(hospitals.folders[0], good).is_dir()


def test_an_evaluation_needs_no_training_file(hospitals):
    hospitals.run("first")
    for site in range(2):
        hospitals.write(site, patients(site + 2, 30), "new-{}.csv")
        (hospitals.homes[site] / f"site-{site}.csv").unlink()
    hospitals.set_policy(files=["new-{device}.csv"])
    summary = hospitals.run(
        rounds=0, model={"start_from": "first"}, data={"test_file": "new-{device}.csv"}
    ).summary
    assert (summary.num_test_per_device, summary.warnings) == ((30, 30), ())
    assert summary.score_mean > 0.8


def test_a_script_that_its_policy_refuses_exits_with_5(tmp_path, monkeypatch):
    (tmp_path / "policy.toml").write_text('require.runtime.site_files = "local"')
    monkeypatch.setattr(hearsay, "join", partial(hearsay.join, site_policy=tmp_path / "policy.toml"))

    class Uncaught(Scripts):
        def join(self, device):
            try:
                self._train(device)
            except BadInput as error:
                sys.excepthook(type(error), error, None)

    with Uncaught.launch(Plan("scripts", settings={"devices": 2})) as fleet:
        script = fleet.processes[0]
        fleet.world.run(lambda: not script.is_alive)
        assert script.exit_code == 5
        assert 'rule require: runtime.site_files must be "local"' in script.output


def test_a_service_gets_the_absolute_path_of_a_checked_policy(hospitals, monkeypatch):
    monkeypatch.chdir(hospitals.homes[0])
    update_invitations(hospitals.hub / "invitations", 1, address="127.0.0.1:7470")
    command = ["render", "systemd", "../hub/invitations/device-0.invitation", "--site-policy", "policy.toml"]
    assert CliRunner().invoke(app, command).exit_code == 2
    hospitals.set_policy(min_count=5)
    assert f'"--site-policy={hospitals.homes[0]}/policy.toml"' in CliRunner().invoke(app, command).output
