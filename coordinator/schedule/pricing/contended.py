"""Costs of gossip with random access: some rounds of contention are played through, as devices will.

The first axis of arrays counts draws; each has its own fades, and the contention of one of these rounds.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from coordinator.network.changing import MAX_ROUNDS
from coordinator.schedule.pricing.frames import Hops, powers_w
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.link.access.contention import Attempt, Medium
from protocol.link.access.medium_access import Access
from protocol.link.access.power_medium import PowerMedium
from protocol.link.access.star_medium import StarMedium
from protocol.random_streams import Purpose, stream
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import STATS_BITS

_NUM_PACKETS = 30_000
"""Packets of all devices after which no further round is played through."""
_MOST_ROUNDS = 32


class Contended(NamedTuple):
    """One gossip step."""

    took_s: Floats
    """From the moment when a link's sender is ready until both ends have finished, shape (num_draws,
    num_links)."""
    tx_s: Floats
    """Airtime that each device sends, shape (num_devices,)."""
    rx_s: Floats
    """The same for the frames that it receives."""
    collided: float
    """Share of packets that collisions have destroyed in the first attempt."""


def num_played(experiment: Experiment, num_packets: float) -> int:
    """Return how many rounds stand for all, if each has so many packets."""
    return max(min(int(_NUM_PACKETS / max(num_packets, 1)), _MOST_ROUNDS, experiment.rounds), 1)


def played_rounds(experiment: Experiment, num_packets: float) -> range:
    """Return these rounds; they are spread over the run if positions and fades affect the contention."""
    number = num_played(experiment, num_packets)
    step = min(experiment.rounds, MAX_ROUNDS) // number if experiment.radio.senses_power else 1
    return range(0, number * step, step)


def radio_j(experiment: Experiment, steps: Sequence[Contended], on_s: Floats) -> tuple[Floats, Floats]:
    """Return each device's energy for sending, and for receiving and listening; its radio is on for on_s."""
    tx_s, rx_s = np.sum([(step.tx_s, step.rx_s) for step in steps], axis=0)
    tx_w, rx_w = powers_w(experiment)
    return tx_w * tx_s, rx_w * np.maximum(rx_s, on_s - tx_s)


@dataclass(frozen=True, eq=False)
class ContendedLinks:
    """Sends frames over the hops of a graph."""

    experiment: Experiment
    access: Access
    layout: Layout
    medium: Medium | PowerMedium | StarMedium
    hops: Hops

    def steps(self, losses: Floats, rounds: Sequence[int], number: int) -> list[Contended]:
        """Play through gossip steps; losses: of packets by noise, shape (any number, num_links).

        Only the first follows local steps of unequal length, so the second stands for all later ones.
        """
        first, *later = (self._step(losses, rounds, part) for part in range(min(number, 2)))
        return [first, *later * (number - 1)]

    def _step(self, losses: Floats, rounds: Sequence[int], part: int) -> Contended:
        hops, access, layout = self.hops, self.access, self.layout
        # Without retransmissions, noise changes no cost.
        num_draws = max(len(rounds), len(losses) if access.radio.attempts > 1 else 1)
        took_s, collided = np.zeros((num_draws, len(hops.receivers))), list[float]()
        tx_s, rx_s = np.zeros((2, self.experiment.devices))
        rng = stream(self.experiment.seed, Purpose.PLANNING, round_=rounds[0], attempt=2 + part)
        links_of_hops = np.split(np.arange(len(hops.receivers)), hops.starts[1:])
        first_bits = STATS_BITS if self.experiment.announces_steps else 0
        for draw in range(num_draws):
            round_, p = rounds[draw * len(rounds) // num_draws], losses[draw % len(losses)]
            for sender, links in zip(hops.senders.tolist(), links_of_hops, strict=True):
                missing, end_s = np.ones((len(links), layout.num_packets), dtype=np.bool_), 0.0
                for number in range(access.radio.attempts):
                    packets, rows = np.flatnonzero(missing.any(axis=0)), np.flatnonzero(missing.any(axis=1))
                    if not len(packets):
                        break
                    attempt, receivers = (
                        Attempt(round_, part, number, len(packets)),
                        hops.receivers[links[rows]],
                    )
                    passages = [self.medium.passage(attempt, sender, to) for to in receivers.tolist()]
                    clear = np.array([passage.clear for passage in passages])
                    lost = ~clear | (rng.random(clear.shape) < p[links[rows], None])
                    intact = passages[0].intact
                    missing[np.ix_(rows, packets)] &= lost if intact is None else ~intact
                    if not number:
                        collided += (1 - clear.mean(axis=1)).tolist()
                    bits, sent = (
                        (layout.num_packets, layout.subset(packets)) if number else (first_bits, layout)
                    )
                    frame_s = access.frame_airtime_s(sent, access.modulations[0], side_bits=bits)
                    header_s = access.side_airtime_s(bits)
                    end_s += header_s + passages[0].took_s + access.ack_turn_s
                    took_s[draw, links[rows]] = end_s
                    tx_s[sender] += passages[0].sending_s(frame_s, header_s)
                    rx_s[sender] += len(rows) * access.ack_turn_s
                    tx_s[receivers] += passages[0].acks_s + access.ack_turn_s
                    rx_s[receivers] += [passage.receiving_s(frame_s, header_s) for passage in passages]
        return Contended(took_s, tx_s / num_draws, rx_s / num_draws, float(np.mean(collided)))
