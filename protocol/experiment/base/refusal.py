"""Refusals of settings as data, so that no code has to read the text of a message."""

from collections.abc import Iterable
from typing import NamedTuple


class Refusal(NamedTuple):
    """A valid value that other settings rule out."""

    message: str
    unmet: object = None
    """The `Trait` that the setting needs and another one breaks, if that is the reason."""
    is_of_script: bool = False
    """Whether one of the two settings is `training.loop = "script"`."""
    keys: tuple[str, ...] = ()
    """The settings that conflict. If a recipe has chosen one of them, it gives way."""


class Refused(ValueError):
    """All refusals of one section; pydantic keeps the exception in the context of its own error."""

    def __init__(self, refusals: Iterable[Refusal | str]) -> None:
        self.refusals = [Refusal(one) if isinstance(one, str) else one for one in refusals]
        super().__init__(self.refusals)

    def __str__(self) -> str:
        return "\n".join(refusal.message for refusal in self.refusals)
