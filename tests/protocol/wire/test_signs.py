"""Sparse signs against a plain loop, and damaged input."""

import tracemalloc

import numpy as np
import pytest

from protocol.errors import FrameError
from protocol.wire.codecs import signs
from protocol.wire.codecs.codec import pack_selection, parse_selection
from protocol.wire.codecs.signs import SignLayout
from tests.support.sparse_signs import sparse_signs


def write(x, layout):
    payload, sent = np.full(layout.payload_bytes, 255, dtype=np.uint8), np.zeros_like(x)
    for batch in layout.batches():
        entries = layout.write(x[batch.values], batch, payload)
        sent[batch.values][entries.positions] = entries.values
    return payload, sent


def read(payload, layout):
    x, refused = np.zeros(layout.num_values, dtype=np.float32), []
    for batch in layout.batches():
        entries = layout.read(payload, batch, np.ones(layout.num_packets, dtype=bool))
        x[batch.values][entries.positions] = entries.values
        refused += entries.refused.tolist()
    return x, np.flatnonzero(refused).tolist()


@pytest.mark.parametrize("seed", range(40))
def test_packets_decode_alone_and_damage_stays_in_its_block(seed, monkeypatch):
    monkeypatch.setattr(signs, "BATCH_VALUES", 8192)
    rng = np.random.default_rng(seed)
    size, share = int(10 ** rng.uniform(0, 4.6)), float(rng.choice([0.001, 1 / 32, 0.1, 0.7, 1]))
    layout = SignLayout(
        "sparse_signs", size, int(rng.choice([16, 51, 512, 9000])), seed % 2 == 0, share=share
    )
    x = rng.standard_normal(size).round(rng.choice([0, 9])) * (rng.random(size) < rng.choice([0.01, 1]))
    x = (x * 10 ** rng.uniform(-30, 30)).astype(np.float32)  # with ties and zeros
    payload, sent = write(x, layout)
    assert layout.max_packet_bits <= 8 * layout.packet_bytes
    np.testing.assert_array_equal(sent, sparse_signs(x, layout.block_values, share))
    np.testing.assert_array_equal(read(payload, layout)[0], sent)
    for packet in (rng.integers(layout.num_packets), layout.num_packets - 1):
        alone = parse_selection(pack_selection(payload, layout, np.array([packet])), layout)
        np.testing.assert_array_equal(read(alone.payload, alone.layout)[0], sent[layout.values(packet)])
    payload[rng.integers(layout.body_bytes)] ^= np.uint8(rng.integers(1, 256))
    assert len(set(np.flatnonzero(read(payload, layout)[0] != sent) // layout.block_values)) <= 1
    assert np.isfinite(read(rng.integers(256, size=len(payload), dtype=np.uint8), layout)[0]).all()


def block(scale=0x3F80, bits="01 10 01 101"):
    """Return a frame for two of seven values; by default 1 at position 1, and -1 at position 6."""
    body = np.packbits([int(bit) for bit in bits.replace(" ", "")])
    return np.array([scale & 255, scale >> 8, *body, 0, 0], dtype=np.uint8)


SEVEN = SignLayout("sparse_signs", 7, 16, False, share=0.25)
DAMAGED = {
    "infinite scale": block(0x7F80),
    "negative scale": block(0xBF80),
    "too many positions": block(bits="01 10 01 111"),
    "a sign without a position": block(bits="01 10 00 100"),
    "beyond the block": block(bits="01 11 01 101"),
    "a position twice": block(bits="01 11 00 110"),
}


def test_the_format_is_as_documented():
    assert read(block(), SEVEN)[0].tolist() == [0, 1, 0, 0, 0, 0, -1]
    with pytest.raises(FrameError, match="5 bytes instead of 6"):
        read(block()[:-1], SEVEN)


@pytest.mark.parametrize("name", DAMAGED)
def test_a_damaged_block_is_refused(name):
    x, refused = read(DAMAGED[name], SEVEN)
    assert (x.any(), refused) == (False, [0])


@pytest.mark.parametrize("value", [np.nan, -np.inf])
def test_a_block_that_is_not_finite_is_refused(value):
    layout, x = SignLayout("sparse_signs", 9000, 512, True), np.ones(9000, dtype=np.float32)
    x[5000] = value
    payload, sent = write(x, layout)
    found, refused = read(payload, layout)
    assert (refused, np.array_equal(found, sent)) == ([1], True)


def test_a_large_frame_has_a_quarter_of_a_bit_and_bounded_temporaries():
    layout = SignLayout("sparse_signs", 4_000_000, 512, True)
    assert layout.num_bits / layout.num_values < 0.26
    x = np.random.default_rng(0).random(layout.num_values, dtype=np.float32)
    tracemalloc.start()
    write(x, layout)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < x.nbytes + 4e6  # the helper's result, and one batch
