"""Allreduce along trees and rings: all devices get identical results, on any transport and in any order."""

import gc
from functools import partial
from itertools import product

import numpy as np
import pytest

from node.peers.inbox import Frame
from node.radio.buckets import Inbound, Outbound
from node.transport.payloads import SendBuffer
from protocol.experiment.sections.aggregation import Codec
from protocol.experiment.sections.radio import Radio
from protocol.link.channel import TransmissionKey, frame_layout
from protocol.wire.messages.from_coordinator import Schedule
from tests.support.covering import every_pair
from tests.support.devices import NUM_VALUES, experiment_of, learned
from tests.support.ether import Ether, Port
from tests.support.schedules import (
    average,
    average_over_sockets,
    means,
    random_places,
    random_tree,
    ring_places,
    scheduled,
    tree_places,
)

IDEAL = Radio(kind="ideal")
LOSSY = Radio(coherence_packets=2)
PERSISTENT = Radio(fading="none", arq="selective_repeat", max_attempts=20)
"""Retransmissions recover every packet on a link of FEW_LOST_DB."""
FEW_LOST_DB = 11.0
KINDS = pytest.mark.parametrize("kind", ["tree", "ring"])
CODECS = pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])


def few_lost(receiver, sender):
    return FEW_LOST_DB


def of_six(kind):
    return tree_places(random_tree(6, seed=1)) if kind == "tree" else ring_places([3, 1, 0, 4, 5, 2])


def of_four(kind):
    """Return places in which a device both combines two others and relays, or a ring."""
    return tree_places([None, 3, 3, 0]) if kind == "tree" else ring_places([3, 1, 0, 2])


def atol_of(codec, num_hops):
    """Values are below 4. Each hop may round by half of 2^-9 (float16, between 2 and 4), 4 / 127 or 2^-2."""
    return num_hops * {"float32": 1e-6, "float16": 2e-3, "int8": 4 / 127, "fp8": 0.25}[codec]


@pytest.mark.parametrize(
    ("kind", "num_devices"), [*product(["tree", "ring"], [2, 3, 4, 5, 8, 17]), ("tree", 33)]
)
def test_all_devices_get_the_exact_mean(kind, num_devices):
    experiment = experiment_of(IDEAL, devices=num_devices, kind=kind, chunks=3)
    pasts = average(experiment, random_places(kind, num_devices, seed=num_devices))
    (mean,) = means(num_devices, 1)
    for past in pasts.values():
        np.testing.assert_allclose(past.x[0], mean, rtol=0, atol=1e-6)
        assert np.array_equal(past.x[0], pasts[0].x[0])
        (averaged,) = past.averaged
        assert (averaged.kind, averaged.broken, averaged.blocks_kept) == (kind, False, 0)
        assert averaged.contributors_min == averaged.contributors_mean == num_devices


def test_quantisation_error_of_int8():
    """Stochastic rounding to steps q adds q^2 / 6 on average; the child's values count half in the mean."""
    experiment = experiment_of(IDEAL, devices=2, kind="tree", chunks=1).model_copy(
        update={"codec": Codec(kind="int8", packet_bytes=4096)}
    )
    pasts = average(experiment, tree_places([None, 0]))
    (mean,) = means(2, 1)
    steps = np.array([np.abs(learned(1, 0)).max() / 2, np.abs(mean).max()]) / 127
    expected = np.sum(steps**2) / 6
    # The mean square of 300 numbers has a standard error below 8 %.
    assert np.mean((pasts[0].x[0] - mean) ** 2) == pytest.approx(expected, rel=0.25)


@every_pair(kind=["tree", "ring"], codec=["float32", "float16", "int8", "fp8"], cast=["broadcast", "unicast"])
def test_identical_results_with_retransmissions(kind, codec, cast):
    radio = PERSISTENT.model_copy(update={"cast": cast})
    experiment = experiment_of(radio, devices=6, codec=codec, kind=kind, chunks=3)
    pasts = average(experiment, of_six(kind), num_rounds=2, snr_db=few_lost)
    for past in pasts.values():
        assert np.array_equal(past.x, pasts[0].x)
        assert [(a.broken, a.blocks_kept, a.contributors_min) for a in past.averaged] == [(False, 0, 6)] * 2
    np.testing.assert_allclose(pasts[0].x[0], means(6, 1)[0], rtol=0, atol=atol_of(codec, 6))
    heard = [heard for past in pasts.values() for round_ in past.links for heard in round_.values()]
    assert sum(h.packets_resent for h in heard) > 5
    assert sum(h.packets_lost for h in heard) == 0


@CODECS
def test_accept_without_bit_errors(codec):
    radio = Radio(fading="none", bad_packets="accept")
    experiment = experiment_of(radio, devices=6, codec=codec, kind="tree", chunks=3)
    pasts = average(experiment, tree_places([None, 0, 1, 2, 3, 4]))
    assert all(np.array_equal(past.x, pasts[0].x) for past in pasts.values())


@pytest.mark.parametrize("radio", [IDEAL, Radio(fading="none")], ids=["ideal", "digital"])
@KINDS
def test_single_device_keeps_its_parameters(kind, radio):
    experiment = experiment_of(radio, devices=1, kind=kind, chunks=3)
    (past,) = average(experiment, random_places(kind, 1, seed=0)).values()
    assert np.array_equal(past.x[0], learned(0, 0))
    assert past.averaged[0].contributors_min == 1


@KINDS
def test_diverged_device_is_excluded(kind):
    experiment = experiment_of(IDEAL, devices=4, kind=kind, chunks=2)
    places = tree_places([None, 0, 1, 0]) if kind == "tree" else ring_places([0, 1, 2, 3])
    ether = Ether(4)
    devices = [scheduled(experiment, places, number, Port(ether, number)) for number in range(4)]
    devices[2].x.fill_(float("nan"))
    pasts = ether.run({device.number: lambda d=device: d.live([0]) for device in devices})
    if kind == "tree":  # device 2 is a leaf; in a ring it relays most chunks
        mean = np.mean([learned(device, 0) for device in (0, 1, 3)], axis=0, dtype=np.float64)
        for past in pasts.values():
            np.testing.assert_allclose(past.x[0], mean, rtol=0, atol=1e-6)
            assert past.averaged[0].contributors_min == past.averaged[0].contributors_mean == 3
    for device in (0, 1, 3):
        assert np.isfinite(pasts[device].x[0]).all()


def test_chunks_are_limited_by_vector_size():
    experiment = experiment_of(IDEAL, devices=2, kind="tree", chunks=4096)
    pasts = average(experiment, tree_places([None, 0]))
    assert pasts[0].averaged[0].blocks == 300


@pytest.mark.parametrize(
    "radio",
    [
        IDEAL,
        LOSSY,
        Radio(coherence_packets=2, arq="selective_repeat", max_attempts=3, cast="unicast"),
        Radio(coherence_packets=2, arq="selective_repeat", max_attempts=3, access="parallel"),
    ],
    ids=["ideal", "lossy", "retransmissions one by one", "retransmissions to all"],
)
@KINDS
def test_results_are_independent_of_arrival_order(kind, radio):
    experiment = experiment_of(radio, devices=4, codec="int8", kind=kind, chunks=3)
    places, orders = of_four(kind), set()
    lives = [average_over_sockets("tcp", experiment, places, 2, snr_db=few_lost)]
    for seed in range(2):
        ether = Ether(4, seed)
        lives.append(average(experiment, places, 2, ether=ether, snr_db=few_lost))
        orders.add(tuple(ether.arrivals))
        assert ether.wall_s == 0  # no deadline on the wall clock expired
    assert len(orders) == 2
    first = lives[0]
    if radio is LOSSY:
        assert any(averaged.blocks_kept for past in first.values() for averaged in past.averaged)
    for pasts in lives[1:]:
        for device, past in pasts.items():
            assert np.array_equal(past.x, first[device].x)
            assert past.links == first[device].links
            assert past.cost == first[device].cost
            assert past.averaged == first[device].averaged


@pytest.mark.parametrize(
    ("wire", "codec"), [("inproc", "float32"), ("inproc", "fp8"), ("tcp", "float16"), ("tcp", "int8")]
)
@KINDS
def test_allreduce_over_real_sockets(kind, wire, codec):
    experiment = experiment_of(IDEAL, devices=6, codec=codec, kind=kind, chunks=3)
    pasts = average_over_sockets(wire, experiment, of_six(kind), num_rounds=3)
    for past in pasts.values():
        assert np.array_equal(past.x, pasts[0].x)
    np.testing.assert_allclose(pasts[0].x[-1], means(6, 3)[-1], rtol=0, atol=3 * atol_of(codec, 6))


def test_small_chunks_share_a_message():
    class Counting(Port):
        num_messages = 0

        def send(self, device, header, outgoing):
            self.num_messages += 1
            return super().send(device, header, outgoing)

    ether = Ether(2)
    ports = [Counting(ether, number) for number in range(2)]
    average(
        experiment_of(Radio(fading="none"), devices=2, kind="tree", chunks=8),
        tree_places([None, 0]),
        ether=ether,
        ports=ports,
    )
    assert (len(ports[1].said), ports[1].num_messages) == (8, 1)


def test_tree_keeps_its_buffers_while_it_is_the_same():
    """Neighbours read a buffer in shared memory only from its second frame on."""
    experiment, places, ether = experiment_of(IDEAL, devices=2, kind="tree"), tree_places([None, 0]), Ether(2)
    ports, num_buffers = [Port(ether, number) for number in range(2)], []
    ports[1].allocate = lambda num_bytes: num_buffers.append(num_bytes) or Port.allocate(ports[1], num_bytes)

    def program(number):
        device = scheduled(experiment, places, number, ports[number])
        device.live([0])
        before = len(num_buffers)
        device.aggregator.follow(Schedule(round=1, place=places[number]))
        return before, device.live([1]).averaged[0].broken

    before, broken = ether.run({number: partial(program, number) for number in range(2)})[1]
    assert (len(num_buffers), broken) == (before, False)


@KINDS
def test_part_numbers_follow_gossip_steps(kind, monkeypatch):
    monkeypatch.setattr("protocol.link.buckets.ONE_CHUNK_BYTES", 0)
    experiment = experiment_of(IDEAL, devices=3, kind=kind, chunks=2, gossip_steps=4)
    ether = Ether(3)
    ports = [Port(ether, number) for number in range(3)]
    average(experiment, random_places(kind, 3, seed=0), ether=ether, ports=ports)
    assert {header.part for port in ports for _, header, _ in port.said} == {4, 5, 6, 7}


@KINDS
def test_chunks_have_different_fades(kind):
    """A schedule takes longer than gossip; its late frames must not all share the last fade."""
    experiment = experiment_of(LOSSY, devices=6, kind=kind, chunks=4)
    device = scheduled(experiment, of_six(kind), 0, Port(Ether(6), 0))
    averaging, link = device.aggregator._allreduce, device.radio.link_channels[1]
    layout = frame_layout(experiment, NUM_VALUES).cut(6)[0].layout
    gains = [
        link.gains(TransmissionKey(0, 1, 1, 0, part=part), layout, averaging._route.grid.access)[0]
        for part in averaging.part_formats
    ]
    assert len(set(gains)) == len(gains) > 7


class CheckingPort(Port):
    """A port that keeps every sent or delivered buffer and a copy of its contents."""

    def __init__(self, ether, device, *, releases):
        super().__init__(ether, device)
        self._releases = releases
        self.kept = []

    def send(self, device, header, outgoing):
        self.kept.append((outgoing.payload, outgoing.payload.copy()))
        if not self._releases:
            outgoing.sent(PendingSend())
        return super().send(device, header, outgoing)

    def receive(self, timeout_s):
        delivery = super().receive(timeout_s)
        if delivery is not None:
            self.kept.append((delivery.payload, delivery.payload.copy()))
        return delivery

    def check(self):
        assert self.kept
        assert all(np.array_equal(payload, copy) for payload, copy in self.kept)


class PendingSend:
    """A tracker of a send that never completes."""

    done = False


@every_pair(kind=["tree", "ring"], codec=["float32", "int8"], releases=[True, False])
def test_used_buffers_are_not_overwritten(kind, codec, releases):
    """Retransmissions need sent buffers until the round ends, and ZeroMQ may read them even longer."""
    radio = Radio(coherence_packets=2, arq="selective_repeat", max_attempts=3)
    experiment = experiment_of(radio, devices=4, codec=codec, kind=kind, chunks=3)
    ether = Ether(4)
    ports = [CheckingPort(ether, number, releases=releases) for number in range(4)]
    average(experiment, of_four(kind), 1 if releases else 4, ether=ether, ports=ports, snr_db=few_lost)
    for port in ports:
        port.check()


def alive():
    gc.collect()
    kinds = (SendBuffer, Frame, Inbound, Outbound)
    return sum(issubclass(type(thing), kinds) for thing in gc.get_objects())


@pytest.mark.parametrize("radio", [IDEAL, PERSISTENT], ids=["ideal", "retransmissions"])
@KINDS
def test_buffers_do_not_accumulate(kind, radio):
    experiment = experiment_of(radio, devices=4, kind=kind, chunks=3)
    ether, places, counts = Ether(4), of_four(kind), []
    devices = [
        scheduled(experiment, places, number, Port(ether, number), snr_db=few_lost) for number in range(4)
    ]
    for rounds in (range(4), range(4, 8 if radio is IDEAL else 20)):
        ether.run({d.number: lambda d=d, rounds=rounds: d.live(rounds) for d in devices})
        counts.append(alive())
    # Retransmissions differ between rounds. A leak of one object per device and round would add 64.
    assert abs(counts[1] - counts[0]) <= (0 if radio is IDEAL else 30)
