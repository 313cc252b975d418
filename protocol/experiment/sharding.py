"""The settings from which a script derives its shard and its seed, before it has joined a run."""

from typing import Self

from pydantic import BaseModel, NonNegativeInt, PositiveInt

from protocol.experiment.checks.script import PARTITION_SETTINGS
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data

SHARDING_VARIABLE = "HEARSAY_SHARDING"


class Sharding(BaseModel, frozen=True):
    """The part of an experiment that decides which device has which samples."""

    devices: PositiveInt
    seed: NonNegativeInt = Experiment.model_fields["seed"].default
    data: Data = Data()
    num_base_stations: NonNegativeInt = 0
    """The first devices, which are servers that do not train."""

    @classmethod
    def of(cls, experiment: Experiment) -> Self:
        """Return that of an experiment."""
        data = Data(**{name: getattr(experiment.data, name) for name in PARTITION_SETTINGS})
        return cls(
            devices=experiment.devices,
            seed=experiment.seed,
            data=data,
            num_base_stations=experiment.aggregation.num_base_stations,
        )

    def as_json(self) -> str:
        """Return the text for an environment variable or a message."""
        return self.model_dump_json(exclude_defaults=True)
