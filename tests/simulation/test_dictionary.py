"""Sites that have a data dictionary: what they send, and where they learn that their rows do not fit."""

import json
import re

import pytest
import tomli_w

import hearsay
from node.workloads.export import export_model
from protocol.stored.reading import stored_experiment
from tests.simulation.consecutive import run_sites
from tests.simulation.hospitals import EXPERIMENT, Hospitals, patients
from tests.simulation.plan import ALL, COORDINATOR, Fault, merged
from tests.support.dictionaries import write_dictionary, write_rows

FIELDS = [
    {"name": "age", "type": "number", "constraints": {"minimum": 10, "maximum": 110}},
    {"name": "ward", "type": "string", "constraints": {"enum": ["north", "south"]}},
    {"name": "outcome", "type": "string", "constraints": {"enum": ["well", "ill"]}, "shares": [0.5, 0.5]},
]
DECLARED = {"schema_from": "dictionary.json", "ignore": []}


@pytest.fixture
def hospitals(tmp_path):
    hospitals = Hospitals(tmp_path)
    write_dictionary(hospitals.hub / "dictionary.json", FIELDS)
    return hospitals


def with_odd_cells(site):
    rows = patients(site)
    rows[0] |= {"age": "MarkAge", "ward": "MarkWard"}
    rows[1] |= {"outcome": "MarkOutcome"}
    return [row | {"MarkColumn": "MarkDoctor"} for row in rows]


@pytest.mark.parametrize("task", [{"class_weights": "balanced"}, {"kind": "regression"}])
def test_a_site_sends_no_value_or_statistic(hospitals, task):
    """Only hashes differ between the summaries of two sites with the same number of rows."""
    hospitals.write(0, with_odd_cells(0))
    hospitals.write(1, patients(1, 159))
    data = DECLARED | {"label": "age" if "kind" in task else "outcome"}
    fleet = hospitals.run(data=data, task=task, model={"kind": "tabular"}, training={"learning_rate": 0.01})
    assert fleet.exit_codes == [0, 0]
    first, second = (
        fleet.messages(site, "data_read")[0]["summary"] | {"fingerprint": ""} for site in range(2)
    )
    assert first == second
    assert not re.findall(rb"Mark(?!Path)\w+|north|south|\bwell\b|\bill\b", b"\n".join(fleet.sent[0]))
    assert "column ward: 1 of 160 cells have MarkWard" in fleet.output(0)
    assert "column ward" not in fleet.output(COORDINATOR) + fleet.output(1)


@pytest.mark.parametrize("options", [{}, {"dry_run": True}])
def test_another_unit_is_named_only_at_its_site(hospitals, options):
    hospitals.write(1, [row | {"age": 12 * row["age"]} for row in patients(1)])
    fleet = hospitals.run(data=DECLARED, options=options)
    assert "column age: 160 of 160 cells have" in fleet.output(1)
    assert fleet.exit_codes[1]
    assert not re.findall(rb"\bage\b|of 160", b"\n".join(fleet.sent[1]))
    assert not fleet.messages(1, "ready")
    if options:
        assert "none of their values or statistics" in fleet.output(0)
        assert "standard deviation" not in fleet.output(0)
    else:
        assert "does not fit the data dictionary" in fleet.output(COORDINATOR)


@pytest.mark.parametrize("options", [{}, {"dry_run": True}])
def test_a_policy_can_need_a_dictionary(hospitals, options):
    hospitals.set_policy(needs_dictionary=True)
    fleet = hospitals.run(options=options)
    assert "rule needs_dictionary" in fleet.output(0)
    assert not re.findall(rb"\bage\b|north", b"\n".join(fleet.sent[0]))


def test_a_drafted_policy_needs_the_dictionary_and_accepts_it(hospitals):
    hospitals.run("dry", data=DECLARED, options={"dry_run": True, "write_policy": True})
    assert "rule needs_dictionary" in hospitals.run("without").output(0)
    assert hospitals.run("with", data=DECLARED).exit_codes == [0, 0]


def test_a_policy_must_list_the_declared_columns(hospitals):
    hospitals.set_policy(files=["."], columns=["age", "outcome"], min_count=5)
    assert "the model needs ward" in hospitals.run("all", data=DECLARED).output(0)
    assert hospitals.run("some", data=DECLARED | {"ignore": ["ward"]}).exit_codes == [0, 0]


@pytest.mark.parametrize("has_coordinator", [True, False])
def test_a_site_predicts_by_the_dictionary(hospitals, has_coordinator):
    hospitals.write(0, with_odd_cells(0))
    fleet = hospitals.run(data=DECLARED, rounds=10, has_coordinator=has_coordinator)
    assert fleet.exit_codes == [0, 0]
    assert "column ward: 1 of 160 cells have MarkWard" in fleet.output(0)
    (hospitals.hub / "dictionary.json").unlink()
    rows = [{"age": age, "ward": "north"} for age in (30, 90, 110)]
    run = hearsay.load(hospitals.folders[0])
    assert list(run.predict(rows)) == ["well", "ill", "ill"]
    with pytest.warns(UserWarning, match="column age: 1 of 1 cells have 500"):
        beyond = run.predict_proba([{"age": 500, "ward": "north"}])
    assert beyond.to_numpy() == pytest.approx(run.predict_proba(rows[2:]).to_numpy())


def test_invitations_estimate_the_rows_from_a_table(hospitals):
    settings = {"data": DECLARED, "training": {"device_weights": "samples"}, "has_coordinator": False}
    (hospitals.hub / "site-1.csv").write_bytes((hospitals.homes[1] / "site-1.csv").read_bytes())
    assert hospitals.run(**settings).exit_codes == [0, 0]
    invitation = json.loads((hospitals.hub / "run.invitations/device-0.invitation").read_text())
    assert invitation["encoding"]["num_train"] == 256


def test_labels_with_other_codes_get_a_warning_without_a_dictionary(hospitals):
    for site in range(2):
        hospitals.write(site, [row | {"outcome": site + (row["age"] > 60)} for row in patients(site)])
    hospitals.run()
    assert (
        "labels are 0, 1 at device 0 and 1, 2 at device 1" in (hospitals.hub / "run/summary.json").read_text()
    )


def test_texts_are_hashed_beside_the_declared_columns(hospitals):
    for site in range(2):
        rows = [row | {"age": 60, "note": f"MarkText feels {row['outcome']}"} for row in patients(site)]
        hospitals.write(site, rows)
    fleet = hospitals.run(
        data=DECLARED | {"encoder": "hashing", "text": "note"}, rounds=10, codec={"kind": "float16"}
    )
    assert fleet.exit_codes == [0, 0]
    assert b"MarkText" not in b"".join(fleet.sent[0])
    rows = [{"age": 60, "ward": "north", "note": f"MarkText feels {word}"} for word in ("ill", "well")]
    assert list(hearsay.load(hospitals.folders[0]).predict(rows)) == ["ill", "well"]


def test_an_export_has_the_scaling(hospitals, tmp_path):
    hospitals.run(data=DECLARED)
    folder = hospitals.folders[0]
    export_model(stored_experiment(folder), folder, 0, tmp_path / "out")
    described = json.loads((tmp_path / "out/columns.json").read_text())
    age = described["columns"][0]
    assert (age["limits"], age["mean"], age["deviation"]) == ([10, 110], 60, 25)
    assert described["classes"] == ["well", "ill"]


def test_a_run_continues_after_all_hosts_fail(tmp_path):
    """Without the dictionary, a restarted site could not read these tables."""
    for site in range(2):
        write_rows(tmp_path / f"site-{site}.csv", with_odd_cells(site))
    write_dictionary(tmp_path / "dictionary.json", FIELDS)
    file = tmp_path / "declared.toml"
    settings = {"data": DECLARED, "rounds": 8, "runtime": {"join_wall_s": 60}}
    file.write_text(tomli_w.dumps(merged(EXPERIMENT, settings)))
    summary = run_sites(file, "run", faults=(Fault("power_off", ALL, 0, lasts_s=2, delay_s=0.12),))
    assert (summary.valid, summary.rounds) == (True, 8)
    assert (tmp_path / "run/events.jsonl").read_text().count('"resumed"') == 1
