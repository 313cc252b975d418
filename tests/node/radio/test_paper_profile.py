"""The profile `paper` against textbook formulas, the limit on mean power, and its lowest rate."""

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.results.history.history import History
from coordinator.results.summary.analog_costs import power_warnings
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.radio.analog_values import POWER_SHARE
from tests.support.builders import make_report
from tests.support.logs import STARTED
from tests.support.rehearsal import rehearse

NUM_VALUES = 2000
ROUNDS = 5
POWER_W = 0.01
BANDWIDTH_HZ = 2e5
SERVER = ["aggregation.kind=server", "aggregation.server_trains=false", "aggregation.downlink=ideal"]
PAPER = "radio.profile=paper"


def experiment_with(*settings):
    table = {
        "devices": 3,
        "rounds": ROUNDS,
        "data": {"kind": "quadratic", "num_samples": 101, "num_features": NUM_VALUES},
        "model": {"kind": "vector"},
        "task": {"kind": "quadratic"},
        "training": {"local_steps": 1, "evaluate_every": 0},
        "device": {"cycles_per_sample": 0},
        "radio": {"fading": "none", "bandwidth_hz": BANDWIDTH_HZ},
    }
    return with_overrides(table, ["data.min_samples_per_device=1", *settings], source="test")


@pytest.mark.parametrize("snr_db", [0, 30])
@pytest.mark.parametrize("kind", [SERVER, []], ids=["server", "gossip"])
def test_digital_costs_are_those_of_the_shannon_rate(kind, snr_db):
    run = rehearse(experiment_with(PAPER, f"radio.snr_db={snr_db}", *kind))
    upload_s = 32 * NUM_VALUES / (BANDWIDTH_HZ * np.log2(1 + 10 ** (snr_db / 10)))
    assert run.air_s(1) == pytest.approx(ROUNDS * upload_s, rel=0.01)
    assert run.joules(1) == pytest.approx(ROUNDS * POWER_W * upload_s, rel=0.01)


@pytest.mark.parametrize(
    "graph", ["graph.kind=random_pairs", "graph.kind=exponential", "graph.sleep_share=0.5"]
)
def test_rounds_of_a_changing_graph_have_the_shannon_rate(graph):
    """A round with any link takes one upload, and a device pays for the rounds in which it has one."""
    experiment = experiment_with(PAPER, "radio.snr_db=10", "devices=5", graph)
    run = rehearse(experiment)
    upload_s = 32 * NUM_VALUES / (BANDWIDTH_HZ * np.log2(11))
    rounds = lay_out(experiment).rounds.of_run
    sends = np.array([np.isin(range(5), links.senders) for links in rounds])
    for device in range(5):
        assert run.air_s(device) == pytest.approx(sends.any(axis=1).sum() * upload_s, rel=0.01)
        assert run.joules(device) == pytest.approx(sends[:, device].sum() * POWER_W * upload_s, rel=0.01)


def test_unequal_pairs_wait_only_for_each_other():
    """A pair begins when both are ready, and takes the time of its own link."""
    experiment = experiment_with(PAPER, "devices=4", "graph.kind=random_pairs")
    network = lay_out(experiment)
    clocks_s = np.zeros(4)
    for links in network.rounds.of_run:
        for a, b in links.pairs.tolist():
            snr = 10 ** (network.graph.edges[a, b]["mean_snr_db"][a] / 10)
            clocks_s[[a, b]] = clocks_s[[a, b]].max() + 32 * NUM_VALUES / (BANDWIDTH_HZ * np.log2(1 + snr))
    run = rehearse(experiment)
    assert max(map(run.air_s, range(4))) == pytest.approx(clocks_s.max(), rel=0.01)


@pytest.mark.parametrize("num_clients", [4, 100])
def test_an_analog_sum_takes_the_time_of_its_symbols(num_clients):
    settings = PAPER, "radio.kind=analog", "radio.snr_db=10", f"devices={num_clients + 1}", "rounds=1"
    run = rehearse(experiment_with(*settings, *SERVER))
    sum_s = NUM_VALUES / (2 * BANDWIDTH_HZ)
    assert run.air_s(0) == pytest.approx(sum_s)
    assert run.joules(0) == 0
    assert max(map(run.joules, range(1, num_clients + 1))) == pytest.approx(POWER_W * sum_s)


def test_a_final_average_has_the_shannon_rate():
    """The model passes up and down one link."""
    run = rehearse(experiment_with(PAPER, "radio.snr_db=0", "devices=2", "aggregation.final_average=true"))
    assert run.air_s(0) == pytest.approx((ROUNDS + 2) * 32 * NUM_VALUES / BANDWIDTH_HZ, rel=0.01)


def test_free_acknowledgements_wait_for_no_slot():
    run = rehearse(experiment_with("radio.side_information=free", "radio.snr_db=60"))
    frame_s = 32 * NUM_VALUES / (2 * BANDWIDTH_HZ)
    assert run.air_s(0) == pytest.approx(ROUNDS * 3 * frame_s, rel=0.01)
    settings = "radio.side_information=free", "radio.snr_db=60", "graph.kind=star", "devices=4", "rounds=1"
    star = rehearse(experiment_with(*settings))
    # A leaf needs only its own slot and that of the hub, which comes first.
    assert sorted(map(star.air_s, range(4))) == pytest.approx(np.array([2, 3, 4, 4]) * frame_s, rel=0.01)


@pytest.mark.parametrize(
    "setting", ["radio.kind=analog", "radio.analog.payload=differences", "radio.ber=1e-5"]
)
def test_links_without_a_capacity_keep_their_modulation(setting):
    radio = experiment_with(PAPER, setting).radio
    assert (radio.modulation, radio.rate, radio.side_information) == ("qpsk", "fixed", "free")


@pytest.fixture
def run_with_share(tmp_path):
    """Return a function that runs clients at a share of their power, and returns the warnings too."""
    (tmp_path / "parts.py").write_text(
        "def fixed(block, share):\n    block.add_signals(block.weights)\n    return share * block.weights"
    )

    def run(share, *settings):
        own = f"radio.transceiver={tmp_path}/parts.py:fixed", f"radio.share={share}"
        experiment = experiment_with(*own, "radio.snr_db=10", *SERVER, *settings)
        found = rehearse(experiment)
        history = History([STARTED, *(one for own in found.reports.values() for one in own)])
        return found, list(power_warnings(history))

    return run


@pytest.mark.parametrize("share", [1.0, 3.0])
def test_a_mean_power_is_charged_and_checked(run_with_share, share):
    run, warnings = run_with_share(share, PAPER, "radio.analog.power_limit=mean")
    assert run.joules(1) == pytest.approx(ROUNDS * share * POWER_W * NUM_VALUES / (2 * BANDWIDTH_HZ))
    assert ["with 3 times radio.tx_power_dbm" in one for one in warnings] == [True] * (share > 1)


@pytest.mark.parametrize(("shares", "warns"), [([0.0, 3.0] * 3, False), ([1.4, 1.6] * 3, True)])
def test_a_mean_power_must_exceed_its_limit_significantly(shares, warns):
    reports = [make_report(0, k, analog_values={POWER_SHARE: share}) for k, share in enumerate(shares)]
    warnings = power_warnings(History([STARTED, *reports]))
    assert ["1.5 times" in one for one in warnings] == [True] * warns


def test_an_energy_budget_needs_a_peak_limit(run_with_share):
    with pytest.raises(BadInput, match="needs a limit on the power of each transmission"):
        run_with_share(1.0, "radio.analog.power_limit=mean", "budget.joules=1")


@pytest.mark.parametrize("setting", ["radio.rate=fixed", "radio.access=tdma"])
def test_the_threshold_of_outage_is_no_rate_to_send_at(planned, setting):
    assert sum("this low rate" in one for one in planned(PAPER, setting).warnings) == 1
    adaptive = planned(PAPER)
    assert adaptive.has_adaptive_rate
    assert not any("low rate" in one for one in adaptive.warnings)


def test_fades_in_continuous_time_need_a_known_round():
    with pytest.raises(BadInput, match=r"radio\.doppler_hz = 5: needs rounds of a known length"):
        experiment_with(PAPER, "radio.fading=rayleigh", "radio.doppler_hz=5")
