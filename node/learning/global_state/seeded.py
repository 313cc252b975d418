"""The global random generators of torch, numpy and Python with a known seed, for code of users."""

# ruff: noqa: NPY002  # users draw from numpy's global generator

import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from threading import RLock
from typing import Any

import numpy as np
import torch

from protocol.components.loader import load
from protocol.random_streams import Purpose, sub_seed

_drawing = RLock()
"""Held meanwhile: devices may be threads, and share the generators."""
_set_by_import: dict[str, dict[str, Any]] = {}
"""For each module of a user, the states of the generators that its import has seeded or drawn from."""


@contextmanager
def seeded(seed: int, *, part: str = "") -> Iterator[None]:
    """Give the global generators a seed inside the context, and their former states after it.

    part: the component that is called. A seed that its file sets for numpy or Python on import still holds.
    """
    with _drawing:
        before = generator_states() | {"torch": torch.get_rng_state()}
        try:
            seed_generators(seed)
            set_generator_states(_set_by_import.get(part.rpartition(":")[0], {}))
            yield
        finally:
            set_generator_states(before)


def creating(seed: int) -> AbstractContextManager[None]:
    """Return a context that seeds the global random generators while a custom component is created.

    The component then draws the same random numbers on every device and in a resumed run.
    """
    return seeded(sub_seed(seed, Purpose.COMPONENTS))


def import_seeded(key: str, part: str, seed: int) -> None:
    """Import the file of a custom component, which may draw its data at that moment; raises BadInput."""
    with seeded(seed):
        before = generator_states()
        load(key, part)
        changed = {name: state for name, state in generator_states().items() if state != before[name]}
        _set_by_import.setdefault(part.rpartition(":")[0], changed)


def seed_generators(seed: int) -> None:
    """Seed the global generators of the host."""
    with _drawing:
        torch.default_generator.manual_seed(seed)
        np.random.seed(seed % 2**32)
        random.seed(seed)


def generator_states() -> dict[str, Any]:
    """Return the states of numpy's and Python's generator, as plain numbers."""
    state: Any = np.random.get_state()
    return {"numpy": (state[0], state[1].tolist(), *state[2:]), "python": random.getstate()}


def set_generator_states(states: dict[str, Any]) -> None:
    """Set the states that are given; a checkpoint has turned their tuples into lists."""
    with _drawing:
        if "torch" in states:
            torch.set_rng_state(states["torch"].cpu())
        if "numpy" in states:
            np.random.set_state(tuple(states["numpy"]))
        if "python" in states:
            version, words, gauss = states["python"]
            random.setstate((version, tuple(words), gauss))
