"""A real site is one client, whatever groups its data have."""

import pandas as pd
import pytest

import hearsay
from node.aggregation.collective.calls import Collective
from tests.simulation.consecutive import run_sites
from tests.simulation.plan import COORDINATOR, Fault
from tests.support.sites import write_sites

pytestmark = pytest.mark.long

SAMPLED = ("method=fedavg", "aggregation.participation=0.3", "rounds=2")


@pytest.mark.parametrize(("settings", "num_scored"), [(("method=dpsgd", "rounds=2"), 3), (SAMPLED, 0)])
def test_no_name_or_score_of_a_group_leaves(tmp_path, settings, num_scored):
    file = write_sites(tmp_path)
    table = pd.read_csv(tmp_path / "site-0.csv")
    table["farm"] = [f"farm-of-{('ann', 'bob', 'cy')[row % 3]}" for row in range(len(table))]
    table.to_csv(tmp_path / "farms.csv", index=False)
    grouped = (f"data.file={tmp_path}/farms.csv", "data.group=farm", "data.partition=groups")
    assert run_sites(file, "run", *grouped, *settings).score_mean is not None
    assert "farm-of" not in (tmp_path / "run" / "events.jsonl").read_text()
    assert hearsay.load(tmp_path / "run").clients["name"].tolist() == ["0", "1", "2"][:num_scored]


def test_sites_get_the_last_model_and_decide_about_their_scores(tmp_path):
    file = write_sites(tmp_path)
    for device, size in enumerate([30, 4, 0]):
        pd.read_csv(tmp_path / "site-0.csv")[:size].to_csv(tmp_path / f"test-{device}.csv", index=False)
    run_sites(file, "run", *SAMPLED, f"data.test_file={tmp_path}/test-{{device}}.csv")
    clients = hearsay.load(tmp_path / "run").clients
    assert clients["num_test"].tolist() == [30, 4, 0]
    assert clients["accuracy"].notna().tolist() == [True, False, False]
    models = [hearsay.load(tmp_path / f"model-{device}").model().state_dict() for device in range(3)]
    assert all(one[name].equal(models[0][name]) for one in models for name in one)


@pytest.mark.filterwarnings("ignore:rows. missing cells")
def test_scores_after_a_stop_leave_a_site_under_the_rules_of_all_others(tmp_path):
    file = write_sites(tmp_path)
    for device, size in enumerate([30, 4, 30]):
        pd.read_csv(tmp_path / "site-0.csv")[:size].to_csv(tmp_path / f"test-{device}.csv", index=False)
    settings = ("method=dpsgd", "rounds=10000", f"data.test_file={tmp_path}/test-{{device}}.csv")
    run_sites(
        file, "run", *settings, "training.evaluate_every=0", faults=(Fault("terminate", COORDINATOR, 0),)
    )
    run = hearsay.load(tmp_path / "run")
    assert (run.summary.how, run.summary.scored_model) == ("stopped", "")
    assert run.devices["accuracy"].notna().tolist() == [True, False, True]
    test = pd.read_csv(tmp_path / "test-0.csv")
    predicted = hearsay.load(tmp_path / "model-0").predict(test.drop(columns="crop"))
    assert run.devices["accuracy"][0] == pytest.approx((predicted == test["crop"]).mean())


def test_clients_add_nothing_to_the_last_model(tmp_path, monkeypatch):
    def last_model(folder):
        folder.mkdir()
        run_sites(write_sites(folder), "run", *SAMPLED)
        return hearsay.load(folder / "model-0").model().state_dict()

    def hand_out_with_weight(self, rounds_done, hand_out_=Collective.hand_out_):
        self.weight = 1
        callers.add(self.device)
        return hand_out_(self, rounds_done)

    callers, usual = set(), last_model(tmp_path / "usual")
    monkeypatch.setattr(Collective, "hand_out_", hand_out_with_weight)
    weighted = last_model(tmp_path / "weighted")
    assert callers == {0, 1, 2}
    assert all(weighted[name].equal(usual[name]) for name in usual)
