"""Compressed differences on a graph whose links change: each link has memories of its own.

No set of neighbours hears all frames of a device, so they cannot share a memory. A device therefore sends
each neighbour the difference to what that one has received before, and both ends mix the difference of their
two proposals. protocol/link/memory.py has the rules of one memory.
"""
# See docs/decisions/0062-a-packet-names-its-memory.md

from dataclasses import dataclass

import numpy as np
import torch

from node.aggregation.gossip.compressed import DifferenceExchange
from node.aggregation.gossip.gossip import Encoded
from node.host.checkpoint import State
from node.host.processor import bring
from node.host.stopwatch import Stopwatch
from node.radio.link_layer import Inbound, Outbound
from node.transport.payloads import SendBuffer
from protocol.arrays import Float32s
from protocol.link.bit_errors import Mask
from protocol.link.memory import Copy, Sender
from protocol.wire.codecs.codec import Selection
from protocol.wire.frame import Header


@dataclass
class _Link:
    sender: Sender
    copy: Copy
    """Of the neighbour's memory for this device."""
    incarnation: int


class LinkMemoryExchange(DifferenceExchange):
    """Keeps the memories of each link that has been in use."""

    def _begin_memories(self, initial: Float32s) -> None:
        layout = self._differences
        self._initial = initial.copy()
        self._links: dict[int, _Link] = {}
        self._message = np.zeros((layout.num_packets, layout.values_per_packet), dtype=np.float32)

    def state_dict(self) -> State:
        """Return all memories."""
        links = self._links.items()
        return {"links": {device: [one.sender.state_dict(), one.copy.state_dict()] for device, one in links}}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        for device, (sender, copy) in state["links"].items():
            link = self._link(device)
            link.sender.load_state_dict(sender)
            link.copy.load_state_dict(copy)

    def advance(self, watch: Stopwatch) -> bool:
        """Receive frames; once no more can come, decide which proposals are remembered, and return True."""
        if not super().advance(watch):
            return False
        for device, outbound in self._outbounds.items():
            self._links[device].sender.conclude({device: self._receipt(outbound, device)})
        return True

    def _encode(self, x: torch.Tensor, round_: int, gossip_step: int, side_bytes: int) -> Encoded:
        self._begin_step(round_, gossip_step)
        message, receivers = x.cpu().numpy(), self._radio.row.shares
        num_coded = self._differences.num_values
        self._message.reshape(-1)[:num_coded] = message[:num_coded]
        outgoing: dict[int, SendBuffer] = dict(
            zip(receivers, self._buffers.take(len(receivers)), strict=True)
        )
        for device, buffer in outgoing.items():
            self._compress(self._link(device).sender, message, buffer.payload[side_bytes:])
        return Encoded(outgoing, None)

    def _link(self, device: int) -> _Link:
        """Return the memories of a link; they begin anew with a new process of the neighbour."""
        incarnation, link = self._peers.neighbours[device].incarnation, self._links.get(device)
        if link is None or link.incarnation != incarnation:
            layout, initial = self._differences, self._initial
            link = self._links[device] = _Link(
                Sender(layout, initial, [device]), Copy(layout, initial), incarnation
            )
            link.sender.keep_first_memory()
        return link

    def _read(self, header: Header, sent: Selection, intact: Mask) -> tuple[torch.Tensor, Mask]:
        """Return this device's message plus the difference of both proposals, which is what mixing adds."""
        link = self._links[header.sender]
        theirs, readable = link.copy.read(sent, intact, self._step)
        error = self._message[sent.packets] - link.sender.copy.proposal[sent.packets]
        return bring(theirs + error.reshape(-1)[: len(theirs)], self._own.device), readable

    def _counted(self, inbound: Inbound, outbound: Outbound | None) -> Mask | None:
        counted, link = super()._counted(inbound, outbound), self._links[inbound.device]
        return self._settled(counted, link.sender.copy, link.copy)
