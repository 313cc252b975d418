"""Passes the fading blocks of a receiver to its analog transceiver."""

from collections.abc import Sequence

from node.radio.superposition import TensorSum
from protocol.radio.transceiver import AnalogBlock, Sender, Slot, invert_channels


def built_in(slot: Slot, index: int, senders: Sequence[Sender], vectors: TensorSum) -> Sequence[float]:
    """Add the estimate of a block to the sum, and return each sender's share of power; NaN if silent."""
    return invert_channels(AnalogBlock(slot, index, senders, vectors, len(vectors.heard)))
