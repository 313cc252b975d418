"""One contention: all devices send their packets, each after a random backoff.

Slotted ALOHA is the case without carrier sense. Times are whole nanoseconds, so that equal moments are equal.
All packets have the same length. A packet collides at a receiver if the receiver, or another device that it
hears, sends during any part of it.
"""

from collections.abc import Iterator, Sequence
from math import log1p
from operator import itemgetter
from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.arrays import Floats
from protocol.link.bit_errors import Mask

Devices: TypeAlias = tuple[int, ...]

NEVER = 1 << 200
_DRAWS = 4096
"""Random numbers that are drawn at once."""


class Rules(NamedTuple):
    """The protocol."""

    packet_ns: int
    slot_ns: int
    idle_ns: int = 0
    ack_ns: int = 0
    windows: tuple[int, ...] = ()
    """Of CSMA: slots from which the backoff is drawn after 0, 1, ... collisions; the last stays."""
    max_repeats: int | None = None
    """None: broadcast, whose sender learns of no collision."""
    spacing_ns: int = 0
    """Shortest time between the starts of two transmissions of a device."""


class Station(NamedTuple):
    """One device."""

    hears: Devices
    receivers: Devices
    """With unicast they get their packets in turns: the first packet for each, then the second."""
    ready_ns: int = 0
    send_probability: float = 1.0
    """Of ALOHA."""


class Sent(NamedTuple):
    """The packets of one device in the order of sending; arrays have one entry for each."""

    ends_ns: Floats
    """End of its last transmission, with the ACK if there was one; as floats, which cannot overflow."""
    tries: npt.NDArray[np.int16]
    confirmed: Mask
    """False throughout with broadcast."""


def contend(
    stations: Sequence[Station], rules: Rules, num_packets: int, rng: np.random.Generator
) -> list[Sent]:
    """Let each device send so many packets to each of its receivers; return what became of them."""
    packet_ns, slot_ns, idle_ns, ack_ns, windows, max_repeats, spacing_ns = rules
    is_unicast, uniform = max_repeats is not None, uniforms(rng).__next__
    senses = [station.hears if windows else () for station in stations]
    around = [itemgetter(device, device, *station.hears) for device, station in enumerate(stations)]
    totals = [num_packets * (len(s.receivers) if is_unicast else bool(s.receivers)) for s in stations]
    scales = [1 / log1p(-s.send_probability) if s.send_probability < 1 else 0.0 for s in stations]

    def backoff_ns(device: int, collisions: int) -> int:
        if windows:
            return slot_ns * int(uniform() * windows[min(collisions, len(windows) - 1)])
        return slot_ns * int(log1p(-uniform()) * scales[device])

    # The last packet of the contention before needs its silence, too.
    first_ns = max(idle_ns, spacing_ns - packet_ns)
    # free: when a device's backoff continues. due: when it sends if all stays silent, or its packet ends.
    free = [s.ready_ns + first_ns if total else NEVER for s, total in zip(stations, totals, strict=True)]
    due = [at + backoff_ns(device, 0) if at < NEVER else at for device, at in enumerate(free)]
    began, sending, collided = [-NEVER] * len(due), [False] * len(due), [0] * len(due)
    records: list[list[tuple[int, int, bool]]] = [[] for _ in stations]

    def defer(devices: Devices, now: int, noticed: int, until: int) -> None:
        """Freeze the backoffs of devices, except those that end before the transmission is noticed."""
        for other in devices:
            since = free[other]
            if since < until:
                free[other], at = until, due[other]
                if at >= noticed and not sending[other]:
                    due[other] = until + (at - since if since >= now else -((now - at) // slot_ns) * slot_ns)

    while (now := min(due)) < NEVER:
        device = due.index(now)
        record, confirmed = records[device], False
        if sending[device]:
            start, end = began[device], now + 1
            receivers = stations[device].receivers
            receiver = receivers[len(record) % len(receivers)]
            began[device] = -NEVER
            confirmed = max(around[receiver](began)) <= start - packet_ns
            began[device] = start
            if confirmed and ack_ns:
                defer(senses[device], end, end, end + ack_ns + idle_ns)
                defer(senses[receiver], end, end, end + ack_ns + idle_ns)
                end += ack_ns
            sending[device] = False
        else:
            start, end = now, now + packet_ns
            defer(senses[device], now, now + slot_ns, end + idle_ns)
            if is_unicast:  # a hidden device may still spoil it; ends come before starts of the same moment
                sending[device], began[device], due[device] = True, now, end - 1
                continue
        if confirmed or collided[device] == (max_repeats or 0):
            record.append((end, collided[device] + 1, confirmed))
            collided[device] = 0
        else:
            collided[device] += 1
        if len(record) == totals[device]:
            free[device] = due[device] = NEVER
        else:
            free[device] = max(free[device], end + idle_ns, start + spacing_ns)
            due[device] = free[device] + backoff_ns(device, collided[device])
    tables = (np.array(record, dtype=np.float64).reshape(-1, 3).T for record in records)
    return [Sent(ends.copy(), tries.astype(np.int16), confirmed > 0) for ends, tries, confirmed in tables]


def uniforms(rng: np.random.Generator) -> Iterator[float]:
    """Yield random numbers from [0, 1) without end."""
    while True:
        yield from rng.random(_DRAWS).tolist()
