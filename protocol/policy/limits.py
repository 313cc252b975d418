"""What a policy may choose in an experiment."""

from dataclasses import dataclass
from math import isfinite
from typing import Self

import numpy as np

from protocol.arrays import Floats, Int64s
from protocol.experiment.checks.traits import DECISIONS, breaking
from protocol.experiment.experiment import Experiment
from protocol.link.access.medium_access import shares_band
from protocol.radio.hardware import fleet
from protocol.wire.choice import FULL_BITS, Choice, Tuning

MIN_TX_POWER_DBM = -200.0


@dataclass(frozen=True, eq=False)
class Limits:
    """The configured values, which are also the defaults of a decision; arrays have one value per device."""

    max_tx_power_dbm: Floats
    max_local_steps: Int64s
    max_cpu_hz: Floats
    min_band_share: float
    max_bits: int
    is_band_shared: bool
    """Whether devices that send at the same time divide the band."""
    num_relays: int
    fixed: dict[str, str]
    """The fields of a decision that must keep their default, each with the reason."""

    @classmethod
    def of(cls, experiment: Experiment, bandwidth_hz: float) -> Self:
        """Return the limits of an experiment whose links have this bandwidth; infinite: an ideal radio."""
        devices, radio, codec = fleet(experiment), experiment.radio, experiment.codec
        powers_dbm = np.array([one.tx_power_dbm for one in devices])
        steps = np.array([one.local_steps for one in devices])
        cpu_hz = np.array([one.cpu_hz for one in devices], dtype=np.float64)
        powers_dbm.flags.writeable = cpu_hz.flags.writeable = steps.flags.writeable = False
        return cls(
            max_tx_power_dbm=powers_dbm,
            max_local_steps=steps,
            max_cpu_hz=cpu_hz,
            min_band_share=bandwidth_hz / radio.bandwidth_hz if isfinite(bandwidth_hz) else 1.0,
            max_bits=codec.bits if "bits" in codec.spec.settings else codec.spec.bits,
            is_band_shared=radio.kind == "digital" and shares_band(radio),
            num_relays=experiment.aggregation.num_relays,
            fixed=_fixed_fields(experiment),
        )

    def default(self, device: int) -> Choice:
        """Return the choice of a device that trains and sends with the configured values."""
        power_dbm, steps = float(self.max_tx_power_dbm[device]), int(self.max_local_steps[device])
        cpu_hz = float(self.max_cpu_hz[device])
        return Choice(True, True, power_dbm, self.min_band_share, self.max_bits, steps, cpu_hz)

    def tuning(self, device: int, choice: Choice) -> Tuning:
        """Return how the frames of a device differ from the configured ones."""
        return Tuning(
            choice.tx_power_dbm - float(self.max_tx_power_dbm[device]),
            choice.band_share / self.min_band_share,
            choice.bits if choice.bits < self.max_bits else FULL_BITS,
        )


def _fixed_fields(experiment: Experiment) -> dict[str, str]:
    return {
        field: f"a choice needs {trait.text}, and the run has {part.setting(experiment)}; {part.advice}"
        for field, needs in DECISIONS.items()
        for part, trait in breaking(experiment, *needs)
    }
