"""What a run costs over each radio profile."""

from math import floor, inf

from coordinator.results.models import Frozen, FrozenWithInf
from hearsay.planning.work import PlannedRun
from protocol.experiment.experiment import Experiment
from protocol.radio.hardware import fleet

JOULES_PER_WH = 3600


class ProfileCosts(FrozenWithInf):
    """The mean round of a run over one profile; the figures are None if there is no such run."""

    name: str
    round_air_s: float | None = None
    round_j: float | None = None
    """Energy of all devices, computing included."""
    device_round_j: float | None = None
    """Energy of the device that spends most."""
    rounds_per_battery: float | None = None
    """Rounds until the battery of that device is empty."""
    packet_loss_mean: float | None = None
    """In one attempt and direction, by noise or collisions."""
    refused: str = ""
    """Why the run cannot start."""

    @classmethod
    def of(
        cls,
        name: str,
        run: PlannedRun,
        experiment: Experiment,
        *,
        sustained_s: float,
        loss: float | None,
        battery_wh: float,
    ) -> "ProfileCosts":
        """Divide the costs of a run by its rounds; budgets may end it early for some devices.

        sustained_s: the shortest round under the duty cycle; devices idle for what the run's rounds lack.
        """
        taken = run.rounds_taken(experiment.rounds)
        mean_s = run.air_s / max(taken)
        silence_s = max(sustained_s - mean_s, 0.0)
        joules = [
            work.joules / number + own.idle_power_w * silence_s
            for work, number, own in zip(run.devices, taken, fleet(experiment), strict=True)
        ]
        return cls(
            name=name,
            round_air_s=mean_s + silence_s,
            round_j=sum(joules),
            device_round_j=max(joules),
            rounds_per_battery=floor(JOULES_PER_WH * battery_wh / max(joules)) if max(joules) else inf,
            packet_loss_mean=loss,
        )


class ComparedProfiles(Frozen):
    """A run over several profiles."""

    battery_wh: float
    costs: tuple[ProfileCosts, ...]
