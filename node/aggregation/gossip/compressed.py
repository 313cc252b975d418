"""Digital gossip whose frames carry compressed differences; protocol/link/memory.py has the rules."""

from abc import ABC, abstractmethod

import numpy as np
import torch

from node.aggregation.gossip.digital import DigitalExchange
from node.aggregation.gossip.gossip import Encoded
from node.aggregation.mixing import WeightedSum
from node.host.checkpoint import State
from node.host.processor import bring
from node.host.stopwatch import Stopwatch
from node.radio.link_layer import Inbound, LinkLayer, Outbound, Reader
from protocol.arrays import Bytes, Float32s
from protocol.experiment.experiment import Experiment
from protocol.link.bit_errors import Mask
from protocol.link.coding_cost import coding_cycles
from protocol.link.memory import Copy, Receipt, Sender, Step
from protocol.random_streams import Purpose, stream
from protocol.wire.codec import Selection
from protocol.wire.device_stats import DeviceStats
from protocol.wire.differences import DifferenceLayout
from protocol.wire.frame import Header


class DifferenceExchange(DigitalExchange, ABC):
    """An exchange of differences to memories, which lie on the host throughout the run."""

    def __init__(
        self,
        link_layer: LinkLayer,
        layout: DifferenceLayout,
        arrived: WeightedSum,
        initial: torch.Tensor,
        experiment: Experiment,
    ) -> None:
        """Begin all memories at initial, the message before any training, shape (num_values,)."""
        grid, adaptive = link_layer.radio.grid, experiment.training.is_adaptive
        super().__init__(
            link_layer, grid, layout, arrived, experiment.aggregation, adaptive=adaptive, needs_acks=True
        )
        self._experiment, self._differences = experiment, layout
        self._step = Step(0, np.empty(0))
        self._begin_memories(initial.cpu().numpy())

    @abstractmethod
    def _begin_memories(self, initial: Float32s) -> None:
        """Begin the memories; initial may change after this call."""

    @abstractmethod
    def _read(self, header: Header, sent: Selection, intact: Mask) -> tuple[torch.Tensor, Mask]:
        """Return the values to mix of a neighbour's packets, and which packets could be read."""

    @property
    def _reader(self) -> Reader:
        return self._read

    def _coding_cycles(self) -> float:
        return coding_cycles(self._experiment, self._layout, len(self._radio.row.shares))

    def _begin_step(self, round_: int, gossip_step: int) -> None:
        """Draw what all devices share in a gossip step, and charge its compression."""
        rng = stream(self._radio.seed, Purpose.QUANTISATION, round_=round_, attempt=gossip_step)
        self._step = Step(round_ * self._aggregation.gossip_steps + gossip_step, self._differences.draw(rng))
        self._radio.charge_coding(self._coding_cycles())


class CompressedExchange(DifferenceExchange):
    """Keeps one memory for all neighbours, and a copy of each neighbour's."""

    def _begin_memories(self, initial: Float32s) -> None:
        neighbours = self._peers.neighbours
        self.sender = Sender(self._differences, initial, neighbours)
        self.copies = {device: Copy(self._differences, initial) for device in neighbours}
        self._incarnations = {device: neighbour.incarnation for device, neighbour in neighbours.items()}

    def state_dict(self) -> State:
        """Return all memories."""
        copies = {device: copy.state_dict() for device, copy in self.copies.items()}
        return {"sender": self.sender.state_dict(), "copies": copies}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.sender.load_state_dict(state["sender"])
        for device, copy in self.copies.items():
            copy.load_state_dict(state["copies"][device])

    def encode(self, x: torch.Tensor, round_: int, gossip_step: int, stats: DeviceStats) -> Encoded:
        """Compress x, shape (num_values,), unless this device has no links in this round."""
        if round_ == 0:  # it may sleep
            self.sender.keep_first_memory()
        return super().encode(x, round_, gossip_step, stats)

    def advance(self, watch: Stopwatch) -> bool:
        """Receive frames; once no more can come, decide which proposals are remembered, and return True."""
        if not super().advance(watch):
            return False
        if (outbound := next(iter(self._outbounds.values()), None)) is not None:
            has_ended = self._peers.inbox.has_ended
            receipts = {
                device: Receipt(outbound.sending.got(device), device in outbound.unread, has_ended(device))
                for device in self.copies
            }
            self.sender.conclude(receipts)
        return True

    def _write(self, x: torch.Tensor, round_: int, gossip_step: int, payload: Bytes) -> torch.Tensor:
        self._begin_step(round_, gossip_step)
        return bring(self.sender.write(x.cpu().numpy(), self._step, payload), x.device)

    def _read(self, header: Header, sent: Selection, intact: Mask) -> tuple[torch.Tensor, Mask]:
        copy = self.copies[header.sender]
        if header.incarnation != self._incarnations[header.sender]:
            self._incarnations[header.sender] = header.incarnation
            copy.forget()
        values, readable = copy.read(sent, intact, self._step)
        return bring(values, self._own.device), readable

    def _counted(self, inbound: Inbound, outbound: Outbound | None) -> Mask | None:
        counted = super()._counted(inbound, outbound)
        is_settling = self.sender.copy.is_settling | self.copies[inbound.device].is_settling
        return None if counted is None else counted & ~is_settling

    def _delivered(self, device: int, counted: Mask, outbound: Outbound) -> Mask | None:
        # A packet of the neighbour that was lost may have said that it mixes nothing there.
        return counted if self._config.symmetric else None
