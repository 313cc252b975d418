"""Expected cost of sending one model over each link, from the link's SNR."""

from dataclasses import dataclass, replace
from functools import cached_property
from math import inf

import numpy as np

from coordinator.network.network import Network
from coordinator.schedule.pricing.cost_model import CostModel
from coordinator.schedule.pricing.frames import Cast, LinkSnrs, SimulatedLinks, circuit_shares, powers_w
from coordinator.schedule.pricing.segmentation import Segmentation, symbols_at
from coordinator.schedule.pricing.simulation import AggregationSimulation, Frames
from coordinator.schedule.routes.costs import AckCosts, Cost, LinkCosts
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Radio
from protocol.link.access.medium_access import NORM_BITS, num_blocks, statistics_airtime_s
from protocol.link.channel import tree_chunks
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.codecs.codec import Layout

MAX_PACKET_LOSS = 0.99
"""Share of packets lost after all retransmissions from which on a link counts as missing."""


@dataclass(frozen=True)
class CostInputs:
    """Inputs of the cost of sending one model, apart from the SNRs."""

    experiment: Experiment
    layout: Layout
    network: Network
    tables: tuple[PacketErrorTable, ...] = ()

    @cached_property
    def whole(self) -> Frames:
        """The model in one frame, as in gossip."""
        return Frames.of(self.experiment, self.network, (self.layout,), scheduled=False)

    def among(self, members: int) -> "CostFromSnr":
        """Split the model for this number of devices: in chunks, and in one part per ring device."""
        experiment, network, most = self.experiment, self.network, self.layout.num_values
        chunks, parts = tree_chunks(experiment, self.layout), self.layout.cut(min(max(members, 1), most))
        layouts = (tuple(chunk.layout for chunk in some) for some in (chunks, parts))
        return CostFromSnr(self, *(Frames.of(experiment, network, some, scheduled=True) for some in layouts))

    @property
    def cast(self) -> Cast:
        """How gossip sends; an analog radio always uses unicast, since it precodes for each receiver."""
        radio = self.experiment.radio
        return "unicast" if radio.kind == "analog" else radio.cast

    def mean_snrs(self) -> LinkSnrs:
        """Return the mean SINR of all links."""
        ends = [(a, b, link["mean_sinr_db"]) for a, b, link in self.network.graph.edges(data=True)]
        links = sorted(
            [(a, b, snrs_db[b]) for a, b, snrs_db in ends] + [(b, a, snrs_db[a]) for a, b, snrs_db in ends]
        )
        senders, receivers, snrs_db = np.array(links).reshape(-1, 3).T
        return LinkSnrs(senders.astype(np.intp), receivers.astype(np.intp), snrs_db)

    def mean_matrix(self) -> Floats:
        """Return the mean SINR [dB] from row's to column's device, shape (n, n); -inf without a link."""
        snrs_db, links = np.full((self.experiment.devices,) * 2, -inf), self.mean_snrs()
        snrs_db[links.senders, links.receivers] = links.snrs_db
        return snrs_db

    def gossip(self) -> tuple[AggregationSimulation, Cost]:
        """Return the expected cost of a round's gossip over all links, and the replay behind it."""
        experiment, edges = self.experiment, list(self.network.graph.edges)
        gossip_steps = experiment.aggregation.gossip_steps
        if experiment.radio.kind == "analog":  # a sender's power depends on the others of its receiver
            cost_model = self.among(experiment.devices).of(self.mean_matrix(), faded=True)
            return cost_model.simulation, cost_model.gossip(edges, gossip_steps=gossip_steps, cast=self.cast)
        simulation = self.simulation()
        return simulation, simulation.gossip(edges, gossip_steps=gossip_steps, cast=self.cast)

    def simulation(self, links: LinkSnrs | None = None, *, faded: bool = True) -> AggregationSimulation:
        """Return the replay of whole frames over some links; by default over all, at their mean SINRs."""
        experiment, frames = self.experiment, self.whole
        air = SimulatedLinks(
            experiment,
            self.tables,
            links or self.mean_snrs(),
            faded=faded,
            attempt_s=frames.grid.of_gossip.attempt_s,
            deliveries=self.network.deliveries,
            drifts_db=self.network.drifts_db,
        )
        return AggregationSimulation(experiment, air, frames, frames, frames)


@dataclass(frozen=True, eq=False)
class CostFromSnr:
    """Cost functions for one model among a number of devices, for each way of splitting it."""

    inputs: CostInputs
    chunked: Frames
    parted: Frames

    def of(self, snrs_db: Floats, *, faded: bool) -> CostModel:
        """Return the cost of sending a whole model over every link.

        snrs_db: Es/N0 from each row's to each column's device, shape (n, n), -inf without a link; the mean
        over fading (faded), or the current value. In chunks and parts, a link that delivers next to nothing
        has an infinite cost.
        """
        inputs, links, analog = self.inputs, LinkSnrs.of(snrs_db), None
        if self._radio.kind == "analog":
            nothing = np.full_like(snrs_db, inf)
            analog, chunked, parted = self._analog(snrs_db), *(2 * [LinkCosts(nothing, nothing)])
        else:
            cuts = self.chunked.cut, self.parted.cut
            chunked, parted = (self._digital(snrs_db, cut, faded=faded) for cut in cuts)
        simulation = replace(inputs.simulation(links, faded=faded), chunked=self.chunked, parted=self.parted)
        if self._radio.refresh is not None:
            digital = inputs.experiment.model_copy(update={"radio": self._radio.refresh})
            refresh = replace(inputs, experiment=digital).simulation(links, faded=faded)
            simulation = replace(simulation, refresh=refresh)
        return CostModel(chunked, parted, simulation, np.isfinite(snrs_db), analog)

    def _digital(self, snrs_db: Floats, cut: Segmentation, *, faded: bool) -> LinkCosts:
        radio = self._radio
        tx_w, rx_w = powers_w(self.inputs.experiment)
        linked = np.isfinite(snrs_db)
        if radio.kind == "ideal":
            free = np.where(linked, 0.0, inf)
            return LinkCosts(free, free)
        takes = symbols_at(np.where(linked, snrs_db, 0.0), radio, cut, self.inputs.tables, faded=faded)
        linked &= takes.lost < MAX_PACKET_LOSS
        access = self.inputs.whole.grid.of_gossip
        data_s = takes.data / access.bandwidth_hz
        acks_s = access.parallel_acks * takes.acks / access.bandwidth_hz
        acks = AckCosts(tx_j=tx_w[None, :] * acks_s, rx_j=rx_w[:, None] * acks_s)
        return LinkCosts(
            tx_j=np.where(linked, tx_w[:, None] * data_s, inf),
            rx_j=np.where(linked, rx_w[None, :] * data_s, inf),
            acks=acks if radio.attempts > 1 else None,
        )

    def _analog(self, snrs_db: Floats) -> LinkCosts:
        """Return the costs of analog gossip.

        Each receiver has a slot in which it sums up its neighbours' signals, and all senders invert their
        channels. The sender with the weakest link sends at full power, every other one in proportion to its
        W_j^2 / SNR_j. All models are taken to have the same norm, and no sender to be silent because of a
        fade.
        """
        radio, layout, weights = self._radio, self.inputs.layout, self.inputs.network.weights.toarray()
        tx_w, rx_w = powers_w(self.inputs.experiment)
        linked = np.isfinite(snrs_db)
        access = self.inputs.whole.grid.of_gossip
        senders = np.maximum(linked.sum(axis=0), 1)
        signal_s = access.symbols_airtime_s(layout.coded.num_values)
        norms_s = access.side_airtime_s(NORM_BITS * num_blocks(radio, layout))
        announced_s = norms_s + statistics_airtime_s(access, layout)
        needs = np.where(linked, weights**2 / 10 ** (np.where(linked, snrs_db, 0.0) / 10), 0.0)
        together = radio.analog.superposition == "over_the_air"
        largest = needs.max(axis=0, initial=0.0) if together else needs
        shares = np.divide(needs, largest, out=np.zeros_like(needs), where=needs > 0)
        shares += (1 - shares) * circuit_shares(self.inputs.experiment)[:, None]
        at_once = senders if together else np.ones_like(senders)
        free = np.zeros_like(snrs_db)
        return LinkCosts(
            tx_j=np.where(linked, tx_w[:, None] * (signal_s * shares + announced_s), inf),
            rx_j=np.where(linked, rx_w[None, :] * (signal_s / at_once + announced_s), inf),
            acks=AckCosts(
                tx_j=free + tx_w[None, :] * norms_s / at_once[None, :], rx_j=free + rx_w[:, None] * norms_s
            ),
        )

    @property
    def _radio(self) -> Radio:
        return self.inputs.experiment.radio
