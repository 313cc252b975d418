"""Packet-error tables: interpolation, simulated points, cache, and Sionna's results."""

import json
import math
import os
import sys
from contextlib import nullcontext
from importlib.util import find_spec
from itertools import pairwise
from typing import ClassVar

import numpy as np
import pytest
import torch
from pydantic import ValidationError
from scipy.stats import binom, norm

import node.radio.ldpc_tables
from node.__main__ import main
from node.radio.ldpc_tables import (
    Blocks,
    CodedLink,
    cut,
    packet_error_table,
    simulate,
)
from protocol.errors import BadInput
from protocol.host.extras import needs
from protocol.radio.modulation import bit_error_probability
from protocol.radio.packet_errors import PacketErrorTable, packet_loss, residual_ber

needs_sionna = pytest.mark.skipif(
    find_spec("sionna") is None, reason="Sionna is not installed; it comes with the extra phy"
)
TABLE = PacketErrorTable(
    modulation="qpsk",
    code_rate=0.5,
    packet_bits=4096,
    snr_db=(-3.0, 1.0, 1.5, 2.0),
    packet_loss=(1.0, 1.0, 0.01, 0.0),
    residual_ber=(0.3, 0.1, 0.02, 0.02),
    num_packets=(10, 100, 1000, 2000),
)
# Es/N0 [dB] at which the uncoded bit-error rate is about 0.1, 0.01 and 0.001.
SNRS_DB = {
    "bpsk": (-0.8, 4.3, 6.8),
    "qpsk": (2.2, 7.3, 9.8),
    "qam16": (7.4, 13.9, 16.5),
    "qam64": (12.3, 19.6, 22.6),
    "qam256": (16.9, 25.2, 28.4),
}
SMALL = 'devices = 3\n[codec]\npacket_bytes = 16\n[radio]\npacket_errors = "sionna"\ncode_rate = 0.5\n'


def changed(**fields):
    return PacketErrorTable.model_validate(TABLE.model_dump() | fields)


# --- interpolation


def test_points_of_the_grid():
    assert packet_loss(TABLE, np.array(TABLE.snr_db)) == pytest.approx(TABLE.packet_loss)


def test_interpolated_loss():
    """Half way from 1 to 0.01 the loss is 0.1; no loss in 2000 packets counts as half a packet."""
    assert packet_loss(TABLE, np.array([1.25, 1.125])) == pytest.approx([0.1, 0.01**0.25])
    assert packet_loss(TABLE, np.array(1.75)) == pytest.approx(math.sqrt(0.01 * 0.5 / 2000))


def test_loss_outside_the_grid():
    assert packet_loss(TABLE, np.array([[-math.inf, -3.1], [2.0, math.inf]])).tolist() == [[1, 1], [0, 0]]


def test_loss_below_the_grid():
    assert packet_loss(changed(packet_loss=(0.9, 0.8, 0.01, 0.0)), np.array([-3.1, -3.0])).tolist() == [
        1,
        0.9,
    ]


def test_loss_above_a_short_grid():
    assert packet_loss(changed(packet_loss=(1.0, 1.0, 0.2, 0.1)), np.array([2.0, 99.0])) == pytest.approx(0.1)


def test_loss_is_monotonic():
    """This also holds after a point with few packets, whose resolution is coarser."""
    coarse = changed(packet_loss=(1.0, 0.1, 0.001, 0.0), num_packets=(10, 100, 1000, 10))
    losses = packet_loss(coarse, np.linspace(-5, 4, 1001))
    assert np.all(np.diff(losses) <= 0)
    assert losses[0] == 1
    assert losses[-1] == 0


def test_interpolated_residual_ber():
    assert residual_ber(TABLE, np.array([-9.0, -1.0, 1.25, 9.0])) == pytest.approx([0.3, 0.2, 0.06, 0.02])


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"snr_db": (-3.0, 1.0, 1.0, 2.0)}, "must rise"),
        ({"snr_db": (-3.0, 1.0, 1.5, math.inf)}, "finite"),
        ({"snr_db": (), "packet_loss": (), "residual_ber": (), "num_packets": ()}, "at least 1 item"),
        ({"packet_loss": (1.0, 0.9, 0.95, 0.0)}, "must not rise"),
        ({"packet_loss": (1.1, 1.0, 0.5, 0.0)}, "less than or equal to 1"),
        ({"packet_loss": (1.0, 0.5, 0.1, -0.1)}, "greater than or equal to 0"),
        ({"packet_loss": (1.0, 0.5, 0.0)}, "one entry for each of the 4 points"),
        ({"residual_ber": (0.3, 0.1, 0.02)}, "residual_ber: needs one entry"),
        ({"residual_ber": (0.3, 0.1, 0.02, 0.0)}, "greater than 0"),
        ({"num_packets": (10, 100, 1000)}, "num_packets: needs one entry"),
        ({"num_packets": (10, 100, 1000, 0)}, "greater than 0"),
        ({"code_rate": 1.5}, "less than or equal to 1"),
        ({"packet_bits": 0}, "greater than 0"),
        ({"modulation": "qam1024"}, "qam256"),
    ],
)
def test_invalid_tables(fields, fault):
    with pytest.raises(ValidationError, match=fault):
        changed(**fields)


# --- code blocks and simulated points


@pytest.mark.parametrize(
    ("code_rate", "packet_bits", "expected"),
    [
        (0.5, 4096, Blocks(1, 4096, 8192, "bg1")),
        (0.5, 3824, Blocks(1, 3824, 7648, "bg2")),
        (0.5, 3832, Blocks(1, 3832, 7664, "bg1")),
        (0.5, 8448, Blocks(1, 8448, 16896, "bg1")),
        (0.5, 8449, Blocks(2, 4225, 8450, "bg1")),
        (0.75, 3000, Blocks(1, 3000, 4000, "bg1")),
        (0.9, 288, Blocks(1, 288, 320, "bg2")),
        (0.25, 4096, Blocks(2, 2048, 8192, "bg2")),
        (0.2, 129, Blocks(1, 129, 644, "bg2")),
    ],
)
def test_blocks_by_hand(code_rate, packet_bits, expected):
    """A symbol has two bits. The last packet would have 645 coded bits; 646 would be a rate below 1/5."""
    assert cut("qpsk", code_rate, packet_bits) == expected


def test_blocks_have_whole_symbols():
    assert cut("qam64", 0.5, 4096).coded_bits == 8196
    assert cut("qam256", 0.8, 4096).coded_bits == 5120


@pytest.mark.parametrize("code_rate", [0.19, 0.93, 1.0])
def test_unsupported_code_rates(code_rate):
    with pytest.raises(BadInput, match=r"^radio.code_rate = .*: 5G LDPC codes have rates from 0.2 to 0.926$"):
        packet_error_table("qpsk", code_rate, 4096, 0)


THRESHOLDS_DB = 3 + np.arange(1000) * 37 % 100 / 100
"""SNR from which each packet arrives: the loss falls linearly from 1 at 3 dB to 0 at 4 dB."""


class Staircase:
    """A simulated link: below its threshold a packet has one, two or three wrong bits."""

    calls: ClassVar = []

    def __init__(self, modulation, blocks):
        pass

    def send(self, snr_db, undecided):
        self.calls.append((snr_db, int(undecided.count_nonzero())))
        lost = undecided & torch.from_numpy(snr_db < THRESHOLDS_DB[: len(undecided)])
        enough = int(torch.searchsorted(lost.cumsum(0), node.radio.ldpc_tables.ENOUGH_LOST)) + 1
        return (lost * (torch.arange(len(undecided)) % 3 + 1))[:enough]


def sent_until_enough_are_lost(snr_db):
    """Return the number of packets that are sent until a hundred are lost."""
    return int(np.flatnonzero(snr_db < THRESHOLDS_DB)[99]) + 1


@pytest.fixture
def staircase(monkeypatch):
    monkeypatch.setattr(node.radio.ldpc_tables, "CodedLink", Staircase)
    monkeypatch.setattr(node.radio.ldpc_tables, "_simulating", nullcontext)
    monkeypatch.setattr(Staircase, "calls", [])
    return Staircase


def test_simulated_grid(staircase):
    table = simulate("qpsk", 0.5, 4096, 0)
    below, falling = (-13.25, -5.25, -1.25, 0.75, 1.75), (3.0, 3.25, 3.5, 3.75)
    assert table.snr_db == (*below, 2.75, *falling, 4.0)
    num_sent = [sent_until_enough_are_lost(snr_db) for snr_db in falling]
    assert table.num_packets == (10, 10, 10, 10, 10, 100, *num_sent, 1000)
    assert table.packet_loss == pytest.approx((1, 1, 1, 1, 1, 1, *(100 / num for num in num_sent), 0))
    assert table.packet_loss[6:10] == pytest.approx((0.99, 0.74, 0.49, 0.24), abs=0.02)
    assert table.residual_ber == pytest.approx([2 / 4096] * 11, rel=0.1)


def test_decoded_packets_at_rising_snr(staircase):
    """Only packets that were lost at the previous SNR, or not sent, are decoded."""
    simulate("qpsk", 0.5, 4096, 0)
    undecided = [call for call in staircase.calls if call[1] > 10]
    assert undecided[:3] == [(3.25, 1000), (3.0, 1000), (2.75, 1000)]
    assert undecided[3:] == [
        (snr_db, 1000 - sent_until_enough_are_lost(snr_db - 0.25) + 100) for snr_db in (3.5, 3.75, 4.0)
    ]


def test_number_of_long_packets(staircase):
    """65,536 bytes at rate 1/2 are 63 blocks and a little over 2^20 coded bits: 15 fit into 2^24."""
    table = simulate("qpsk", 0.5, 8 * 65536, 0)
    assert max(table.num_packets) == 15
    assert table.num_packets[0] == 1
    assert table.residual_ber[6] == pytest.approx(2 / (8 * 65536), rel=0.1)


def test_smoothed_loss(staircase, monkeypatch):
    """At 2.75 dB fewer packets are lost by chance than at 3 dB: both points get their common mean."""
    orderly = Staircase.send

    def send(self, snr_db, undecided):
        lucky = snr_db == 2.75 and len(undecided) > 10
        return torch.tensor([1, 1, 1, 0] * 40)[:133] if lucky else orderly(self, snr_db, undecided)

    monkeypatch.setattr(Staircase, "send", send)
    table = simulate("qpsk", 0.5, 4096, 0)
    assert table.snr_db[5:8] == (2.5, 2.75, 3.0)
    assert table.num_packets[5:8] == (100, 133, 102)
    assert table.packet_loss[5:8] == pytest.approx((1, 200 / 235, 200 / 235))


# --- the cache


@pytest.fixture
def simulations(monkeypatch, tmp_path):
    """Use an empty cache; return the parameters of all simulations that are requested."""
    asked = []

    def fake_simulate(*parameters):
        asked.append(parameters)
        return TABLE

    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(node.radio.ldpc_tables, "simulate", fake_simulate)
    monkeypatch.setattr(node.radio.ldpc_tables, "_sionna_version", lambda: "2.2.0")
    return asked


def test_table_is_simulated_once(simulations):
    assert packet_error_table("qpsk", 0.5, 4096, 0) == TABLE
    assert packet_error_table("qpsk", 0.5, 4096, 0) == TABLE
    assert simulations == [("qpsk", 0.5, 4096, 0)]


def test_cache_keys(simulations, monkeypatch):
    for parameters in [
        ("qpsk", 0.5, 4096, 0),
        ("bpsk", 0.5, 4096, 0),
        ("qpsk", 0.25, 4096, 0),
        ("qpsk", 0.5, 4104, 0),
        ("qpsk", 0.5, 4096, 1),
    ]:
        packet_error_table(*parameters)
    monkeypatch.setattr(node.radio.ldpc_tables, "_sionna_version", lambda: "2.3.0")
    packet_error_table("qpsk", 0.5, 4096, 0)
    monkeypatch.setattr(node.radio.ldpc_tables, "_SIMULATION", 2)
    packet_error_table("qpsk", 0.5, 4096, 0)
    assert len(simulations) == 7


@pytest.mark.parametrize("text", ["", "{", "{}", TABLE.model_dump_json()[:-9]])
def test_broken_cache_file(simulations, tmp_path, text):
    packet_error_table("qpsk", 0.5, 4096, 0)
    (file,) = (tmp_path / "cache").iterdir()
    file.write_text(text)
    assert packet_error_table("qpsk", 0.5, 4096, 0) == TABLE
    assert packet_error_table("qpsk", 0.5, 4096, 0) == TABLE
    assert len(simulations) == 2
    assert list((tmp_path / "cache").iterdir()) == [file], "and no draft is left over"


def test_unwritable_cache(simulations, tmp_path, capsys):
    (tmp_path / "cache").write_text("a file where the folder would be")
    assert packet_error_table("qpsk", 0.5, 4096, 0) == TABLE
    (line,) = capsys.readouterr().err.splitlines()
    assert "not written" in line


# --- the command


@pytest.fixture
def experiment(tmp_path):
    file = tmp_path / "small.toml"
    file.write_text(SMALL)
    return file


def test_missing_sionna(experiment, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "sionna", None)
    assert main(["--packet-errors", str(experiment)]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert err == f"node: radio.packet_errors = sionna: {needs('sionna', 'phy')}\n"


@pytest.mark.parametrize(
    ("rate", "modulations"), [("fixed", ["qpsk"]), ("adaptive", ["bpsk", "qpsk", "qam16", "qam64", "qam256"])]
)
def test_tables_of_an_experiment(experiment, simulations, capsys, rate, modulations):
    experiment.write_text(SMALL + f'rate = "{rate}"\n')
    assert main(["--packet-errors", str(experiment)]) == 0
    assert simulations == [(modulation, 0.5, 128, 0) for modulation in modulations]
    tables = [PacketErrorTable.model_validate(table) for table in json.loads(capsys.readouterr().out)]
    assert tables == [TABLE] * len(modulations)


# --- with Sionna


def uncoded_bit_errors(modulation, snr_db, num_bits, seed):
    """Return the number of wrong hard decisions without a code at Es/N0 snr_db."""
    modem = node.radio.ldpc_tables._modem(modulation)
    with node.radio.ldpc_tables._simulating(seed):
        bits = torch.randint(2, (1, num_bits)).float()
        return int(((modem(bits, snr_db) > 0) != (bits > 0)).sum())


@pytest.mark.release
@needs_sionna
@pytest.mark.parametrize("modulation", SNRS_DB)
def test_uncoded_bit_error_rates(modulation):
    """Within the 99 % interval of the binomial distribution, all fifteen cells together (Bonferroni).

    Bit errors within a symbol are dependent. With Gray labels a symbol rarely has two of them, so that the
    variance of their number is at most about the binomial one.
    """
    num_bits = 240_000
    for seed, snr_db in enumerate(SNRS_DB[modulation]):
        ber = float(bit_error_probability(modulation, np.array(10 ** (snr_db / 10))))
        low, high = binom.interval(1 - 0.01 / 15, num_bits, ber)
        num_wrong = uncoded_bit_errors(modulation, snr_db, num_bits, seed)
        assert low <= num_wrong <= high, snr_db


@pytest.fixture(scope="module")
def coded():
    """QPSK at rate 1/2 with packets of 32 bytes."""
    return simulate("qpsk", 0.5, 256, 0)


def normal_approximation(snr, num_symbols, num_bits):
    """Least loss of any code of this length over complex AWGN, for snr linear.

    Polyanskiy, Poor and Verdu, "Channel coding rate in the finite blocklength regime", IEEE Trans. Inf.
    Theory 56(5), 2010, eqs. 291 to 293, for two real dimensions per symbol.
    """
    capacity = np.log2(1 + snr)
    dispersion = snr * (snr + 2) / (snr + 1) ** 2 * math.log2(math.e) ** 2
    margin = num_symbols * capacity - num_bits + 0.5 * math.log2(2 * num_symbols)
    return norm.sf(margin / np.sqrt(num_symbols * dispersion))


@pytest.mark.release
@needs_sionna
def test_coded_table(coded):
    assert coded.packet_loss[0] == 1
    assert coded.packet_loss[-1] == 0
    falling = [loss for loss in coded.packet_loss if 0 < loss < 1]
    assert len(falling) >= 4
    assert min(falling) <= 0.01
    assert coded.residual_ber[0] > 0.4, "what comes out of mere noise"
    assert 1 / 256 <= min(coded.residual_ber) < 0.1, "at the end a few bits are wrong"


@pytest.mark.release
@needs_sionna
def test_coded_table_near_the_theoretical_limit(coded):
    """At a loss of 10 % the code is at most 1.5 dB from the limit; uncoded, 90 % are lost at equal Eb/N0.

    The limit is for any constellation; QPSK costs 0.1 dB more at this rate, and the best short codes with
    practical decoders are 0.5 dB from it.
    """
    grid_db = np.linspace(-5, 15, 20001)
    reached_db = grid_db[np.argmax(packet_loss(coded, grid_db) <= 0.1)]
    limit_db = grid_db[np.argmax(normal_approximation(10 ** (grid_db / 10), 256, 256) <= 0.1)]
    assert limit_db < reached_db < limit_db + 1.5
    ber = float(bit_error_probability("qpsk", np.array(2 * 10 ** (reached_db / 10))))
    assert 1 - (1 - ber) ** 256 > 0.9


@pytest.mark.release
@needs_sionna
def test_torch_state_after_a_simulation():
    num_threads = torch.get_num_threads()
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(7)
        torch.set_num_threads(3)
        before = torch.get_rng_state()
        uncoded_bit_errors("qpsk", 5.0, 1000, 0)
        assert torch.equal(torch.get_rng_state(), before)
        assert torch.get_num_threads() == 3
        assert not torch.is_inference_mode_enabled()
        torch.set_num_threads(num_threads)


def wrong_bits(blocks, snr_db, undecided, *, modulation="qpsk", seed=0):
    link = CodedLink(modulation, blocks)
    with node.radio.ldpc_tables._simulating(seed):
        return link.send(snr_db, undecided)


@pytest.mark.release
@needs_sionna
def test_losses_with_any_number_of_processors(monkeypatch):
    """The hundredth packet is lost in the third of eight batches, however many are decoded in parallel."""
    blocks, every = Blocks(1, 256, 512, "bg2"), torch.ones(512, dtype=torch.bool)
    outcomes = []
    for num_processors in (1, 2, 5):
        monkeypatch.setattr(os, "sched_getaffinity", lambda _, num=num_processors: set(range(num)))
        outcomes.append(wrong_bits(blocks, 0.75, every).tolist())
    assert outcomes[0] == outcomes[1] == outcomes[2]
    assert len(outcomes[0]) == 3 * 64
    assert outcomes[0] != wrong_bits(blocks, 0.75, every, seed=1).tolist()


@pytest.mark.release
@needs_sionna
def test_early_stopping():
    """Against Sionna's own chain, which always takes all twenty iterations."""
    from sionna.phy import config
    from sionna.phy.channel import AWGN
    from sionna.phy.fec.ldpc import LDPC5GDecoder, LDPC5GEncoder
    from sionna.phy.mapping import BinarySource, Demapper, Mapper

    n0 = 10 ** (-6.0 / 10)
    config.seed = 0
    encoder = LDPC5GEncoder(512, 1024, num_bits_per_symbol=4)
    bits = BinarySource()([32, 512])
    received = AWGN()(Mapper("qam", 4)(encoder(bits)), n0)
    decoded = LDPC5GDecoder(encoder, num_iter=20)(Demapper("app", "qam", 4)(received, n0))
    expected = (decoded != bits).sum(dim=1)
    assert 8 < expected.count_nonzero() < 24
    blocks = Blocks(1, 512, 1024, "bg2")
    assert torch.equal(
        wrong_bits(blocks, 6.0, torch.ones(32, dtype=torch.bool), modulation="qam16"), expected
    )


@pytest.mark.release
@needs_sionna
def test_packets_of_several_blocks():
    every = torch.ones(64, dtype=torch.bool)
    single = wrong_bits(Blocks(1, 128, 256, "bg2"), 1.5, every)
    assert torch.equal(
        wrong_bits(Blocks(2, 128, 256, "bg2"), 1.5, every[:32]), single.reshape(32, 2).sum(dim=1)
    )
    some = every.clone()
    some[::3] = False
    assert torch.equal(wrong_bits(Blocks(1, 128, 256, "bg2"), 1.5, some), single * some)


@pytest.mark.release
@needs_sionna
def test_lost_packets_at_rising_snr(monkeypatch):
    """Tables assume that a packet that arrives also arrives at a higher SNR.

    Belief propagation does not guarantee it: one packet in a thousand may differ.
    """
    monkeypatch.setattr(node.radio.ldpc_tables, "ENOUGH_LOST", 1001)
    every = torch.ones(1000, dtype=torch.bool)
    lost = [wrong_bits(Blocks(1, 128, 256, "bg2"), snr_db, every) > 0 for snr_db in (0.5, 0.75, 1.0)]
    for weak, strong in pairwise(lost):
        assert (strong & ~weak).sum() <= 1
        assert (weak & ~strong).sum() >= 20


@pytest.mark.release
@needs_sionna
def test_bpsk_and_qam256():
    bpsk, qam256 = (
        wrong_bits(cut(m, 0.5, 128), 8.0, torch.ones(64) > 0, modulation=m) for m in ("bpsk", "qam256")
    )
    assert not bpsk.any()
    assert qam256.all()


@pytest.mark.release
@needs_sionna
def test_command_uses_the_cache(experiment, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path))
    assert main(["--packet-errors", str(experiment)]) == 0
    first = capsys.readouterr()
    (table,) = json.loads(first.out)
    assert (table["modulation"], table["code_rate"], table["packet_bits"]) == ("qpsk", 0.5, 128)
    assert first.err.count("packets lost\n") >= len(table["snr_db"])
    monkeypatch.setattr(node.radio.ldpc_tables, "CodedLink", None)
    assert main(["--packet-errors", str(experiment)]) == 0
    assert capsys.readouterr() == (first.out, "")
