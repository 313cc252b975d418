"""Base class of all sections of an experiment: a frozen model that refuses unknown keys."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal, Self, TypeAlias, TypeVar, get_args

from pydantic import (
    ConfigDict,
    Discriminator,
    Tag,
    ValidationInfo,
    field_validator,
    model_validator,
)
from pydantic_core import PydanticCustomError

from protocol.documented import Documented
from protocol.experiment.base.condition import When, is_wanted, names_file
from protocol.experiment.base.refusal import Refusal, Refused

_ACCEPTED_BEFORE = object()
NUMBER_OR_WORD = Discriminator(lambda value: "word" if isinstance(value, str) else "number")
"""One error message, for a number or for a word, not for both."""
_Number = TypeVar("_Number")
OrAuto: TypeAlias = Annotated[
    Annotated[_Number, Tag("number")] | Annotated[Literal["auto"], Tag("word")], NUMBER_OR_WORD
]
_Words = TypeVar("_Words")
OrFile: TypeAlias = Annotated[
    Annotated[_Words, Tag("word")] | Annotated[str, Tag("file name")],
    Discriminator(lambda value: "file name" if names_file(value) else "word"),
]


def _number_or_file(value: object) -> str:
    """Take a text for a file if it has a folder or an extension, which "0.5" and "2.5 %" have not."""
    return "file name" if isinstance(value, str) and re.search(r"/\D|\.[A-Za-z]\w*$", value) else "number"


NumberOrFile: TypeAlias = Annotated[
    Annotated[_Number, Tag("number")] | Annotated[str, Tag("file name")], Discriminator(_number_or_file)
]


def is_table_file(key: str, value: object) -> bool:
    """Say whether one of the settings that accept a table in place of a word or a number names a file."""
    if key == "radio.packet_loss":
        return _number_or_file(value) == "file name"
    return key == "radio.packet_errors" and names_file(value)


class Section(Documented):
    """One section of an experiment; the docstrings of its attributes are the help texts of its settings."""

    model_config = ConfigDict(frozen=True, extra="forbid", ser_json_inf_nan="strings")

    @classmethod
    def restore(cls, table: object) -> Self:
        """Validate the types and ranges of settings that were accepted before; raises ValidationError.

        Conflicts are not checked again, since a later release may refuse more than the one that began a run.
        """
        return cls.model_validate(table, context=_ACCEPTED_BEFORE)

    @classmethod
    def when(cls, name: str) -> When | None:
        """Return the conditions that a setting declares for having an effect."""
        return next((one for one in cls.model_fields[name].metadata if isinstance(one, When)), None)

    @classmethod
    def _help(cls, name: str, docstring: str | None) -> str | None:
        return f"{docstring or ''} {when.help(name)}".lstrip() if (when := cls.when(name)) else docstring

    def _without_effect(self) -> Iterator[str]:
        """Yield the changed settings without effect, for a table whose conditions name only its own keys."""
        for name, field in type(self).model_fields.items():
            if getattr(self, name) != field.default and (when := self.when(name)):
                for one in when.conditions():
                    if not any(is_wanted(getattr(self, key), wanted) for key, wanted in one.items()):
                        yield name

    @field_validator("*", mode="before")
    @classmethod
    def _refuse_booleans(cls, value: object, info: ValidationInfo) -> object:
        """Refuse true and false for other keys, since pydantic would convert them to 1 and 0."""
        if isinstance(value, bool):
            kind = cls.model_fields[info.field_name or ""].annotation
            if kind is not bool and bool not in get_args(kind):
                raise PydanticCustomError("no_boolean", "does not accept true or false")
        return value

    @model_validator(mode="after")
    def _refuse_conflicts(self, info: ValidationInfo) -> Self:
        """Raise one error with a line for each conflict."""
        if info.context is not _ACCEPTED_BEFORE and (conflicts := list(self._conflicts())):
            raise Refused(conflicts)
        return self

    def refusals(self) -> list[Refusal]:
        """Return an error for each value that other settings rule out; nested sections are checked first."""
        values = (getattr(self, name) for name in vars(self) if name in self.model_fields_set)  # defaults fit
        parts = (one for value in values for one in (value if type(value) is tuple else [value]))
        inner = [refusal for one in parts if isinstance(one, Section) for refusal in one.refusals()]
        return inner or [Refusal(one) if isinstance(one, str) else one for one in self._conflicts()]

    def _conflicts(self) -> Iterator[Refusal | str]:
        """Yield an error message for each valid value that other settings rule out."""
        yield from ()
