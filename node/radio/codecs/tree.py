"""Compressed changes with error feedback along a tree.

    device i   starts from x_i, trains to y_i, and contributes g (y_i - x_i), with the step size g
    up         each device compresses the mean change of its subtree, with error feedback
    root       adds the mean change and its residual to x_root, and compresses that against the reference
    down       the root's packets are forwarded unchanged; all devices take the decoded model

Changes need no reference, so a device that has missed packets still contributes correctly.
protocol/link/common_reference.py has the reference.
"""

from collections.abc import Sequence

import numpy as np
import torch

from node.host.checkpoint import State
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.buckets import Bucket
from node.radio.codecs.differences import DifferenceCodec, differences_of
from node.radio.radio import DeviceRadio
from protocol.arrays import Bytes, Float32s
from protocol.experiment.experiment import Experiment
from protocol.link.common_reference import CommonReference
from protocol.link.error_feedback import Residual
from protocol.wire.codecs.codec import Chunk


class ChunkMemory:
    """What a device keeps of the parameters in one chunk."""

    def __init__(self, chunk: Chunk, start: torch.Tensor) -> None:
        layout = differences_of(chunk.layout)
        self.start = start[chunk.values][: layout.num_values]
        """The parameters before the local steps of this round."""
        self.reference = CommonReference(layout, self.start.cpu().numpy())
        self.residual = Residual(layout)
        self.num_devices = 1
        """The number of devices in the mean that has left the residual."""
        self.subtree_size = 1
        """The most devices that a mean has had since the device took its place in the tree."""
        self.held = self.reference.held
        """The stamps of the references that all devices of this round's subtree have."""
        self.is_root = False
        self.target = np.empty(0, dtype=np.float32)
        """At the root: the new parameters before their compression."""

    def rescale_(self, num_devices: int) -> None:
        """Scale the residual so that it adds the same to the sum over a subtree of another size."""
        if num_devices != self.num_devices:
            self.residual.values *= self.num_devices / num_devices
            self.num_devices = num_devices


class TreeCodec(DifferenceCodec):
    """Keeps the references and residuals of one device, which outlast schedules and gossip."""

    needs_acks = False  # the stamps tell the root what has arrived

    def __init__(
        self,
        peers: Peers[SyncInbox],
        radio: DeviceRadio,
        experiment: Experiment,
        chunks: Sequence[Chunk],
        x: torch.Tensor,
    ) -> None:
        super().__init__(peers, radio, experiment)
        self._chunks = [chunk for chunk in chunks if chunk.layout.coded.num_values]
        self._start = x.clone()
        self.memories: dict[int, ChunkMemory] = {}
        """The memory of each chunk with parameters, by the position of its first value."""

    def state_dict(self) -> State:
        """Return all references and residuals, and the size of the subtree."""
        memories = self.memories.values()
        return {
            "chunks": [[m.reference.state_dict(), m.residual.values, m.num_devices] for m in memories],
            "subtree_sizes": [memory.subtree_size for memory in memories],
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.memories = self._create_memories() if state["chunks"] else {}
        # Checkpoints before release 0.7 lack the sizes, but each residual was last scaled to its subtree.
        sizes = state.get("subtree_sizes", [num_devices for _, _, num_devices in state["chunks"]])
        for memory, stored, size in zip(self.memories.values(), state["chunks"], sizes, strict=True):
            reference, residual, num_devices = stored
            memory.reference.load_state_dict(reference)
            np.copyto(memory.residual.values, residual)
            memory.num_devices = num_devices
            memory.subtree_size = size

    def reset_subtree(self) -> None:
        """Forget the size of the subtree, since the device takes another place in the tree."""
        for memory in self.memories.values():
            memory.subtree_size = 1

    def observe_start(self, x: torch.Tensor) -> None:
        """Keep the model from which this device trains. The first one is also its first reference."""
        self._start.copy_(x)
        if not self.memories:
            self.memories = self._create_memories()

    def _create_memories(self) -> dict[int, ChunkMemory]:
        return {chunk.values.start: ChunkMemory(chunk, self._start) for chunk in self._chunks}

    def _compress(self, values: Float32s, bucket: Bucket, payload: Bytes, receiver: int | None) -> None:
        """Write the mean change of a subtree into a payload, or at the root the new parameters."""
        memory = self.memories[bucket.values.start]
        step = self.step(bucket.layout)
        if memory.is_root:
            memory.target = memory.start.cpu().numpy() + values + memory.residual.values
            memory.reference.write(memory.target, memory.held, step, payload)
        else:
            memory.residual.write(values, step.drawn, payload)
