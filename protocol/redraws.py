"""Repeats a random draw that would make a run impossible, so that an unlucky seed fails no study.

Where usable draws are rare, the settings are at fault, and the draw is not repeated. That is judged on fixed
seeds, so the answer is the same for every seed of a study.
"""
# See docs/decisions/studies.md#unlucky-seeds

from collections.abc import Callable
from itertools import islice

from protocol.errors import BadInput
from protocol.random_streams import Purpose, stream

NUM_TRIALS = 100
MIN_USABLE = 5
"""Usable draws among `NUM_TRIALS`, below which they count as rare."""
MAX_REDRAWS = 1000
"""Enough to find a usable draw even if the trials have overestimated their share fivefold."""


def passes(check: Callable[[int], object]) -> Callable[[int], bool]:
    """Return a function that says whether a check ends without BadInput for a seed."""

    def is_usable(seed: int) -> bool:
        try:
            check(seed)
        except BadInput:
            return False
        return True

    return is_usable


def are_rare(is_usable: Callable[[int], bool]) -> bool:
    """Return whether few seeds give a usable draw; `is_usable` draws with the seed that it gets."""
    usable = islice(filter(is_usable, range(NUM_TRIALS)), MIN_USABLE)
    return len(list(usable)) < MIN_USABLE


def redraw_seed(seed: int, is_usable: Callable[[int], bool]) -> int | None:
    """Return a substitute seed whose draw is usable, or None; the same `seed` always gets the same one."""
    # Custom components pass their seed on to libraries that accept only 32 bits.
    others: list[int] = stream(seed, Purpose.REDRAW).integers(2**31, size=MAX_REDRAWS).tolist()
    return next(filter(is_usable, others), None)


def usable_seed(seed: int, is_usable: Callable[[int], bool]) -> int:
    """Return the seed for a draw: `seed` itself, unless its draw is unusable and usable ones are not rare."""
    if is_usable(seed) or are_rare(is_usable):
        return seed
    other = redraw_seed(seed, is_usable)
    return seed if other is None else other
