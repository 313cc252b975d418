"""The parameters that devices exchange in a round: all, those whose turn it is, or the user's choice.

All devices choose the same part from the round alone. So frames need no indices, every link changes both ends
alike, and sums over the air, trees and rings work as with all parameters.
"""
# See docs/decisions/aggregation.md#partial-exchanges

from collections.abc import Callable
from fnmatch import filter as matching
from fnmatch import fnmatchcase
from functools import partial

import numpy as np
import torch

from node.learning.model.flat_model import FlatModel
from node.learning.model.roles import named_tensors
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import ROBUST_RULES, Codec
from protocol.link.channel import distorts_values
from protocol.partition import Indices
from protocol.random_streams import Purpose, stream


class ExchangedPart:
    """Copies the parameters to exchange out of x, and the averaged ones back."""

    def __init__(
        self,
        x: torch.Tensor,
        choose: Callable[[int], Indices] | None,
        interval_rounds: float | None = None,
        *,
        num_statistics: int = 0,
    ) -> None:
        """choose: returns the indices for a round; None: all parameters, which are averaged in place.

        interval_rounds: largest number of rounds between two exchanges of a parameter; None: the mean one.
        """
        self._choose = choose
        self.num_statistics = num_statistics
        """Values at the end of `values` that are treated as running statistics."""
        self._indices = torch.empty(0, dtype=torch.int64)
        self.values = x if choose is None else x[torch.from_numpy(choose(0)).to(x.device)]
        """The parameters that are averaged, shape (num_exchanged,)."""
        self.interval_rounds = interval_rounds or x.numel() / self.values.numel()

    def read_(self, x: torch.Tensor, round_: int) -> torch.Tensor:
        """Return the parameters of x, shape (num_values,), that are exchanged in a round."""
        if self._choose is not None:
            self._indices = torch.from_numpy(self._choose(round_)).to(x.device)
            if self._indices.shape != self.values.shape:
                raise BadInput(
                    f"codec.parameters: {len(self._indices)} indices in round {round_}, but "
                    f"{len(self.values)} in round 0; return the same number in every round"
                )
            torch.index_select(x, 0, self._indices, out=self.values)
        return self.values

    def write_(self, x: torch.Tensor) -> None:
        """Copy the averaged parameters back into x."""
        if self._choose is not None:
            x[self._indices] = self.values


def exchanged_part(
    model: FlatModel, codec: Codec, seed: int, *, statistics_apart: bool = True
) -> ExchangedPart:
    """Return the part of the model that the experiment exchanges; raises BadInput if it cannot be chosen.

    statistics_apart: False if running statistics are treated like parameters.
    """
    x, end = model.x, len(model.parameters if statistics_apart else model.x)
    match codec.parameters:
        case "all":
            return ExchangedPart(x, None, num_statistics=len(x) - end)
        case "turns":
            in_turn = partial(_whose_turn, model, codec)
            return ExchangedPart(x, in_turn, codec.turns, num_statistics=int((in_turn(0) >= end).sum()))
        case own:
            choose = partial(custom_choice, own, codec, len(x), seed)
            # Their number may vary by round, and the frame must not: it has room for the most.
            most = min(len(x) - end, len(choose(0)) - 1) if end < len(x) else 0
            return ExchangedPart(x, lambda round_: _statistics_last(choose(round_), end), num_statistics=most)


def needs_statistics_apart(experiment: Experiment) -> bool:
    """Say whether codec, radio or aggregation would do harm if running statistics counted as parameters."""
    aggregation = experiment.aggregation
    return (
        distorts_values(experiment)
        or aggregation.rule in ROBUST_RULES
        or aggregation.method_spec.sends_shares
    )


def _statistics_last(indices: Indices, end: int) -> Indices:
    """Return the indices with those from `end` on moved to the end."""
    return np.concatenate((indices[indices < end], indices[indices >= end]))


def _whose_turn(model: FlatModel, codec: Codec, round_: int) -> Indices:
    """Return the indices of the parameters in the frame of a round; raises BadInput for an unknown name.

    A tensor that takes turns sends its rows i, along the first dimension, with i mod turns = round mod turns.
    If their number would vary, some are sent again, since all frames have the same size.
    """
    names = list(named_tensors(model.module))
    if unknown := [pattern for pattern in codec.in_turns if not matching(names, pattern)]:
        raise BadInput(f"codec.in_turns: no parameter is called {unknown[0]}; there are {', '.join(names)}")
    chosen, first = [], round_ % codec.turns
    for name, part in model.named_parts(torch.arange(model.x.numel())).items():
        rows = part.reshape(len(part) if part.ndim else 1, -1)
        if any(fnmatchcase(name, pattern) for pattern in codec.in_turns):
            rows = rows[torch.arange(first, first + len(rows), codec.turns) % len(rows)]
        chosen.append(rows.reshape(-1))
    return torch.cat(chosen).numpy()


def custom_choice(name: str, codec: Codec, num_values: int, seed: int, round_: int) -> Indices:
    """Return the indices that the user's function chooses for a round; raises BadInput for anything else."""
    rng = stream(seed, Purpose.EXCHANGED_PART, round_=round_)  # equal on all devices
    given = {"num_values": num_values, "round_number": round_, "rng": rng}
    chosen = np.asarray(call("codec.parameters", name, given, thaw(codec.options)))
    where = f"codec.parameters = {short(name)}"
    if chosen.ndim != 1 or chosen.dtype.kind not in "iu" or not chosen.size:
        raise BadInput(f"{where}: returns {chosen.dtype} of shape {chosen.shape}; return indices")
    if chosen.min() < 0 or chosen.max() >= num_values or len(np.unique(chosen)) < len(chosen):
        raise BadInput(f"{where}: indices must be distinct, and within [0, {num_values - 1}]")
    return chosen.astype(np.int64)
