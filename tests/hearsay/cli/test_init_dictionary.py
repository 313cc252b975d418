"""`hearsay init` for sites: with only some tables, with a data dictionary, and its draft of one."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from node.commands import describe
from node.workloads.data.datasets import forget_data
from node.workloads.encoders.advice import advise
from node.workloads.tables.dictionary_draft import rounded_range
from protocol.experiment.files.toml_file import load
from tests.support.cli import invoke
from tests.support.dictionaries import patients, write_dictionary, write_rows

SITES = "--data=site-{device}.csv"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Answer the questions of init in this process."""

    def afresh(question):
        return lambda experiment: forget_data() or question(experiment)

    monkeypatch.setattr("coordinator.launch.describe.describe", afresh(describe.describe))
    monkeypatch.setattr("coordinator.launch.describe.describe_present", afresh(describe.describe_present))
    monkeypatch.setattr("hearsay.scaffold.dictionary.draft_dictionary", describe.draft_dictionary)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    monkeypatch.chdir(tmp_path)


def init(*options):
    result = invoke("init", *options)
    assert result.exit_code == 0, result.output
    return result.output, load(Path("experiment.toml"))


def drafted():
    return {field["name"]: field for field in json.loads(Path("dictionary.json").read_text())["fields"]}


def write_sites(*sites):
    for site in sites:
        write_rows(Path(f"site-{site}.csv"), patients(site))


def test_one_table_is_enough_and_keeps_models_at_the_sites():
    write_sites(2)
    output, experiment = init(SITES, "--set=devices=3")
    assert (experiment.devices, experiment.runtime.site_files) == (3, "local")
    assert "144 training" in output
    assert "next: hearsay invite" in output


def test_all_tables_without_a_dictionary_upload_their_models():
    write_sites(0, 1)
    _, experiment = init(SITES)
    assert experiment.runtime.site_files == "coordinator"


@pytest.mark.parametrize("chosen", ["", "coordinator"])
def test_a_dictionary_keeps_models_at_the_sites(chosen):
    write_sites(0, 1)
    write_dictionary(Path("columns.json"))
    _, experiment = init(
        SITES, "--dictionary=columns.json", *[f"--set=runtime.site_files={chosen}"] * bool(chosen)
    )
    assert experiment.runtime.site_files == (chosen or "local")
    assert 'schema_from = "columns.json"' in Path("experiment.toml").read_text()


def visits():
    """Return five visits of each of 60 patients."""
    draw = np.random.default_rng(0)
    person = np.arange(300) // 5
    return pd.DataFrame(
        {
            "patient_id": 731_000 + person,
            "Nachname": [f"MarkName{chr(97 + k % 26) * (1 + k // 26)}" for k in person],
            "age": np.where(person == 0, 104.5, draw.uniform(33, 77, 60)[person]).round(1),
            "gain": draw.lognormal(3, 1.5, 300).round(2),
            "ward": np.where(person < 2, "MarkRare", draw.choice(["north", "south"], 300)),
            "remark": [f"please call the MarkText {'ab'[k % 2]} today" if k < 12 else "" for k in range(300)],
            "outcome": np.where(np.arange(300) == 7, "MarkClass", np.where(person % 4, "well", "ill")),
        }
    )


def test_a_draft_has_only_round_and_frequent_values():
    visits().to_csv("site-0.csv", index=False)
    output, experiment = init(SITES, "--label=outcome", "--draft-dictionary=site-0.csv", "--set=devices=3")
    text, fields = Path("dictionary.json").read_text(), drafted()
    assert not any(value in text for value in ("Mark", "731", "104"))
    assert json.loads(text)["public"] is False
    assert list(fields) == ["age", "gain", "ward", "outcome", "patient_id"]
    assert fields["age"]["constraints"] == {"minimum": 30, "maximum": 90}
    assert ("scale" in fields["age"], fields["gain"]["scale"]) == (False, "log")
    assert fields["ward"]["constraints"]["enum"] == ["north", "south"]
    assert (fields["outcome"]["constraints"]["enum"], fields["outcome"]["shares"]) == (
        ["ill", "well"],
        [0.25, 0.75],
    )
    assert (experiment.data.group, experiment.data.test_by) == ("patient_id", "groups")
    assert "read dictionary.json before you share it" in output
    assert "identifiers or free text: Nachname, remark" in output
    Path("experiment.toml").unlink()
    assert init(SITES, "--dictionary=dictionary.json", "--set=devices=3")[1] == experiment


def test_a_public_sample_of_a_log_stands_in_for_the_sites():
    times = pd.date_range("2024-03-02", periods=400, freq="2h")
    warmth = np.sin(np.arange(400) / 2) + np.arange(400) / 100
    pd.DataFrame({"time": times, "warmth": warmth, "y": 3 * warmth}).to_csv("sample.csv", index=False)
    _, experiment = init(SITES, "--draft-dictionary=sample.csv", "--set=devices=2")
    assert 'file = "site-{device}.csv"' in Path("experiment.toml").read_text()
    assert (experiment.task.kind, experiment.data.time, experiment.data.test_by) == (
        "regression",
        "time",
        "time",
    )
    assert drafted()["time"]["constraints"] == {
        "minimum": "2024-03-01T00:00:00",
        "maximum": "2024-04-30T00:00:00",
    }


def test_a_draft_stays_if_a_site_does_not_fit_it():
    write_sites(0)
    write_rows(Path("site-1.csv"), [row | {"level": 88.4 * row["level"]} for row in patients(1)])
    result = invoke("init", SITES, "--draft-dictionary=site-0.csv")
    assert result.exit_code == 2
    assert "site-1.csv: does not fit the data dictionary: column level: 60 of 60" in result.output
    assert ("level" in drafted(), Path("experiment.toml").exists()) == (True, False)
    assert "dictionary.json: exists" in invoke("init", SITES, "--draft-dictionary=site-0.csv").output


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ((34, 74), (30, 80)),
        ((0.43, 2.7), (0.4, 3)),
        ((53, 4012), (50, 5000)),
        ((-17.2, -0.03), (-20, -0.03)),
        ((985.9, 1042), (980, 1050)),
        ((0, 0.00071), (0, 0.0008)),
    ],
)
def test_rounded_ranges(ends, expected):
    assert rounded_range(*ends) == expected


def test_whole_numbers_get_whole_ends():
    rows = [row | {"grade": 1 + k % 4 if k > 1 else 0} for k, row in enumerate(patients(0))]
    write_rows(Path("site-0.csv"), rows)
    init(SITES, "--draft-dictionary=site-0.csv")
    assert drafted()["grade"]["constraints"] == {"minimum": 0, "maximum": 4}


def test_a_draft_names_the_column_of_texts():
    rows = [row | {"note": f"MarkText number {k} of them"} for k, row in enumerate(patients(0))]
    write_rows(Path("site-0.csv"), rows)
    _, experiment = init(SITES, "--draft-dictionary=site-0.csv", "--set=data.text=note")
    assert drafted()["note"] == {"name": "note", "type": "string", "role": "text"}
    Path("experiment.toml").unlink()
    assert init(SITES, "--dictionary=dictionary.json")[1] == experiment
    assert experiment.data.encoder == "hashing"
