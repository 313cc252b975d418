"""The states of the random generators that users create with torch, NumPy or Python."""

import random
from typing import Any

import numpy as np
import torch

GENERATORS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
type Generator = torch.Generator | np.random.Generator | np.random.RandomState | random.Random


def state_of(generator: Generator) -> object:
    """Return the state of a generator as values that a checkpoint can contain."""
    match generator:
        case np.random.Generator():
            return generator.bit_generator.state
        case random.Random():
            return generator.getstate()
    return generator.get_state()


def set_generator_state(generator: Generator, state: Any) -> None:  # noqa: ANN401
    """Load a result of `state_of` into a random generator."""
    match generator:
        case np.random.Generator():
            generator.bit_generator.state = state
        case random.Random():
            generator.setstate(state)
        case _:
            generator.set_state(state)


def new_generator(state: Any, processor: str) -> Generator:  # noqa: ANN401
    """Create a PyTorch, NumPy or Python random generator from a state that `state_of` has returned.

    `processor` is the torch device, such as "cpu". Only a PyTorch generator uses it.
    """
    generator: Generator
    match state:
        case torch.Tensor():
            generator = torch.Generator(processor)
        case {"bit_generator": name}:
            generator = np.random.Generator(getattr(np.random, name)())
        case [str(), *_]:
            generator = np.random.RandomState()
        case _:
            generator = random.Random()  # noqa: S311  # its state follows
    set_generator_state(generator, state)
    return generator
