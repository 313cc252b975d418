"""One contention in which devices sense and disturb each other by received power.

The protocols are slotted ALOHA, the DCF of IEEE 802.11, and the unslotted CSMA-CA of IEEE 802.15.4. ACKs are
signals like any other. Times are whole nanoseconds.
"""

from collections.abc import Sequence
from itertools import compress
from math import exp, log1p
from typing import NamedTuple

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.sections.radio import Radio
from protocol.link.access.backoff import NEVER, Rules, Station, uniforms
from protocol.link.access.receivers import Receivers, Sensitivity, Signal
from protocol.link.bit_errors import Mask

_BACKOFF, _TURNAROUND, _DATA, _ACK = range(4)
"""What a device waits for the end of."""


class Timing(NamedTuple):
    """The details of a protocol that matter only with sensing by power."""

    rules: Rules
    ack_delay_ns: int
    """From the end of a packet to the start of its ACK."""
    ack_timeout_ns: int
    """From the end of a packet to the next backoff, if no ACK comes."""
    blind_ns: int = 0
    """Signals that start within this time count as simultaneous."""
    cca_ns: int = 0
    """Of IEEE 802.15.4, as are the following: duration of a clear-channel assessment (CCA)."""
    turnaround_ns: int = 0
    max_backoffs: int = 0

    @classmethod
    def of(cls, radio: Radio, rules: Rules) -> "Timing":
        """Derive them from the slot, in the proportions of the standards."""
        slot_ns, ack_ns, idle_ns = rules.slot_ns, rules.ack_ns, rules.idle_ns
        if radio.access == "aloha":  # a slot has the packet, its ACK and the gap
            ack_ns = 0 if rules.max_repeats is None else round(radio.contention.ack_s * 1e9)
            gap_ns = round(radio.phy.gap_s * 1e9) if radio.is_real else 0
            rules = rules._replace(packet_ns=slot_ns - ack_ns - gap_ns, ack_ns=ack_ns, idle_ns=gap_ns)
            return cls(rules, 0, ack_ns + gap_ns)
        if radio.assesses_channel:  # of the 20 symbols of a slot, the CCA takes 8 and the turnaround 12
            cca_ns, turn_ns, most = (
                max(slot_ns * 8 // 20, 1),
                slot_ns * 12 // 20,
                radio.contention.max_backoffs,
            )
            return cls(rules, min(turn_ns, ack_ns), ack_ns + slot_ns, 0, cca_ns, turn_ns, most)
        # DIFS is SIFS and two slots. With slots of 9 us, sensing takes 4 us and the preamble of an ACK 20 us.
        sifs_ns = min(max(idle_ns - 2 * slot_ns, 0), ack_ns)
        return cls(rules, sifs_ns, sifs_ns + slot_ns * 29 // 9 + idle_ns, slot_ns * 4 // 9)


class Outcomes(NamedTuple):
    """The packets of one device in the order of sending; the last two arrays are 0 with broadcast."""

    ends_ns: Floats
    tries: Floats
    """0 if it was dropped because the channel was busy."""
    clear: Floats
    """Transmissions that the receiver detected, and that survived the interference."""
    acks: Floats
    """Those that survived the noise, too."""


class PowerContention:
    """A discrete-event simulation, in which each device has one next event."""

    def __init__(
        self,
        stations: Sequence[Station],
        timing: Timing,
        snrs: Floats,
        sensitivity: Sensitivity,
        rng: np.random.Generator,
        *,
        has_noise: bool,
    ) -> None:
        """snrs: linear, by sender and receiver. has_noise: whether noise destroys unicast packets here."""
        self._stations, self._timing, self._rules, self._has_noise = stations, timing, timing.rules, has_noise
        self._air = Receivers(snrs, sensitivity, timing.rules.packet_ns, timing.turnaround_ns)
        self._seed, self._uniform = int(rng.integers(2**63)), uniforms(rng).__next__
        self._devices = range(len(stations))
        # free: when the backoff of a device begins or continues. due: its next event.
        self._free, self._due, self._states, self._left = ([0] * len(stations) for _ in range(4))
        # These count for the current packet.
        self._tries, self._clear, self._acks, self._busy_ccas = ([0] * len(stations) for _ in range(4))
        self._signals = [Signal(device, -NEVER, -NEVER, []) for device in self._devices]
        """The last packet of each device, or the ACK for it."""
        self._sending_until = [0] * len(stations)
        self._records: list[list[int]] = [[] for _ in stations]
        self._busy: list[tuple[int, int]] = []
        """Times, and the devices whose CCA fails if it ends before."""
        self._reserved = 0, 0
        self._locks = [bytearray() for _ in stations]
        self._clear_at: dict[int, list[Mask]] = {}
        self._burst = 1
        """Consecutive packets for one receiver."""
        self.sent: list[Outcomes] = []

    def run(self, num_packets: int) -> None:
        """Let each device send so many packets to each of its receivers, and fill `sent`."""
        rules, due, states = self._rules, self._due, self._states
        if rules.windows and not self._timing.cca_ns:  # Wi-Fi has a queue for each receiver
            self._burst = num_packets
        for device, station in enumerate(self._stations):
            frames = bool(station.receivers) if rules.max_repeats is None else len(station.receivers)
            self._left[device] = num_packets * frames
            self._back_off(device, station.ready_ns + max(rules.idle_ns, rules.spacing_ns - rules.packet_ns))
        starting, start = list[Signal](), NEVER
        blind_ns, assesses = self._timing.blind_ns, self._timing.cca_ns
        while (now := min(due)) < NEVER or starting:
            if starting and now > start + blind_ns:
                self._begin(starting, start)
                starting = []
                continue
            device = due.index(now)
            state = states[device]
            if state == _BACKOFF and assesses:
                self._assess(device, now)
            elif state == _ACK:
                self._end_try(device, now + rules.idle_ns, now, self._arrives(device, device)[1])
            else:
                start = start if starting else now
                if signal := self._answer(device, start) if state == _DATA else self._send(device, start):
                    starting.append(signal)
                    self._sending_until[signal.sender] = signal.end
        self.sent = [Outcomes(*np.array(one, np.float64).reshape(-1, 4).T) for one in self._records]
        self._records.clear()
        for device in self._devices:
            self._note_locks(device)

    def packets_for(self, sender: int, receiver: int, number: int) -> slice:
        """Return where the first unicast packets for a receiver are among those of their sender."""
        receivers = self._stations[sender].receivers
        first, step = receivers.index(receiver) * self._burst, len(receivers) if self._burst == 1 else 1
        return slice(first, first + number * step, step)

    def clear_at(self, receiver: int) -> list[Mask]:
        """Return which broadcast packets of each device a receiver gets, unless noise destroys them."""
        if receiver not in self._clear_at:
            ends_ns, tries = np.concatenate([one[:2] for one in self.sent], axis=1)
            counts, on_air = [len(one.tries) for one in self.sent], np.flatnonzero(tries)
            flags = b"".join(locks[receiver :: len(counts)] for locks in self._locks)
            senders, locked = np.repeat(self._devices, counts), np.flatnonzero(np.frombuffer(flags, np.uint8))
            hazards = self._air.added_hazards(senders[on_air], ends_ns[on_air], locked, receiver)
            clear, rng = np.zeros(len(tries), np.bool_), np.random.default_rng((self._seed, receiver))
            clear[on_air[locked]] = rng.random(len(locked)) < np.exp(-hazards)
            self._clear_at[receiver] = np.split(clear, np.cumsum(counts))
        return self._clear_at[receiver]

    def _back_off(self, device: int, since: int) -> None:
        self._states[device], self._busy_ccas[device] = _BACKOFF, 0
        if not self._left[device]:
            self._free[device] = self._due[device] = NEVER
            return
        windows, cca_ns = self._rules.windows, self._timing.cca_ns
        if windows:
            tries = self._tries[device]
            slots = self._uniform() * windows[min(tries, len(windows) - 1) if tries and not cca_ns else 0]
        else:
            p = self._stations[device].send_probability
            slots = log1p(-self._uniform()) / log1p(-p) if p < 1 else 0
        if since > self._free[device]:
            self._free[device] = since
        self._due[device] = self._free[device] + int(slots) * self._rules.slot_ns + cca_ns

    def _assess(self, device: int, now: int) -> None:
        """End a CCA: send, back off with a doubled window, or drop the packet."""
        timing, windows, bit = self._timing, self._rules.windows, self._air.bits[device]
        for until, devices in self._busy:
            if until > now and devices & bit:
                break
        else:
            self._states[device], self._due[device] = _TURNAROUND, now + timing.turnaround_ns
            return
        failed = self._busy_ccas[device] = self._busy_ccas[device] + 1
        if failed > timing.max_backoffs:
            self._end_try(device, now, now, True)
        else:
            slots = int(self._uniform() * windows[failed if failed < len(windows) else -1])
            self._due[device] = now + slots * self._rules.slot_ns + timing.cca_ns

    def _send(self, device: int, now: int) -> Signal:
        rules = self._rules
        end = now + rules.packet_ns
        self._tries[device] += 1
        self._free[device] = now + rules.spacing_ns
        if rules.max_repeats is None:
            self._note_locks(device)
            self._end_try(device, end + rules.idle_ns, end, True)
        else:
            self._states[device], self._due[device] = _DATA, end + self._timing.ack_delay_ns
        signal = self._signals[device] = Signal(device, now, end, [])
        return signal

    def _note_locks(self, device: int) -> None:
        """Record who stayed with a device's last broadcast until its end."""
        if (signal := self._signals[device]).end > 0:
            self._locks[device] += self._air.flags(signal.locked)

    def _answer(self, device: int, now: int) -> Signal | None:
        """Return the ACK of a device's packet, if its receiver sends one that takes time."""
        rules, timing, end = self._rules, self._timing, self._signals[device].end
        receivers = self._stations[device].receivers
        receiver = receivers[-self._left[device] // self._burst % len(receivers)]
        is_clear, is_intact = self._arrives(device, receiver)
        self._clear[device] += is_clear
        self._acks[device] += is_intact
        if is_intact and rules.ack_ns == timing.ack_delay_ns:
            self._end_try(device, end + rules.ack_ns + rules.idle_ns, end + rules.ack_ns, True)
        elif is_intact and self._sending_until[receiver] <= now:
            ack = self._signals[device] = Signal(receiver, now, end + rules.ack_ns, [])
            self._states[device], self._due[device] = _ACK, ack.end
            if timing.cca_ns:  # the ACK ends the receiver's own CSMA-CA, which then starts again
                self._free[receiver] = max(self._free[receiver], ack.end + timing.turnaround_ns)
                if self._states[receiver] < _DATA:
                    self._back_off(receiver, now)
            return ack
        else:
            self._end_try(device, end + timing.ack_timeout_ns, end, False)
        return None

    def _arrives(self, device: int, receiver: int) -> tuple[bool, bool]:
        """Return whether a device's packet, or its ACK, survives the interference, and the noise as well."""
        signal = self._signals[device]
        if not signal.locked & self._air.bits[receiver]:
            return False, False
        (noise, added), draw = self._air.hazards(signal, receiver), self._uniform()
        return draw < exp(-added), draw < exp(-added - noise * self._has_noise)

    def _end_try(self, device: int, free: int, end: int, is_final: bool) -> None:
        if is_final or self._tries[device] > (self._rules.max_repeats or 0):
            self._records[device] += end, self._tries[device], self._clear[device], self._acks[device]
            self._tries[device] = self._clear[device] = self._acks[device] = 0
            self._left[device] -= 1
        self._back_off(device, free)

    def _begin(self, signals: list[Signal], now: int) -> None:
        """Put signals on the air, and let the devices sense them."""
        rules, busy = self._rules, self._air.begin(signals, now)
        if cca_ns := self._timing.cca_ns:
            self._busy = [one for one in self._busy if one[0] > now]
            for until, devices in busy:
                self._busy.append((until + cca_ns, devices))
            for signal in signals:
                self._busy.append((signal.end, signal.locked))
        elif rules.windows:
            # Whoever receives a packet leaves time for its ACK: by the NAV if it is intact, else by the EIFS.
            of_packets = 0
            for signal in signals:
                if signal is self._signals[signal.sender]:
                    of_packets |= signal.locked
                else:
                    busy.append((signal.end, signal.locked))
            if of_packets:
                self._freeze(of_packets, now, until := now + rules.packet_ns + rules.ack_ns)
                self._reserved = until, of_packets
            for until, devices in busy:
                if others := devices & ~self._reserved[1] if until <= self._reserved[0] else devices:
                    self._freeze(others, now, until)

    def _freeze(self, devices: int, now: int, until: int) -> None:
        """Stop backoffs while the channel is busy; a slot that has begun does not count."""
        free, due, states, slot_ns = self._free, self._due, self._states, self._rules.slot_ns
        now, until = now + self._timing.blind_ns, until + self._rules.idle_ns
        for device in compress(self._devices, self._air.flags(devices)):
            since = free[device]
            if since < until:
                free[device] = until
                if not states[device]:
                    due[device] += until - (since if since >= now else now - (now - since) % slot_ns)
