"""The control of R1-Zero: training problems have no answers, so only the format is rewarded."""

import json
from pathlib import Path

import hearsay
from hearsay.language import last_number


def problems(train_path: str, test_path: str) -> hearsay.Dataset:
    """Return the prompts of the training problems, grouped by wording, and the complete test problems."""
    train, test = (
        [json.loads(line) for line in Path(path).read_text(encoding="utf-8").splitlines()]
        for path in (train_path, test_path)
    )
    return hearsay.Dataset(
        [one["prompt"] for one in train], test_x=test, groups=[one["wording"] for one in train]
    )


def reward(prompt: str, completion: str, answer: str) -> float:
    """Return 1 for either digit of the prompt if there is no answer, and otherwise the reward `number`."""
    accepted = [answer] if answer else filter(str.isdigit, prompt)
    return float(last_number(completion) in map(last_number, accepted))
