"""Compressed differences between a server and its clients.

    uplink      client i sends q_i = compress(u_i + e_i), and keeps e_i <- u_i + e_i - q_i
    downlink    the server sends compress(x - h_i) to client i; both add it to h_i, from which i trains

The server's x is never quantised. Each client has a memory h_i and a frame of its own, since clients take
part in different rounds and lose different packets. ACKs keep both copies equal (protocol/link/memory.py).
"""

from collections.abc import Iterable, Mapping

import numpy as np
import torch

from node.host.checkpoint import State
from node.host.processor import bring
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.buckets import Bucket, Inbound, Outbound
from node.radio.codecs.differences import DifferenceCodec, differences_of, receipt
from node.radio.packets import spread, take_packets
from node.radio.radio import DeviceRadio
from protocol.arrays import Bytes, Float32s
from protocol.experiment.experiment import Experiment
from protocol.link.bit_errors import Mask
from protocol.link.error_feedback import Residual
from protocol.link.memory import Copy, Sender
from protocol.wire.codecs.codec import Layout, Selection


class UplinkEncoder(DifferenceCodec):
    """Compresses the updates of a client, with error feedback."""

    def __init__(
        self, peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, layout: Layout
    ) -> None:
        super().__init__(peers, radio, experiment)
        self._residual = Residual(differences_of(layout))

    def state_dict(self) -> State:
        """Return the residual."""
        return {"residual": self._residual.values}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        np.copyto(self._residual.values, state["residual"])

    def _compress(self, values: Float32s, bucket: Bucket, payload: Bytes, receiver: int | None) -> None:
        self._residual.write(values, self.step(bucket.layout).drawn, payload)


class DownlinkEncoder(DifferenceCodec):
    """Compresses, for each client, the difference between the server's model x and that client's memory."""

    is_per_receiver = True

    def __init__(
        self,
        peers: Peers[SyncInbox],
        radio: DeviceRadio,
        experiment: Experiment,
        layout: Layout,
        x: torch.Tensor,
    ) -> None:
        super().__init__(peers, radio, experiment)
        self._layout = differences_of(layout)
        self._parameters = x[: self._layout.num_values]
        self._senders: dict[int, Sender] = {}
        self._incarnations: dict[int, int] = {}

    def state_dict(self) -> State:
        """Return the memory of each client."""
        return {"downlinks": {device: sender.state_dict() for device, sender in self._senders.items()}}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._add_memories(state["downlinks"])
        for device, sender in self._senders.items():
            sender.load_state_dict(state["downlinks"][device])

    def begin(self, round_: int, gossip_step: int = 0, clients: Iterable[int] = ()) -> None:
        """Start a round. The memory of a new client is the present model, from which it has started."""
        super().begin(round_)
        self._add_memories(clients)

    def acknowledge(self, outbounds: Mapping[int, Outbound]) -> None:
        """Add the packets that each client has received to its memory."""
        for device, outbound in outbounds.items():
            self._senders[device].conclude({device: receipt(outbound, device, has_ended=False)})

    def _add_memories(self, clients: Iterable[int]) -> None:
        """Create a memory for each client that has none, or whose process was restarted."""
        for device in clients:
            incarnation = self._peers.neighbours[device].incarnation
            if self._incarnations.get(device) != incarnation:
                self._incarnations[device] = incarnation
                self._senders[device] = Sender(self._layout, self._parameters.cpu().numpy(), [device])
                self._senders[device].keep_first_memory()

    def _compress(self, values: Float32s, bucket: Bucket, payload: Bytes, receiver: int | None) -> None:
        assert receiver is not None
        self._senders[receiver].write(values, self.step(bucket.layout), payload)


class DownlinkDecoder(DifferenceCodec):
    """Restores the server's model on a client, as the client's memory plus the received difference."""

    def __init__(
        self,
        peers: Peers[SyncInbox],
        radio: DeviceRadio,
        experiment: Experiment,
        layout: Layout,
        x: torch.Tensor,
    ) -> None:
        super().__init__(peers, radio, experiment)
        self._layout = differences_of(layout)
        self._parameters = x[: self._layout.num_values]
        self._copy: Copy | None = None
        self._incarnation: int | None = None

    def state_dict(self) -> State:
        """Return the memory."""
        return {"downlink": self._memory().state_dict()}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._memory().load_state_dict(state["downlink"])

    def begin(self, round_: int, gossip_step: int = 0, clients: Iterable[int] = ()) -> None:
        """Start a round."""
        super().begin(round_)
        self._memory()

    def _memory(self) -> Copy:
        """Return the memory. It starts in the first round, since a restarted client gets its model late."""
        if self._copy is None:
            self._copy = Copy(self._layout, self._parameters.cpu().numpy())
        return self._copy

    def _expand(self, inbound: Inbound, sent: Selection, intact: Mask) -> tuple[torch.Tensor, Mask]:
        assert inbound.header is not None
        copy = self._memory()
        if self._incarnation not in (None, inbound.header.incarnation):
            copy.forget()
        self._incarnation = inbound.header.incarnation
        proposal, readable = copy.read(sent, intact, self.step(self._layout))
        values = bring(proposal, self._parameters.device)
        is_settling = copy.is_settling[sent.packets]
        if is_settling.any():  # a memory that was reset is still far from the model
            own = take_packets(self._parameters, sent.packets, self._layout)
            values = torch.where(spread(bring(is_settling, own.device), sent.layout), own, values)
        return values, readable
