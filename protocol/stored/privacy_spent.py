"""The file in which a device records the privacy that it has spent in a run."""

from pathlib import Path

from pydantic import BaseModel, ConfigDict, NonNegativeFloat, NonNegativeInt, ValidationError

from protocol.errors import BadInput


class PrivacySpent(BaseModel):
    """All private steps of a device in a run, with those that were lost and taken again."""

    model_config = ConfigDict(frozen=True, ser_json_inf_nan="strings")

    steps: NonNegativeInt
    epsilon: NonNegativeFloat
    ended_in_round: NonNegativeInt | None = None
    """First round, counted from 0, in which the budget refused a step."""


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
