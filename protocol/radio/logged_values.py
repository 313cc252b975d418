"""Numbers that a user's transceiver, channel function or method logs, and that become columns of results."""

from collections.abc import Collection, Mapping
from numbers import Real
from typing import TypeAlias

MAX_VALUES = 16
MAX_NAME_BYTES = 32
"""Limits of what a component logs, which keep the report of a round small."""
Logged: TypeAlias = dict[str, list[float]]
"""The values of one round by name."""


def log_values(
    logged: Logged,
    values: Mapping[str, object],
    caller: str,
    error: type[Exception] = ValueError,
    reserved: Collection[str] = (),
) -> None:
    """Add the arguments of a call of `log`, or raise an error that names the caller.

    reserved: names that Hearsay itself logs in the same place.
    """
    for name, value in values.items():
        number = value.item() if getattr(value, "ndim", None) == 0 and hasattr(value, "item") else value
        if not isinstance(number, Real):
            raise error(f"{caller} got a {type(value).__name__} as {name}; expected a float")
        if name in reserved or len(name.encode()) > MAX_NAME_BYTES:
            others = f", and none of {', '.join(reserved)}" * bool(reserved)
            raise error(
                f"{caller} got the name {name!r}; expected at most {MAX_NAME_BYTES} characters{others}"
            )
        logged.setdefault(name, []).append(float(number))
    if len(logged) > MAX_VALUES:
        raise error(f"{caller} got {len(logged)} names; expected at most {MAX_VALUES}")


def means_of(logged: Logged) -> dict[str, float]:
    """Return the mean of each name, which is its value in the report of the round."""
    return {name: sum(values) / len(values) for name, values in logged.items()}
