"""The settings that `data.clients` rules out, and the remedies that its refusals name."""

import pytest

from protocol.errors import BadInput
from protocol.experiment.files.inactive import nested
from protocol.experiment.files.overrides import with_overrides

SERVER = {"aggregation.kind": "server"}
CLIENTS = SERVER | {"data.clients": 100}
FOR_SAMPLED_DEVICES = [
    {"aggregation.correction": "scaffold"},
    {"aggregation.method": "own:Method"},
    {"codec.kind": "rotated"},
    {"codec.kind": "top_k"},
    {"codec.kind": "random_k"},
    {"model.local": ["head"]},
    {"privacy.epsilon": 8},
    {"privacy.noise_multiplier": 1},
    {"budget.joules": 5},
    {"budget.seconds": 5},
    {"budget.run_joules": 5},
    {"budget.run_seconds": 5},
    {"budget.harvest_joules": 1, "budget.joules": 5},
    {"policy.kind": "best_channel"},
    {"policy.power": "channel_inversion"},
    {"attack": [{"kind": "sign_flip", "devices": [1]}]},
    {"attack": [{"kind": "label_flip", "devices": [1]}]},
    {"aggregation.clusters": 2},
    {"aggregation.staleness_rounds": 2},
    {"aggregation.round_deadline_air_s": 1},
    {"runtime.round_deadline_wall_s": 1},
    {"training.loop": "script"},
    {"data.file": "site-{device}.csv", "data.kind": "table", "model.kind": "mlp"},
    {"task.kind": "distillation", "task.teacher": "run", "data.kind": "sums", "model.kind": "deepseek"},
]
FOR_ALL_DEVICES = [
    {"validation.fraction": 0.2},
    {"aggregation.correction": "scaffold", "validation.fraction": 0.2},
    {"aggregation.overlap_steps": 1},
    {"aggregation.kind": "gossip"},
    {"aggregation.kind": "tree"},
    {"aggregation.kind": "none"},
]


def load(settings):
    return with_overrides(nested(settings), [], source="f")


def refusal(settings):
    """Return the message for some settings together with clients, which must name the first of them."""
    with pytest.raises(BadInput, match=r"data\.clients = 100: needs") as refused:
        load(CLIENTS | settings)
    assert f"cannot be combined with {next(iter(settings))}" in str(refused.value)
    return str(refused.value)


@pytest.mark.parametrize("settings", FOR_SAMPLED_DEVICES, ids=str)
def test_a_refusal_names_participation_where_that_works(settings):
    assert "a device per client and aggregation.participation" in refusal(settings)
    load(SERVER | settings | {"aggregation.participation": 0.5})


@pytest.mark.parametrize("settings", FOR_ALL_DEVICES, ids=str)
def test_other_refusals_do_not_name_participation(settings):
    assert "participation" not in refusal(settings)
    load(SERVER | settings)
    with pytest.raises(BadInput):
        load(SERVER | settings | {"aggregation.participation": 0.5})


def test_clients_are_sampled_only_once():
    assert "set devices to the number of clients in a round" in refusal({"aggregation.participation": 0.5})


def test_each_device_with_data_needs_a_client():
    load(SERVER | {"devices": 8, "data.clients": 7, "aggregation.server_trains": False})
    with pytest.raises(BadInput, match=r"data\.clients = 7: too few for the 8 devices"):
        load(SERVER | {"devices": 8, "data.clients": 7})


def test_the_same_file_can_evaluate_its_model():
    assert load(CLIENTS | {"rounds": 0, "model.start_from": "run"}).is_evaluation
