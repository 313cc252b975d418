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
    """After each round, takes its costs from the battery, and adds its harvest."""

    battery: Battery
    meter: Meter

    def resume(self, resumption: Resumption) -> None:
        """Estimate the charge after the rounds of which no checkpoint knows."""
        self.battery.catch_up(resumption.round, resumption.unrecorded_j)

    def after_round(self, round_: int) -> None:
        """Pay for the round, and store its harvest."""
        self.battery.end_round(round_, self.meter.ledger)

    def state_dict(self) -> State:
        """Return the charge."""
        return {"battery": self.battery.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        if "battery" in state:
            self.battery.load_state_dict(state["battery"])
