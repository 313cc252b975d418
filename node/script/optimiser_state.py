"""The entries of an optimiser's state that are averaged with the model."""

from collections.abc import Iterator, Mapping, Sequence

import torch

from node.script.local_shards import local_shard, whole_of
from protocol.errors import BadInput

WEIGHTS = ("z", "slow_buffer", "slow_param", "slow_params", "cached_params", "lookahead_slow_buff")
"""Entries of schedule-free and Lookahead optimisers that begin as the weights; others begin as zeros."""
SECOND_MOMENTS = ("_sq", "_var", "_inf", "square", "square_avg", "sum", "acc_delta")
"""Endings of entries that must not become negative."""


class OptimiserState:
    """Finds named entries, which optimisers create at their first step and replace when they load a state."""

    def __init__(self, optimisers: Sequence[object] = (), keys: str | Sequence[str] = ()) -> None:
        keys = [keys] if isinstance(keys, str) else keys
        if not isinstance(keys, list | tuple | set) or not all(isinstance(key, str) for key in keys):
            raise BadInput(f'hearsay.join: optimiser_state = {keys!r}: pass a list of names, such as ["z"]')
        if keys and not optimisers:
            raise BadInput("hearsay.join: optimiser_state needs the optimiser as the second argument")
        self._optimisers, self.keys = optimisers, sorted(set(keys))
        self.unseen = set(keys)

    def of(self, parameter: torch.Tensor) -> Iterator[Mapping[str, object]]:
        """Yield each optimiser's state for a parameter."""
        return (getattr(one, "state", {}).get(whole_of(parameter), {}) for one in self._optimisers)

    def entry(self, parameter: torch.Tensor, key: str) -> torch.Tensor | None:
        """Return an entry if it exists yet; raises BadInput if it cannot be averaged."""
        found = {id(one): one for state in self.of(parameter) if (one := state.get(key)) is not None}
        if not found:
            return None
        self.unseen.discard(key)
        one, *others = map(local_shard, found.values())
        if others or not (torch.is_tensor(one) and one.is_floating_point() and one.shape == parameter.shape):
            raise BadInput(
                f"hearsay.join: optimiser_state: {key!r} is not one float tensor with the shape of its "
                "parameter, so it cannot be averaged; leave it out"
            )
        return one

    @property
    def is_evaluating(self) -> bool:
        """Whether `eval()` of a schedule-free optimiser has computed the model from averaged tensors."""
        groups = (group for one in self._optimisers for group in getattr(one, "param_groups", ()))
        return bool(self.keys) and any(group.get("train_mode") is False for group in groups)
