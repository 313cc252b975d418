"""The file in which a device records the privacy that it has spent in a run."""

from pathlib import Path
from typing import Annotated

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    NonNegativeFloat,
    NonNegativeInt,
    PositiveInt,
    ValidationError,
    model_validator,
)

from protocol.errors import BadInput


class PrivacyPhase(BaseModel):
    """Private steps with one sampling rate and one noise multiplier."""

    model_config = ConfigDict(frozen=True)

    sampling_rate: Annotated[float, Field(gt=0, le=1)]
    noise_multiplier: Annotated[float, Field(gt=0, allow_inf_nan=False)]
    steps: PositiveInt


class PrivacySpent(BaseModel):
    """All private steps of a device in a run, with those that were lost and taken again."""

    model_config = ConfigDict(frozen=True, ser_json_inf_nan="strings")

    steps: NonNegativeInt
    epsilon: NonNegativeFloat
    ended_in_round: NonNegativeInt | None = None
    """First round, counted from 0, in which the budget refused a step."""
    phases: tuple[PrivacyPhase, ...] = ()
    """The steps in order; records of release 0.3 have only their number."""

    @model_validator(mode="after")
    def _check_steps(self) -> "PrivacySpent":
        if self.phases and sum(phase.steps for phase in self.phases) != self.steps:
            raise ValueError("the steps of the phases do not add up")
        return self


def read_privacy_spent(file: Path, name: str = "") -> PrivacySpent:
    """Return the record in a file; without a file, nothing was spent. Raises BadInput.

    name: of the file in messages, if this is a copy.
    """
    try:
        return PrivacySpent.model_validate_json(file.read_bytes())
    except FileNotFoundError:
        return PrivacySpent(steps=0, epsilon=0)
    except (OSError, ValidationError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is damaged"
        raise BadInput(
            f"{name or file}: cannot be read ({reason}), so the privacy that was spent is unknown; restore it"
        ) from error
