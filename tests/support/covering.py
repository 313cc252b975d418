"""Covering sets of parameters, for tests whose full product takes too long."""

from itertools import combinations, product

import pytest


def every_pair(*further, **values):
    """Parametrize a test with few cases, in which any two values of different arguments still meet.

    further: cases that run as well, for code that only three or more values together reach.
    """
    axes = [list(axis) for axis in values.values()]
    cases = product(*(range(len(axis)) for axis in axes))
    pairs = {case: set(combinations(enumerate(case), 2)) for case in cases}
    missing, chosen = set().union(*pairs.values()), []
    while missing:
        best = max(pairs, key=lambda case: len(pairs[case] & missing))
        missing -= pairs[best]
        chosen.append([axis[index] for axis, index in zip(axes, best, strict=True)])
    chosen += [list(case) for case in further if list(case) not in chosen]
    return pytest.mark.parametrize(tuple(values), chosen)
