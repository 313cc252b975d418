"""With the profile `paper`, drawn runs cost what the formulas give for the bits that are really sent."""

import re
from math import ceil

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.pricing.server.replay import price_server
from coordinator.schedule.radio_warnings import radio_warnings
from protocol.experiment.base.codec_specs import CODEC_SPECS
from protocol.link.channel import frame_layout
from protocol.random_streams import Purpose, link_stream
from protocol.wire.frame import Kind
from tests.support.policies import POLICIES
from tests.support.reach import warnings_of
from tests.support.rehearsal import NUM_VALUES, rehearse, with_settings

PAPER = ["radio.profile=paper", "device.cycles_per_sample=0", "devices=3", "rounds=3"]
SERVER = ["aggregation.kind=server", "aggregation.server_trains=false"]
CASES = [
    *((kind, codec) for kind in ("gossip", "server") for codec in (*CODEC_SPECS, "policy")),
    ("server", "analog"),
    ("gossip", "analog"),
]
CASES.remove(("server", "sparse_signs"))


def fade(seed, round_, a, b):
    return np.square(link_stream(seed, Purpose.FADING, a, b, round_=round_).standard_normal(2)).mean()


def rounded_bits(num_values, packet_bytes, bits):
    """Return the bits of packets with whole bytes of numbers, a scale and a checksum."""
    sizes = np.diff([*range(0, num_values, packet_bytes // 4 - 1), num_values])
    return sum(min(8 * ceil(size * bits / 8) + 32, 32 * size) + 32 for size in sizes)


@pytest.mark.parametrize("draw", range(2))
@pytest.mark.parametrize(("kind", "codec"), CASES)
def test_airtime_and_energy_follow_the_formulas(kind, codec, draw):
    rng = np.random.default_rng([draw, CASES.index((kind, codec))])
    seed, width, packet_bytes, bits = rng.integers((0, 2, 160, 1), (99, 60, 900, 17)).tolist()
    snr_db, max_dbm, band_hz, change_db = rng.uniform((5, -10, 1e4, -10), (30, 30, 1e7, 0)).tolist()
    settings = {
        "policy": [
            f"policy.kind={POLICIES}:fixed",
            f"policy.bits={bits}",
            f"policy.tx_power_dbm={max_dbm + change_db}",
        ],
        "analog": ["radio.kind=analog", "radio.analog.gain_threshold=0"],
        "sparse_signs": ["method=sparseloco"],
    }.get(codec, [f"codec.kind={codec}", "aggregation.step=0.05"])
    settings += [f"seed={seed}", f"model.hidden=[{width}]", f"codec.packet_bytes={packet_bytes}"]
    settings += [f"radio.snr_db={snr_db}", f"radio.tx_power_dbm={max_dbm}", f"radio.bandwidth_hz={band_hz}"]
    experiment = with_settings(*PAPER, *settings, *SERVER * (kind == "server"))
    run = rehearse(experiment)
    num_values = 14 * width + 3
    for round_ in (1, 2):
        for device in range(3):
            links = run.reports[device][round_].links
            is_downlink = kind == "server" and device == 0
            if codec == "analog" and not is_downlink:
                for receiver, link in links.items():
                    assert link.tx_air_s == pytest.approx(num_values / (2 * band_hz))
                    senders = {0, 1, 2} - {receiver}  # the weakest has full power
                    most_j = max(run.reports[one][round_].links[receiver].tx_j for one in senders)
                    assert most_j == pytest.approx(10 ** (max_dbm / 10 - 3) * link.tx_air_s)
                continue
            headers = [header for _, header, _ in run.said[device] if header.kind is Kind.PARAMETERS]
            [num_bits] = {8 * header.payload_bytes for header in headers} - {0}
            own_db = 0.0
            if codec == "policy" and not is_downlink:
                num_bits = rounded_bits(num_values, packet_bytes, bits)
                own_db = change_db
            gains = np.array([fade(seed, round_, device, other) for other in links])
            each_s = num_bits / band_hz / np.log2(1 + 10 ** ((snr_db + own_db) / 10) * gains).clip(0.01)
            airtime_s = each_s.sum() if experiment.radio.cast == "unicast" else each_s.max()
            power_w = 10 ** ((max_dbm + own_db) / 10 - 3)
            assert sum(link.tx_air_s for link in links.values()) == pytest.approx(airtime_s)
            assert sum(link.tx_j + link.rx_j for link in links.values()) == pytest.approx(power_w * airtime_s)


def test_an_analog_round_and_its_plan_have_the_shannon_downlink():
    settings = "method=fedavg", "radio.kind=analog", "radio.snr_db=20", "radio.fading=none"
    experiment = with_settings(*PAPER, *settings)
    air_s = 3 * NUM_VALUES * (1 / 2 + 32 / np.log2(101)) / 1e6
    assert rehearse(experiment).air_s(1) == pytest.approx(air_s)
    inputs = CostInputs(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment), ())
    assert price_server(inputs).exchanges_air_s == pytest.approx(air_s, rel=0.015)


def test_the_rate_of_the_downlink_leaves_the_fades_of_the_uplink():
    settings = [*PAPER, *SERVER, "radio.kind=analog", "radio.snr_db=5", "radio.doppler_hz=50"]
    shannon = rehearse(with_settings(*settings))
    qpsk = rehearse(with_settings(*settings, "radio.modulation=qpsk"))
    assert shannon.air_s(0) != qpsk.air_s(0)
    assert shannon.total("tx_j", 1) == pytest.approx(qpsk.total("tx_j", 1))


@pytest.mark.parametrize(
    ("settings", "bits", "warns"),
    [
        ([], 32, False),
        (["codec.kind=int8"], 8, False),
        (["codec.kind=rotated"], 2, True),
        ([f"policy.kind={POLICIES}:fixed", "policy.bits=4", *SERVER], 4, True),
        ([f"policy.kind={POLICIES}:fixed", "policy.bits=4", "codec.packet_bytes=4096"], 4, False),
    ],
)
def test_overhead_beyond_five_per_cent_is_named_with_its_factor(settings, bits, warns):
    link = "model.hidden=[40]", "codec.packet_bytes=512", "radio.snr_db=0", "radio.fading=none"
    experiment = with_settings(*PAPER, *link, *settings)
    ratio = rehearse(experiment).total("tx_air_s", 1) / (3 * 563 * bits / 1e6)
    assert (ratio > 1.05) == warns
    assert re.findall(r"transmit energy by ([\d.]+)", warnings_of(experiment)) == [f"{ratio:.3f}"] * warns


@pytest.mark.parametrize("setting", ["budget.joules=0.001", "radio.access=tdma"])
def test_budgets_and_slots_reserve_no_more_for_the_downlink_than_with_qpsk(setting):
    settings = [*PAPER, *SERVER, "radio.kind=analog", "radio.snr_db=5", setting]
    experiment = with_settings(*settings)
    shannon = rehearse(experiment)
    assert shannon.rounds(0) == 3
    assert shannon.air_s(0) <= rehearse(with_settings(*settings, "radio.modulation=qpsk")).air_s(0)
    grid = SlotGrid(experiment, frame_layout(experiment, NUM_VALUES), lay_out(experiment))
    assert "where its capacity is lower" in "".join(radio_warnings(grid))


@pytest.mark.parametrize(
    ("settings", "remedy", "words"),
    [
        (["budget.joules=0.003"], "radio.spectral_efficiency=1", "raise that lowest rate"),
        (
            ["codec.kind=rotated", "codec.packet_bytes=512"],
            "device.switched_capacitance=0",
            "computing it adds",
        ),
    ],
)
def test_other_departures_from_papers_are_named_with_a_remedy_that_works(settings, remedy, words):
    assert words in warnings_of(with_settings(*PAPER, *settings))
    assert words not in warnings_of(with_settings(*PAPER, *settings, remedy))
