"""The policy of a causal language model of transformers, which carries its tokenizer as `model.tokenizer`.

Prompts are padded on the left and completions on the right, so that all completions begin in one column.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import batched
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import torch
from torch import nn
from torch.nn.functional import pad
from torch.nn.utils.rnn import pad_sequence
from torch.utils.checkpoint import checkpoint

from node.learning.model.modes import evaluating
from node.workloads.language.byte_policy import token_losses
from node.workloads.language.decoding import choose
from node.workloads.language.policy import MAX_TOKENS, Pair, Policy, Tokens
from node.workloads.pretrained.library import ROUNDING, Network
from protocol.components.signature import signature
from protocol.data.labels import IGNORED

SAMPLING_BATCH = 64
TOKENS_PER_PASS = 2048
"""Tokens whose activations are kept at a time. A larger batch is computed again for the gradient."""
_skips_padding = WeakKeyDictionary[nn.Module, bool]()
"""For each model, whether padding on the left leaves its outputs as they are."""


def has_tokenizer(model: nn.Module) -> bool:
    """Say whether a model is one of transformers that carries its tokenizer."""
    return hasattr(model, "tokenizer") and hasattr(model, "generation_config")


class _Outputs(NamedTuple):
    logits: torch.Tensor
    cache: Any
    """None if the model keeps none in the form of transformers' `Cache`."""


class TokenPolicy(Policy):
    """Computes only once what several sequences have in common, and logits only for completions."""

    unit = "tokens"

    def __init__(self, model: Network, max_tokens: int = 0, *, chat_template: bool = False) -> None:
        """max_tokens: 0 for the usual number. chat_template: whether to use it, if the model has one."""
        self._model = model
        self._tokenizer: Any = model.tokenizer
        self._max_tokens = max_tokens or MAX_TOKENS
        self._chats = chat_template and bool(self._tokenizer.chat_template)
        more = self._model.generation_config.eos_token_id
        ends = (self._tokenizer.eos_token_id, *(more if isinstance(more, list) else [more]))
        self._ends: Tokens = tuple(token for token in ends if token is not None)
        config = self._model.config.get_text_config()
        self.context = getattr(config, "max_position_embeddings", None) or self.context
        if model not in _skips_padding:
            _skips_padding[model] = self._try_padding()

    def prompt_tokens(self, text: str) -> Tokens:
        """Return a text as it is, or as the user's turn of a chat."""
        if self._chats:
            turns = [{"role": "user", "content": text}]
            text = self._tokenizer.apply_chat_template(turns, tokenize=False, add_generation_prompt=True)
        return tuple(self._tokenizer.encode(text, add_special_tokens=not self._chats)) or self._ends[:1]

    def plain_tokens(self, text: str) -> Tokens:
        """Return a text without any special token."""
        return tuple(self._tokenizer.encode(text, add_special_tokens=False))

    def solution_tokens(self, text: str) -> Tokens:
        """Return a text and the end of the sequence."""
        return self.plain_tokens(text) + self._ends[:1]

    def text(self, completion: Tokens) -> str:
        """Return a completion without its end; other special tokens stay, since they may enclose thoughts."""
        return str(self._tokenizer.decode([token for token in completion if token not in self._ends]))

    def complete(
        self, prompts: Sequence[Tokens], temperature: float = 0.0, generator: torch.Generator | None = None
    ) -> list[Tokens]:
        """Complete prompts in batches, without dropout."""
        with evaluating(self._model):
            parts = batched(prompts, SAMPLING_BATCH, strict=False)
            growing = (self.grow(some, temperature, generator) for some in parts)
            return [completion for steps in growing for completion in deque(steps, maxlen=1)[0]]

    @torch.no_grad()
    def grow(
        self, prompts: Sequence[Tokens], temperature: float, generator: torch.Generator | None
    ) -> Iterator[list[Tokens]]:
        """Yield all completions after each token. The cache has a row for each distinct unfinished one."""
        distinct, rows = _distinct(prompts)
        tokens = self._padded(distinct, "left")
        outputs = self._forward(tokens, num_logits=1)
        completions: list[Tokens] = [()] * len(prompts)
        unfinished = list(range(len(prompts)))
        while True:
            chosen = choose(outputs.logits[rows, -1].float(), temperature, generator).tolist()
            going_on = {}
            for k, row, token in zip(unfinished, rows, chosen, strict=True):
                completions[k] += (token,)
                longest = min(self._max_tokens, self.context - len(prompts[k]))
                if token not in self._ends and len(completions[k]) < longest:
                    going_on[k] = (row, token)
            yield list(completions)
            if not going_on:
                return
            unfinished, (branches, rows) = list(going_on), _distinct(going_on.values())
            parents, following = tokens.new_tensor(branches).T
            tokens = torch.cat((tokens[parents], following[:, None]), 1)
            if outputs.cache is not None:
                outputs.cache.reorder_cache(parents)
            outputs = self._forward(tokens, num_logits=1, cache=outputs.cache)

    def loss(self, pairs: Sequence[Pair]) -> torch.Tensor:
        """Return the mean cross-entropy, with dropout if the model has any."""
        return self._losses(pairs, drops_out=True).sum() / sum(len(completion) for _, completion in pairs)

    def log_probabilities(self, pairs: Sequence[Pair]) -> tuple[torch.Tensor, torch.Tensor]:
        """Return them without dropout, as completions are drawn."""
        distinct, rows = _distinct(pairs)
        counts = self._padded([completion for _, completion in pairs], "right") >= 0
        return -self._losses(distinct, drops_out=False)[rows], counts

    def _losses(self, pairs: Sequence[Pair], *, drops_out: bool) -> torch.Tensor:
        """Return the cross-entropy of each token of completions, shape (n, t)."""
        of_prompt, width = (max(map(len, column)) for column in zip(*pairs, strict=True))

        def of_part(some: Sequence[Pair]) -> torch.Tensor:
            targets = self._padded([completion for _, completion in some], "right")
            with nullcontext() if drops_out else evaluating(self._model):
                logits = self._logits([prompt for prompt, _ in some], targets)
            return pad(token_losses(logits.float(), targets, "none"), (0, width - targets.shape[1]))

        parts = list(batched(pairs, max(1, TOKENS_PER_PASS // (of_prompt + width)), strict=False))
        compute = partial(checkpoint, of_part, use_reentrant=False) if len(parts) > 1 else of_part
        return torch.cat([compute(some) for some in parts])

    def _logits(self, prompts: Sequence[Tokens], completions: torch.Tensor) -> torch.Tensor:
        """Return those that predict padded completions, shape (n, t, vocabulary)."""
        (distinct, rows), width = _distinct(prompts), completions.shape[1]
        starts = self._padded(distinct, "left")
        tokens = torch.cat((starts[rows], completions[:, :-1]), 1)
        is_worth_a_pass = len(distinct) < len(prompts) and starts.shape[1] > 1
        outputs = self._forward(starts, num_logits=1) if is_worth_a_pass else None
        if outputs is None or outputs.cache is None or _is_recurrent(outputs.cache):
            return self._forward(tokens, num_logits=width, use_cache=False).logits[:, -width:]
        logits = [outputs.logits[rows, -1:]]
        if width > 1:
            outputs.cache.reorder_cache(tokens.new_tensor(rows))
            logits.append(self._forward(tokens, num_logits=width - 1, cache=outputs.cache).logits)
        return torch.cat(logits, 1)

    def _forward(
        self,
        tokens: torch.Tensor,
        *,
        num_logits: int,
        cache: Any = None,  # noqa: ANN401
        use_cache: bool = True,
    ) -> _Outputs:
        """Return the outputs for the last tokens of padded sequences; cache: of all tokens before these."""
        mask, new = (tokens >= 0).long(), slice(0 if cache is None else -num_logits, None)
        if not _skips_padding.get(self._model, True):
            # A causal model cannot see padding on the right, so each row is rotated there and back.
            shifts, columns = mask.argmax(1, keepdim=True), torch.arange(mask.shape[1], device=mask.device)
            rotated = tokens.gather(1, (columns + shifts) % len(columns)).clamp(min=0)
            places = (columns[-num_logits:] - shifts).clamp(min=0)
            logits = self._model(input_ids=rotated, use_cache=False).logits
            return _Outputs(logits.take_along_dim(places[..., None], 1), None)
        has_attention = cache is None or not all(cache.is_linear)  # without it, a mask covers new tokens only
        outputs = self._model(
            input_ids=tokens[:, new].clamp(min=0),
            attention_mask=mask if has_attention else mask[:, new],
            position_ids=(mask.cumsum(1) - 1).clamp(min=0)[:, new],
            cache=cache,
            use_cache=use_cache,
            logits_to_keep=num_logits,
        )
        return _Outputs(outputs.logits, getattr(outputs, "cache", None))

    @torch.no_grad()
    def _try_padding(self) -> bool:
        """Say whether padding on the left is harmless; a model that takes positions is built for it."""
        network = self._model.get_base_model() if hasattr(self._model, "peft_config") else self._model
        if "position_ids" in signature(network.forward).parameters:
            return True
        tokens = self._padded([(1, 2, 3), (1, 2, 3, 4, 5, 6)], "left")
        with evaluating(self._model):
            padded, alone = (
                self._forward(one, num_logits=1).logits[0, -1] for one in (tokens, tokens[:1, 3:])
            )
        return bool((padded - alone).abs().max() <= ROUNDING * alone.abs().max())

    def _padded(self, sequences: Sequence[Tokens], side: str) -> torch.Tensor:
        rows = [torch.tensor(one, dtype=torch.int64) for one in sequences]
        return pad_sequence(rows, batch_first=True, padding_value=IGNORED, padding_side=side).to(
            self._model.device
        )


def _is_recurrent(cache: Any) -> bool:  # noqa: ANN401
    """Say whether a cache has recurrent states: these are overwritten, so no gradient flows through them."""
    return any(hasattr(layer, "recurrent_states") for layer in getattr(cache, "layers", ()))


def _distinct[T: Hashable](values: Iterable[T]) -> tuple[list[T], list[int]]:
    """Return the distinct values, and the index of each value among them."""
    seen: dict[T, int] = {}
    indices = [seen.setdefault(value, len(seen)) for value in values]
    return list(seen), indices
