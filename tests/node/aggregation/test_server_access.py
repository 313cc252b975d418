"""A server whose clients share the channel: over-the-air FedAvg, and random access."""

import numpy as np
import pytest
from scipy.special import exp1
from scipy.stats import chi2

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import price_server
from coordinator.schedule.radio_warnings import collision_warnings
from hearsay.planning.server import plan_server
from protocol.experiment.participation import chosen
from protocol.link.channel import frame_layout
from protocol.wire.frame import HEADER_BYTES
from tests.support.rehearsal import experiment_of, rehearse
from tests.support.server_runs import NUM_VALUES, losses, plain_loop, quadratic

HALF = {"participation": 0.5}
CLEAR = {"snr": "given", "snr_db": 200.0, "fading": "none"}
ANALOG, CSMA = CLEAR | {"kind": "analog"}, CLEAR | {"kind": "digital", "access": "csma"}
ORTHOGONAL = {"analog": {"superposition": "orthogonal"}}
UNEQUAL = {"num_samples": 24, "partition": "quantity", "dirichlet_alpha": 1.0}
BY_SAMPLES = {"data": UNEQUAL, "training": {"device_weights": "samples"}}
HEADER_S = 8 * HEADER_BYTES / 1e6


def model_of(run, device=0):
    return run.parameters[f"device-{device}.safetensors"]


@pytest.mark.parametrize(
    "sections", [{"radio": ANALOG} | BY_SAMPLES, {"radio": CSMA, "codec": {"packet_bytes": 16}}]
)
def test_global_model_is_that_of_a_plain_loop(sections):
    experiment = quadratic(devices=6, aggregation=HALF, **sections)
    np.testing.assert_allclose(model_of(rehearse(experiment)), plain_loop(experiment), atol=1e-5)


def test_attacks_and_fedadam_do_the_same_over_a_noiseless_analog_radio():
    common = {
        "aggregation": {"kind": "server", "correction": "outer", "outer_adam": True},
        "attack": [{"kind": "sign_flip", "devices": [2]}],
    }
    radios = {"kind": "ideal"}, ANALOG
    ideal, analog = (model_of(rehearse(experiment_of(rounds=3, radio=radio, **common))) for radio in radios)
    np.testing.assert_allclose(analog, ideal, atol=1e-4)


def first_round(devices, num_values, **radio):
    """Return the updates of one step from 0, shape (devices, num_values), and the global model after it."""
    experiment = quadratic(
        devices=devices,
        rounds=1,
        data={"num_features": num_values},
        training={"local_steps": 1},
        codec={"packet_bytes": 32},
        radio=ANALOG | {"snr_db": 10.0} | radio,
    )
    run = rehearse(experiment)
    assert model_of(run, 1).tobytes() == model_of(run).tobytes(), "the downlink has no errors"
    return np.array([0.1 * a[0] * b[0] for a, b in losses(experiment)]), model_of(run)


@pytest.mark.parametrize(("radio", "combine"), [({}, np.max), (ORTHOGONAL, np.sum)])
def test_error_without_fading_has_its_closed_form(radio, combine):
    """E||error||^2 = max ||u_i||^2 / (SNR N^2), or with separate turns the sum; it is chi-squared."""
    updates, x = first_round(5, 20_000, **radio)
    expected = combine(np.square(updates[1:]).sum(1)) / 10 / 5**2
    low, high = np.array(chi2.interval(0.999, len(x))) / len(x)
    assert low < np.square(x - updates.mean(0)).sum() / expected < high


def test_error_with_rayleigh_fading_has_its_closed_form():
    """A client is silent with probability 1 - exp(-g_th), and E||n||^2 = ||u||^2 E1(g_th) / SNR."""
    fading = {"fading": "rayleigh", "coherence_packets": 1, "analog": {"gain_threshold": 0.3}}
    (own, update), x = first_round(2, 24_000, **fading)  # 3,000 equal blocks of 8 values
    is_silent = np.isclose(x, own, atol=1e-6).reshape(-1, 8).all(1)
    noise = np.where(np.repeat(is_silent, 8), 0, 2 * x - own - update)
    # Four standard errors.
    assert is_silent.mean() == pytest.approx(1 - np.exp(-0.3), abs=0.032)
    assert np.square(noise).sum() == pytest.approx(np.square(update).sum() * exp1(0.3) / 10, rel=0.085)


@pytest.mark.parametrize("devices", [2, 7])
def test_all_updates_take_one_slot_and_the_downlink_one_digital_frame(devices):
    sizes = {"data": {"num_features": 1000}, "device": {"cycles_per_sample": 0}}
    run = rehearse(quadratic(devices=devices, rounds=2, radio=ANALOG, **sizes))
    norms_s, signal_s, downlink_s = HEADER_S + 32e-6, 1000 / 2e6, HEADER_S + 32 * 1000 / 2e6
    round_s = devices * norms_s + signal_s + downlink_s
    assert [run.air_s(device) for device in range(devices)] == pytest.approx([2 * round_s] * devices)
    server, *clients = (run.reports[device][0].links.values() for device in range(devices))
    assert sum(link.tx_j for link in server) == pytest.approx(0.01 * (norms_s + downlink_s))
    assert max(link.tx_j for [link] in clients) == pytest.approx(0.01 * (norms_s + signal_s))
    assert [link.rx_air_s for [link] in clients] == pytest.approx([norms_s + downlink_s] * (devices - 1))


def test_only_chosen_clients_contend_and_listen():
    """With a window of one slot, clients always collide with each other, and a single one never does."""
    contention = {"window_min": 1, "window_max": 1, "max_repeats": 2}
    experiment = quadratic(rounds=8, aggregation=HALF, radio=CSMA | {"contention": contention})
    run, seen = rehearse(experiment), set()
    for k in range(experiment.rounds):
        now, then = (set(chosen(experiment, round_)) - {0} for round_ in (k, k + 1))
        for device in (1, 2, 3):
            uplink, links = run.reports[0][k].links[device], run.reports[device][k].links.values()
            assert uplink.packets_lost == (device in now and len(now) > 1)
            assert any(link.rx_j for link in links) == (device in now | then)
            seen.add((len(now), device in now | then))
    assert len(seen) == 4


def test_many_collisions_give_a_warning_for_clients():
    experiment = quadratic(radio=CSMA | {"contention": {"window_min": 1, "window_max": 1}})
    costs = price_server(CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment)))
    [warning] = collision_warnings(experiment, costs.collided)
    assert "100% of the packets; raise radio.contention.max_repeats" in warning


@pytest.mark.long
@pytest.mark.parametrize("radio", [ANALOG, CSMA], ids=["analog", "csma"])
def test_a_cut_link_gets_back_in_step(radio):
    def lets_through(sender, receiver, header):
        return (sender, receiver, header.round) not in ((2, 0, 1), (0, 3, 3))

    run = rehearse(quadratic(rounds=8, radio=radio), lets_through=lets_through)
    assert (run.reports[0][1].links[2].missing, run.reports[3][3].links[0].missing) == ("wall", "wall")
    assert not any(link.missing for reports in run.reports.values() for link in reports[-1].links.values())
    assert {model_of(run, device).tobytes() for device in range(4)} == {model_of(run).tobytes()}


FADES = {"fading": "rayleigh", "snr_db": 12.0}
long = pytest.mark.long


@pytest.mark.parametrize(
    ("rounds", "aggregation", "radio"),
    [
        (6, HALF, ANALOG | FADES),
        (6, HALF, CSMA),
        pytest.param(6, HALF, ANALOG | ORTHOGONAL | {"grid": "fitted", "duty_cycle": 0.3}, marks=long),
        pytest.param(6, {}, ANALOG | {"access": "parallel"}, marks=long),
        pytest.param(40, HALF | {"correction": "scaffold"}, CSMA | {"cast": "unicast"}, marks=long),
        pytest.param(40, {}, CSMA | FADES | {"access": "aloha", "arq": "selective_repeat"}, marks=long),
    ],
)
def test_plan_has_the_costs_of_the_run(rounds, aggregation, radio):
    experiment = quadratic(
        rounds=rounds,
        aggregation=aggregation,
        radio=radio,
        codec={"packet_bytes": 16},
        training={"batch_size": 1},
        device={"cycles_per_sample": 1e4},
    )
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    planned, run = plan_server(inputs)[0], rehearse(experiment)
    tolerance = 0.1 if rounds > 6 else 0.01
    assert planned.air_s == pytest.approx(run.air_s(0), rel=tolerance)
    joules = [run.joules(device) for device in range(4)]
    assert [one.joules for one in planned.devices] == pytest.approx(joules, rel=tolerance)
