"""Problems of sums, whose answers can be checked.

    prompt     4+1+4-9+5=
    shown      <5 9 0 5>5       running totals, then the answer
    at once    <>5

Totals stay within 0 and 9. All prompts of a data set have the same length.
"""

import re
from itertools import pairwise

import numpy as np

from protocol.arrays import Int64s

PROMPT_END, END, PADDING = ord("="), ord("\n"), 0
FORM = re.compile(r"<[^<>\n]*>(\d)\n")
FORM_REWARD = 0.1


def draw(number: int, terms: int, shown: float, rng: np.random.Generator) -> tuple[Int64s, Int64s]:
    """Return problems with solutions, shape (number, num_bytes), and their answers, shape (number,).

    shown: share of the solutions that show the running totals.
    """
    totals = rng.integers(0, 10, (number, terms))
    for k in range(1, terms):  # any other digit is equally likely
        totals[:, k] = (totals[:, k - 1] + 1 + rng.integers(0, 9, number)) % 10
    shows = rng.random(number) < shown
    texts = [_text(row, shows=show) for row, show in zip(totals.tolist(), shows.tolist(), strict=True)]
    width = 2 * terms + 2 * (terms - 1) + 4
    padded = np.full((number, width), PADDING, np.int64)
    for row, text in zip(padded, texts, strict=True):
        row[: len(text)] = np.frombuffer(text.encode(), np.uint8)
    return padded, totals[:, -1].astype(np.int64)


def _text(totals: list[int], *, shows: bool) -> str:
    steps = "".join(f"{b - a:+d}" for a, b in pairwise(totals))
    thinking = " ".join(map(str, totals[1:])) if shows else ""
    return f"{totals[0]}{steps}=<{thinking}>{totals[-1]}\n"


def reward(prompt: str, completion: str) -> float:
    """Return 1 for the right answer and 0.1 for the right form, both together 1.1."""
    form = FORM.fullmatch(completion)
    return FORM_REWARD + is_right(prompt, completion) if form else 0.0


def is_right(prompt: str, completion: str) -> bool:
    """Say whether a completion has the right form and answer."""
    form = FORM.fullmatch(completion)
    return form is not None and int(form[1]) == sum(map(int, re.findall(r"[+-]?\d", prompt)))
