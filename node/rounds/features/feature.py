"""The interface through which an optional feature takes part in the rounds of a device."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from node.host.checkpoint import State, Stateful
from node.records.outputs import LocalUpdate


class Resumption(NamedTuple):
    """Where a device continues after an interruption."""

    round: int
    """The next round."""
    faults_from: int
    """The first round whose planned faults have not happened yet."""
    unrecorded_j: float
    """The energy that the device has spent between its checkpoint and that round [J]."""


class RoundFeature:
    """A feature overrides the methods that it needs. `Averager` calls them in the order of this class."""

    def resume(self, resumption: Resumption) -> None:
        """Continue an interrupted run, after any checkpoint has been loaded."""

    def before_round(self, round_: int) -> None:
        """Act before the round is planned. This may wait, and raises Leave if the run ends meanwhile."""

    def before_training(self, *, sits_out: bool) -> None:
        """See the model from which the local steps start. If that is replaced, this is called again."""

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """See the results of the local steps, before the exchange. A device that rests has taken none."""

    def after_mixing(self, round_: int) -> None:
        """Act on the mixed model, before its correction for drift."""

    def after_round(self, round_: int) -> None:
        """See the model and the costs with which the round ends, before the planner and the report do."""

    def after_last_round(self) -> None:
        """Act before the device serves its neighbours for the last time."""

    def state_dict(self) -> State:
        """Return what the feature keeps between rounds, under keys that no other feature uses."""
        return {}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint. It has the keys of other features, too, and may lack new ones."""


@dataclass(frozen=True)
class JointState:
    """Several components whose keys share one part of a checkpoint."""

    components: Sequence[Stateful]

    def state_dict(self) -> State:
        """Return the keys of all components."""
        return {key: value for one in self.components for key, value in one.state_dict().items()}

    def load_state_dict(self, state: State) -> None:
        """Let each component take its keys."""
        for one in self.components:
            one.load_state_dict(state)
