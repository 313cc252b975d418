"""Settings with a value per device: one number for all devices, a list, or a random draw from the seed."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Self, TypeAlias

from pydantic import (
    Field,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    ValidationError,
    ValidatorFunctionWrapHandler,
    model_validator,
)
from pydantic.json_schema import JsonSchemaValue
from pydantic_core import CoreSchema, PydanticCustomError, core_schema

from protocol.experiment.base.section import Section
from protocol.random_streams import Purpose, stream

Finite: TypeAlias = Annotated[float, Field(allow_inf_nan=False)]


class Uniform(Section):
    """Range from which each device draws its own number, uniformly, by the experiment's seed."""

    low: Finite
    """Lower bound, inclusive."""
    high: Finite
    """Upper bound, exclusive."""

    @model_validator(mode="after")
    def _require_order(self) -> Self:
        if self.low > self.high:
            raise ValueError("low exceeds high")
        return self


PerDevice: TypeAlias = float | tuple[float, ...] | Uniform
"""One number for all devices, a list with one number per device, or a range to draw from."""

_NUMBER_ERRORS = ("greater_than", "greater_than_equal", "less_than_equal", "float_type", "float_parsing")
"""Pydantic's error types for a single number."""


@dataclass(frozen=True)
class Each:
    """Limits of each number of a PerDevice; several invalid numbers are reported as one error."""

    ge: float | None = None
    gt: float | None = None
    le: float | None = None
    word: str = ""
    """A word that may stand in place of all numbers."""

    def __get_pydantic_core_schema__(self, source: object, handler: GetCoreSchemaHandler) -> CoreSchema:
        number = core_schema.float_schema(ge=self.ge, gt=self.gt, le=self.le)
        shapes = core_schema.tagged_union_schema(
            {
                "number": number,
                "list": core_schema.tuple_schema([number], variadic_item_index=0, min_length=1),
                "draw": handler.generate_schema(Uniform),
                **({"word": core_schema.literal_schema([self.word])} if self.word else {}),
            },
            lambda given: "word" if self.word and given == self.word else _shape(given),
        )
        return core_schema.no_info_wrap_validator_function(_validate_quantity, shapes)

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> JsonSchemaValue:
        found = handler(schema)
        number, _, draw, *_ = found["oneOf"]
        draw["properties"] = {"low": number, "high": number}
        return found


def numbers(quantity: PerDevice, num_devices: int, *, seed: int, which: int) -> Sequence[float]:
    """Return the number of each device; which: index of the quantity, since each has its own draws."""
    match quantity:
        case Uniform(low=low, high=high):
            rng = stream(seed, Purpose.HARDWARE, a=which)
            drawn: list[float] = rng.uniform(low, high, num_devices).tolist()
            return drawn
        case tuple():
            return quantity
        case number:
            return [number] * num_devices


def least(quantity: PerDevice) -> float:
    """Return a lower bound over all devices."""
    match quantity:
        case Uniform(low=low):
            return low
        case tuple():
            return min(quantity)
        case number:
            return number


def _shape(quantity: object) -> str:
    match quantity:
        case list() | tuple():
            return "list"
        case dict() | Uniform():
            return "draw"
        case _:
            return "number"


def _validate_quantity(given: object, validate: ValidatorFunctionWrapHandler) -> PerDevice:
    try:
        quantity: PerDevice = validate(given)
        if isinstance(quantity, Uniform):
            validate(quantity.low)
            validate(quantity.high)
    except ValidationError as error:
        fault = error.errors(include_url=False)[0]
        if fault["type"] in _NUMBER_ERRORS:
            raise PydanticCustomError(fault["type"], fault["msg"]) from error
        raise PydanticCustomError(
            "per_device",
            "expected a number, a list with one number per device, or a range { low = ..., high = ... } "
            "with finite low <= high",
        ) from error
    return quantity
