"""Base classes of the results that commands print or store as JSON."""

from typing import Any

from pydantic import BaseModel, ConfigDict


class Frozen(BaseModel):
    """A result that cannot be changed; its JSON has null for a number that is not finite."""

    model_config = ConfigDict(frozen=True)

    def __setstate__(self, state: dict[Any, Any]) -> None:
        """Give the fields that the pickle of an earlier release lacks their defaults."""
        super().__setstate__(state)
        for name, field in type(self).model_fields.items():
            if name not in self.__dict__ and not field.is_required():
                self.__dict__[name] = field.get_default(call_default_factory=True)


class FrozenWithInf(Frozen):
    """A result whose JSON has "Infinity" and "NaN" instead of null."""

    model_config = ConfigDict(ser_json_inf_nan="strings")


class Strict(Frozen):
    """A result that is read again: unknown fields are errors, and its schema describes its fields."""

    model_config = ConfigDict(extra="forbid", use_attribute_docstrings=True)
