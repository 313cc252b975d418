"""A few numbers by which devices compare tensors without sending them."""

from collections.abc import Iterable

import torch

from node.host.pieces import in_pieces

SKETCH_SIZE = 7


def sketch_of(weights: Iterable[torch.Tensor]) -> tuple[float, ...]:
    """Return a few sums of values. Their relative distance is about that of two models."""
    sums = torch.zeros(SKETCH_SIZE, dtype=torch.float64)
    for tensor in weights:
        for (piece,) in in_pieces(tensor.detach().reshape(-1)):
            padded = torch.nn.functional.pad(piece.double(), (0, -len(piece) % (2 * SKETCH_SIZE)))
            plus, minus = padded.view(-1, 2, SKETCH_SIZE).sum(0).cpu()  # a common offset would hide the rest
            sums += plus - minus
    return tuple(sums.nan_to_num().tolist())
