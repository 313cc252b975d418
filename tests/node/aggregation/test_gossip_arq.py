"""Gossip with retransmissions: which packets are sent again, and that nothing else changes."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import numpy as np
import pytest

from node.control.control import SLICE_WALL_S
from protocol.experiment.sections.radio import Mobility, Radio
from protocol.link.channel import TransmissionKey, frame_layout
from protocol.radio.modulation import BITS_PER_SYMBOL, bit_error_probability
from protocol.wire.codecs.codec import decode, parse_selection
from protocol.wire.frame import HEADER_BYTES, MODULATION_OF, Kind, unpack
from protocol.wire.messages.from_coordinator import DeviceDied
from tests.support.covering import every_pair
from tests.support.devices import (
    LIVENESS_WALL_S,
    NUM_VALUES,
    Device,
    Told,
    complete,
    drift,
    experiment_of,
    incarnation_of,
    learned,
    live_over_sockets,
    live_together,
    neighbours_of,
    path,
    ring,
)
from tests.support.ether import PATIENCE_S, Ether, Faulty, Gone, Port
from tests.support.oracle import Oracle

BROADCAST = Radio(coherence_packets=2, arq="selective_repeat", max_attempts=5)
UNICAST = BROADCAST.model_copy(update={"cast": "unicast"})
ONE_SIDED = BROADCAST.model_copy(update={"symmetric": False})
CASTS = pytest.mark.parametrize("radio", [BROADCAST, UNICAST], ids=["broadcast", "unicast"])
RADIOS = pytest.mark.parametrize(
    "radio", [BROADCAST, UNICAST, ONE_SIDED], ids=["broadcast", "unicast", "one-sided"]
)
ATTEMPTS_TO_LOSE_NOTHING = 64


def all_reports(pasts):
    return [report for past in pasts.values() for reports in past.links for report in reports.values()]


def assert_same(pasts, others):
    """Assert bit-identical parameters, reports, costs and bytes."""
    for device, past in pasts.items():
        assert np.array_equal(past.x, others[device].x)
        assert (past.links, past.cost, past.bytes_sent) == (
            others[device].links,
            others[device].cost,
            others[device].bytes_sent,
        )


# Requested packets


@RADIOS
def test_non_finite_packets_are_not_resent(radio):
    """They arrived as they were sent: another attempt would bring the same values."""
    radio = radio.model_copy(update={"fading": "none"})
    experiment, ether = experiment_of(radio, devices=3), Ether(3)

    def program(number):
        device = Device(experiment, complete(3), number, Port(ether, number), snr_db=lambda a, b: 60.0)

        def run():
            device.exchange(0, x=np.full(NUM_VALUES, np.nan, np.float32) if number == 1 else None)
            return device.radio.tally().link_reports()

        return run

    num_packets = frame_layout(experiment, NUM_VALUES).num_packets
    for number, reports in ether.run({number: program(number) for number in range(3)}).items():
        for other, report in reports.items():
            assert (report.attempts, report.packets_resent, report.packets_lost) == (1, 0, 0)
            assert report.packets_not_finite == (num_packets if other == 1 else 0), number


# Mixing


@pytest.mark.parametrize(
    ("radio", "codec"),
    [(BROADCAST, "float32"), (BROADCAST, "fp8"), (UNICAST, "int8"), (ONE_SIDED, "float16")],
)
def test_many_attempts_equal_ideal_radio(radio, codec):
    """Links lose one packet in three on average, and every attempt has an independent fade.

    Checked frames have shorter packets than ideal ones, and 8-bit formats have scales for each packet. Their
    reference is therefore a digital radio without losses.
    """
    radio = radio.model_copy(update={"max_attempts": ATTEMPTS_TO_LOSE_NOTHING})
    ideal = Radio(fading="none") if codec in ("int8", "fp8") else Radio(kind="ideal")
    weights = complete(4)
    pasts = live_together(Ether(4), experiment_of(radio, codec=codec), weights, 2)
    clean = live_together(Ether(4), experiment_of(ideal, codec=codec), weights, 2, snr_db=lambda a, b: 60.0)
    reports = all_reports(pasts)
    assert not any(report.packets_lost for report in reports)
    assert np.mean([report.packets_resent for report in reports]) > 5  # or it would prove nothing
    for device, past in pasts.items():
        assert np.array_equal(past.x, clean[device].x)


@RADIOS
def test_one_attempt_equals_no_arq(radio):
    once, none = (radio.model_copy(update=changed) for changed in ({"max_attempts": 1}, {"arq": "none"}))
    pasts, others = (
        live_together(Ether(4), experiment_of(one), complete(4), num_rounds=3) for one in (once, none)
    )
    assert any(report.packets_lost for report in all_reports(pasts))
    assert_same(pasts, others)


@RADIOS
@pytest.mark.parametrize("weights", [complete(3), path(4)], ids=["complete", "path"])
def test_matches_central_computation(radio, weights):
    """The central computation knows the weights of all devices and the radio's seed."""
    num_devices = len(weights)
    experiment = experiment_of(radio.model_copy(update={"max_attempts": 3}), devices=num_devices)
    oracle = Oracle(experiment, weights)
    pasts = live_together(Ether(num_devices), experiment, weights, num_rounds=4)
    for round_, xs in enumerate(oracle.lives(4)):
        for device, past in pasts.items():
            np.testing.assert_allclose(past.x[round_], xs[device], rtol=0, atol=1e-5)
    lost = 0
    for device, past in pasts.items():
        for round_, reports in enumerate(past.links):
            for other, report in reports.items():
                theirs, mine = (
                    oracle.delivered(round_, other)[device],
                    oracle.delivered(round_, device)[other],
                )
                assert report.missing == ""
                assert report.packets_sent == oracle.layout.num_packets
                assert report.packets_resent == mine.packets_resent
                assert report.attempts == len(theirs.sent)
                assert report.packets_corrupted == theirs.packets_corrupted
                assert report.bit_errors == theirs.bit_errors
                assert report.packets_lost == np.count_nonzero(~oracle.mask(round_, other, device))
                lost += report.packets_lost
    assert lost > 0


@pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])
@CASTS
def test_symmetric_losses_preserve_mean(radio, codec):
    experiment = experiment_of(radio.model_copy(update={"max_attempts": 2}), codec=codec)
    pasts = live_together(Ether(4), experiment, complete(4), num_rounds=2)
    assert any(report.packets_lost for report in all_reports(pasts))
    assert any(report.packets_resent for report in all_reports(pasts))
    assert drift(pasts, 2) < 2e-6


# Resent packets


@CASTS
def test_only_missing_packets_are_resent(radio):
    """Broadcast: the union of missing packets, once for all receivers. Unicast: to each receiver its own."""
    experiment, weights, num_rounds = experiment_of(radio, devices=4), complete(4), 3
    layout, ether = frame_layout(experiment, NUM_VALUES), Ether(4)
    ports = [Port(ether, number) for number in range(4)]
    live_together(ether, experiment, weights, num_rounds, ports=ports)
    oracle, spared, unions = Oracle(experiment, weights), 0, 0
    for sender, port in enumerate(ports):
        retransmissions = [
            (header.round, to, header.attempt, parse_selection(payload, layout).packets.tolist())
            for to, header, payload in port.said
            if header.kind is Kind.PARAMETERS and header.attempt
        ]
        assert sorted(retransmissions) == sorted(
            (round_, to, attempt, packets.tolist())
            for round_ in range(num_rounds)
            for to, delivered in oracle.delivered(round_, sender).items()
            for attempt, packets in enumerate(delivered.sent)
            if attempt
        )
        for round_ in range(num_rounds):
            sent = [delivered.sent for delivered in oracle.delivered(round_, sender).values()]
            spared += sum(len(attempts) == 1 for attempts in sent)
            firsts = [set(attempts[1].tolist()) for attempts in sent if len(attempts) > 1]
            unions += len(firsts) > 1 and (firsts[0] == firsts[1])
    assert spared  # some receivers missed nothing while others did
    assert (unions > 0) == (radio is BROADCAST)


def test_resent_values_are_unchanged():
    """int8 values are not rounded again."""
    experiment, weights, ether = experiment_of(BROADCAST, codec="int8"), complete(4), Ether(4)
    layout = frame_layout(experiment, NUM_VALUES)
    ports = [Port(ether, number) for number in range(4)]
    live_together(ether, experiment, weights, 3, ports=ports)
    first, num_retransmissions = {}, 0
    for _, header, payload in (frame for port in ports for frame in port.said):
        if header.kind is Kind.PARAMETERS and header.attempt:
            part = parse_selection(payload, layout)
            numbers = decode(part.payload, part.layout)
            mine = [first[header.sender, header.round][layout.values(k)] for k in part.packets.tolist()]
            assert np.array_equal(numbers, np.concatenate(mine))
            num_retransmissions += 1
        elif header.kind is Kind.PARAMETERS:
            first[header.sender, header.round] = decode(payload, layout)
    assert num_retransmissions > 5


# TCP


class Relay:
    """Forwards all bytes between a DEALER and a ROUTER on TCP, and counts the payload of messages."""

    def __init__(self, pool, address):
        self.payload_bytes = 0
        self._pool = pool
        self._target = address.removeprefix("tcp://").rpartition(":")[::2]
        self._server = socket.create_server(("127.0.0.1", 0))
        self.address = f"tcp://127.0.0.1:{self._server.getsockname()[1]}"
        self._ends = [self._server]
        pool.submit(self._accept)

    def close(self):
        for end in self._ends:
            end.close()

    def _accept(self):
        client, _ = self._server.accept()
        host, port = self._target
        server = socket.create_connection((host, int(port)))
        self._ends += [client, server]
        for end in self._ends[1:]:
            end.settimeout(PATIENCE_S)
        self._pool.submit(self._hand_on, server, client)
        self._hand_on_and_count(client, server)

    def _hand_on(self, source, sink):
        while data := source.recv(65536):
            sink.sendall(data)

    def _hand_on_and_count(self, source, sink):
        """Read ZMTP 3.1: a greeting of 64 bytes, then frames of flags, size (1 or 8 bytes) and body."""
        with source.makefile("rb") as stream:
            greeting = 64
            while greeting:  # in pieces: either end waits for the other's
                piece = stream.read1(greeting)
                greeting -= len(piece)
                sink.sendall(piece)
            while flags := stream.read(1):
                long, command = flags[0] & 2, flags[0] & 4
                size = stream.read(8 if long else 1)
                body = stream.read(struct.unpack(">Q", size)[0] if long else size[0])
                self.payload_bytes += 0 if command else len(body)
                sink.sendall(flags + size + body)


@contextmanager
def relays():
    """Yield a function that puts a relay before an address, and the relays in the order of their creation."""
    opened = {}
    with ThreadPoolExecutor(8) as pool, ExitStack() as stack:

        def before(address):
            opened[len(opened)] = relay = Relay(pool, address)
            stack.callback(relay.close)
            return relay.address

        yield before, opened


def test_bytes_over_tcp():
    """A relay between the sockets counts the bytes that gossip reports.

    The bytes that retransmissions add follow from the packet counts of sender and receiver.
    """
    weights, num_rounds, carried = complete(2), 4, {}
    for name, radio in (("once", BROADCAST.model_copy(update={"arq": "none"})), ("again", BROADCAST)):
        experiment = experiment_of(radio, devices=2)
        with relays() as (before, opened):
            pasts = live_over_sockets("tcp", experiment, weights, num_rounds, by_way_of=before)
            # Device 0 connects first, to device 1. A device ends only when it has received all frames for it.
            carried[name] = [opened[device].payload_bytes for device in range(2)]
        assert carried[name] == [sum(pasts[device].bytes_sent) for device in range(2)]
    layout = frame_layout(experiment, NUM_VALUES)
    assert set(layout.packet_bits) == {8 * 64}
    for device in range(2):
        mine = [reports[1 - device] for reports in pasts[device].links]
        theirs = [reports[device] for reports in pasts[1 - device].links]
        num_retransmissions = sum(report.attempts - 1 for report in theirs)
        num_acks = sum(report.attempts - 1 for report in mine)
        again = (
            num_retransmissions * (HEADER_BYTES + 8)  # the bitmap of 20 packets, padded
            + 64 * sum(report.packets_resent for report in mine)
            + num_acks * (HEADER_BYTES + 3)
        )
        assert num_retransmissions > 2
        assert carried["again"][device] - carried["once"][device] == again


ALL_SETTINGS = {
    "broadcast": (BROADCAST, None),
    "unicast": (UNICAST, None),
    "one-sided": (ONE_SIDED, None),
    "accepting": (BROADCAST.model_copy(update={"bad_packets": "accept", "max_attempts": 2}), None),
    "doppler": (Radio(**{**BROADCAST.model_dump(), "coherence_packets": 3, "doppler_hz": 200.0}), None),
    "doppler unicast": (Radio(**{**UNICAST.model_dump(), "coherence_packets": 3, "doppler_hz": 200.0}), None),
    "doppler between rounds": (
        Radio(**{**BROADCAST.model_dump(), "coherence_packets": 0, "doppler_hz": 0.3}), None,
    ),
    "adaptive": (Radio(**{**BROADCAST.model_dump(), "rate": "adaptive", "target_packet_loss": 0.5}), None),
    "adaptive unicast": (
        Radio(**{**UNICAST.model_dump(), "rate": "adaptive", "target_packet_loss": 0.5}), None,
    ),
    "bursts": (Radio(**{**BROADCAST.model_dump(), "burst_packets": 3.0, "burst_share": 0.2}), None),
    "parallel": (Radio(**{**UNICAST.model_dump(), "access": "parallel", "shared_bandwidth": True}), None),
    "moving": (
        Radio(**{**BROADCAST.model_dump(), "tx_power_dbm": -15.0, "shadowing_std_db": 3.0}),
        Mobility(kind="random_waypoint", round_s=10.0),
    ),
}  # fmt: skip


def exact(report):
    """Return the counts of a LinkReport, which do not depend on the order of events."""
    return report.model_dump(exclude={"tx_air_s", "rx_air_s", "tx_j", "rx_j"})


def summed(report):
    """Return the float sums of a LinkReport, whose last digits depend on the order of events."""
    return [report.tx_air_s, report.rx_air_s, report.tx_j, report.rx_j]


@pytest.mark.parametrize("config", ALL_SETTINGS)
def test_arrival_order_does_not_change_results(config):
    """Nor does the transport: fades, bit errors, parameters and clocks depend on the seed only.

    Energies are sums of at most a few dozen floats in varying order: 1e-12 is far above their rounding.
    """
    radio, mobility = ALL_SETTINGS[config]
    experiment, weights = experiment_of(radio, mobility=mobility), complete(4)
    # Sockets see only the pattern of frames, which the other settings do not change.
    has_sockets = config in ("broadcast", "unicast", "one-sided")
    lives = [live_over_sockets("tcp", experiment, weights, num_rounds=2)] if has_sockets else []
    orders = set()
    for seed in range(2):
        shuffled = Ether(4, seed)
        lives.append(live_together(shuffled, experiment, weights, num_rounds=2))
        orders.add(tuple(shuffled.arrivals))
        assert shuffled.wall_s == 0  # no timeout
    assert len(orders) == 2
    first = lives.pop(0)
    reports = all_reports(first)
    assert any(report.packets_resent for report in reports)
    assert any(report.packets_corrupted for report in reports)
    for pasts in lives:
        for device, past in pasts.items():
            assert np.array_equal(past.x, first[device].x)
            assert past.air_s == first[device].air_s
            assert past.bytes_sent == first[device].bytes_sent
            for mine, other in zip(past.links, first[device].links, strict=True):
                assert list(mine) == list(other)
                for neighbour, report in mine.items():
                    assert exact(report) == exact(other[neighbour])
                    assert summed(report) == pytest.approx(summed(other[neighbour]), rel=1e-12)
            for mine, other in zip(past.cost, first[device].cost, strict=True):
                assert list(mine.model_dump().values()) == pytest.approx(
                    list(other.model_dump().values()), rel=1e-12
                )


def test_each_setting_changes_results():
    """Otherwise the test above would not cover these settings."""
    independent, still = {"doppler_hz": float("inf")}, Mobility()
    without = {
        "accepting": ({"bad_packets": "erase"}, still),
        "doppler": (independent, still),
        "doppler unicast": (independent, still),
        "doppler between rounds": (independent, still),
        "adaptive": ({"rate": "fixed"}, still),
        "adaptive unicast": ({"rate": "fixed"}, still),
        "bursts": ({"burst_packets": 0.0}, still),
        "parallel": ({"shared_bandwidth": False}, still),
        "moving": ({}, still),
    }
    cases = dict(ALL_SETTINGS)
    for name, (changes, mobility) in without.items():
        cases[f"without {name}"] = (ALL_SETTINGS[name][0].model_copy(update=changes), mobility)
    results = {}
    for name, (radio, mobility) in cases.items():
        experiment = experiment_of(radio, devices=3, mobility=mobility)
        pasts = live_together(Ether(3), experiment, complete(3), num_rounds=2)
        results[name] = tuple((past.x[-1].tobytes(), tuple(past.air_s)) for past in pasts.values())
    for name in without:
        assert results[name] != results[f"without {name}"], name
    assert len({results[name] for name in ALL_SETTINGS}) == len(ALL_SETTINGS)


# Rate adaptation


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_modulation_suits_worst_receiver(cast):
    """The highest modulation whose expected loss meets the target at all receivers, else BPSK.

    The loss is 1 - (1 - ber)^bits, averaged over the fades of the packets sent. The modulation of a
    retransmission is chosen again.
    """
    radio = Radio(
        coherence_packets=3, rate="adaptive", target_packet_loss=0.2, cast=cast, arq="selective_repeat"
    )
    experiment, weights, num_rounds = experiment_of(radio, devices=4), ring(4), 8
    layout, ether = frame_layout(experiment, NUM_VALUES), Ether(4)
    oracle = Oracle(experiment, weights, snr_db=lambda a, b: 18.0 + 6 * ((a + b) % 3))
    ports = [Port(ether, number) for number in range(4)]
    live_together(
        ether, experiment, weights, num_rounds, ports=ports, snr_db=lambda a, b: 18.0 + 6 * ((a + b) % 3)
    )
    used, changed = set(), set()
    for sender, port in enumerate(ports):
        neighbours, first = neighbours_of(weights, sender), {}
        frames = [
            (to, header, payload) for to, header, payload in port.said if header.kind is Kind.PARAMETERS
        ]
        for to, header, payload in frames:
            together = [
                receiver
                for receiver, other, _ in frames
                if (other.round, other.attempt) == (header.round, header.attempt)
            ]
            turn = 0 if cast == "broadcast" else neighbours.index(to)
            part = parse_selection(payload, layout).layout if header.attempt else layout
            best = "bpsk"
            for modulation in BITS_PER_SYMBOL:
                key = TransmissionKey(
                    header.round, sender, oracle.colours[sender], turn, header.attempt, modulation
                )
                losses = [
                    np.mean(
                        1
                        - (
                            1
                            - bit_error_probability(modulation, oracle.link(sender, receiver).snr(key, part))
                        )
                        ** 512
                    )
                    for receiver in (together if cast == "broadcast" else [to])
                ]
                if max(losses) <= radio.target_packet_loss:
                    best = modulation
            assert MODULATION_OF[header.modulation] == best
            used.add(best)
            before = first.setdefault((header.round, turn), header.modulation)
            changed.add(int(np.sign(header.modulation - before)))
    assert len(used) >= 4
    assert changed == {-1, 0, 1}


# Corrupted packets


def flipped(oracle, device, other, round_):
    """Return packet -> values of the packets that were still corrupted at the last attempt."""
    payload = oracle.payloads[other, round_]
    delivered = oracle.delivered(round_, other)[device]
    packets = delivered.sent[-1]
    reception = oracle.apply_channel(round_, other, device, attempt=len(delivered.sent) - 1, packets=packets)
    part, numbers = oracle.layout.scatter(oracle.layout.gather(payload, packets), packets), {}
    for flips in reception.bad:
        bad = flips.apply(part.payload, part.layout)
        x, ends = decode(bad.payload, bad.layout), np.cumsum(bad.layout.values_of_each())
        for k, packet in enumerate(packets[bad.packets].tolist()):
            numbers[packet] = x[ends[k] - bad.layout.values_of_each()[k] : ends[k]]
    return numbers


@pytest.mark.parametrize("max_attempts", [1, 3])
@pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])
def test_accepted_packets_keep_bit_errors(codec, max_attempts):
    """Packets are mixed as received at the last attempt; the device's own values replace invalid ones.

    Bit errors are computed again from the seed, with the payload that was sent.
    """
    radio = Radio(
        coherence_packets=2,
        arq="selective_repeat",
        max_attempts=max_attempts,
        bad_packets="accept",
        max_abs_value=2.0,
    )
    experiment, weights, ether = experiment_of(radio, devices=3, codec=codec), complete(3), Ether(3)
    layout, oracle = frame_layout(experiment, NUM_VALUES), Oracle(experiment, weights)
    ports = [Port(ether, number) for number in range(3)]

    def program(number):
        device = Device(experiment, weights, number, ports[number])

        def run():
            xhat, arrived = device.exchange(0)
            before = device.x.numpy().copy()
            arrived.mix_(device.x, xhat)
            return before, device.x.numpy().copy(), arrived.m.copy(), device.radio.tally().link_reports()

        return run

    results = ether.run({number: program(number) for number in range(3)})
    oracle.payloads = {
        (number, 0): next(payload for _, header, payload in ports[number].said if not header.attempt)
        for number in range(3)
    }
    xhat = {number: decode(oracle.payloads[number, 0], layout).astype(np.float64) for number in range(3)}
    taken = impossible = 0
    for number, (x, mixed, mass, reports) in results.items():
        expected = x.astype(np.float64)
        for other in neighbours_of(weights, number):
            theirs = xhat[other].copy()
            still_bad = np.flatnonzero(~oracle.delivered(0, other)[number].got).tolist()
            bad = flipped(oracle, number, other, 0)
            for packet in still_bad:
                numbers = bad[packet]
                own = xhat[number][layout.values(packet)]
                possible = np.isfinite(numbers) & (np.abs(numbers) <= 2.0)
                theirs[layout.values(packet)] = np.where(possible, numbers, own)
                taken += 1
                impossible += np.count_nonzero(~possible)
            assert reports[other].packets_lost == 0
            expected += weights[number, other] * (theirs - xhat[number])
        assert mass == pytest.approx(2 / 3)  # every packet has its full weight
        np.testing.assert_allclose(mixed, expected, rtol=0, atol=2e-6)
    assert taken >= 5
    assert impossible > 5


def test_packets_accepted_at_last_attempt():
    """A packet that arrives intact at a later attempt is mixed as sent."""
    radio = BROADCAST.model_copy(update={"max_attempts": ATTEMPTS_TO_LOSE_NOTHING})
    erased, accepted = (
        live_together(
            Ether(4), experiment_of(radio.model_copy(update={"bad_packets": what})), complete(4), num_rounds=2
        )
        for what in ("erase", "accept")
    )
    assert any(report.packets_resent for report in all_reports(erased))
    assert_same(erased, accepted)


@pytest.mark.parametrize("symmetric", [True, False])
@pytest.mark.parametrize("codec", ["float32", "float16", "int8", "fp8"])
def test_accepted_values_are_finite(codec, symmetric):
    """The SNR is so low that almost every packet has bit errors in an exponent."""
    radio = Radio(fading="none", bad_packets="accept", symmetric=symmetric, max_abs_value=1e3)
    pasts = live_together(
        Ether(3), experiment_of(radio, devices=3, codec=codec), complete(3), 5, snr_db=lambda a, b: -3.0
    )
    for past in pasts.values():
        assert np.all(np.abs(past.x) <= 1e3 + 5)  # plus the training updates


# Faults during a round


class ToldLater:
    """Delivers control messages at a given time of the ether's clock."""

    def __init__(self, ether, wall_s, *news):
        self._ether, self._wall_s, self._told = ether, wall_s, Told(*news)

    def say_given_up(self, devices):
        pass

    def news(self):
        return self._told.news() if self._ether.wall_s >= self._wall_s else []


@every_pair(radio=[BROADCAST, UNICAST], last=[Kind.PARAMETERS, Kind.ACK], seed=range(3))
def test_death_during_round(radio, last, seed):
    """Device 1 dies before its first retransmission, or acknowledgement of one; it is reported after 3 s."""
    experiment, weights, ether = experiment_of(radio, devices=3), complete(3), Ether(3, seed)
    death = DeviceDied(device=1, incarnation=incarnation_of(1))

    def until_it_dies(to, header):
        if header.kind is last and header.attempt == 1:
            raise Gone
        return True

    ports = {0: Port(ether, 0), 1: Faulty(ether, 1, until_it_dies), 2: Port(ether, 2)}

    def program(number):
        device = Device(experiment, weights, number, ports[number])
        return lambda: device.live(range(4), control=ToldLater(ether, 3.0, death))

    pasts = ether.run({number: program(number) for number in range(3)})
    assert pasts[1] is None
    assert 3.0 <= ether.wall_s <= 3.0 + SLICE_WALL_S
    for device in (0, 2):
        assert [reports[2 - device].missing for reports in pasts[device].links] == [""] * 4
        assert pasts[device].links[-1][1].missing == "dead"
        assert pasts[device].links[-1][1].packets_sent == 0
    # Rounds without device 1 preserve the mean of the other two.
    for round_ in range(1, 4):
        assert [pasts[device].links[round_][1].missing for device in (0, 2)] == ["dead", "dead"]
        before = [pasts[device].x[round_ - 1] + learned(device, round_) for device in (0, 2)]
        after = [pasts[device].x[round_] for device in (0, 2)]
        np.testing.assert_allclose(np.mean(after, axis=0), np.mean(before, axis=0), atol=1e-6)


@every_pair(radio=[BROADCAST, UNICAST], last=[Kind.PARAMETERS, Kind.ACK], seed=range(3))
def test_silence_during_round(radio, last, seed):
    """All frames of device 1 are lost from its first retransmission, or first acknowledgement of one, on."""
    experiment, weights, ether = experiment_of(radio, devices=3), complete(3), Ether(3, seed)
    silent, over_s = set(), []

    def until_it_is_silent(to, header):
        if header.kind is last and header.attempt == 1:
            silent.add(1)
        return not silent

    ports = {0: Port(ether, 0), 1: Faulty(ether, 1, until_it_is_silent), 2: Port(ether, 2)}

    def program(number):
        device = Device(experiment, weights, number, ports[number])

        def run():
            past = device.live(range(6))
            if number != 1:
                over_s.append(ether.wall_s)
            return past

        return run

    pasts = ether.run({number: program(number) for number in range(3)})
    assert silent
    assert over_s == [LIVENESS_WALL_S] * 2
    for device in (0, 2):
        assert pasts[device].links[-1][1].missing == "wall"
        # The two others may miss each other for a few rounds if both timeouts pass at the same moment.
        assert pasts[device].links[-1][2 - device].missing == ""


@CASTS
def test_lost_acknowledgement_is_reported(radio):
    """Device 1's acknowledgement of the first retransmission is lost.

    Device 1 mixes the resent packets, but device 0 cannot know. The mean may move, so the round must report a
    missing frame.
    """
    experiment, weights, ether = experiment_of(radio, devices=2), complete(2), Ether(2)
    lost = []

    def all_but_one(to, header):
        if header.kind is Kind.ACK and header.attempt == 1 and not lost:
            lost.append(header.round)
            return False
        return True

    ports = [Port(ether, 0), Faulty(ether, 1, all_but_one)]
    num_rounds = 6
    pasts = live_together(ether, experiment, weights, num_rounds, ports=ports)
    assert lost
    assert ether.wall_s == LIVENESS_WALL_S
    xs = [np.zeros(NUM_VALUES), np.zeros(NUM_VALUES)]
    for round_ in range(num_rounds):
        before = np.mean([xs[device] + learned(device, round_) for device in range(2)], axis=0)
        xs = [pasts[device].x[round_] for device in range(2)]
        moved = np.abs(np.mean(xs, axis=0) - before).max()
        missing = {pasts[device].links[round_][1 - device].missing for device in range(2)}
        assert "wall" in missing or moved < 1e-6
        assert (round_ != lost[0]) or "wall" in missing


@CASTS
def test_retransmission_refused_by_full_queue(radio):
    """The sender knows of it, and packets acknowledged before still count at both ends."""
    experiment, weights, ether = experiment_of(radio, devices=3), complete(3), Ether(3)
    refused, over_s = [], {}

    class FullForRetransmissions(Port):
        """Refuses retransmissions to device 1."""

        def send(self, device, header, outgoing):
            if device == 1 and unpack(header).kind is Kind.PARAMETERS and unpack(header).attempt:
                refused.append(unpack(header).round)
                return False
            return super().send(device, header, outgoing)

    ports = {0: FullForRetransmissions(ether, 0), 1: Port(ether, 1), 2: Port(ether, 2)}

    def program(number):
        device = Device(experiment, weights, number, ports[number])

        def run():
            past = device.live(range(1))
            over_s[number] = ether.wall_s
            return past

        return run

    pasts = ether.run({number: program(number) for number in range(3)})
    assert refused
    assert over_s[0] == over_s[2] == 0
    assert pasts[0].links[0][1].packets_resent == 0
    assert {report.missing for report in all_reports(pasts)} == {""}
    assert pasts[1].links[0][0].packets_lost == pasts[0].links[0][1].packets_lost > 0
    assert drift(pasts, 1) < 1e-6
