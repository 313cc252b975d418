"""Decoding: completions of prompts, byte by byte."""

import re
from codecs import getincrementaldecoder
from collections.abc import Iterable, Iterator

import torch
from torch import nn

from node.learning.inputs import forward
from node.workloads.language.deepseek import UNLIMITED, Cache, DeepSeek
from protocol.errors import BadInput

END = ord("\n")
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\ud800-\udfff]")
"""Control codes but tab and line feed, overrides of the writing direction, and surrogates."""


@torch.no_grad()
def decode(
    model: nn.Module,
    prompts: torch.Tensor,
    max_bytes: int,
    *,
    context: int = UNLIMITED,
    temperature: float = 0.0,
    generator: torch.Generator | None = None,
) -> Iterator[torch.Tensor]:
    """Yield the next byte of each sequence, shape (n,), for prompts of shape (n, t).

    context: number of bytes before the next one that the model sees; it fails on longer texts than those that
    it was trained on. temperature: 0 takes the most likely byte.
    """
    tokens = prompts[:, -context:]
    cache = None
    if isinstance(model, DeepSeek):
        capacity = tokens.shape[1] + max_bytes
        cache = Cache(model.size, len(tokens), capacity, model.embedding.weight, window=context)
    for _ in range(max_bytes):
        logits = (model(tokens, cache) if cache else forward(model, tokens))[:, -1]
        following = choose(logits, temperature, generator)
        yield following
        tokens = following[:, None] if cache else torch.cat((tokens, following[:, None]), 1)[:, -context:]


def choose(logits: torch.Tensor, temperature: float, generator: torch.Generator | None) -> torch.Tensor:
    """Draw a token for each row of logits; temperature 0 takes the most likely one."""
    if not temperature:
        return logits.argmax(-1)
    chances = (logits / temperature).softmax(-1).cpu().nan_to_num_(1.0)  # the loss reports a divergence
    return torch.multinomial(chances, 1, generator=generator)[:, 0].to(logits.device)


def complete(
    model: nn.Module,
    prompts: torch.Tensor,
    max_bytes: int,
    *,
    end: int = END,
    temperature: float = 0.0,
    generator: torch.Generator | None = None,
) -> torch.Tensor:
    """Return completions of shape (n, max_bytes) for prompts of shape (n, t), with zeros after `end`."""
    completions = prompts.new_zeros(len(prompts), max_bytes)
    ended = torch.zeros(len(prompts), dtype=torch.bool, device=prompts.device)
    following = decode(model, prompts, max_bytes, temperature=temperature, generator=generator)
    for k, column in enumerate(following):
        completions[:, k] = column.masked_fill(ended, 0)
        ended |= column == end
        if ended.all():
            break
    return completions


def as_text(following: Iterable[torch.Tensor]) -> Iterator[str]:
    """Yield the bytes of one sequence as text, each as soon as it is there."""
    decoder = getincrementaldecoder("utf-8")("replace")
    for byte in following:
        yield printable(decoder.decode(as_bytes(byte)))


def as_bytes(tokens: torch.Tensor) -> bytes:
    """Return tokens that a model wrote, shape (t,); raises BadInput unless they are bytes."""
    try:
        return bytes(tokens.tolist())
    except ValueError as error:
        raise BadInput(
            "model.kind: writes tokens above 255; text needs a model on bytes, or a pretrained one"
        ) from error


def printable(text: str) -> str:
    """Replace control characters, by which a model could change the settings of a terminal.

    `str.isprintable` would also reject ordinary text, such as no-break spaces and the joiners of emoji.
    """
    return _CONTROLS.sub("\N{REPLACEMENT CHARACTER}", text)
