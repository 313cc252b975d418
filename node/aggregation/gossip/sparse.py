"""The codec and the mixer of SparseLoCo. Updates stay compressed, since decoding enlarges one 120 times."""

import torch

from node.aggregation.gossip.mixers import Mixer
from node.aggregation.methods.sparse_loco import SparseLoCo, Update
from node.aggregation.mixing import WeightedSum, mixing_step
from node.peers.inbox import SyncInbox
from node.peers.neighbours import Peers
from node.radio.buckets import Bucket, Inbound
from node.radio.codecs.codec import Codec
from node.radio.link import Link
from node.radio.radio import DeviceRadio
from protocol.arrays import Bytes
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.bit_errors import Mask
from protocol.link.coding_cost import coding_cycles
from protocol.wire.codecs.codec import Chunk, Layout, Selection


class SparseCodec(Codec):
    """Lets the method compress each bucket of its update."""

    def __init__(
        self, peers: Peers[SyncInbox], radio: DeviceRadio, experiment: Experiment, method: SparseLoCo
    ) -> None:
        super().__init__(peers, radio)
        self.method = method
        self._experiment = experiment
        self.unapplied: dict[int, Update] = {}
        """The buckets that this device has sent and not yet applied itself, by number."""

    def cycles(self, layout: Layout, num_links: int) -> float:
        """Return the processor cycles of compressing an update, and of applying those of all links."""
        return coding_cycles(self._experiment, layout, num_links)

    def encode(self, values: torch.Tensor, bucket: Bucket, payload: Bytes, receiver: int | None) -> None:
        """Compress a bucket of the update, and keep a copy, since the link may use the buffer again."""
        update = self.method.write(values, Chunk(bucket.values, bucket.layout), payload)
        self.unapplied[bucket.number] = update._replace(payload=payload.copy())

    def as_decoded(self, values: torch.Tensor, bucket: Bucket, payload: Bytes) -> None:
        """Leave this device's update compressed."""

    def decode(
        self, inbound: Inbound, payload: Bytes, selection: Selection | None, intact: Mask
    ) -> tuple[None, Mask]:
        """Leave a neighbour's update compressed."""
        return None, intact


class SparseMixer(Mixer):
    """Applies the compressed updates of all devices to the model, bucket by bucket."""

    needs_common_epoch = False  # no terms must sum to zero, and a discarded update would separate the models

    def __init__(
        self, arrived: WeightedSum, codec: SparseCodec, link: Link, aggregation: Aggregation
    ) -> None:
        super().__init__(arrived)
        self._codec = codec
        self._link = link
        self._aggregation = aggregation
        self._x = torch.empty(0)
        self._step_size = 1.0
        self._updates: dict[int, Update] = {}

    def begin(self, message: torch.Tensor, round_: int, first: torch.Tensor | None) -> None:
        """Start the exchange of a round, whose message is the model itself."""
        self._x = message
        self._step_size = mixing_step(self._aggregation, round_)

    def add_(self, inbound: Inbound, weight: float, usable: Mask) -> None:
        """Keep a bucket of a neighbour's update."""
        # The channel only marks packets as lost, so the first attempt has the bytes of all later ones.
        payload = inbound.payload[inbound.bucket.side_bytes :]
        self._updates[inbound.device] = Update(
            payload, usable, self._link.radio.counters.links[inbound.device]
        )

    def finish_(self, bucket: Bucket, decoded: torch.Tensor | None) -> None:
        """Apply a bucket of all updates, with that of this device."""
        self._updates[self._link.peers.device] = self._codec.unapplied.pop(bucket.number)
        chunk = Chunk(bucket.values, bucket.layout)
        self._codec.method.apply_(self._x, chunk, self._updates, self._step_size)
        self._updates = {}
