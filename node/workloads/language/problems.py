"""Problems, and the two forms in which samples hold them.

packed, uint8    prompt, answer and solution in UTF-8, each followed by MARK; then zeros
lines, int64     a prompt in UTF-8 that ends with =, and its solution with a line end; then zeros
"""

from collections.abc import Sequence
from typing import NamedTuple

import torch

from node.workloads.language.sums import PROMPT_END
from protocol.errors import BadInput

MARK = b"\xff"
"""Ends a text; UTF-8 never has this byte."""


class Problem(NamedTuple):
    """A prompt, the answer that completions are compared with, and a completion to learn from."""

    prompt: str
    answer: str
    solution: str


def is_packed(x: torch.Tensor) -> bool:
    """Say whether samples are packed texts, or else lines."""
    return x.dtype == torch.uint8


def pack(problems: Sequence[Problem]) -> torch.Tensor:
    """Return problems as packed samples."""
    return byte_rows([b"".join(text.encode() + MARK for text in problem) for problem in problems])


def problems_of(x: torch.Tensor) -> list[Problem]:
    """Return the problems of samples in either form; raises BadInput if they are none."""
    if is_packed(x):
        return [Problem(*map(bytes.decode, row.tobytes().split(MARK)[:3])) for row in x.cpu().numpy()]
    length, encoding = prompts_of(x).shape[1], line_encoding(x)
    texts = ((line[:length].decode(encoding), line[length:].decode(encoding)) for line in _lines(x))
    return [Problem(prompt, solution.strip(), solution) for prompt, solution in texts]


def line_encoding(x: torch.Tensor) -> str:
    """Return the encoding of lines: UTF-8, unless they are not valid in it; Latin-1 takes any bytes."""
    try:
        for line in _lines(x):
            line.decode()
    except UnicodeDecodeError:
        return "latin-1"
    return "utf-8"


def _lines(x: torch.Tensor) -> list[bytes]:
    return [row.tobytes().rstrip(b"\0") for row in x.to("cpu", torch.uint8).numpy()]


def samples_like(x: torch.Tensor, problems: Sequence[Problem]) -> torch.Tensor:
    """Return problems in the form of other samples."""
    if is_packed(x):
        return pack(problems).to(x)
    encoding = line_encoding(x)
    lines = [(one.prompt + one.solution).encode(encoding, "replace") for one in problems]
    return byte_rows(lines, x.shape[1]).to(x)


def prompts_of(x: torch.Tensor) -> torch.Tensor:
    """Return the prompts of lines; raises BadInput unless all are bytes, and have the same length."""
    if x.ndim != 2 or x.is_floating_point() or x.min() < 0 or x.max() > 255:
        raise BadInput("data: samples are not bytes from 0 to 255; give pairs of prompt and answer as text")
    ends = x == PROMPT_END
    lengths = ends.int().argmax(1) + 1
    if not ends.any(1).all() or (lengths != lengths[0]).any():
        raise BadInput(
            "data: a prompt must end with =, at the same byte in each sample; put spaces before short ones, "
            "or give pairs of prompt and answer as text"
        )
    return x[:, : int(lengths[0])]


def byte_rows(rows: Sequence[bytes], min_width: int = 0) -> torch.Tensor:
    """Return rows as one tensor of uint8, with zeros after short ones."""
    width = max(min_width, *map(len, rows))
    joined = bytearray().join(row.ljust(width, b"\0") for row in rows)
    return torch.frombuffer(joined, dtype=torch.uint8).view(len(rows), width)
