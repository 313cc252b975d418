"""What the trainer of another library knows beyond the arguments of `hearsay.join`."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple


class TrainerFacts(NamedTuple):
    """A plain loop has the defaults."""

    planned_steps: int | None = None
    """The length of the whole loop, if it is known and should be the same on all devices."""
    processor: object = None
    """The tokenizer of transformers, or whatever else prepares the model's inputs."""
    may_load_state: bool = True
    """Whether the script may load its own checkpoint. Otherwise, a resume starts at the stored round."""


_facts = ContextVar[TrainerFacts]("trainer_facts")


@contextmanager
def joining_with(facts: TrainerFacts) -> Iterator[None]:
    """Enclose a callback's call of `join`, whose public signature has no place for these facts."""
    token = _facts.set(facts)
    try:
        yield
    finally:
        _facts.reset(token)


def trainer_facts() -> TrainerFacts:
    """Return the facts of the current call of `join`."""
    return _facts.get(TrainerFacts())
