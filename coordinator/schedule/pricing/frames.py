"""Transmission of an aggregation's frames: their rates, retransmissions, airtime and energy.

Legend: p is the probability that a packet is lost in one attempt, P the number of packets in a frame. A frame
to several receivers has the rate of the worst link, and a packet is sent again if any receiver misses it.
Derived for this project.

The first axis of every array counts draws; each draw has its own fades and its own lost packets.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from math import ceil
from typing import Literal, NamedTuple

import numpy as np

from coordinator.schedule.pricing.segmentation import Segmentation, num_loss_units
from protocol.arrays import Floats, Ints
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Modulation, Radio
from protocol.link.access.medium_access import Access
from protocol.link.airtime import HEADER_BITS, side_symbols
from protocol.radio.delivery import Delivery
from protocol.radio.hardware import fleet
from protocol.radio.modulation import BITS_PER_SYMBOL, permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.radio.rate import choose_modulations, packet_losses
from protocol.radio.shannon import airtime_share, mean_airtime_share
from protocol.random_streams import Purpose, stream
from protocol.theory.fading_distributions import equally_likely_gains, fewer_gains

Cast = Literal["unicast", "broadcast"]

COHERENCE = 0.0725
"""Coherence time times Doppler shift. Within this time gains correlate by more than 0.9 = J0(2 pi 0.0725)^2,
the correlation that `choose` requires of two reports."""
_NUM_CELLS = 50_000
"""Draws times devices squared, approximately."""
_FEWEST_DRAWS, _MOST_DRAWS = 4, 50
_LOWEST_DB, _HIGHEST_DB, _STEP_DB = -40.0, 80.0, 0.01
"""Range and step of the SNRs for which losses are tabulated; outside the range the nearest value is used."""
_NUM_FADES = 200
_RARE = 1e-6
"""Share of frames below which further attempts are ignored."""


def circuit_shares(experiment: Experiment) -> Floats:
    """Return the share of each device's full power for sending that it draws however weak its signal is."""
    return np.array([own.tx_circuit_power_w / own.tx_power_w for own in fleet(experiment)])


def powers_w(experiment: Experiment) -> tuple[Floats, Floats]:
    """Return the power of each device while it sends, and while it receives."""
    devices = fleet(experiment)
    return np.array([own.tx_power_w for own in devices]), np.array([own.rx_power_w for own in devices])


@dataclass(frozen=True, eq=False)
class Hops:
    """Transmissions that every frame takes; each goes from one sender to one or more receivers."""

    senders: Ints
    """Shape (num_hops,)."""
    receivers: Ints
    """Shape (num_links,): receivers of the first hop, then of the second one, and so on."""
    starts: Ints
    """Index of each hop's first receiver, shape (num_hops,)."""

    @classmethod
    def of(cls, groups: Iterable[tuple[int, Sequence[int]]]) -> "Hops":
        """Build the hops from the sender and the receivers of every transmission."""
        senders, receivers = zip(*groups, strict=True)
        return cls(
            np.array(senders, dtype=np.intp),
            np.array([receiver for group in receivers for receiver in group], dtype=np.intp),
            np.cumsum([0, *map(len, receivers[:-1])], dtype=np.intp),
        )

    @classmethod
    def to_neighbours(cls, edges: Iterable[tuple[int, int]], cast: Cast) -> "Hops":
        """Let every device send to all its neighbours: at once (broadcast) or one by one (unicast)."""
        a, b = np.array(list(edges), dtype=np.intp).reshape(-1, 2).T
        senders, receivers = np.concatenate((a, b)), np.concatenate((b, a))
        in_order = np.lexsort((receivers, senders))
        senders, receivers = senders[in_order], receivers[in_order]
        if cast == "unicast":
            return cls(senders, receivers, np.arange(len(senders)))
        alone, starts = np.unique(senders, return_index=True)
        return cls(alone, receivers, starts)

    @cached_property
    def of_links(self) -> Ints:
        """Index of each link's hop, shape (num_links,)."""
        return np.repeat(np.arange(len(self.senders)), np.diff([*self.starts, len(self.receivers)]))


@dataclass(frozen=True, eq=False)
class FrameTransmission:
    """Airtime, attempts and energy of equal frames that are sent over some hops."""

    frame_s: Floats
    """Airtime of the first attempt, shape (num_draws, num_hops)."""
    retransmission_s: Floats
    """Airtime of a retransmission, same shape."""
    attempts: Floats
    """Attempts until a receiver has the frame, shape (num_draws, num_frames, num_links)."""
    tx_j: Floats
    """Energy of each device for sending all frames and acknowledgements, mean over draws, shape
    (num_devices,)."""
    rx_j: Floats
    """The same for receiving."""


class LinkSnrs(NamedTuple):
    """Es/N0 of all links [dB], sorted by sender and then by receiver; arrays of shape (num_links,)."""

    senders: Ints
    receivers: Ints
    snrs_db: Floats

    @classmethod
    def of(cls, snrs_db: Floats) -> "LinkSnrs":
        """Take the links from a matrix: the row sends, the column receives, and -inf is no link."""
        senders, receivers = np.nonzero(np.isfinite(snrs_db))
        return cls(senders, receivers, snrs_db[senders, receivers])


class SimulatedLinks:
    """The links between devices, in several draws of their fades."""

    def __init__(
        self,
        experiment: Experiment,
        tables: tuple[PacketErrorTable, ...],
        links: LinkSnrs,
        *,
        faded: bool,
        attempt_s: float,
        deliveries: Mapping[tuple[int, int], Delivery] | None = None,
        drifts_db: Mapping[tuple[int, int], Floats] | None = None,
    ) -> None:
        """Use the links as they are, or (faded) draw the fades of links with these mean SNRs.

        If fades end before the next attempt, a frame experiences many of them, and losses are averaged over
        fades. attempt_s: time from one attempt to the next. deliveries: those of a trace, by sender and
        receiver; they replace the SNRs, and the draws are rounds of the run. drifts_db: as in `Network`.
        """
        radio, self._num_devices = experiment.radio, experiment.devices
        self._experiment, self._tables = experiment, tables
        self._averaged = radio.fading != "none" and radio.coherence_packets > 0
        self._averaged &= radio.doppler_hz * attempt_s > COHERENCE
        self._num_draws = min(max(ceil(_NUM_CELLS / self._num_devices**2), _FEWEST_DRAWS), _MOST_DRAWS)
        self._links = links.senders * self._num_devices + links.receivers
        self._snrs_db = links.snrs_db[None]
        self._measured_losses = self._draw_rounds(links, deliveries) if deliveries else None
        if (
            faded
            and not deliveries
            and radio.kind != "ideal"
            and radio.fading != "none"
            and not self._averaged
        ):
            self._snrs_db = links.snrs_db + self._draw_fades_db(links)
        if faded and drifts_db:
            self._snrs_db = self._snrs_db + self._draw_drifts_db(links, drifts_db)

    def send(self, hops: Hops, cut: Segmentation, access: Access, num_frames: int) -> FrameTransmission:
        """Send num_frames frames of a segmented model over every hop."""
        radio, links, bandwidth_hz = access.radio, hops.of_links, access.bandwidth_hz
        modulations, p, parts = self._choose(hops, cut, access.slowest)
        packets_s = cut.num_bits / cut.num_frames / cut.rates_bps(radio, bandwidth_hz)[modulations]
        if radio.follows_capacity:
            packets_s = packets_s * self._airtime_shares(hops)
        frame_s = packets_s + side_symbols(radio, cut.side_bits / cut.num_frames) / bandwidth_hz
        bitmap_symbols = side_symbols(radio, HEADER_BITS + cut.most_packets)

        heard_s, acks = frame_s[:, links], np.ones_like(p)
        retransmissions, retransmissions_s = np.zeros_like(frame_s), np.zeros_like(frame_s)
        for attempt in range(1, radio.attempts):
            arrived = 1 - p**attempt
            has_all = arrived**parts
            is_sent = 1 - np.multiply.reduceat(has_all, hops.starts, axis=1)
            if is_sent.max() < _RARE:
                break
            missed_by_any = 1 - np.multiply.reduceat(arrived, hops.starts, axis=1)
            sent_s = missed_by_any * packets_s + is_sent * bitmap_symbols / bandwidth_hz
            heard_s = heard_s + (1 - has_all) * (sent_s / np.maximum(is_sent, _RARE))[:, links]
            acks = acks + 1 - has_all
            retransmissions, retransmissions_s = retransmissions + is_sent, retransmissions_s + sent_s
        acks_s = acks * access.ack_turn_s

        def by_device(devices: Ints, spent_s: Floats) -> Floats:
            total_s = np.zeros(self._num_devices)
            np.add.at(total_s, devices, num_frames * spent_s.mean(axis=0))
            return total_s

        tx_s = by_device(hops.senders, frame_s + retransmissions_s) + by_device(hops.receivers, acks_s)
        rx_s = by_device(hops.receivers, heard_s) + by_device(hops.senders[links], acks_s)
        tx_w, rx_w = powers_w(self._experiment)
        return FrameTransmission(
            frame_s,
            retransmissions_s / np.maximum(retransmissions, _RARE),
            self._draw_attempts(p, parts, num_frames),
            tx_s * tx_w,
            rx_s * rx_w,
        )

    def losses(self, hops: Hops, cut: Segmentation) -> Floats:
        """Return p of each link, shape (num_draws, num_links), or with one row if all draws are equal."""
        return self._choose(hops, cut, cut.slowest)[1]

    def _choose(self, hops: Hops, cut: Segmentation, slowest: Modulation) -> tuple[Ints, Floats, Floats]:
        """Return the modulation of each hop, and for each link p and the number of parts of a frame.

        Modulations are indices into the permitted ones. Parts of a frame are lost independently of each
        other.
        """
        radio, links = self._experiment.radio, hops.of_links
        losses, parts = _losses_on_grid(radio, cut, self._tables, averaged=self._averaged)
        used = self._used(hops)
        if self._measured_losses is not None:
            p = self._measured_losses[:, used]
            return (
                np.zeros((len(p), len(hops.senders)), np.intp),
                p,
                np.full_like(p, num_loss_units(radio, cut)),
            )
        snrs_db = np.clip(self._snrs_db[:, used], _LOWEST_DB, _HIGHEST_DB)
        at = np.rint((snrs_db - _LOWEST_DB) / _STEP_DB).astype(np.intp)
        chosen = choose_modulations(radio, losses, slowest=slowest)[at]
        modulations = np.minimum.reduceat(chosen, hops.starts, axis=1)
        where = modulations[:, links], at
        return modulations, losses[where], parts[where]

    def _used(self, hops: Hops) -> Ints:
        """Return the index of each link of the hops among all links."""
        return np.searchsorted(self._links, hops.senders[hops.of_links] * self._num_devices + hops.receivers)

    def _airtime_shares(self, hops: Hops) -> Floats:
        """Return the factor by which an adaptive Shannon rate shortens the packets of each hop."""
        radio, snrs = self._experiment.radio, 10 ** (self._snrs_db[:, self._used(hops)] / 10)
        if self._averaged:
            return mean_airtime_share(radio, snrs, hops.starts)
        return airtime_share(radio, np.minimum.reduceat(snrs, hops.starts, axis=1))

    def _draw_rounds(self, links: LinkSnrs, deliveries: Mapping[tuple[int, int], Delivery]) -> Floats:
        """Return the losses in a round of each equal part of the run, shape (num_draws, num_links)."""
        last_change = max(way.rounds[-1] for way in deliveries.values())
        if self._experiment.radio.loss_file:  # all rounds are alike, so a short run must not limit the draws
            ends = zip(links.senders.tolist(), links.receivers.tolist(), strict=True)
            return 1 - np.array([[deliveries[way].ratio(0) for way in ends]])
        num_rounds = self._experiment.planned_rounds or last_change + 1
        self._num_draws = num_draws = min(self._num_draws, num_rounds)
        within = stream(self._experiment.seed, Purpose.PLANNING).random(num_draws)
        rounds = np.arange(num_draws)
        if num_draws < num_rounds:
            rounds = ((rounds + within) * num_rounds / num_draws).astype(np.intp)
        ways = [deliveries[way] for way in zip(links.senders.tolist(), links.receivers.tolist(), strict=True)]
        return 1 - np.array([[way.ratio(round_) for way in ways] for round_ in rounds.tolist()])

    def _draw_drifts_db(self, links: LinkSnrs, drifts_db: Mapping[tuple[int, int], Floats]) -> Floats:
        """Return the drift of each link, shape (num_draws, num_links); they pass a short run repeatedly."""
        num_rounds = len(next(iter(drifts_db.values())))
        ends = zip(links.senders.tolist(), links.receivers.tolist(), strict=True)
        by_round_db = np.array([drifts_db[a, b] for a, b in ends]).reshape(-1, num_rounds).T
        drawn = (np.arange(self._num_draws) + 0.5) * max(num_rounds / self._num_draws, 1)
        drawn_db: Floats = by_round_db[drawn.astype(np.intp) % num_rounds]
        return drawn_db

    def _draw_fades_db(self, links: LinkSnrs) -> Floats:
        """Draw the fades of all links; each covers the whole distribution (Latin hypercube sampling).

        Numbers are drawn for all pairs of devices, so that a link has the same fades in any graph, but only
        those of links are kept: all of them would not fit into the memory.
        """
        rng, n = stream(self._experiment.seed, Purpose.PLANNING), self._num_devices
        ends = np.minimum(links.senders, links.receivers), np.maximum(links.senders, links.receivers)
        pairs, pair_of_link = np.unique(ends[0] * n + ends[1], return_inverse=True)
        linked = np.split(pairs % n, np.searchsorted(pairs, n * np.arange(1, n)))

        def draw() -> Floats:
            rows = [rng.random(n)[others] for _ in range(self._num_draws) for others in linked]
            return np.concatenate(rows).reshape(self._num_draws, -1)

        quantiles = (draw().argsort(axis=0) + draw()) / self._num_draws
        gains = equally_likely_gains(self._experiment.radio.fade)
        fades_db: Floats = 10 * np.log10(gains[(quantiles * len(gains)).astype(np.intp)])
        return fades_db[:, pair_of_link]

    def _draw_attempts(self, p: Floats, parts: Floats, num_frames: int) -> Floats:
        """Draw the attempt in which the last part of a frame arrives: P(at most k) = (1 - p^k)^parts."""
        attempts = self._experiment.radio.attempts
        if attempts == 1:
            return np.ones((1, num_frames, p.shape[1]))
        rng = stream(self._experiment.seed, Purpose.PLANNING, attempt=1)
        log_u = -rng.standard_exponential((self._num_draws, num_frames, p.shape[1]))
        p = np.minimum(p, np.nextafter(1, 0))  # a dead link needs all attempts; p = 1 would give 0 / 0
        with np.errstate(divide="ignore"):
            needed = np.log(-np.expm1(log_u / parts[:, None])) / np.log(p)[:, None]
        drawn: Floats = np.clip(np.ceil(needed), 1, attempts)
        return drawn


@lru_cache(maxsize=16)
def _losses_on_grid(
    radio: Radio, cut: Segmentation, tables: tuple[PacketErrorTable, ...], *, averaged: bool
) -> tuple[Floats, Floats]:
    """Return p of every permitted modulation over a grid of SNRs, shape (num_modulations, num_snrs).

    Also return the number of parts of a frame that are lost independently of each other. These are its
    packets; or, averaged over fades that last for n packets, the number with which whole frames arrive
    equally often: (1 - p)^parts = E[(1 - p(g))^n]^(P / n).
    """
    snrs_db = np.arange(_LOWEST_DB, _HIGHEST_DB + _STEP_DB / 2, _STEP_DB)
    losses = packet_losses(radio, 10 ** (snrs_db / 10), cut.packet_bits, tables)
    packets = num_loss_units(radio, cut)
    if not averaged:
        return losses, np.full_like(losses, packets)
    bits = np.array([BITS_PER_SYMBOL.get(m, 1) for m in permitted(radio)])  # the Shannon rate is the only one
    in_a_fade = radio.coherence_packets * bits / BITS_PER_SYMBOL.get(permitted(radio, cut.slowest)[0], 1)
    n = np.minimum(in_a_fade, packets)[:, None]
    shifts = np.rint(10 * np.log10(fewer_gains(radio.fade, _NUM_FADES)) / _STEP_DB).astype(np.intp)
    places, arrives, all_arrive = np.arange(len(snrs_db)), np.zeros_like(losses), np.zeros_like(losses)
    for shift in shifts:
        arrived = 1 - losses[:, np.clip(places + shift, 0, len(places) - 1)]
        arrives += arrived / len(shifts)
        all_arrive += arrived**n / len(shifts)
    with np.errstate(divide="ignore", invalid="ignore"):
        parts = packets / n * np.log(all_arrive) / np.log(arrives)
    parts = np.where(np.isfinite(parts), np.maximum(parts, 1.0), packets)
    return np.maximum(1 - arrives, 0.0), parts
