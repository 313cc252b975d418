"""Custom analog transceivers: what they get, what the ledger charges, their errors, and their contract."""

import numpy as np
import pytest
import torch

from hearsay import testing
from node.lifecycle.custom_components import try_averaging_parts
from node.radio.superposition import TensorSum
from node.radio.transceivers import _Custom
from protocol.components.loader import load
from protocol.errors import BadInput
from protocol.radio.transceiver import Sender, Slot
from tests.support.rehearsal import experiment_of, rehearse, scripted
from tests.support.server_runs import NUM_VALUES, minimum, quadratic

PARTS = """
import random
import numpy as np
import torch

blocks = []

def inversion(block):
    sends = block.gains >= block.settings.gain_threshold
    needs = sends * block.weights**2 * block.energies / (block.mean_snr * block.gains)
    block.add_signals(sends * block.weights * (1 + block.gain_errors))
    block.add_noise(needs.max())
    return needs / (needs.max() or 1)

def exact(block, share=1.0, silent=-1):
    sends = block.senders != silent
    block.add((sends * block.weights) @ block.symbols)
    return sends * share

def recorded(block):
    blocks.append(block)
    assert np.allclose((block.signals**2).sum(axis=1), block.energies)
    return exact(block)

def global_noise(block):
    size = block.num_values
    noise = np.random.randn(size) + torch.randn(size).numpy() + random.random()
    blocks.append(noise[0])
    block.add(noise / np.sqrt(block.mean_snr.min()) / 10)
    return exact(block)

def returns(block, value): return eval(value)
def adds(block, value): block.add(eval(value))
def no_block(): pass
def noisy(block): block.add_noise(1 / block.mean_snr.min())
def unweighted(block): noisy(block); block.add(block.signals.sum(axis=0)); return np.ones(len(block.senders))
def silent(block): return np.zeros(len(block.senders))

def counting(block, calls=[]):
    calls.append(0)
    block.add_noise(len(calls) / block.mean_snr.min())
    return exact(block)
"""
FADED = {"kind": "analog", "snr": "given", "snr_db": 20.0, "fading": "rayleigh"}


@pytest.fixture
def part(tmp_path):
    """Return a function that gives the radio settings of one transceiver."""
    (tmp_path / "parts.py").write_text(PARTS)
    return lambda name, **options: {"transceiver": f"{tmp_path}/parts.py:{name}", "options": options}


def blocks_of(radio):
    return load("radio.transceiver", radio["transceiver"]).__globals__["blocks"]


def link_totals(run, field):
    return [
        sum(getattr(link, field) for report in reports for link in report.links.values())
        for _, reports in sorted(run.reports.items())
    ]


@pytest.mark.parametrize(
    ("aggregation", "radio"),
    [
        ({}, {"coherence_packets": 1, "analog": {"gain_threshold": 0.4, "gain_error_variance": 0.01}}),
        ({}, {"analog": {"gain_threshold": 0.4, "superposition": "orthogonal", "payload": "differences"}}),
        ({"kind": "server"}, {"analog": {"gain_threshold": 0.4}}),
    ],
    ids=["gossip", "differences", "server"],
)
def test_a_user_can_write_the_built_in_transceiver(part, aggregation, radio):
    built_in = rehearse(experiment_of(aggregation=aggregation, radio=FADED | radio))
    custom = rehearse(experiment_of(aggregation=aggregation, radio=FADED | radio | part("inversion")))
    assert sum(link_totals(built_in, "packets_lost"))
    assert custom.ledgers() == built_in.ledgers()
    np.testing.assert_equal(custom.parameters, built_in.parameters)


def test_an_exact_sum_gives_the_models_of_the_ideal_radio(part):
    ideal = rehearse(quadratic())
    custom = rehearse(quadratic(radio=FADED | part("exact")))
    for name, x in ideal.parameters.items():
        np.testing.assert_allclose(custom.parameters[name], x, atol=1e-5)


def test_a_silent_sender_is_left_out_of_the_mean(part):
    radio = FADED | part("exact", silent=2)
    aggregation = {"server_trains": False}
    experiment = quadratic(
        devices=3, rounds=80, data={"num_samples": 2}, aggregation=aggregation, radio=radio
    )
    run = rehearse(experiment)
    np.testing.assert_allclose(run.parameters["device-0.safetensors"], minimum(experiment, [1]), atol=1e-3)


def test_the_ledger_charges_the_share_of_power_and_keeps_the_airtime(part):
    runs = [
        rehearse(
            quadratic(rounds=2, aggregation={"kind": "gossip"}, radio=FADED | part("exact", share=share))
        )
        for share in (1.0, 0.25)
    ]
    full_j, reduced_j = (np.array(link_totals(run, "tx_j")) for run in runs)
    symbols_s = 2 * 2 * NUM_VALUES / 2 / 1e6  # two rounds and neighbours, two values per symbol, 1 MHz
    power_w = 10 ** (quadratic().radio.tx_power_dbm / 10) / 1000
    assert full_j - reduced_j == pytest.approx(0.75 * power_w * symbols_s)
    assert link_totals(runs[0], "tx_air_s") == link_totals(runs[1], "tx_air_s")
    assert runs[0].air_s(0) == runs[1].air_s(0)


def test_shares_go_to_the_senders_that_the_block_has_offered(part):
    """A signal of zeros, and one that is not finite, are not offered."""
    radio = experiment_of(radio=FADED | part("exact", share=0.25)).radio
    signals = [torch.full((4,), value) for value in (0.0, np.inf, 1.0)]
    senders = [
        Sender(device, 0.5, 1.0, 100.0, [float(x @ x)], [1.0], [0j], fades=None)
        for device, x in enumerate(signals)
    ]
    slot = Slot(
        radio.analog,
        seed=0,
        round=0,
        receiver=3,
        rng=np.random.default_rng(0),
        points_m=None,
        memory={},
        logged={},
    )
    vectors = TensorSum(torch.zeros(4), signals)
    np.testing.assert_equal(_Custom(radio)(slot, 0, senders, vectors), [0, np.nan, 0.25])
    assert vectors.heard.tolist() == [0.5] * 4


def test_a_block_describes_its_links(part):
    radio = part("recorded") | {"kind": "analog", "fading": "rayleigh", "coherence_packets": 2}
    run = rehearse(experiment_of(rounds=2, radio=radio))
    blocks = blocks_of(radio)
    assert len({(one.round, one.receiver, one.index) for one in blocks}) == len(blocks) == 2 * 4 * 2
    for block in blocks:
        start = run.starts[block.receiver]
        links = sorted(start.neighbours, key=lambda one: one.device)
        assert block.senders.tolist() == [one.device for one in links]
        assert block.weights == pytest.approx([one.weight for one in links])
        assert 10 * np.log10(block.mean_snr) == pytest.approx([one.mean_snr_db for one in links])
        assert np.abs(block.fades) ** 2 == pytest.approx(block.gains)
        assert block.points_m[block.receiver] == pytest.approx([*start.position_m, 0])
    assert np.ptp(np.angle([one.fades for one in blocks])) > np.pi


def test_global_generators_are_seeded_for_each_block_and_resume(part):
    radio = FADED | part("global_noise") | {"coherence_packets": 2}
    experiment = experiment_of(rounds=4, radio=radio)
    whole = rehearse(experiment, checkpoint_every=2)
    assert len(set(blocks_of(radio))) == 4 * 4 * 2
    np.testing.assert_equal(rehearse(experiment, seed=1).parameters, whole.parameters)
    np.testing.assert_equal(rehearse(experiment, resumes=(whole, 2)).parameters, whole.parameters)


@pytest.mark.parametrize(
    ("name", "options", "error"),
    [
        ("exact", {"share": 1.5}, r"in round 0 at device \d, device \d sends with 1.5 times its power limit"),
        ("exact", {"share": -1.0}, "keep the share between 0 and 1"),
        ("returns", {"value": "None"}, "returns None; return a real number for each of the 2 senders"),
        ("returns", {"value": "[1.0]"}, r"returns \[1.0\]; return a real number"),
        ("returns", {"value": "[1j, 1j]"}, "return a real number"),
        ("returns", {"value": "[np.nan, 1.0]"}, "sends with nan times its power limit"),
        ("returns", {"value": "[1.0, 1.0]"}, "adds no estimate; call block.add"),
        ("adds", {"value": "block.signals"}, r"got the shape \(2, 59\); expected 59 real values"),
        ("adds", {"value": "block.signals[0] * np.nan"}, "got NaN or infinity"),
        ("no_block", {}, "must take the hearsay.AnalogBlock as its first parameter"),
        ("exact", {"shares": 1}, "radio.shares: .* has no parameter 'shares'"),
    ],
)
def test_unusable_transceiver(part, name, options, error):
    with pytest.raises(BadInput, match=error):
        rehearse(experiment_of(rounds=1, radio=FADED | part(name, **options)))


def test_a_script_refuses_an_unknown_option(part):
    with pytest.raises(BadInput, match="has no parameter 'shares'"):
        try_averaging_parts(scripted(radio=FADED | part("exact", shares=1)))


@pytest.mark.parametrize("name", ["inversion", "global_noise"])
def test_contract_is_kept(part, name):
    testing.check_transceiver(part(name)["transceiver"])


def test_a_transceiver_for_a_server_may_ignore_the_weights(part):
    testing.check_transceiver(part("unweighted")["transceiver"], server=True)


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("exact", "add the receiver's noise"),
        ("unweighted", "relative squared error"),
        ("silent", "all senders stay silent"),
        ("counting", "keep no state"),
    ],
)
def test_contract_is_broken(part, name, error):
    with pytest.raises(AssertionError, match=error):
        testing.check_transceiver(part(name)["transceiver"])
