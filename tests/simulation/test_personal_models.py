"""Sites whose own model is better than the common one, from the run to each use of that model."""

import json
import sys
import warnings

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

import hearsay
from coordinator.results.summary.table import summary_table
from node.validation.personal import PersonalModels
from node.validation.scores import VerdictScores
from node.workloads.data.raw_rows import read_rows
from node.workloads.trained import build_model, schema_of_run
from protocol.host.notes import note
from tests.simulation.hospitals import Hospitals
from tests.support.cli import invoke
from tests.support.dictionaries import write_dictionary

SETTINGS = {
    "rounds": 12,
    "data": {"label": "target", "ignore": []},
    "task": {"kind": "regression"},
    "model": {"kind": "tabular"},
    "training": {"optimiser": "adamw", "learning_rate": 0.03, "local_steps": 5},
    "validation": {"fraction": 0.15, "verdict": True},
    "aggregation": {"final_average": True},
}


def plant(seed, unit=1, offset=0):
    rng = np.random.default_rng(seed)
    load = rng.lognormal(0, 0.5, 150)
    target = 10 * load + rng.normal(0, 0.5, 150) + offset
    return pd.DataFrame({"load": unit * load, "target": unit * target}).round(3)


def plants(folder, **second):
    sites = Hospitals(folder)
    sites.write(0, plant(0).to_dict("records"))
    sites.write(1, plant(1, **second).to_dict("records"))
    return sites


def r2(predicted, rows):
    return 1 - np.mean((predicted - rows["target"]) ** 2) / rows["target"].var()


def verdict_of(sites, site):
    return json.loads((sites.folders[site] / f"device-{site}-verdict.json").read_text())


@pytest.fixture(scope="module")
def other_unit(tmp_path_factory):
    """Site 0 has 18 validation rows, and the run's scaling flattens its inputs and labels."""
    sites = plants(tmp_path_factory.mktemp("unit"), unit=1000)
    sites.set_policy(adopt="manual")
    fleet = sites.run(**SETTINGS)
    held = json.loads(invoke("status", sites.folders[0], "--json").stdout)["held_model"]
    assert held["choices"]["0"]["model"] == "alone"
    assert invoke("approve", sites.folders[0]).exit_code == 0
    return sites, fleet


def test_a_small_site_predicts_with_its_own_scaling(other_unit):
    sites, fleet = other_unit
    site = hearsay.load(sites.folders[0])
    new = plant(2)
    new.loc[0] = np.nan, new["target"].mean()  # the run would fill it with about 500
    with pytest.warns(UserWarning, match="missing cells") as caught:
        assert r2(site.predict(new), new) > 0.9
    assert len(caught) == 1
    assert r2(site.predict(plant(2), common=True), plant(2)) < 0
    assert "differ in scale: load (" in "".join(hearsay.load(fleet.folder).summary.warnings)


def test_predict_names_the_personal_model(other_unit, capsys):
    note.cache_clear()
    hearsay.load(other_unit[0].folders[0]).predict(plant(2))
    assert "has trained alone for its own rows; for other rows, pass common=True" in capsys.readouterr().err


def test_far_inputs_are_judged_by_the_model_in_use(other_unit):
    site = hearsay.load(other_unit[0].folders[0])
    with pytest.warns(UserWarning, match="far from those of training: load"):
        site.predict(plant(2, unit=1000))
    with warnings.catch_warnings(action="error"):
        site.predict(plant(2, unit=1000), common=True)


def test_summary_and_status_describe_the_model_in_use(other_unit):
    sites, fleet = other_unit
    summary = hearsay.load(fleet.folder).summary
    scores = [one["scores"]["r2"][one["in_use"]] for one in (verdict_of(sites, site) for site in range(2))]
    assert summary.metrics_in_use["r2"] == pytest.approx(np.mean(scores))
    assert summary.metrics_mean["r2"] < 0 < summary.metrics_in_use["r2"]
    assert (summary.models_in_use[0], summary.verdicts[0].joining) == ("alone", "hurt")
    assert "  test R², models in use" in summary_table(summary).columns[0].cells
    choice = json.loads(invoke("status", sites.folders[0], "--json").stdout)["model"]["choices"]["0"]
    assert (choice["model"], choice["metrics"]["r2"]) == ("alone", scores[0])
    assert "device 0: alone, RMSE" in invoke("status", sites.folders[0]).stdout


def test_only_scores_and_the_choice_leave_the_site(other_unit):
    sites, fleet = other_unit
    [sent] = [done["verdict"] for done in fleet.messages(0, "done")]
    assert sent.keys() == {"num_test", "scores", "joining", "in_use", "is_continued"}
    assert list(sent["scores"]["r2"]) == ["constant", "ridge", "alone", "common", "fine-tuned"]
    scaling = load_file(sites.folders[0] / "personal-0.safetensors")["own_input_scaling"].numpy().tobytes()
    assert not any(scaling in part or b"own_input" in part for part in fleet.sent[0])


@pytest.mark.parametrize("is_exported", [False, True])
def test_the_scaling_follows_the_model_to_a_later_run(other_unit, tmp_path, capsys, is_exported):
    folder = other_unit[0].folders[0]
    site = hearsay.load(folder)
    place = folder / "personal-0.safetensors"
    if is_exported:
        assert "own_input_scaling" not in load_file(
            site.save_model(tmp_path / "common") / "model.safetensors"
        )
        assert "add --personal --device 0" in capsys.readouterr().err
        place = site.save_model(tmp_path / "own", personal=True)
    schema = schema_of_run(site.experiment, folder)
    x = torch.cat(list(read_rows(plant(2), site.experiment.data, schema).batches))

    def started(device, kind):
        changes = {
            "model": site.experiment.model.model_copy(update={"start_from": str(place)}),
            "aggregation": site.experiment.aggregation.model_copy(update={"kind": kind}),
        }
        return build_model(site.experiment.model_copy(update=changes), schema, device).module

    with torch.no_grad():
        np.testing.assert_allclose(started(0, "none")(x)[:, 0], site.predict(plant(2)), atol=1e-3)
    assert r2(site.predict(plant(2)), plant(2)) > 0.9
    for module in started(1, "none"), started(0, "gossip"):
        assert "own_input_scaling" not in module.state_dict()


def test_a_good_personal_model_is_not_held_for_a_poor_common_one(tmp_path):
    sites = plants(tmp_path)
    sites.run("first", **SETTINGS)
    sites.write(1, plant(1, offset=60).to_dict("records"))
    sites.run("second", **SETTINGS)
    verdict = verdict_of(sites, 0)
    assert verdict["scores"]["r2"]["common"] < 0
    status = json.loads(invoke("status", sites.folders[0], "--json").stdout)
    assert (status["held_model"], status["model"]["run_id"].partition("-")[0]) == (None, "second")


def test_a_site_that_uses_its_own_model_never_reads_helped(tmp_path, monkeypatch):
    monkeypatch.setattr(VerdictScores, "compare", lambda *_: "helped")
    sites = plants(tmp_path, unit=1000)
    sites.run(**SETTINGS)
    assert (verdict_of(sites, 0)["in_use"], verdict_of(sites, 0)["joining"]) == (
        "alone",
        "too few rows to tell",
    )


def test_the_groups_of_a_table_reach_the_test(tmp_path, monkeypatch):
    found = []
    judge = PersonalModels.judge
    monkeypatch.setattr(
        PersonalModels, "judge", lambda self, *rest: found.append(self._share) or judge(self, *rest)
    )
    sites = Hospitals(tmp_path)
    for site, size in enumerate([5, 150]):
        sites.write(site, plant(site).assign(machine=np.arange(150) // size).to_dict("records"))
    sites.run(**SETTINGS | {"rounds": 1, "data": SETTINGS["data"] | {"group": "machine"}})
    [share] = [one for one in found if one.validation_groups is not None]  # a single machine has none
    x = share.validation.whole().x
    assert (len(share.validation_groups), len(share.test_groups)) == (len(x), len(share.test))
    assert 3 <= len(set(share.validation_groups)) <= 5


def test_a_verdict_is_not_silent_for_a_slow_import(tmp_path, monkeypatch):
    found = []
    judge = PersonalModels.judge
    library = "sklearn.linear_model"
    monkeypatch.delitem(sys.modules, library, raising=False)  # an earlier test may have imported it
    monkeypatch.setattr(
        PersonalModels, "judge", lambda *args: found.append(library in sys.modules) or judge(*args)
    )
    plants(tmp_path).run(**SETTINGS | {"rounds": 1})
    assert set(found) == {True}


def test_the_untrained_model_never_stands_for_training_alone(tmp_path, monkeypatch):
    fit = PersonalModels._fit_
    best_rounds = []

    def recorded(*args, **kwargs):
        best_rounds.append(fit(*args, **kwargs))
        return best_rounds[-1]

    monkeypatch.setattr(PersonalModels, "_fit_", recorded)
    worsens = {"optimiser": "adamw", "learning_rate": 30.0, "local_steps": 1}
    plants(tmp_path).run(**SETTINGS | {"rounds": 1, "training": worsens})
    assert best_rounds.count(1) >= 2  # each site's `alone`


def test_own_scaling_makes_up_for_wide_ranges_of_a_dictionary(tmp_path):
    sites = plants(tmp_path, unit=1000)
    limits = {"type": "number", "constraints": {"minimum": 0, "maximum": 50_000}}
    write_dictionary(sites.hub / "dictionary.json", [{"name": name} | limits for name in ("load", "target")])
    sites.run(**SETTINGS | {"data": SETTINGS["data"] | {"schema_from": "dictionary.json"}})
    assert verdict_of(sites, 0)["scores"]["r2"]["ridge"] > 0.9
    site = hearsay.load(sites.folders[0])
    with pytest.warns(UserWarning, match="the dictionary has numbers from 0 to 50000"):
        assert r2(site.predict(plant(2)), plant(2)) > 0.9
    with pytest.warns(UserWarning, match="far from those of training: load"):
        site.predict(plant(2, unit=1000))


def test_own_scaling_applies_to_the_vectors_of_an_encoder(tmp_path):
    def windows(rows):
        return np.outer(rows["load"], np.sin(np.arange(32))).astype(np.float32)

    sites = Hospitals(tmp_path)
    for site, rows in enumerate([plant(0), plant(1, unit=1000)]):
        np.savez(sites.homes[site] / f"site-{site}.npz", x=windows(rows), target=rows["target"])
    data = SETTINGS["data"] | {"file": "site-{device}.npz", "encoder": "signal"}
    sites.run(**SETTINGS | {"data": data})
    assert verdict_of(sites, 0)["scores"]["r2"]["ridge"] > 0.9
    site = hearsay.load(sites.folders[0])
    usual = plant(2).query("load < 3")
    with warnings.catch_warnings(action="error"):
        assert r2(site.predict(windows(usual)), usual) > 0.9
    with pytest.warns(UserWarning, match="most values are far from those of training"):
        site.predict(windows(plant(2, unit=1000)))
