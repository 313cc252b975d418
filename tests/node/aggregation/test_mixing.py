"""Mixing: x += s - m * xhat, packet by packet, against NumPy, and its invariants."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from node.aggregation.mixing import WeightedSum, mixing_step
from protocol.experiment.sections.aggregation import Aggregation
from protocol.wire.codecs.codec import Layout, Selection, decode, encode

fixed = settings(derandomize=True, deadline=None)
ON_HOST = torch.empty(0)
"""The sums are on the device of this tensor."""


@st.composite
def arrivals(draw):
    """Draw a layout, parameters x, own decoded payload xhat, and (x_j, weight, mask) of each neighbour."""
    layout = Layout("float32", draw(st.integers(1, 60)), draw(st.integers(16, 64)), checked=True)
    rng = np.random.default_rng(draw(st.integers(0, 2**32)))
    x, xhat = rng.standard_normal((2, layout.num_values), dtype=np.float32)
    masks = st.one_of(
        st.just([True] * layout.num_packets),
        st.lists(st.booleans(), min_size=layout.num_packets, max_size=layout.num_packets),
    )
    neighbours = [
        (rng.standard_normal(layout.num_values, dtype=np.float32), draw(st.floats(0, 0.5)), np.array(mask))
        for mask in draw(st.lists(masks, max_size=4))
    ]
    return layout, x, xhat, neighbours


def per_value(mask, layout):
    """Repeat the entry of each packet for every value in it."""
    spread = np.empty(layout.num_values, dtype=np.asarray(mask).dtype)
    for packet, entry in enumerate(mask):
        spread[layout.values(packet)] = entry
    return spread


@fixed
@given(arrivals(), st.booleans())
def test_mixing_formula(arrival, own_is_exact):
    layout, x, xhat, neighbours = arrival
    reference = x if own_is_exact else xhat
    expected = x.astype(np.float64)
    for xj, weight, intact in neighbours:
        expected += weight * per_value(intact, layout) * (xj.astype(np.float64) - reference)
    arrived, mixed = WeightedSum(layout, ON_HOST), torch.from_numpy(x.copy())
    for xj, weight, intact in neighbours:
        arrived.add_(torch.from_numpy(xj), weight, intact)
    arrived.mix_(mixed, None if own_is_exact else torch.from_numpy(xhat))
    np.testing.assert_allclose(mixed.numpy(), expected, rtol=0, atol=3e-6)


@fixed
@given(arrivals(), st.floats(1e-3, 1), st.booleans())
def test_mixing_step(arrival, step, own_is_exact):
    """The update is g (s - m xhat); g = 1 equals plain mixing bit for bit."""
    layout, x, xhat, neighbours = arrival
    reference = x if own_is_exact else xhat
    pull = np.zeros(layout.num_values)
    for xj, weight, intact in neighbours:
        pull += weight * per_value(intact, layout) * (xj.astype(np.float64) - reference)
    mixed = {}
    for name, steps in (("damped", (step,)), ("one", (1.0,)), ("plain", ())):
        arrived, mixed[name] = WeightedSum(layout, ON_HOST), torch.from_numpy(x.copy())
        for xj, weight, intact in neighbours:
            arrived.add_(torch.from_numpy(xj), weight, intact)
        arrived.mix_(mixed[name], None if own_is_exact else torch.from_numpy(xhat), *steps)
    np.testing.assert_allclose(mixed["damped"].numpy(), x + step * pull, rtol=0, atol=3e-6)
    assert torch.equal(mixed["one"], mixed["plain"])


def test_mixing_step_decay():
    """g_k = step / (1 + k / K) ^ a."""
    constant = Aggregation(step=0.5)
    assert [mixing_step(constant, round_) for round_ in (0, 1, 10**9)] == [0.5] * 3
    falling = Aggregation(step=0.8, step_decay_rounds=10, step_exponent=0.75)
    assert mixing_step(falling, 0) == 0.8
    assert mixing_step(falling, 10) == pytest.approx(0.8 / 2**0.75)
    assert mixing_step(falling, 150) == pytest.approx(0.8 / 8)
    assert mixing_step(Aggregation(), 7) == 1
    assert mixing_step(Aggregation(step_decay_rounds=1, step_exponent=0), 7) == 1


@fixed
@given(arrivals(), st.integers(0, 2**32))
def test_retransmitted_packets(arrival, seed):
    """The distribution of packets over attempts changes no bit, since each packet is added once."""
    layout, x, xhat, neighbours = arrival
    rng = np.random.default_rng(seed)
    whole, spread = WeightedSum(layout, ON_HOST), WeightedSum(layout, ON_HOST)
    for xj, weight, intact in neighbours:
        if intact.any():
            whole.add_(torch.from_numpy(xj), weight, intact)
        attempt = rng.integers(0, 4, layout.num_packets)  # in which each packet arrived
        first = intact & (attempt == 0)
        if first.any():
            spread.add_(torch.from_numpy(xj), weight, first)
        for later in range(1, 4):
            sent = np.flatnonzero(attempt >= later)  # packets that had not arrived
            if not len(sent):
                break
            numbers = np.concatenate([xj[layout.values(packet)] for packet in sent.tolist()])
            counted = intact[sent] & (attempt[sent] == later)
            selection = Selection(sent, layout.subset(sent), np.empty(0, dtype=np.uint8))
            numbers[per_value(~counted, selection.layout).astype(bool)] = np.nan  # lost packets are not read
            spread.add_selection_(torch.from_numpy(numbers), weight, selection, counted)
    assert np.array_equal(whole.m, spread.m)
    if any(intact.any() for _, _, intact in neighbours):
        assert torch.equal(whole.s, spread.s)
    mixed = [torch.from_numpy(x.copy()) for _ in range(2)]
    for arrived, moved in zip((whole, spread), mixed, strict=True):
        arrived.mix_(moved, torch.from_numpy(xhat))
    # If no packet has arrived, one adds nothing and the other adds zeros.
    assert torch.equal(*mixed)


def test_analog_sum():
    """An analog receiver writes (s, m) directly; earlier values are cleared."""
    layout = Layout("float32", 20, 32, checked=True)
    rng = np.random.default_rng(1)
    x, before, received = rng.standard_normal((3, 20), dtype=np.float32)
    arrived, mixed = WeightedSum(layout, ON_HOST), torch.from_numpy(x.copy())
    arrived.add_(torch.from_numpy(before), 0.3, np.ones(layout.num_packets, dtype=bool))
    arrived.clear_()
    s, m = arrived.deliver()
    assert not s.any()
    assert not m.any()
    s += torch.from_numpy(received)
    m[1:] = [0.25, 0.5]
    arrived.mix_(mixed, None)
    mass = per_value(np.array([0, 0.25, 0.5], dtype=np.float32), layout)
    np.testing.assert_allclose(mixed.numpy(), x + received - mass * x, rtol=0, atol=1e-6)


@fixed
@given(arrivals())
def test_sum_and_weights(arrival):
    layout, _, _, neighbours = arrival
    arrived = WeightedSum(layout, ON_HOST)
    for xj, weight, intact in neighbours:
        arrived.add_(torch.from_numpy(xj), weight, intact)
    mass = sum((weight * intact for _, weight, intact in neighbours), np.zeros(layout.num_packets))
    np.testing.assert_allclose(arrived.m, mass, atol=1e-6)
    if neighbours:  # without neighbours nothing is written to s
        total = sum(weight * per_value(intact, layout) * xj for xj, weight, intact in neighbours)
        np.testing.assert_allclose(arrived.s.numpy(), total, atol=3e-6)


@fixed
@given(arrivals())
def test_equal_vectors_do_not_change(arrival):
    """Rows of the effective mixing matrix sum to 1."""
    layout, x, _, neighbours = arrival
    arrived, mixed = WeightedSum(layout, ON_HOST), torch.from_numpy(x.copy())
    for _, weight, intact in neighbours:
        arrived.add_(torch.from_numpy(x), weight, intact)
    arrived.mix_(mixed, None)
    np.testing.assert_allclose(mixed.numpy(), x, rtol=2e-6, atol=2e-6)


def test_received_memory_is_not_written():
    """Received memory may belong to the sender, or to another neighbour."""
    layout = Layout("float32", 30, 32, checked=True)
    xj = np.arange(30, dtype=np.float32)
    arrived, x, xhat = WeightedSum(layout, ON_HOST), torch.zeros(30), torch.ones(30)
    for intact in (np.ones(layout.num_packets, dtype=bool), np.arange(layout.num_packets) % 2 == 0):
        arrived.add_(torch.from_numpy(xj), 0.25, intact)
    arrived.mix_(x, xhat)
    assert np.array_equal(xj, np.arange(30))
    assert bool((xhat == 1).all())


def test_lost_packets_are_not_read():
    """A packet with a wrong checksum may contain NaN, and 0 * NaN is NaN."""
    layout = Layout("float32", 30, 32, checked=True)
    xj, intact = np.ones(30, dtype=np.float32), np.ones(layout.num_packets, dtype=bool)
    xj[layout.values(1)] = np.nan
    intact[1] = False
    arrived, x = WeightedSum(layout, ON_HOST), torch.zeros(30)
    arrived.add_(torch.from_numpy(xj), 0.5, intact)
    arrived.mix_(x, None)
    expected = np.where(per_value(intact, layout), 0.5, 0.0)
    assert np.array_equal(x.numpy(), expected.astype(np.float32))


@pytest.mark.parametrize("intact", [[True, True, True], [False, True, False], [False, False, False]])
def test_clear(intact):
    layout = Layout("float32", 20, 32, checked=True)
    rng = np.random.default_rng(1)
    x, first, second = rng.standard_normal((3, 20), dtype=np.float32)
    reused, fresh = WeightedSum(layout, ON_HOST), WeightedSum(layout, ON_HOST)
    reused.add_(torch.from_numpy(first), 0.3, np.array([True, False, True]))
    reused.mix_(torch.from_numpy(x.copy()), None)
    mixed = []
    for arrived in (reused, fresh):
        arrived.clear_()
        arrived.add_(torch.from_numpy(second), 0.3, np.array(intact))
        mixed.append(torch.from_numpy(x.copy()))
        arrived.mix_(mixed[-1], None)
    assert torch.equal(*mixed)


def test_mixing_without_packets():
    layout = Layout("float32", 20, 32, checked=True)
    arrived, x = WeightedSum(layout, ON_HOST), torch.full((20,), 0.1)
    arrived.add_(torch.ones(20), 0.3, np.ones(3, dtype=bool))
    arrived.clear_()
    arrived.mix_(x, None)
    arrived.mix_(x, torch.ones(20))
    assert bool((x == torch.full((20,), 0.1)).all())


WEIGHTS = np.array([[0.4, 0.3, 0.2, 0.1], [0.3, 0.3, 0.1, 0.3], [0.2, 0.1, 0.5, 0.2], [0.1, 0.3, 0.2, 0.4]])
"""Symmetric and doubly stochastic, with no two rows alike."""


def mix_all(xs, layout, intact, *, against_own_payload=True, step=1.0):
    """Exchange encoded parameters of four devices; intact[i][j] masks the packets from j to i."""
    payloads = [np.zeros(layout.payload_bytes, dtype=np.uint8) for _ in xs]
    for device, x in enumerate(xs):
        encode(x, layout, payloads[device], np.random.default_rng(device))
    decoded = [decode(payload, layout).copy() for payload in payloads]
    mixed = np.empty_like(xs)
    for i, x in enumerate(xs):
        arrived, moved = WeightedSum(layout, ON_HOST), torch.from_numpy(x.copy())
        for j in range(len(xs)):
            if j != i:
                arrived.add_(torch.from_numpy(decoded[j]), WEIGHTS[i, j], intact[i, j])
        arrived.mix_(moved, torch.from_numpy(decoded[i]) if against_own_payload else None, step)
        mixed[i] = moved.numpy()
    return mixed


def four_devices(kind):
    layout = Layout(kind, 500, 64, checked=True)
    rng = np.random.default_rng(3)
    xs = rng.standard_normal((4, layout.num_values), dtype=np.float32)
    intact = rng.random((4, 4, layout.num_packets)) < 0.6
    return layout, xs, intact, intact & intact.transpose(1, 0, 2)


def drift(xs, mixed):
    """Return the largest change of any parameter in the mean over devices."""
    return np.abs(mixed.mean(axis=0, dtype=np.float64) - xs.mean(axis=0, dtype=np.float64)).max()


@pytest.mark.parametrize("kind", ["float32", "float16", "int8", "fp8"])
def test_symmetric_losses_keep_the_mean(kind):
    layout, xs, one_sided, symmetric = four_devices(kind)
    assert 0.2 < symmetric.mean() < 0.5  # enough losses for the test
    mixed = mix_all(xs, layout, symmetric)
    assert drift(xs, mixed) < 2e-7
    assert mixed.std(axis=0).mean() < 0.9 * xs.std(axis=0).mean()  # mixing took place
    assert drift(xs, mix_all(xs, layout, symmetric, step=0.3)) < 2e-7
    assert drift(xs, mix_all(xs, layout, one_sided)) > 0.1  # one-sided losses change the mean


@pytest.mark.parametrize(("kind", "least"), [("float16", 1e-5), ("int8", 1e-3)])
def test_lossy_codec_without_own_payload(kind, least):
    """With x instead of its decoded payload xhat, mixing changes the mean."""
    layout, xs, _, symmetric = four_devices(kind)
    assert drift(xs, mix_all(xs, layout, symmetric, against_own_payload=False)) > least


@pytest.mark.parametrize("weights", [[0.5], [0.3], [0.5, 0.5], [0.5, 0.2], [0.2, 0.5]])
@pytest.mark.parametrize("result", ["mix", "damped", "decoded", "total", "mean"])
def test_whole_messages_give_the_bits_of_their_packets(weights, result):
    layout = Layout("float32", 1000, 64, checked=True)
    x, xhat, *others = torch.randn(4, 1000, generator=torch.Generator().manual_seed(0))
    whole, in_packets = WeightedSum(layout, x), WeightedSum(layout, x)
    for xj, weight in zip(others, weights, strict=False):
        whole.add_whole_(xj, weight)
        in_packets.add_(xj, weight, np.ones(layout.num_packets, dtype=bool))

    def read(arrived):
        if result in ("total", "mean"):
            return getattr(arrived, result)()
        arrived.mix_(
            mixed := x.clone(), xhat if result == "decoded" else None, 0.7 if result == "damped" else 1
        )
        return mixed

    assert torch.equal(read(whole), read(in_packets))


def test_the_mean_of_a_pair_does_not_overflow():
    x = torch.tensor([3e38, -3e38])
    arrived = WeightedSum(Layout("float32", 2, 64, checked=True), x)
    arrived.add_whole_(partner := x.clone(), 0.5)
    arrived.mix_(x, None)
    assert torch.equal(x, partner)
