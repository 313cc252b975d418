"""A server without data, and an ideal downlink."""

import numpy as np
import pytest

from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.partition import partition
from tests.support.rehearsal import rehearse
from tests.support.server_runs import CLEAR, plain_loop, plan_of, quadratic

STATION = {"server_trains": False, "downlink": "ideal"}
ARQ = {"arq": "selective_repeat", "max_attempts": 3}
# At 1 MHz: a header has 480 bits of BPSK, and 8 float32 with a CRC are 144 symbols of QPSK.
FRAME_S, STEP_S = 624e-6, 2e-3


def station(aggregation=None, **sections):
    usual = {"data": {"num_samples": 3}, "training": {"batch_size": 1}, "radio": CLEAR | {"grid": "fitted"}}
    return quadratic(aggregation=STATION | (aggregation or {}), **usual | sections)


@pytest.mark.parametrize(
    ("aggregation", "training", "more"),
    [
        ({"participation": 0.67}, {"device_weights": "samples"}, {}),
        ({"correction": "scaffold", "participation": 0.67}, {}, {}),
        ({"staleness_rounds": 2}, {}, {}),
        ({}, {"local_epochs": 2}, {"budget": {"joules": 100.0}}),
        ({}, {}, {"policy": {"kind": "best_channel"}}),
    ],
)
def test_the_model_is_that_of_the_clients_alone(aggregation, training, more):
    experiment = station(aggregation, data={"num_samples": 7}, training=training, **more)
    run, expected = rehearse(experiment), plain_loop(experiment, scaffold="correction" in aggregation)
    np.testing.assert_allclose(run.parameters["device-0.safetensors"], expected, atol=1e-5)  # float32
    assert [(one.local_steps, one.cost.compute_j) for one in run.reports[0]] == [(0, 0)] * 6


def test_edge_servers_count_by_their_clients():
    tiers = {"clusters": 2, "cluster_rounds": 1, "downlink": "radio"}
    run = rehearse(station(tiers, devices=5, graph={"kind": "star"}))
    np.testing.assert_allclose(run.parameters["device-0.safetensors"], plain_loop(station()), atol=1e-5)


def test_only_local_steps_and_uplinks_cost_anything():
    run, round_s = rehearse(station(device={"cpu_hz": [1e6, 1e9, 1e9, 1e9]})), 3 * STEP_S + 3 * FRAME_S
    assert run.air_s(0) == pytest.approx(6 * round_s)
    assert run.joules(0) == pytest.approx(6 * (0.05 * 3 * FRAME_S + 0.01 * round_s))
    assert {one.links[0].rx_j for one in run.reports[1]} == {0}


@pytest.mark.parametrize(
    "sections",
    [
        {"radio": CLEAR | ARQ, "aggregation": {"correction": "scaffold"}},
        {"radio": CLEAR | {"access": "parallel", "shared_bandwidth": True}},
        {"radio": CLEAR | {"access": "csma"}, "aggregation": {"participation": 0.67}},
        {"radio": CLEAR | {"duty_cycle": 0.01}},
        {"radio": {"kind": "analog", "snr": "given", "snr_db": 20.0, "fading": "none"}},
        {"radio": CLEAR | {"cast": "unicast"}, "codec": {"kind": "top_k", "share": 0.5}},
        {"aggregation": {"round_deadline_air_s": 0.01}, "device": {"cpu_hz": [1e9, 1e9, 1e9, 2e8]}},
        {"aggregation": {"downlink": "radio"}},
    ],
    ids=["arq", "parallel", "csma", "duty", "analog", "top-k", "deadline", "radio"],
)
def test_the_plan_agrees_with_the_run(sections):
    experiment = station(**sections)
    run, plan = rehearse(experiment), plan_of(experiment)
    assert run.air_s(0) == pytest.approx(plan.air_s)
    # Clients may end a little earlier than the server, and analog powers depend on the updates.
    assert sum(map(run.joules, range(4))) == pytest.approx(plan.joules, rel=0.005)


@pytest.mark.parametrize("codec", [{"kind": "int8"}, {"kind": "rotated"}])
def test_clients_get_the_exact_model_over_any_channel(codec):
    radio = CLEAR | {"snr_db": 8.0, "fading": "rayleigh", "cast": "unicast"}
    run = rehearse(station(radio=radio, codec=codec))
    assert len({model.tobytes() for model in run.parameters.values()}) == 1
    lost = [sum(link.packets_lost for one in run.reports[d] for link in one.links.values()) for d in range(4)]
    assert not any(link.packets_sent for one in run.reports[0] for link in one.links.values())
    assert lost[0] > 0 == sum(lost[1:])


def evenly(labels, num_devices):
    return np.array_split(np.arange(len(labels)), num_devices)


def clients_only(labels, num_devices):
    return [[], *evenly(labels, num_devices - 1)]


@pytest.mark.parametrize("kind", ["iid", f"{__name__}:evenly", f"{__name__}:clients_only"])
def test_the_clients_share_all_samples(kind):
    parts = partition(np.zeros(30), 4, Data(partition=kind), seed=0, num_empty=1)
    assert list(map(len, parts)) == [0, 10, 10, 10]


def test_an_empty_first_device_is_told_the_setting():
    with pytest.raises(BadInput, match=r"set aggregation\.server_trains = false"):
        partition(np.zeros(40), 4, Data(partition=f"{__name__}:clients_only"), seed=0)
