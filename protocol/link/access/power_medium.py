"""Random access with `radio.sensing = "power"`: what a contention means for the frame on one link."""
# See docs/decisions/radio.md#random-access

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.link.access.backoff import Station
from protocol.link.access.contention import (
    Attempt,
    Medium,
    Passage,
    rules_of,
    side_traffic_s,
    stations_of,
    trained_ns,
)
from protocol.link.access.medium_access import Access
from protocol.link.access.power_contention import PowerContention, Timing
from protocol.link.received_power import ReceivedPower


class _Round(NamedTuple):
    snrs: Floats
    stations: tuple[Station, ...]
    side_traffic_s: list[float]


class PowerMedium:
    """The counterpart of `Medium`. Its stations are only the devices that have links."""

    def __init__(
        self,
        experiment: Experiment,
        access: Access,
        links: frozenset[tuple[int, int]],
        power: ReceivedPower,
        powers_db: tuple[float, ...] = (),
    ) -> None:
        """Take the power of each device relative to its maximum, if a policy has lowered any."""
        self._powers_db = powers_db
        self._experiment, self._access, self._power = experiment, access, power
        self._timing = Timing.of(experiment.radio, rules_of(experiment.radio, access.packet_s))
        self._trained_ns = trained_ns(experiment, self._timing.rules)
        self._devices = tuple(sorted({device for link in links for device in link}))
        self._index = {device: k for k, device in enumerate(self._devices)}
        self._receivers = [list[int]() for _ in self._devices]
        for sender, receiver in sorted(links):
            self._receivers[self._index[sender]].append(self._index[receiver])

    def passage(self, attempt: Attempt, sender: int, receiver: int) -> Passage:
        """Return what becomes of the packets of a frame on one link."""
        contention, offsets_s = _simulate(self, attempt.rounded)
        sender, receiver, rules = self._index[sender], self._index[receiver], self._timing.rules
        sent, number = contention.sent[sender], attempt.num_packets
        if rules.max_repeats is None:
            own, intact, acks = slice(number), None, 0.0
            clear = contention.clear_at(receiver)[sender][own]
        else:
            own = contention.packets_for(sender, receiver, number)
            clear, acks = sent.clear[own] > 0, float(sent.acks[own].sum())
            intact = sent.acks[own] > 0 if self._power.is_exact else None
        last, packet_s = range(len(sent.tries))[own][-1], rules.packet_ns / 1e9
        took_s = float(sent.ends_ns[last]) / 1e9 + offsets_s[sender]
        share = packet_s / self._access.packet_s / number  # gaps between packets are not transmitted
        return Passage(
            clear,
            took_s,
            waited_s=max(took_s - float(sent.tries[: last + 1].sum()) * packet_s, 0.0),
            repeats_s=0.0,
            acks_s=acks * (rules.ack_ns - self._timing.ack_delay_ns) / 1e9,
            sent_share=float(sent.tries[own].sum()) * share,
            received_share=int(np.count_nonzero(clear)) * share,
            intact=intact,
        )

    def longest_s(self, attempt: Attempt) -> float:
        """Return the longest time that any device takes for its packets."""
        if not self._devices:
            return 0.0
        contention, offsets_s = _simulate(self, attempt)
        each = zip(contention.sent, offsets_s, strict=True)
        return max(float(sent.ends_ns[-1]) / 1e9 + offset_s for sent, offset_s in each if len(sent.tries))

    def plan_round(self, round_: int) -> _Round:
        """Return who hears whom in a round."""
        snrs = self._power.snrs(round_, self._devices)
        if self._powers_db:
            snrs = snrs * 10 ** (np.take(self._powers_db, self._devices)[:, None] / 10)
        hears = [np.flatnonzero(row).tolist() for row in self._power.sensitivity.audible <= snrs.T]
        stations = stations_of(self._experiment.radio, self._receivers, hears)
        return _Round(snrs, stations, side_traffic_s(stations, self._access))

    def simulate(self, attempt: Attempt) -> tuple[PowerContention, list[float]]:
        """Return the contention, and what turns each station's times in it into durations [s]."""
        (snrs, stations, others_s), power = _plan_round(self, attempt.round), self._power
        if not (attempt.part or attempt.number):
            each = zip(stations, self._devices, strict=True)
            stations = tuple(one._replace(ready_ns=self._trained_ns[device]) for one, device in each)
        rng = attempt.stream(self._experiment.seed)
        found = PowerContention(
            stations, self._timing, snrs, power.sensitivity, rng, has_noise=power.is_exact
        )
        found.run(attempt.num_packets)
        return found, [side_s - one.ready_ns / 1e9 for one, side_s in zip(stations, others_s, strict=True)]


# For all links of a device, and all devices of a process.
_shared = lru_cache(maxsize=8)(PowerMedium)
_plan_round = lru_cache(maxsize=8)(PowerMedium.plan_round)
_simulate = lru_cache(maxsize=16)(PowerMedium.simulate)


def medium_of(
    experiment: Experiment,
    access: Access,
    links: Iterable[tuple[int, int]],
    power: ReceivedPower | None,
    *,
    all_hear: bool = False,
    powers_db: tuple[float, ...] = (),
) -> Medium | PowerMedium:
    """Return the channel of some links. Without `power`, the links and `all_hear` say who hears whom."""
    if power is None:
        return Medium(experiment, access, links, all_hear=all_hear)
    return _shared(experiment, access, frozenset(links), power, powers_db)
