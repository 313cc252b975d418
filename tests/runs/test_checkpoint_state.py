"""No state is missing from a checkpoint: short runs over a lossy radio are resumed after every round."""

import numpy as np
import pytest

from node.radio.codecs.tree import TreeCodec
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import BY_HAND, rehearse

ARQ = "radio.arq=selective_repeat radio.max_attempts=2"
TREE = "aggregation.kind=tree aggregation.chunks=2 aggregation.step=0.3"
ASYNC = "aggregation.staleness_rounds=2"
ONE_LEAVES = "budget.joules=[1,1,0.02]"
CASES = {
    "compressed tree": f"{TREE} codec.kind=top_k devices=4",
    "a neighbour leaves": f"{ONE_LEAVES} {ARQ}",
    "an asynchronous neighbour leaves": f"{ONE_LEAVES} {ASYNC}",
    "a faster neighbour leaves": f"budget.joules=[1,1,0.025] {ASYNC} device.cpu_hz=[2e8,3e8,1e9]",
    "asynchronous speeds": f"{ASYNC} devices=4 device.cpu_hz=[1e9,2.1e9,0.7e9,1.5e9]",
}
COVERED = (
    "dpsgd",
    "dfedsam",
    "epidemic",
    "exact_diffusion",
    "choco",
    "outer",
    "fedavg",
    "fedavg_ft",
    "fedprox",
    "scaffold",
)
"""Methods whose state is a part of that of another case."""
LONG_CASES = {
    **{name: f"method={name}" for name in METHODS if name not in COVERED},
    "hierfavg": "method=hierfavg devices=4 aggregation.cluster_rounds=2",
    "changing trees": f"{TREE} codec.kind=rotated aggregation.epoch_rounds=2",
    "ring": "aggregation.kind=ring aggregation.epoch_rounds=2 codec.kind=int8",
    "compressed server": "method=fedavg aggregation.participation=0.5 codec.kind=rotated",
    "server policy": "method=fedavg aggregation.participation=0.5 policy.kind=proportional_fair",
    "a client leaves": f"method=scaffold {ONE_LEAVES}",
    "a partner leaves": "method=adpsgd budget.joules=[1,1,0.008,1] devices=4",
    "random k": "codec.kind=random_k aggregation.step=0.1 graph.sleep_share=0.3",
    "turns": "codec.kind=fp8 codec.parameters=turns codec.turns=2 aggregation.rule=clipping",
    "analog": "radio.kind=analog radio.analog.payload=differences radio.analog.refresh_rounds=2",
}


def lossy(settings):
    table = {
        "devices": 3,
        "rounds": 5,
        "data": {"kind": "synthetic", "num_samples": 150, "num_features": 8, "num_classes": 3},
        "model": {"kind": "mlp", "hidden": [24]},
        "training": {"local_steps": 2, "evaluate_every": 0},
        "codec": {"packet_bytes": 80},
        "device": dict(BY_HAND["device"]),  # the budgets suit these costs
        "radio": {**BY_HAND["radio"], "tx_power_dbm": -5},
        "runtime": {"checkpoint_every": 1},
    }
    return with_overrides(table, settings.split(), source="", tell=lambda _: None)


def ledger(run, first_round):
    """Return the reports, without what a new process repeats or what depends on the host's timing."""
    return {
        (device, report.round): report.model_dump(exclude={"warnings", "bytes_sent"})
        for device, reports in run.ledgers().items()
        for report in reports
        if report.round >= first_round
    }


def assert_resumes_after_every_round(settings):
    experiment = lossy(settings)
    whole = rehearse(experiment, checkpoint_every=1)
    links = [link for reports in whole.reports.values() for one in reports for link in one.links.values()]
    assert any(link.packets_lost for link in links) or experiment.aggregation.kind == "none"
    assert (0 < whole.rounds(2) < experiment.rounds) == ("budget" in settings)
    for rounds in range(1, experiment.rounds):
        resumed = rehearse(experiment, seed=rounds, resumes=(whole, rounds))  # frames arrive in another order
        np.testing.assert_equal(resumed.parameters, whole.parameters, err_msg=f"after round {rounds}")
        np.testing.assert_equal(ledger(resumed, 0), ledger(whole, rounds), err_msg=f"after round {rounds}")
        assert resumed.wall_s < experiment.runtime.liveness_wall_s


@pytest.mark.parametrize("name", [*CASES, *(pytest.param(one, marks=pytest.mark.long) for one in LONG_CASES)])
def test_a_resume_after_any_round_changes_nothing(name):
    assert_resumes_after_every_round((CASES | LONG_CASES)[name])


def test_a_tree_recovers_the_subtree_sizes_that_older_checkpoints_lack(monkeypatch):
    state_dict = TreeCodec.state_dict
    monkeypatch.setattr(TreeCodec, "state_dict", lambda codec: {"chunks": state_dict(codec)["chunks"]})
    assert_resumes_after_every_round(CASES["compressed tree"])


def test_a_device_that_cannot_afford_its_place_gets_it_again():
    """Ledgers are not compared: the order of arrival decides what a device receives before a tree breaks."""
    experiment = lossy(
        "aggregation.kind=tree aggregation.epoch_rounds=2 devices=4 budget.joules=[1,1,0.02,1]"
    )
    whole = rehearse(experiment, checkpoint_every=1)
    assert [one.round for one in whole.scheduled if 2 in one.snrs_db] == [whole.rounds(2)] == [2]
    for rounds in 2, 3, 4:
        resumed = rehearse(experiment, seed=rounds, resumes=(whole, rounds))
        np.testing.assert_equal(resumed.parameters, whole.parameters, err_msg=f"after round {rounds}")
        assert [one.parents for one in resumed.scheduled] == [
            one.parents for one in whole.scheduled if one.round >= rounds
        ]
        assert resumed.wall_s < experiment.runtime.liveness_wall_s
