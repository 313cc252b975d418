"""Charges the battery of a device that harvests energy."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from node.host.checkpoint import State
from node.radio.meter import Meter
from node.rounds.features.feature import Resumption, RoundFeature
from protocol.link.budgets.battery import Battery


@dataclass
class Recharging(RoundFeature):
    """Updates the battery of an energy-harvesting device after each round."""

    battery: Battery
    meter: Meter

    def resume(self, resumption: Resumption) -> None:
        """Estimate the battery level after the rounds that have passed since the last checkpoint."""
        self.battery.catch_up(resumption.round, resumption.unrecorded_j)

    def after_round(self, round_: int) -> None:
        """Subtract the energy spent in this round from the battery, and add the harvested energy."""
        self.battery.end_round(round_, self.meter.ledger)

    def state_dict(self) -> State:
        """Return the battery's state for a checkpoint."""
        return {"battery": self.battery.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        if "battery" in state:
            self.battery.load_state_dict(state["battery"])
