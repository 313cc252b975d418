"""SparseLoCo: every device applies the sparse updates of all devices to their common model.

The local steps lead from x to y. Error feedback e also takes the place of DiLoCo's outer momentum:

    e <- decay e + (y - x)        q = compress(e)        e <- e - q        x <- x + rate mean(q)

The mean is over the devices whose frames have arrived, and a lost packet counts as zeros. Running statistics
are averaged as they are.

Source: SparseLoCo, arXiv:2508.15706; docs/developers/methods.md lists the differences.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple
from zlib import crc32

import numpy as np
import torch

from node.aggregation.methods.method import Answers, GossipStep, Method, MethodInputs
from node.radio.tally import LinkCounters
from protocol.arrays import Bytes, Float32s
from protocol.link.bit_errors import Mask
from protocol.wire.codecs.codec import Chunk, Layout, decode, encode, finite_packets
from protocol.wire.codecs.signs import SignLayout


class Update(NamedTuple):
    """A frame or a bucket of one device, which stays compressed until it is applied."""

    payload: Bytes
    arrived: Mask
    counts: LinkCounters


class SparseLoCo(Method):
    """Keeps x and e on the host. For each bucket, its codec calls `write`, and its mixer `apply_`."""

    reads_each = False

    def __init__(self, inputs: MethodInputs) -> None:
        self._settings = inputs.experiment.aggregation
        self._start = np.empty(inputs.layout.coded.num_values, dtype=np.float32)
        self._error = np.zeros(len(self._start), dtype=np.float32)
        self.models_differed = False
        """Whether a neighbour began this round with other parameters."""

    def state_dict(self) -> dict[str, Any]:
        """Return the error."""
        return {"error": self._error}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        np.copyto(self._error, state["error"])

    def begin_round(self, x: torch.Tensor) -> None:
        """Keep the common model."""
        torch.from_numpy(self._start).copy_(x[: len(self._start)])
        self.models_differed = False

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Do nothing: `apply_` has updated x during the exchange."""

    def write(self, y: torch.Tensor, chunk: Chunk, payload: Bytes) -> Update:
        """Compress a chunk of this round's update into a payload, given its trained values y."""
        for section in chunk.layout.sections:
            layout, values, into = section.layout, y[section.values], payload[section.payload]
            if isinstance(layout, SignLayout):
                self._compress(values, self._start[chunk.values], self._error[chunk.values], layout, into)
            else:
                encode(values.cpu().numpy(), layout, into, None)
        return Update(payload, np.ones(chunk.layout.num_packets, dtype=np.bool_), LinkCounters())

    def apply_(self, x: torch.Tensor, chunk: Chunk, updates: Mapping[int, Update], step_size: float) -> None:
        """Set a chunk of x from the updates by device, in an order that gives all devices the same bits."""
        weight = np.float32(step_size * self._settings.outer_rate / len(updates))
        for section in chunk.layout.sections:
            layout, values = section.layout, x[chunk.values][section.values]
            parts = [
                Update(one.payload[section.payload], one.arrived[section.packets], one.counts)
                for _, one in sorted(updates.items())
            ]
            if isinstance(layout, SignLayout):
                self.models_differed |= _checksums_differ(parts, layout)
                _add_(self._start[chunk.values], parts, layout, weight)
                values.copy_(torch.from_numpy(self._start[chunk.values]))
            else:
                values.copy_(_mean(parts, layout))

    def _compress(
        self, y: torch.Tensor, x: Float32s, e: Float32s, layout: SignLayout, payload: Bytes
    ) -> None:
        for batch in layout.batches():
            error = e[batch.values]
            with np.errstate(over="ignore", invalid="ignore"):  # a diverged model
                error *= np.float32(self._settings.error_decay)
                error += y[batch.values].cpu().numpy() - x[batch.values]
            sent = layout.write(error, batch, payload)
            error[sent.positions] -= sent.values
            error.reshape(len(sent.refused), -1)[sent.refused] = 0
        checksums = [crc32(x[layout.values(packet)].data) & 0xFFFF for packet in range(layout.num_packets)]
        layout.trailers(payload)["model"] = checksums


def _checksums_differ(updates: list[Update], layout: SignLayout) -> bool:
    whole = next(one for one in updates if one.arrived.all())  # at least this device's own
    checksums = layout.trailers(whole.payload)["model"]
    return any((layout.trailers(one.payload)["model"] != checksums)[one.arrived].any() for one in updates)


def _add_(x: Float32s, updates: list[Update], layout: SignLayout, weight: np.float32) -> None:
    refused = np.zeros((len(updates), layout.num_packets), dtype=np.bool_)
    for batch in layout.batches():
        for update, packets in zip(updates, refused, strict=True):
            entries = layout.read(update.payload, batch, update.arrived)
            with np.errstate(over="ignore", invalid="ignore"):
                x[batch.values][entries.positions] += weight * entries.values
            packets[batch.packets[entries.refused]] = True
    for update, packets in zip(updates, refused, strict=True):
        update.counts.packets_not_finite += int(packets.sum())


def _mean(updates: list[Update], layout: Layout) -> torch.Tensor:
    """Return the mean of the finite float32 packets that have arrived; NaN where there is none."""
    total, count = np.zeros((2, layout.num_values))
    for update in updates:
        values = decode(update.payload, layout)
        counted = (update.arrived & finite_packets(values, layout)).repeat(layout.values_of_each())
        total[counted] += values[counted]
        count += counted
    return (torch.from_numpy(total) / torch.from_numpy(count)).float()
