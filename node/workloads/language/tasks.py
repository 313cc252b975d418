"""What all tasks of language models share, and the task of continuing text."""

from abc import abstractmethod
from collections.abc import Mapping
from itertools import chain, dropwhile
from math import log
from typing import Any

import torch
from torch import nn

from node.learning.inputs import forward
from node.learning.source import Share
from node.learning.task import Samples, Task, in_batches
from node.workloads.language.byte_policy import next_token_loss, token_losses
from node.workloads.language.decoding import as_text, decode, printable
from node.workloads.language.deepseek import VOCABULARY, Experts
from node.workloads.language.policy import Pair
from node.workloads.language.token_policy import TokenPolicy, has_tokenizer

SAMPLE_BYTES = 200
"""Length of the text that shows what a model has learned."""
SAMPLE_TOKENS = 40
TEXT_TEMPERATURE = 0.8
_CONTINUATION_BYTES = range(0x80, 0xC0)
"""Bytes of UTF-8 that begin no character."""


class LanguageTask(Task):
    """A built-in task of language models."""

    @abstractmethod
    def meet(self, model: nn.Module, share: Share) -> None:
        """Look at model and samples before a run; raises BadInput if they do not fit the task."""

    def after_step(self, model: nn.Module) -> None:
        """Balance the load of the experts."""
        for layer in model.modules():
            if isinstance(layer, Experts) and len(layer.load):  # GRPO never runs multi-token prediction
                layer.balance_()


class LanguageModelling(LanguageTask):
    """Cross-entropy of the next token, in bits. A sample is a sequence of bytes, or of the user's tokens."""

    score = "bits_per_byte"

    def meet(self, model: nn.Module, share: Share) -> None:
        """Name the score after what the test set consists of."""
        if not self._are_bytes(share.test.whole().x):
            self.score = "bits_per_token"
        if has_tokenizer(model):
            TokenPolicy(model)  # tries the model now, and not in a step whose operations are counted

    def state_dict(self) -> dict[str, Any]:
        """Return the name of the score."""
        return {"score": self.score}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Keep the name that the run began with; format 2 has only one."""
        self.score = state.get("score", "bits_per_byte")

    def loss(self, model: nn.Module, batch: Samples) -> torch.Tensor:
        """Return the mean cross-entropy [nat]."""
        if policy := self._policy(model, batch.x):
            return policy.loss(_pairs(policy, batch.x))
        return next_token_loss(model, batch.x[:, :-1], batch.x[:, 1:])

    def evaluate(self, model: nn.Module, data: Samples) -> Mapping[str, float]:
        """Return the score, and how far the load of the fullest expert is above the mean load."""
        if policy := self._policy(model, data.x):
            nats = -float(policy.log_probabilities(_pairs(policy, data.x))[0].double().sum())
            return {self.score: nats / len("".join(_texts(data.x)).encode()) / log(2)}
        total, number = torch.zeros((), dtype=torch.float64), 0
        layers = [layer for layer in model.modules() if isinstance(layer, Experts)]
        loads = {layer: torch.zeros(len(layer.bias)) for layer in layers}
        for batch in in_batches(data):
            targets = batch.x[:, 1:]
            total += token_losses(forward(model, batch.x[:, :-1]), targets, "sum").cpu()
            number += int((targets >= 0).sum())
            for layer, load in loads.items():
                load += layer.load.cpu()
        found = {self.score: float(total) / number / log(2)}
        if layers:
            found["load_above_mean"] = max(float(load.max() / load.mean()) - 1 for load in loads.values())
        return found

    def sample(self, model: nn.Module, data: Samples, generator: torch.Generator) -> str:
        """Return a piece of test text, and how the model continues it; the user's tokens as numbers."""
        prompt, are_bytes = data.x[len(data.x) // 2, None, :-1], self._are_bytes(data.x)
        if policy := self._policy(model, data.x):
            [text] = _texts(prompt)
            continued = policy.text(
                policy.complete([policy.prompt_tokens(text)], TEXT_TEMPERATURE, generator)[0]
            )
        else:
            following = decode(
                model,
                prompt,
                SAMPLE_BYTES if are_bytes else SAMPLE_TOKENS,
                context=prompt.shape[1],
                temperature=TEXT_TEMPERATURE,
                generator=generator,
            )
            if are_bytes:
                # One decoder for both, since the edges of a window may lie within a character.
                start = list(dropwhile(lambda byte: int(byte) in _CONTINUATION_BYTES, prompt.T))
                pieces = list(as_text(chain(start, following)))
                text, continued = "".join(pieces[: len(start)]), "".join(pieces[len(start) :])
            else:
                text, continued = (" ".join(str(int(one)) for one in part) for part in (prompt.T, following))
        return printable(f"Test text:\n{text}\n\nContinued by the model:\n{continued}\n")

    def _are_bytes(self, x: torch.Tensor) -> bool:
        return self.score == "bits_per_byte" and int(x.max()) < VOCABULARY

    def _policy(self, model: nn.Module, x: torch.Tensor) -> TokenPolicy | None:
        """Return the policy that turns bytes into tokens; None if the model takes samples as they are."""
        return TokenPolicy(model, SAMPLE_TOKENS) if has_tokenizer(model) and self._are_bytes(x) else None


def _texts(x: torch.Tensor) -> list[str]:
    """Return windows of bytes without the characters that their edges cut."""
    return [bytes(row).decode(errors="ignore") for row in x.tolist()]


def _pairs(policy: TokenPolicy, x: torch.Tensor) -> list[Pair]:
    start = policy.prompt_tokens("")
    return [(start, policy.plain_tokens(text)) for text in _texts(x)]
