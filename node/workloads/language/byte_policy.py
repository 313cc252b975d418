"""Policies of models on bytes, which return logits of shape (n, t, 256) for bytes of shape (n, t)."""

from collections.abc import Sequence

import torch
from torch import nn
from torch.nn.functional import cross_entropy

from node.learning.inputs import forward
from node.workloads.language.balance import with_balance_loss
from node.workloads.language.decoding import END, as_bytes, complete
from node.workloads.language.deepseek import DeepSeek
from node.workloads.language.policy import MAX_TOKENS, Pair, Policy, Tokens
from node.workloads.language.problems import MARK, byte_rows
from node.workloads.language.sums import PADDING
from protocol.data.labels import IGNORED

SECOND_TOKEN_WEIGHT = 0.3
"""Weight of the loss of multi-token prediction (DeepSeek-V3, 4.2)."""


class BytePolicy(Policy):
    """Reads and writes UTF-8, with a mark after the prompt and after the completion."""

    unit = "bytes"
    _end = ord(MARK)

    def __init__(self, model: nn.Module, max_tokens: int, width: int = 0) -> None:
        """max_tokens: 0 for the usual number. width: to which sequences are padded, if it is fixed."""
        self._model, self._max_tokens, self._width = model, max_tokens, width
        self._processor = next(model.parameters()).device

    def prompt_tokens(self, text: str) -> Tokens:
        """Return the bytes of a text, and the mark."""
        return tuple(text.encode() + MARK)

    def solution_tokens(self, text: str) -> Tokens:
        """Return the same as for a prompt."""
        return self.prompt_tokens(text)

    def text(self, completion: Tokens) -> str:
        """Return a completion without its mark."""
        return bytes(completion).removesuffix(MARK).decode(errors="replace")

    def complete(
        self, prompts: Sequence[Tokens], temperature: float = 0.0, generator: torch.Generator | None = None
    ) -> list[Tokens]:
        """Complete prompts of the same length together: these models have no mask for padding."""
        found: dict[int, Tokens] = {}
        for length in sorted(set(map(len, prompts))):
            rows = [row for row, prompt in enumerate(prompts) if len(prompt) == length]
            batch = torch.tensor([prompts[row] for row in rows], device=self._processor)
            longest = self._max_tokens or (self._width - length if self._width else MAX_TOKENS)
            drawn = complete(
                self._model, batch, longest, end=self._end, temperature=temperature, generator=generator
            )
            for row, one in zip(rows, map(as_bytes, drawn), strict=True):
                found[row] = tuple(one[: one.index(self._end) + 1] if self._end in one else one)
        return [found[row] for row in range(len(prompts))]

    def loss(self, pairs: Sequence[Pair]) -> torch.Tensor:
        """Return the loss of the bytes of completions."""
        return next_token_loss(self._model, *self._inputs_and_targets(pairs))

    def log_probabilities(self, pairs: Sequence[Pair]) -> tuple[torch.Tensor, torch.Tensor]:
        """Pass whole sequences through the model."""
        tokens, targets = self._inputs_and_targets(pairs)
        return -token_losses(forward(self._model, tokens), targets, "none"), targets >= 0

    def _inputs_and_targets(self, pairs: Sequence[Pair]) -> tuple[torch.Tensor, torch.Tensor]:
        x = byte_rows([bytes(prompt + completion) for prompt, completion in pairs], self._width).long()
        bounds = torch.tensor([(len(prompt), len(prompt) + len(completion)) for prompt, completion in pairs])
        columns = torch.arange(x.shape[1])
        is_padding = x == PADDING if self._width else columns >= bounds[:, 1:]
        targets = x.masked_fill((columns < bounds[:, :1]) | is_padding, IGNORED)
        return x[:, :-1].to(self._processor), targets[:, 1:].to(self._processor)


class LinePolicy(BytePolicy):
    """Reads and writes lines of a fixed width in bytes."""

    takes_shortcuts = False  # they would change the loads of experts, and so the results of stored runs
    _end = END

    def __init__(self, model: nn.Module, max_tokens: int, width: int, encoding: str) -> None:
        super().__init__(model, max_tokens, width)
        self._encoding = encoding

    def prompt_tokens(self, text: str) -> Tokens:
        """Return the bytes of a part of a line."""
        return tuple(text.encode(self._encoding))

    def text(self, completion: Tokens) -> str:
        """Return a completion with its line end."""
        return bytes(completion).rstrip(b"\0").decode(self._encoding, errors="replace")


def next_token_loss(model: nn.Module, tokens: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the mean cross-entropy [nat], and the further losses that a DeepSeek is set to have."""
    if not isinstance(model, DeepSeek) or model.second is None:
        return with_balance_loss(model, token_losses(forward(model, tokens), targets))
    logits, second = model.predict_two(tokens)
    loss = token_losses(logits, targets) + SECOND_TOKEN_WEIGHT * token_losses(second, targets[:, 1:])
    return with_balance_loss(model, loss)


def token_losses(logits: torch.Tensor, targets: torch.Tensor, reduction: str = "mean") -> torch.Tensor:
    """Return the cross-entropy of tokens, shape (n, t) without reduction; 0 where a token does not count."""
    losses = cross_entropy(logits.flatten(0, 1), targets.flatten(), reduction=reduction)
    return losses.view_as(targets) if reduction == "none" else losses
