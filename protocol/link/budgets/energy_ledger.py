"""Ledger of one device: simulated seconds and joules, in total and per link.

    computing     kappa f^2 per cycle, f cycles per second
    transmitting  P_tx T, once for a broadcast; its receivers' links share it equally
    receiving     P_rx T, with random access also for listening
    idling        P_idle for the whole simulated time; the other powers are added to it
    extra         what a policy adds, as for sensing or flying

The energy of a link is what its two ends spent on it. The other kinds of energy belong to no link. So the
energy of a run is the sum over its devices, and also the sum over its links plus these other kinds.

Source of the computing model: Burd and Brodersen, "Processor design for portable systems", J. VLSI Signal
Processing 13, 1996.
"""
# See docs/decisions/radio.md#idle-power

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import fsum
from typing import Any, NamedTuple, TypeAlias

from protocol.radio.hardware import Hardware

Span: TypeAlias = tuple[float, float]
"""Start and end, in simulated seconds."""


class LinkAccount(NamedTuple):
    """Airtime and energy that one device spent on one neighbour in one round."""

    tx_air_s: float = 0.0
    rx_air_s: float = 0.0
    tx_j: float = 0.0
    rx_j: float = 0.0


@dataclass
class Ledger:
    """Airtime and energy that one device spent in one round."""

    hardware: Hardware
    compute_air_s: float = 0.0
    compute_j: float = 0.0
    idle_j: float = 0.0
    extra_air_s: float = 0.0
    extra_j: float = 0.0
    side_information_j: float = 0.0
    """The part of its links' energy that went to the norms of analog frames."""
    tx_bits: int = 0
    """Bits of the packets that it has transmitted, without headers and ACKs; a broadcast counts once."""
    _entries: dict[int, list[LinkAccount]] = field(default_factory=dict)
    _links_j: list[float] = field(default_factory=list)
    """Joules of all entries."""
    _waits: list[Span] = field(default_factory=list)
    _sends: list[Span] = field(default_factory=list)
    _on_air_s: float = 0.0
    """Time in which the radio had to be on."""

    def state_dict(self) -> dict[str, Any]:
        """Return all costs as plain values."""
        return {name: value for name, value in vars(self).items() if name != "hardware"}

    @classmethod
    def of_state(cls, hardware: Hardware, state: Mapping[str, Any]) -> "Ledger":
        """Return the ledger with such a state."""
        entries = {device: [LinkAccount(*one) for one in own] for device, own in state["_entries"].items()}
        return cls(hardware, **{**state, "_entries": entries})

    @property
    def slot_wait_air_s(self) -> float:
        """Time in which the device was ready to send and waited for its slot, while it sent nothing else."""
        return idle_wait_s(self._waits, self._sends)

    @property
    def links(self) -> dict[int, LinkAccount]:
        """Costs per neighbour; neighbours without costs are left out."""
        return {device: self.account(device) for device in self._entries}

    def account(self, device: int) -> LinkAccount:
        """Return the summed costs of one neighbour; the sums are exact, whatever the order of frames."""
        return LinkAccount(*map(fsum, zip(*self._entries.get(device, ()), strict=True)))

    @property
    def links_j(self) -> float:
        """The energy that sending and receiving have cost in the round so far [J]."""
        return fsum(self._links_j)

    @property
    def total_j(self) -> float:
        """Joules of the round so far."""
        return fsum((self.compute_j, self.idle_j, self.extra_j, *self._links_j))

    def compute(self, cycles: float, cpu_hz: float | None = None) -> None:
        """Charge processor cycles: f per second, kappa f^2 joules each; cpu_hz: f, if not full speed."""
        hardware = self.hardware if cpu_hz is None else replace(self.hardware, cpu_hz=cpu_hz)
        self.compute_air_s += hardware.compute_air_s(cycles)
        self.compute_j += hardware.compute_j(cycles)

    def transmit(
        self,
        receivers: Sequence[int],
        airtime_s: float,
        *,
        joules: float | None = None,
        start_air_s: float | None = None,
    ) -> None:
        """Charge one transmission, in equal shares to the links of its receivers.

        joules: its energy, if it is not sent at full power.
        start_air_s: its start; the time of the transmission then does not count as waiting for a slot.
        """
        if start_air_s is not None:
            self._sends.append((start_air_s, start_air_s + airtime_s))
        if joules is None:
            joules = self.hardware.tx_power_w * airtime_s
        for receiver in receivers:
            share = LinkAccount(tx_air_s=airtime_s / len(receivers), tx_j=joules / len(receivers))
            self._links_j.append(share.tx_j)
            self._entries.setdefault(receiver, []).append(share)

    def receive(self, sender: int, airtime_s: float) -> None:
        """Charge the reception of one transmission."""
        heard = LinkAccount(rx_air_s=airtime_s, rx_j=self.hardware.rx_power_w * airtime_s)
        self._links_j.append(heard.rx_j)
        self._entries.setdefault(sender, []).append(heard)

    def note_side_information(self, *, sent_s: float = 0.0, received_s: float = 0.0) -> None:
        """Record that airtime which is charged to links has carried the norms of analog frames."""
        self.side_information_j += self.hardware.tx_power_w * sent_s + self.hardware.rx_power_w * received_s

    def listen(self, neighbours: Sequence[int], air_s: float) -> None:
        """Keep the radio on for so long; what frames leave of it is charged to the links in equal shares."""
        self._on_air_s += air_s
        used_s = fsum(one.tx_air_s + one.rx_air_s for entries in self._entries.values() for one in entries)
        for neighbour in neighbours if self._on_air_s > used_s else ():
            self.receive(neighbour, (self._on_air_s - used_s) / len(neighbours))

    def wait_for_slot(self, ready_air_s: float, start_air_s: float) -> None:
        """Record a period in which the device was ready to send and waited for its slot."""
        self._waits.append((ready_air_s, start_air_s))

    def charge_idle(self, air_s: float) -> None:
        """Charge the idle power for simulated time that has passed."""
        self.idle_j += self.hardware.idle_power_w * air_s


def idle_wait_s(waits: Sequence[Span], busy: Sequence[Span]) -> float:
    """Return the length of the union of all waits, without the time in busy; spans may be in any order."""
    steps = [(at, step, 0) for begin, end in waits for at, step in ((begin, 1), (end, -1))]
    steps += [(at, 0, step) for begin, end in busy for at, step in ((begin, 1), (end, -1))]
    total = before = 0.0
    waiting = sending = 0
    for at, waits_more, sends_more in sorted(steps):
        if waiting and not sending:
            total += at - before
        waiting, sending, before = waiting + waits_more, sending + sends_more, at
    return total
