"""Allreduce over lossy links, compared with a central simulation of all devices."""

import numpy as np
import pytest

from protocol.experiment.sections.radio import Radio
from tests.support.devices import experiment_of
from tests.support.schedules import AveragingOracle, average, random_places

LOSSY = {"coherence_packets": 2, "doppler_hz": 50}
ARQ = {"arq": "selective_repeat", "max_attempts": 2}
RADIOS = {
    "fades of two packets": Radio(**LOSSY),
    "fades of a round": Radio(),
    "no fades": Radio(fading="none"),
    "bursts": Radio(burst_packets=3, burst_share=0.3),
    "one by one": Radio(**LOSSY, cast="unicast"),
    "retransmissions": Radio(**LOSSY, **ARQ),
    "retransmissions one by one": Radio(**LOSSY, **ARQ, cast="unicast"),
    "adaptive": Radio(**LOSSY, rate="adaptive", target_packet_loss=0.3),
    "adaptive retransmissions": Radio(**LOSSY, **ARQ, rate="adaptive", target_packet_loss=0.3),
    "parallel": Radio(**LOSSY, access="parallel"),
    "parallel retransmissions": Radio(**LOSSY, **ARQ, access="parallel", cast="unicast"),
    "shared bandwidth": Radio(**LOSSY, access="parallel", shared_bandwidth=True),
    "one-sided": Radio(**LOSSY, symmetric=False),
    "accept": Radio(**LOSSY, bad_packets="accept"),
    "accept after retransmissions": Radio(**LOSSY, **ARQ, bad_packets="accept"),
}
CASES = [(name, "float32", {}) for name in RADIOS]
CASES += [("no fades", "float32", {"step": 0.5}), ("no fades", "int8", {"gossip_steps": 3})]
CASES = [(*case, kind) for case in CASES for kind in ("tree", "ring")]
CASES += [
    (name, codec, {}, kind)
    for name, kinds in {
        "fades of two packets": ("tree", "ring"),
        "retransmissions": ("ring", "tree"),
        "accept": ("ring", "tree"),
        "accept after retransmissions": ("tree", "ring"),
    }.items()
    for codec, kind in zip(("float16", "int8"), kinds, strict=True)
]
# Along a ring the sign of a zero differs, which a bit error in its exponent turns into a number.
CASES += [("accept", "fp8", {}, "tree")]


def uneven(receiver, sender):
    """Return a different SNR for each link and direction."""
    return 9.0 + 3 * ((receiver + sender) % 3) + 0.5 * (receiver > sender)


@pytest.mark.parametrize(("name", "codec", "aggregation", "kind"), CASES)
def test_allreduce_equals_central_simulation(name, codec, aggregation, kind):
    n = 6 if kind == "tree" or name == "no fades" else 4  # a ring has 2 n (n - 1) frames
    radio, places = RADIOS[name], random_places(kind, n, seed=3)
    experiment = experiment_of(radio, devices=n, codec=codec, kind=kind, chunks=3, **aggregation)
    pasts = average(experiment, places, 2, snr_db=uneven)
    oracle = AveragingOracle(experiment, places, snr_db=uneven)
    for round_, world in enumerate(oracle.lives(2)):
        for device, past in pasts.items():
            assert np.array_equal(past.x[round_], world.x[device])
            averaged, counts = past.averaged[round_], world.counts[device]
            there = counts[counts > 0]
            assert not averaged.broken
            assert averaged.blocks == len(counts)
            assert averaged.blocks_kept == np.count_nonzero(counts == 0)
            assert averaged.contributors_min == counts.min()
            assert averaged.contributors_mean == (there.mean() if len(there) else 0)
            for other, heard in past.links[round_].items():
                came, went = oracle.on_link(world, other, device), oracle.on_link(world, device, other)
                assert heard.attempts == came.attempts
                assert heard.packets_corrupted == came.packets_corrupted
                assert heard.bit_errors == came.bit_errors
                assert heard.packets_lost == came.packets_lost
                assert heard.packets_resent == went.packets_resent
                assert heard.packets_sent == went.packets_sent
                assert heard.missing == ""
    averaged = [averaged for past in pasts.values() for averaged in past.averaged]
    if radio.bad_packets == "erase":
        assert any(a.blocks_kept for a in averaged)
        assert any(0 < a.contributors_mean < n for a in averaged)
    else:
        assert all(a.contributors_min == n for a in averaged)
        assert not all(np.array_equal(past.x, pasts[0].x) for past in pasts.values())


def test_received_means_are_identical():
    """Packet losses do not affect the packets that arrive."""
    experiment = experiment_of(Radio(fading="none"), devices=6, kind="ring")
    places = random_places("ring", 6, seed=3)
    pasts = average(experiment, places, snr_db=uneven)
    (world,) = AveragingOracle(experiment, places, snr_db=uneven).lives(1)
    shared, sizes = 0, np.tile([15, 15, 15, 5], 6)  # six chunks of 50 numbers
    starts = np.cumsum(sizes) - sizes
    for block, (start, size) in enumerate(zip(starts, sizes, strict=True)):
        there = [device for device in places if world.counts[device][block]]
        shared += len(there) > 1
        for device in there:
            span = slice(start, start + size)
            assert np.array_equal(pasts[device].x[0][span], pasts[there[0]].x[0][span])
    kept = [past.averaged[0].blocks_kept for past in pasts.values()]
    assert shared > 5
    assert sum(kept) > 5
