"""The means of a tree with a `TreeCodec`: changes go up, and the new model comes down."""

from collections import Counter
from collections.abc import Sequence

import numpy as np
import torch

from node.aggregation.allreduce.mean import Contribution
from node.aggregation.allreduce.partial_mean import PartialMean
from node.host.processor import bring
from node.radio.buckets import Bucket, Inbound
from node.radio.codecs.tree import TreeCodec
from node.radio.packets import spans
from node.transport.payloads import SendBuffer
from protocol.arrays import Bytes
from protocol.link.common_reference import Held, held_by_both


class StampedMean(PartialMean):
    """A mean that replaces the device's values. By itself, it serves chunks of only running statistics."""

    has_stamps = True

    def begin_(self, contribution: Contribution) -> None:
        """Start a round. The step size applies to the change that goes up, and not to what comes down."""
        self._step_size = contribution.step_size
        super().begin_(contribution._replace(step_size=1.0))


class CompressedMean(StampedMean):
    """The mean change of one chunk over some devices, and once that is complete, the new model."""

    codec: TreeCodec

    def begin_(self, contribution: Contribution) -> None:
        """Start a round with this device's stamps."""
        super().begin_(contribution)
        self._section = self.bucket.layout.sections[0]
        self._memory = self.codec.memories[self.bucket.values.start]
        self._memory.held = self._memory.reference.held
        self._usable = np.zeros(self._section.layout.num_packets, dtype=np.bool_)

    def reduce_(self, inbounds: Sequence[Inbound], outgoing: Bucket, *, is_complete: bool) -> SendBuffer:
        """Average the changes of a subtree, and keep the stamps that all its devices have."""
        memory = self._memory
        memory.is_root = is_complete
        for inbound in inbounds:
            if not inbound.missed_deadline:
                memory.held = held_by_both(memory.held, self._stamps_of(inbound.payload))
        return super().reduce_(inbounds, outgoing, is_complete=is_complete)

    def take_(self, inbound: Inbound) -> None:
        """Take the received packets of the root's frame."""
        super().take_(inbound)
        self._read_model_(inbound.payload)

    def settle_(self, histogram: Counter[int], *, is_broken: bool) -> None:
        """Take the new model in all usable packets. The root keeps what it then lacks as its residual."""
        memory = self._memory
        self.counts[self._section.packets] *= self._usable
        if is_broken:  # the residual has a part of the change, which gossip now mixes whole
            memory.residual.values.fill(0)
        elif memory.is_root:
            taken = self._sum.s[self._section.values].clone()
            for span in spans(~self._usable, self._section.layout):
                taken[span] = self._own[span]
            memory.residual.keep(memory.target, taken.cpu().numpy())
        super().settle_(histogram, is_broken=is_broken)

    def _own_term(self) -> torch.Tensor:
        """Return the change of this device's parameters, followed by its running statistics."""
        term = self._own.clone()
        term[self._section.values].sub_(self._memory.start).mul_(self._step_size)
        return term

    def _pack(self, outgoing: Bucket, *, rounds: bool) -> SendBuffer:
        """Encode the mean change as a frame, or at the root the new model."""
        memory = self._memory
        memory.subtree_size = max(memory.subtree_size, int(self.counts.max()))
        memory.rescale_(self._num_members if memory.is_root else memory.subtree_size)
        buffer = super()._pack(outgoing, rounds=False)
        if rounds:
            self._read_model_(buffer.payload)
        return buffer

    def _read_model_(self, frame: Bytes) -> None:
        """Replace the mean change by the parameters in a frame of the root."""
        payload = frame[self.bucket.side_bytes :][self._section.payload]
        has_arrived = self.counts[self._section.packets] > 0
        step = self.codec.step(self.bucket.layout)
        values, self._usable = self._memory.reference.read(payload, has_arrived, step)
        self._sum.s[self._section.values].copy_(bring(values, self._own.device))

    def _write_side(self, frame: Bytes) -> None:
        """Write the statistics, the device counts and the stamps to the front of a frame."""
        super()._write_side(frame)
        self._stamps_of(frame)[:] = self._memory.held

    def _stamps_of(self, frame: Bytes) -> Held:
        """Return a view of the stamps, which follow the device counts."""
        start = self._stats_bytes + self._counts_of(frame).nbytes
        return frame[start : start + self._memory.held.nbytes].view("<u2").reshape(-1, 2)
