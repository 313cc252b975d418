"""`aggregation.final_average` with the built-in trainer."""

from dataclasses import dataclass

import torch

from node.aggregation.collective.calls import Call, Collective
from node.host.checkpoint import State


@dataclass
class FinalAverage:
    """The last checkpoint also keeps the model before the average, from which a longer run would continue."""

    collective: Collective
    _own: torch.Tensor | None = None

    def average_(self) -> None:
        """Give all living devices the same model; raises Leave."""
        self._own = self.collective.x.clone()
        self.collective.call(Call.LEAVE)

    def state_dict(self) -> State:
        """Return the device's own model, once it has been replaced."""
        return {"own": self._own, "rounds": self.collective.experiment.rounds}

    def load_state_dict(self, state: State) -> None:
        """Undo the average if the run has got more rounds; the model must have been loaded."""
        if state["own"] is not None and state["rounds"] < self.collective.experiment.rounds:
            self.collective.x.copy_(state["own"])
