"""What a trainer adds to the messages of a site is in its dry run and its record, and obeys its policy."""

import json
from pathlib import Path

import pytest
import torch

import hearsay
from hearsay.dry_run.preview import Preview
from hearsay.dry_run.text import describe
from hearsay.fleet.issuing import invitation_file
from node.script.checks.agreement import Agreement, StartRecord
from node.script.trainer_facts import TrainerFacts, joining_with
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.wire.messages.from_coordinator import Welcome
from tests.simulation.plan import Plan
from tests.simulation.scripts import Scripts
from tests.support.rehearsal import scripted

IN_DRY_RUN = {
    "loaded": "sums of any weights",
    "planned_steps": "planned number of steps",
    "meanings": "hashes of the tokenizer's vocabulary and of the labels",
}
NOT_OF_DATA = {"round", "has_checkpoint", "is_late"}
NEVER_SENT = {"data"}


class Tokenizer:
    """Has what Hearsay uses of a tokenizer of transformers."""

    def get_vocab(self):
        return {"word": 0}

    def save_pretrained(self, folder):
        Path(folder, "vocab.txt").write_text("word")


def dry_run(min_count, **runtime):
    experiment = scripted(runtime=runtime)
    welcome = Welcome(
        run_id="r", correction_epoch=0, device=0, incarnation=0, experiment=experiment, run_dir=""
    )
    return describe(Preview.of(welcome, SitePolicy(min_count=min_count), None, has_coordinator=True))


def test_dry_run_has_a_line_for_all_that_a_trainer_adds():
    assert StartRecord.model_fields.keys() == IN_DRY_RUN.keys() | NOT_OF_DATA | NEVER_SENT
    of_coordinator = ["metrics that the trainer logs during training", "tokenizer with its whole vocabulary"]
    assert [line for line in (*IN_DRY_RUN.values(), *of_coordinator) if line not in dry_run(1)] == []
    strict = dry_run(5, site_files="local")
    assert [line for line in of_coordinator if line in strict] == []


@pytest.mark.parametrize("min_count", [1, 5])
def test_record_has_what_was_sent_and_min_count_keeps_values_of_unknown_rows(
    tmp_path, monkeypatch, min_count
):
    (tmp_path / "policy.toml").write_text(f"min_count = {min_count}")
    sent = []
    announce = Agreement.announce
    monkeypatch.setattr(Agreement, "announce", lambda self, own: announce(self, own) or sent.append(own))

    class Trainers(Scripts):
        def _train(self, device):
            model = torch.nn.Linear(40, 3)
            model.register_buffer("mean_age", torch.tensor(47.25), persistent=False)
            invitation = invitation_file(self.invitations, device)
            options = {"folder": self.site_folder(device), "site_policy": tmp_path / "policy.toml"}
            with joining_with(TrainerFacts(2, Tokenizer())):
                peer = hearsay.join(model, None, invitation, **options)
            with peer:
                for _ in range(2):
                    model.bias.data += 1 + device
                    peer.step()
                    peer.log({"accuracy": 0.5, "in_training/reward": 0.75})

    with Trainers.launch(Plan("scripts", settings={"devices": 2})) as fleet:
        fleet.world.run(
            lambda: not any(one.is_alive for one in (*fleet.processes.values(), *fleet.coordinators))
        )
        [folder] = fleet.site_folder(0).glob("disclosures/*")
        events = [json.loads(line) for line in (folder / "events.jsonl").read_text().splitlines()]
        totals = json.loads((folder / "totals.json").read_text())
        log = fleet.folder / "summary.json"
        received = json.loads(log.read_text())["metrics_mean"]
    may_leave = min_count == 1
    [compared] = [one["content"] for one in events if one["event"] == "compared"]
    assert list(compared["meanings"]) == ["the tokenizer's vocabulary"]
    assert [StartRecord(**compared)] * 2 == sent
    assert (compared["planned_steps"], "47.25" in str(compared)) == (2, False)
    assert totals["evaluation"]["last"]["metrics"] == {"accuracy": 0.5}
    assert ("in_training/reward" in received) == ("training_metrics" in totals) == may_leave
    assert totals["upload of device-0.safetensors"]["last"]["with_tokenizer"]
