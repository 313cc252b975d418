"""The axes of a sweep on the command line: KEY=FIRST:LAST:STEP, KEY=A,B,C or KEY=VALUE."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from math import prod
from typing import TypeAlias

from hearsay.sweeps.points.ranges import parse_range
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PART_KEYS
from protocol.experiment.files import methods, variants

MAX_POINTS = 10_000
SEED = "seed"
"""The axis of repetitions, over which results are averaged."""
Texts: TypeAlias = dict[str, str]
"""The values of a sweep's axes at one point, by setting; both are text, as the user has typed them."""


@dataclass(frozen=True)
class Axis:
    """A key of the experiment, and its values as `--set` takes them."""

    key: str
    texts: tuple[str, ...]


def parse_axes(arguments: Sequence[str]) -> tuple[Axis, ...]:
    """Parse all axes; raises BadInput if one is invalid, or if they span more than MAX_POINTS points."""
    axes = tuple(_axis(argument) for argument in arguments)
    for number, axis in enumerate(axes):
        if axis.key in (other.key for other in axes[:number]):
            raise BadInput(
                f"{arguments[number]}: {axis.key} is an axis already; list all its values in one axis"
            )
    check_size(axes, " ".join(arguments))
    return axes


def check_size(axes: Sequence[Axis], typed: str) -> None:
    """Raise BadInput, which begins with `typed`, if the axes span more than MAX_POINTS points."""
    num_points = prod(len(axis.texts) for axis in axes)
    if num_points > MAX_POINTS:
        raise BadInput(f"{typed}: a grid of {num_points:,} points; at most {MAX_POINTS:,}")


def combinations(axes: Sequence[Axis]) -> Iterator[Texts]:
    """Yield every combination of the axes' values; the last axis varies fastest."""
    for texts in product(*(axis.texts for axis in axes)):
        yield dict(zip((axis.key for axis in axes), texts, strict=True))


def _axis(argument: str) -> Axis:
    key, equals, text = (part.strip() for part in argument.partition("="))
    if not equals or not key:
        raise BadInput(
            f"{argument}: expected KEY=VALUES, as in radio.tx_power_dbm=0:20:5 or graph.kind=ring,complete"
        )
    is_name = key in PART_KEYS and not re.fullmatch(r"[-+.\deE]+(:[-+.\d][-+.\deE]*)+", text)  # FILE:FUNCTION
    if ":" in text and not is_name and key not in (methods.KEY, variants.KEY):
        return Axis(key, tuple(f"{v:f}" for v in parse_range(text, where=argument, max_values=MAX_POINTS)))
    texts = _split(text)
    if not all(texts):
        raise BadInput(f"{argument}: expected values between the commas, as in graph.kind=ring,complete")
    return Axis(key, texts)


def _split(text: str) -> tuple[str, ...]:
    """Split at commas; those inside brackets belong to a list or a table, as in [16],[32,32]."""
    parts: list[str] = []
    for piece in text.split(","):
        if parts and sum(map(parts[-1].count, "[{")) > sum(map(parts[-1].count, "]}")):
            parts[-1] += f",{piece}"
        else:
            parts.append(piece)
    return tuple(part.strip() for part in parts)
