"""The Shannon rate against closed forms, and whole runs with it against their plans."""

from math import exp, log, log2, log10

import numpy as np
import pytest
from scipy import integrate, special, stats

from coordinator.network.network import lay_out
from hearsay.link_curves.options import LinkOptions, set_up
from hearsay.link_curves.point import measure_point
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.sections.radio import Radio
from protocol.link.airtime import HEADER_BITS
from protocol.link.channel import frame_layout
from protocol.radio.link_budget import mean_packet_loss
from protocol.radio.shannon import airtime_share, mean_airtime_share
from protocol.theory.fading_distributions import equally_likely_gains
from tests.support.policies import POLICIES
from tests.support.rehearsal import NUM_VALUES, experiment_of, rehearse

SHANNON = {"modulation": "shannon", "snr": "given"}
ADAPTIVE = SHANNON | {"rate": "adaptive"}
PACKET_BITS = 4096


def outage(fading, rate, snr):
    """Return P(log2(1 + snr g) < rate) with K = 6 and m = 2."""
    gain = (2**rate - 1) / snr
    return {
        "rayleigh": 1 - exp(-gain),
        "rician": stats.rice.cdf(gain**0.5, 12**0.5, scale=14**-0.5),
        "nakagami": stats.nakagami.cdf(gain**0.5, 2),
        "none": float(gain > 1),
    }[fading]


@pytest.mark.parametrize("fading", ["rayleigh", "rician", "nakagami", "none"])
@pytest.mark.parametrize(("rate", "snr_db"), [(0.1, -10), (2, 4.7), (2, 4.8), (10, 35)])
def test_outage_probability(fading, rate, snr_db):
    radio = Radio(modulation="shannon", spectral_efficiency=rate, fading=fading)
    expected = outage(fading, rate, 10 ** (snr_db / 10))
    assert mean_packet_loss(radio, snr_db, PACKET_BITS) == pytest.approx(expected, abs=5e-5)


@pytest.mark.parametrize("snr", [1.0, 100.0])
def test_mean_adaptive_rate_is_the_ergodic_capacity(snr):
    radio = Radio(**ADAPTIVE, spectral_efficiency=1e-3)
    rates = 1e-3 / airtime_share(radio, snr * equally_likely_gains(radio.fade))
    assert rates.mean() == pytest.approx(exp(1 / snr) * special.exp1(1 / snr) / log(2), rel=1e-4)


def test_mean_airtime_of_a_broadcast():
    """The smallest of exponential SNRs is exponential, with the sum of their rate parameters."""

    def mean_share(snr):
        above = integrate.quad(lambda x: 0.5 / log2(1 + x) * exp(-x / snr) / snr, 2**0.5 - 1, np.inf)[0]
        return outage("rayleigh", 0.5, snr) + above

    radio = Radio(**ADAPTIVE, spectral_efficiency=0.5)
    shares = mean_airtime_share(radio, np.array([[100.0, 30.0, 60.0]]), np.array([0, 1]))
    assert shares[0] == pytest.approx([mean_share(100), mean_share(20)], rel=1e-3)


def test_simulated_link_has_the_outage_probability():
    numbers = {"snr-db": 8, "packets": 4000}
    options = LinkOptions(modulation="shannon", fading="rician:6", numbers=numbers)
    point = measure_point(set_up(options).curves[0].benches[0])
    assert point.per_low < outage("rician", 2, 10**0.8) < point.per_high
    assert point.ber == pytest.approx(point.per / 2, rel=0.01)


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_ledger_charges_the_capacity_of_the_worst_link(tmp_path, cast):
    (tmp_path / "snr.txt").write_text("0 30 12\n30 0 -3\n12 -3 0")
    radio = {"snr": "matrix", "snr_file": str(tmp_path / "snr.txt"), "fading": "none", "symmetric": False}
    experiment = experiment_of(
        devices=3, rounds=1, graph={"kind": "complete"}, radio=ADAPTIVE | radio | {"cast": cast}
    )
    reports, layout = rehearse(experiment).reports, frame_layout(experiment, NUM_VALUES)
    links = {(me, other): link for me in range(3) for other, link in reports[me][0].links.items()}

    def frame_s(rate):
        return pytest.approx((layout.num_bits / rate + HEADER_BITS) / 1e6)

    assert links[2, 0].rx_air_s == frame_s(log2(1 + 10**1.2))
    assert links[1, 0].rx_air_s == frame_s(log2(1 + 10 ** (3 if cast == "unicast" else 1.2)))
    assert links[2, 1].rx_air_s == frame_s(2)
    assert links[0, 1].tx_air_s + links[0, 2].tx_air_s == pytest.approx(
        links[2, 0].rx_air_s + (links[1, 0].rx_air_s if cast == "unicast" else 0)
    )
    assert {way: link.packets_lost for way, link in links.items() if link.packets_lost} == dict.fromkeys(
        [(1, 2), (2, 1)], layout.num_packets
    )


def test_rate_follows_the_power_and_the_band_of_a_policy():
    """Half the band has half the noise, and a tenth of the power a tenth of the SNR."""
    chosen = {"tx_power_dbm": 0.0, "band_share": 0.5}
    policy = {"kind": f"{POLICIES}:fixed", "min_band_share": 0.25, "options": chosen}
    radio = {"snr": "geometry", "fading": "none", "symmetric": False, "spectral_efficiency": 0.1}
    experiment = experiment_of(devices=2, rounds=1, policy=policy, radio=ADAPTIVE | radio)
    distance_m = lay_out(experiment).graph.edges[0, 1]["distance_m"]
    snr = 10 ** ((0 - 40 - 30 * log10(distance_m) - (-174 + 10 * log10(0.5e6) + 7)) / 10)
    airtime_s = (frame_layout(experiment, NUM_VALUES).num_bits / log2(1 + snr) + HEADER_BITS) / 0.5e6
    link = rehearse(experiment).reports[0][0].links[1]
    assert (link.rx_air_s, link.tx_j) == pytest.approx((airtime_s, 1e-3 * airtime_s))


ARQ = {"arq": "selective_repeat"}
WAYS = {
    "gossip": ({}, {}),
    "parallel": ({}, {"access": "parallel", "shared_bandwidth": True, "cast": "unicast"}),
    "arq in short fades": ({}, ARQ | {"coherence_packets": 2, "access": "parallel"}),
    "tree": ({"kind": "tree", "chunks": 2}, ARQ),
    "ring": ({"kind": "ring"}, {}),
    "server": ({"kind": "server"}, ARQ | {"access": "parallel"}),
    "asynchronous": ({"staleness_rounds": 2}, {"access": "parallel", "symmetric": False}),
}


@pytest.mark.long
@pytest.mark.parametrize(("way", "rate"), [("gossip", "fixed"), *((way, "adaptive") for way in WAYS)])
def test_plan_is_within_a_tenth_of_the_ledger(way, rate):
    aggregation, radio = WAYS[way]
    experiment = experiment_of(
        rounds=40,
        model={"hidden": [100]},
        codec={"packet_bytes": 256},
        training={"local_steps": 0},
        aggregation=aggregation,
        radio=SHANNON | radio | {"rate": rate, "snr_db": 18},
    )
    planned, run = make_plan(experiment, describer=describe).run, rehearse(experiment)
    spent = max(map(run.air_s, range(4))), sum(map(run.joules, range(4)))
    assert (planned.air_s, planned.joules) == pytest.approx(spent, rel=0.1)


def test_asynchronous_run_does_not_depend_on_the_order_of_frames():
    experiment = experiment_of(
        aggregation={"staleness_rounds": 2},
        device={"cycles_per_sample": 100},
        radio=ADAPTIVE | {"access": "parallel", "symmetric": False, "spectral_efficiency": 0.1},
    )
    assert rehearse(experiment, seed=0).ledgers() == rehearse(experiment, seed=1).ledgers()


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        ("radio.phy.kind=ofdm", "needs the textbook physical layer"),
        ("radio.access=csma", "needs packets that may differ in duration"),
        ("radio.code_rate=0.5", "radio.code_rate has no effect with radio.modulation = shannon"),
        ("radio.target_packet_loss=0.2", "has no effect with radio.modulation = shannon"),
    ],
)
def test_settings_of_other_codes_are_refused(setting, text):
    with pytest.raises(BadInput, match=text):
        with_overrides({}, ["radio.modulation=shannon", "radio.rate=adaptive", setting], source="--set")


def test_network_in_outage_names_the_rate():
    with pytest.raises(BadInput, match="spectral_efficiency = 2 exceeds its capacity"):
        lay_out(experiment_of(radio=SHANNON | {"snr_db": 4, "fading": "none"}))
