"""Charges the wall-clock time of local steps, for `device.compute = "wall"`."""

from collections.abc import Callable
from dataclasses import dataclass

from node.radio.meter import Meter
from node.records.outputs import LocalUpdate
from node.rounds.features.feature import RoundFeature


@dataclass
class WallTimeCharge(RoundFeature):
    """Counts the time between two exchanges as computing, or as idling if the device has not trained."""

    meter: Meter
    cpu_hz: Callable[[int], float | None]
    """Returns the processor frequency of a round, or None for full speed."""

    def after_training(self, round_: int, learned: LocalUpdate) -> None:
        """Add the wall-clock time since the last model exchange to the device's simulated costs."""
        self.meter.charge_wall_time(self.cpu_hz(round_), is_idle=not learned.has_steps)
