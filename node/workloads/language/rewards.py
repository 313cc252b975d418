"""Rewards: what the completion of a problem is worth."""

import re
from collections.abc import Callable
from decimal import Decimal
from math import isfinite
from typing import SupportsFloat, TypeAlias
from unicodedata import normalize

from node.workloads.language import sums
from node.workloads.language.problems import Problem
from protocol.components.loader import call, load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.sections.learning import TaskSection

Reward: TypeAlias = Callable[[Problem, str], float]

RIGHT = 1.0
"""Least reward of a right solution."""
_SUM = re.compile(r" *\d( *[+-]\d)* *=")
_NUMBER = re.compile(
    r"""( (?: (?<![\d)]) - )?                 # a sign, unless it subtracts
          (?: \d+ (?: ,\d{3}(?!\d) )* (?: \.\d+ )? | (?<![\w.]) \.\d+ )
          (?: [eE][+-]?\d{1,3}(?!\d) )? )
        (?: / ([1-9]\d* (?: \.\d+ )?) )?      # a denominator""",
    re.VERBOSE,
)
_JOINT = re.compile(r"[^\s\w=>]{1,3}")
"""Between two numbers that are parts of one value, as in 2,5 or 3:30."""


def create_reward(task: TaskSection) -> Reward:
    """Return the reward of a task; it raises BadInput for a problem that it cannot judge."""
    return {"sums": _sums_or_exact, "exact": _exact, "number": _number}.get(task.reward) or _own(task)


def is_sum(problem: Problem) -> bool:
    """Say whether a problem is like those of `data.kind = "sums"`."""
    has_form = not problem.answer or sums.FORM.fullmatch(problem.solution)
    return sums.is_right(problem.prompt, problem.solution) or bool(
        has_form and _SUM.fullmatch(problem.prompt)
    )


def _sums_or_exact(problem: Problem, completion: str) -> float:
    return sums.reward(problem.prompt, completion) if is_sum(problem) else _exact(problem, completion)


def _exact(problem: Problem, completion: str) -> float:
    if not (answer := _conclusion(problem.answer)):
        raise BadInput(
            f"task.reward: {problem.prompt[:40]!r} has no answer; give one, or use a custom reward"
        )
    return float(_conclusion(completion) == answer)


def _conclusion(text: str) -> str:
    return normalize("NFC", text.rpartition("</think>")[2].strip())


def _number(problem: Problem, completion: str) -> float:
    answer, numbers = last_number(problem.answer), list(_NUMBER.finditer(problem.answer))
    is_part = len(numbers) > 1 and _JOINT.fullmatch(problem.answer, numbers[-2].end(), numbers[-1].start())
    if answer is None or is_part:
        raise BadInput(
            f"task.reward = number: the answer {problem.answer[-40:]!r} to {problem.prompt[:40]!r} is not a "
            "number like -1,200.5, 1e-5 or 1/2; use exact"
        )
    return float(last_number(completion) == answer)


def last_number(text: str) -> Decimal | None:
    """Return the value of the last number or fraction in a text; None if it has none."""
    if not (numbers := _NUMBER.findall(text.replace("\N{MINUS SIGN}", "-"))):
        return None
    numerator, denominator = numbers[-1]
    value = Decimal(numerator.replace(",", ""))
    return value / Decimal(denominator) if denominator else value


def _own(task: TaskSection) -> Reward:
    """Return the user's reward; an `answer` for which the user has given a value stays theirs."""
    options = thaw(task.options)
    named = signature(load("task.reward", task.reward)).parameters.get("answer")
    takes_answer = named is not None and named.default in (named.empty, None, "") and "answer" not in options

    def own(problem: Problem, completion: str) -> float:
        given = {"prompt": problem.prompt, "completion": completion}
        if takes_answer:
            given["answer"] = problem.answer
        found = call("task.reward", task.reward, given, options)
        if not isinstance(found, SupportsFloat) or not isfinite(found):
            wrong = found if isinstance(found, float) else type(found).__name__
            raise BadInput(f"task.reward = {short(task.reward)}: returns {wrong}; return a finite number")
        return float(found)

    return own
