"""Random access: when the packets of a frame are sent, and which of them collide.

Every device plays through the contention of the whole network, as a pure function of seed, round, gossip step
and attempt. So both ends of a link agree without messages, whatever the host does.
"""
# See docs/decisions/radio.md#random-access

from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import MAX_ATTEMPTS, Radio
from protocol.link.access.backoff import Rules, Sent, Station, contend
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import training_s
from protocol.link.bit_errors import Mask
from protocol.random_streams import Purpose, stream

_NS = 1e9


class Attempt(NamedTuple):
    """One attempt of the frames of a gossip step."""

    round: int
    part: int
    number: int
    num_packets: int
    """Packets of one sender's frame in this attempt."""

    @property
    def rounded(self) -> "Attempt":
        """The attempt to simulate: retransmissions have few sizes, so that there are few contentions."""
        return self._replace(num_packets=1 << (self.num_packets - 1).bit_length()) if self.number else self

    def stream(self, seed: int) -> np.random.Generator:
        """Return the generator of its contention."""
        return stream(
            seed, Purpose.CONTENTION, round_=self.round, attempt=self.part * MAX_ATTEMPTS + self.number
        )


class Passage(NamedTuple):
    """How the packets of a frame have got to a receiver."""

    clear: Mask
    """Packets that did not collide there in their last transmission, shape (num_packets,)."""
    took_s: float
    """From the moment when the sender was ready to the end of the last packet, without its header."""
    waited_s: float
    """Part of it in which the sender sent nothing."""
    repeats_s: float
    """Airtime of transmissions that were repeated after a collision."""
    acks_s: float
    """Time in which the receiver has confirmed packets."""
    sent_share: float = 1.0
    """Time in which the sender transmits, besides `repeats_s`, relative to the airtime of the packets."""
    received_share: float = 1.0
    """The same for the time in which the receiver receives them."""
    intact: Mask | None = None
    """Packets that arrived, if the contention has simulated noise as well."""

    def sending_s(self, frame_s: float, header_s: float) -> float:
        """Return how long the sender transmits for a frame with this airtime, which includes its header."""
        return frame_s + self.repeats_s + (self.sent_share - 1) * (frame_s - header_s)

    def receiving_s(self, frame_s: float, header_s: float) -> float:
        """Return how long the receiver receives it."""
        return frame_s + (self.received_share - 1) * (frame_s - header_s)


class Medium:
    """The channel for which the devices of a graph contend."""

    def __init__(
        self,
        experiment: Experiment,
        access: Access,
        links: Iterable[tuple[int, int]],
        *,
        all_hear: bool = False,
    ) -> None:
        """links: senders with their receivers. all_hear: whether devices without a link hear each other."""
        radio = experiment.radio
        self._seed, self._packet_s = experiment.seed, access.packet_s
        self._rules = rules_of(radio, access.packet_s)
        self._ack_s = radio.contention.ack_s
        self._at_once = _stations(radio, experiment.devices, links, all_hear=all_hear)
        self._others_s = side_traffic_s(self._at_once, access)
        self._after_training = tuple(
            station._replace(ready_ns=at_ns)
            for station, at_ns in zip(self._at_once, trained_ns(experiment, self._rules), strict=True)
        )

    def passage(self, attempt: Attempt, sender: int, receiver: int) -> Passage:
        """Return what becomes of the packets of a frame on one link.

        No device knows what the others retransmit. They count with about as many packets as this sender.
        """
        num_packets, rules, stations = attempt.num_packets, self._rules, self._stations_in(attempt)
        played = _play(stations, rules, self._seed, attempt.rounded)
        sent, receivers = played.sent[sender], stations[sender].receivers
        if rules.max_repeats is None:
            own = slice(num_packets)
            clear = played.clear_at(receiver, sent.ends_ns[own])
        else:
            own = slice(receivers.index(receiver), num_packets * len(receivers), len(receivers))
            clear = sent.confirmed[own]
        last = range(len(sent.tries))[own][-1]
        took_s = (float(sent.ends_ns[last]) - stations[sender].ready_ns) / _NS + self._others_s[sender]
        return Passage(
            clear,
            took_s,
            waited_s=max(took_s - int(sent.tries[: last + 1].sum()) * self._packet_s, 0.0),
            repeats_s=(int(sent.tries[own].sum()) - num_packets) * self._packet_s,
            acks_s=int(np.count_nonzero(sent.confirmed[own])) * self._ack_s,
        )

    def longest_s(self, attempt: Attempt) -> float:
        """Return the longest time that any device takes for its packets."""
        stations = self._stations_in(attempt)
        played = _play(stations, self._rules, self._seed, attempt)
        each_s = (
            (float(sent.ends_ns[-1]) - station.ready_ns) / _NS + others_s
            for station, sent, others_s in zip(stations, played.sent, self._others_s, strict=True)
            if station.receivers
        )
        return max(each_s, default=0.0)

    def _stations_in(self, attempt: Attempt) -> tuple[Station, ...]:
        return self._at_once if attempt.part or attempt.number else self._after_training


def trained_ns(experiment: Experiment, rules: Rules) -> list[int]:
    """Return how much later than the fastest device each one has trained, rounded to slots."""
    busy_s, slot_ns = np.array(training_s(experiment)), rules.slot_ns
    return [slot_ns * round(later_s * _NS / slot_ns) for later_s in (busy_s - busy_s.min()).tolist()]


def rules_of(radio: Radio, packet_s: float) -> Rules:
    """Return the protocol for packets of this airtime."""
    keys, is_unicast = radio.contention, radio.cast == "unicast"
    max_repeats, ack_ns = (keys.max_repeats, round(keys.ack_s * _NS)) if is_unicast else (None, 0)
    if radio.access == "aloha":
        slot_ns = max(round(packet_s * _NS), 2) + ack_ns
        return Rules(slot_ns, slot_ns, max_repeats=max_repeats)
    windows = [keys.window_min]
    most = keys.busy_window_max if radio.assesses_channel else keys.window_max if is_unicast else 0
    while windows[-1] < most:
        windows.append(min(2 * windows[-1], most))
    gap_s = radio.phy.gap_s if radio.is_real else 0.0  # `idle_s` takes its place
    packet_ns = max(round((packet_s - gap_s) * _NS), 2)
    slot_ns, idle_ns = round(keys.slot_s * _NS), round(keys.idle_s * _NS)
    spacing_ns = round(packet_ns / radio.duty_cycle)
    return Rules(packet_ns, slot_ns, idle_ns, ack_ns, tuple(windows), max_repeats, spacing_ns)


def _stations(
    radio: Radio, num_devices: int, links: Iterable[tuple[int, int]], *, all_hear: bool
) -> tuple[Station, ...]:
    receivers, hears = ([set[int]() for _ in range(num_devices)] for _ in range(2))
    for sender, receiver in links:
        receivers[sender].add(receiver)
        hears[sender].add(receiver)
        hears[receiver].add(sender)
    if all_hear:
        active = {device for device, others in enumerate(hears) if others}
        hears = [active - {device} if others else others for device, others in enumerate(hears)]
    return stations_of(radio, receivers, hears)


def stations_of(
    radio: Radio, receivers: Sequence[Collection[int]], hears: Sequence[Collection[int]]
) -> tuple[Station, ...]:
    """Return the stations, given the receivers of each and the devices that it hears."""

    def probability(device: int) -> float:
        given = radio.contention.send_probability
        degree = max((len(hears[other]) for other in receivers[device]), default=0)
        return min(1 / (1 + degree) if given == "auto" else given, radio.duty_cycle)

    return tuple(
        Station(tuple(sorted(hears[device])), tuple(sorted(receivers[device])), 0, probability(device))
        for device in range(len(hears))
    )


def side_traffic_s(stations: tuple[Station, ...], access: Access) -> list[float]:
    """Return how long headers and bitmaps hold the channel around each device, besides those of one link."""
    header_s = access.side_airtime_s(0)
    own_s = [header_s * bool(one.receivers) + access.ack_turn_s * len(one.receivers) for one in stations]
    if access.radio.cast == "unicast":
        own_s = [(header_s + access.ack_turn_s) * len(one.receivers) for one in stations]
    around_s = (own_s[k] + sum(own_s[other] for other in one.hears) for k, one in enumerate(stations))
    return [all_s - header_s - access.ack_turn_s for all_s in around_s]


class _Played:
    """The result of a contention."""

    def __init__(self, stations: tuple[Station, ...], packet_ns: int, sent: list[Sent]) -> None:
        self.sent = sent
        self._stations, self._packet_ns = stations, packet_ns
        self._heard_ns: dict[int, Floats] = {}

    def clear_at(self, receiver: int, ends_ns: Floats) -> Mask:
        """Return which broadcast packets with these ends overlap with no other at a receiver."""
        if receiver not in self._heard_ns:
            near = (receiver, *self._stations[receiver].hears)
            self._heard_ns[receiver] = np.sort(np.concatenate([self.sent[k].ends_ns for k in near]))
        heard_ns = self._heard_ns[receiver]
        first = np.searchsorted(heard_ns, ends_ns - self._packet_ns, side="right")
        clear: Mask = np.searchsorted(heard_ns, ends_ns + self._packet_ns) - first == 1
        return clear


@lru_cache(maxsize=16)  # for all links of a device, and all devices of a process
def _play(stations: tuple[Station, ...], rules: Rules, seed: int, attempt: Attempt) -> _Played:
    rng = attempt.stream(seed)
    return _Played(stations, rules.packet_ns, contend(stations, rules, attempt.num_packets, rng))
