"""Copies and pickles of `itertools.count` and `itertools.cycle`, which Python itself does not offer."""

import copyreg
import gc
from ast import literal_eval
from copy import copy
from itertools import count, cycle, islice
from typing import Any


def allow_copies_of_iterators() -> None:
    """Let `copy` and `pickle` handle counters, and cycles over containers."""
    copyreg.pickle(count, _reduce_count)
    copyreg.pickle(cycle, _reduce_cycle)


def _reduce_count(counter: Any) -> tuple[Any, ...]:  # noqa: ANN401
    try:
        return count, literal_eval(f"{repr(counter).removeprefix('count')[:-1]},)")
    except (SyntaxError, ValueError) as error:
        raise TypeError(f"cannot pickle {counter!r}") from error


def _reduce_cycle(endless: Any) -> tuple[Any, ...]:  # noqa: ANN401
    """Reduce a cycle to the items of its next period. It holds its source until that ends, and all items."""
    *sources, taken = (one for one in gc.get_referents(endless) if one is not cycle)
    if not sources:
        return cycle, (list(islice(endless, len(taken))),)  # a whole period leaves it where it was
    if not hasattr(sources[0], "__length_hint__"):
        raise TypeError(f"cannot pickle a cycle over a {type(sources[0]).__name__}")
    return cycle, ([*copy(sources[0]), *taken],)
