"""Lets all ranks of a device rest when its first rank does."""

from collections.abc import Sequence

from torch.optim import Optimizer

from node.script.first_rank.tensors import RankTensors
from node.script.rest import Rest


class RankRest(Rest):
    """On the first rank, each method also orders the other ranks to call it."""

    def __init__(self, tensors: RankTensors, optimisers: Sequence[Optimizer], names: Sequence[str]) -> None:
        super().__init__(tensors.module, optimisers, names)
        self._link = tensors.link
        self.handlers = {"begin_rest": self.begin, "undo_step": self.undo_step_, "end_rest": self.end}

    def begin(self) -> None:
        """Rest on all ranks."""
        if self._link.is_in_call:  # the first rank may accept loaded weights alone, in `peer.state_dict`
            self._link.order("begin_rest")
        super().begin()

    def undo_step_(self) -> None:
        """Restore the buffers of all ranks."""
        self._link.order("undo_step")
        super().undo_step_()

    def end(self) -> None:
        """Let the steps of all ranks take effect again."""
        self._link.order("end_rest")
        super().end()
