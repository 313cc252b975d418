"""A policy: a language model with its way to read and write text. Tasks use models only through it."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TypeAlias

import torch

from node.workloads.language.deepseek import UNLIMITED

Tokens: TypeAlias = tuple[int, ...]
Pair: TypeAlias = tuple[Tokens, Tokens]
"""A prompt and its completion."""

MAX_TOKENS = 256
"""Longest completion of a text, unless `task.max_tokens` is set."""


class Policy(ABC):
    """Draws completions of prompts, and says how likely they are."""

    unit: str
    """What its tokens are called."""
    context: int = UNLIMITED
    """Most tokens of a prompt and its completion together."""
    takes_shortcuts = True
    """Whether GRPO may leave out passes that add nothing to the gradient."""

    @abstractmethod
    def prompt_tokens(self, text: str) -> Tokens:
        """Return all that the model sees before it answers."""

    @abstractmethod
    def solution_tokens(self, text: str) -> Tokens:
        """Return a completion, with the token that ends it."""

    @abstractmethod
    def text(self, completion: Tokens) -> str:
        """Return a completion as rewards get it."""

    @abstractmethod
    def complete(
        self, prompts: Sequence[Tokens], temperature: float = 0.0, generator: torch.Generator | None = None
    ) -> list[Tokens]:
        """Return a completion of each prompt; at temperature 0, of the most likely tokens."""

    @abstractmethod
    def loss(self, pairs: Sequence[Pair]) -> torch.Tensor:
        """Return the mean cross-entropy [nat] of the tokens of completions."""

    @abstractmethod
    def log_probabilities(self, pairs: Sequence[Pair]) -> tuple[torch.Tensor, torch.Tensor]:
        """Return those of the tokens of completions, shape (n, t), and where these are; elsewhere 0."""
