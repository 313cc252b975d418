"""What receivers make of overlapping signals: carrier sense, capture and packet errors.

A receiver synchronises to the preamble of one signal and stays with it; all others add to its noise.

Powers are fixed-point multiples of the noise. One Python integer holds those at all devices, in a lane of 64
bits each, so one addition or comparison serves all receivers, several times faster than a call of NumPy. A
set of devices has the top bits of their lanes.
"""

from bisect import bisect
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats, Int64s, Ints

_NOISE = 1 << 16
_MAX_SNR = 1e10
"""Stronger signals are clipped, so that the sum of 7,000 stays below `_MAX_POWER`."""
_MAX_POWER = 2.0**62


class Sensitivity(NamedTuple):
    """The thresholds and the error curve of a receiver; all ratios are linear."""

    sensing: float
    detection: float
    capture: float
    sinrs: Floats
    """Ascending."""
    hazards: Floats
    """-ln P(a full packet survives) below the first of `sinrs`, between each two, and above the last."""

    @property
    def audible(self) -> float:
        """Lowest SNR at which a device notices a signal that is alone on the air."""
        return min(self.sensing, self.receivable)

    @property
    def receivable(self) -> float:
        """Lowest SNR at which it synchronises to that signal."""
        return max(self.detection, self.capture)


@dataclass(slots=True)
class Signal:
    """One transmission; times are in nanoseconds."""

    sender: int
    start: int
    end: int
    overlaps: list[tuple[int, int, int]]
    """End, start and sender of the other signals that are on the air during any part of it."""
    locked: int = 0
    """The devices that are synchronised to it."""


class Receivers:
    """The receivers of all devices during one contention."""

    def __init__(self, snrs: Floats, sensitivity: Sensitivity, packet_ns: int, turnaround_ns: int) -> None:
        """snrs: linear, by sender and receiver. turnaround_ns: how long a sender is deaf after its signal."""
        self._sensitivity, self._packet_ns, self._turnaround_ns = sensitivity, packet_ns, turnaround_ns
        self._powers = (np.minimum(snrs, _MAX_SNR) * _NOISE).astype(np.int64)
        self._at: list[list[int]] = self._powers.T.tolist()
        self.bits = [1 << 64 * device + 63 for device in range(len(snrs))]
        """The set that has only one device."""
        self._all, self._num_bytes = sum(self.bits), 8 * len(snrs)
        self._lanes = [_packed(row) for row in self._powers]
        self._below_busy = self._all - _packed(np.full(len(snrs), max(sensitivity.sensing * _NOISE, 1)))
        # The total power, with its own, up to which a receiver synchronises to a signal.
        limits = (self._powers * (1 + 1 / sensitivity.capture) - _NOISE + 1) * (
            snrs >= sensitivity.receivable
        )
        self._limits = [self._all - (self._all >> 63) + _packed(row) for row in limits]
        self._sinrs: list[float] = sensitivity.sinrs.tolist()
        self._hazards: list[float] = sensitivity.hazards.tolist()
        self._on_air: list[Signal] = []

    def flags(self, devices: int) -> bytes:
        """Return a byte for each device, which is 0 unless it is in the set."""
        return devices.to_bytes(self._num_bytes, "little")[7::8]

    def begin(self, signals: list[Signal], now: int) -> list[tuple[int, int]]:
        """Put simultaneous signals on the air; return times, and the devices that sense energy until then."""
        lanes, bits, everyone = self._lanes, self.bits, self._all
        senders = total = taken = 0
        for new in signals:
            senders |= bits[new.sender]
            total += lanes[new.sender]
        on_air, turning = signals[:], []
        for old in self._on_air:
            if old.end > now:
                old.locked &= ~senders
                taken |= old.locked | bits[old.sender]
                total += lanes[old.sender]
                old.overlaps += [(new.end, now, new.sender) for new in signals]
                on_air.append(old)
            elif old.end + self._turnaround_ns > now:
                taken |= bits[old.sender]
                turning.append(old)
        self._on_air, listening = on_air + turning, everyone ^ (taken | senders)
        if len(on_air) == 1:
            new.locked = (self._limits[new.sender] - total) & listening
            return [(new.end, (self._below_busy + total) & everyone)]
        spans = sorted([(one.end, one.start, one.sender) for one in on_air])
        for new in signals:
            new.overlaps = spans[:]
            new.overlaps.remove((new.end, now, new.sender))
            new.locked = (self._limits[new.sender] - total) & listening
            if self._sensitivity.capture <= 1:  # several may qualify, and the strongest wins
                for other in signals:
                    new.locked &= everyone + lanes[new.sender] - lanes[other.sender]
                listening ^= new.locked
        busy = []
        for end, _, sender in spans:
            if end > now:
                busy.append((end, (self._below_busy + total) & everyone))
                now = end
            total -= lanes[sender]
        return busy[::-1]

    def hazards(self, signal: Signal, receiver: int) -> tuple[float, float]:
        """Return -ln P(a signal survives the noise), and how much interference adds to that."""
        powers, sinrs, hazards = self._at[receiver], self._sinrs, self._hazards
        own, since = powers[signal.sender], signal.start
        alone, added, noise = hazards[bisect(sinrs, own / _NOISE)], 0.0, _NOISE
        if signal.overlaps:
            steps = []
            for end, start, sender in signal.overlaps:
                steps += [(start, powers[sender]), (min(end, signal.end), -powers[sender])]
            for at, change in sorted(steps):
                if at > since:
                    added += (at - since) * (hazards[bisect(sinrs, own / noise)] - alone)
                    since = at
                noise += change
        return alone * (signal.end - signal.start) / self._packet_ns, added / self._packet_ns

    def added_hazards(self, senders: Ints, starts: Floats, locked: Ints, receiver: int) -> Floats:
        """Return the second value of `hazards` for the `locked` ones among all packets of a contention."""
        sinrs, hazards = self._sensitivity.sinrs, self._sensitivity.hazards
        powers, times = self._powers[senders, receiver], np.concatenate((starts, starts + self._packet_ns))
        order = np.argsort(times, kind="stable")

        def level(values: Int64s) -> Int64s:
            """Return the sum over the packets on the air, between each two starts or ends."""
            return np.cumsum(np.concatenate((values, -values))[order])[:-1]

        numbers = np.zeros_like(powers)
        numbers[locked] = locked + 1
        current, lengths = level(numbers), np.diff(times[order])
        used = (current > 0) & (lengths > 0)
        packets = current[used] - 1
        own = powers[packets]
        noise = _NOISE + level(powers)[used] - own
        added = hazards[sinrs.searchsorted(own / noise)] - hazards[sinrs.searchsorted(own / _NOISE)]
        found: Floats = np.bincount(packets, added * lengths[used], len(powers))[locked] / self._packet_ns
        return found


def _packed(powers: Floats) -> int:
    return int.from_bytes(powers.clip(0, _MAX_POWER).astype("<u8").tobytes(), "little")
