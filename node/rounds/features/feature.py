"""The interface through which an optional feature takes part in the rounds of a device."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from node.host.checkpoint import State, Stateful
from node.records.outputs import LocalUpdate


class Resumption(NamedTuple):
    """The round and the energy use with which a device resumes an interrupted run."""

    round: int
    """The next round."""
    faults_from: int
    """The first round whose planned faults have not happened yet."""
    unrecorded_j: float
    """The energy that the device has spent between its checkpoint and that round [J]."""


class RoundFeature:
    """Base class for optional features that hook into a device's rounds.

    Subclasses override the hooks that they need. `Averager` calls the hooks in the order defined here.
    """

    def resume(self, resumption: Resumption) -> None:
        """Continue an interrupted run, after any checkpoint has been loaded."""

    def before_round(self, round_: int) -> None:
        """Run before the round is planned. This hook may block, and raises `Leave` if the run ends."""

    def before_training(self, *, sits_out: bool) -> None:
        """Run before local training, and again if the model from which training starts is replaced."""

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """Run after local training and before the exchange, even if the device took no local steps."""

    def after_mixing(self, round_: int) -> None:
        """Run after the model is averaged with those of other devices, and before drift correction."""

    def after_round(self, round_: int) -> None:
        """Run when the round's model and costs are final, before the planner and the report read them."""

    def after_last_round(self) -> None:
        """Run after the last round, before the device answers the neighbours that still wait for it."""

    def state_dict(self) -> State:
        """Return what the feature keeps between rounds, under keys that no other feature uses."""
        return {}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore the feature from a checkpoint. `state` has other features' keys and may lack new keys."""


@dataclass(frozen=True)
class JointState:
    """Combines the state dicts of several components into one entry of a checkpoint."""

    components: Sequence[Stateful]

    def state_dict(self) -> State:
        """Return the state dicts of all components, merged into one."""
        return {key: value for one in self.components for key, value in one.state_dict().items()}

    def load_state_dict(self, state: State) -> None:
        """Pass the merged state dict to every component, which loads its own keys."""
        for one in self.components:
            one.load_state_dict(state)
