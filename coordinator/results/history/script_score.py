"""Chooses the score of a run of scripts, which log metrics of any name."""

import re
from collections.abc import Collection

from protocol.wire.messages.from_device import Score
from protocol.wire.training_metrics import IN_TRAINING, recorded_name

_HIGHER = re.compile(r"acc|f1|auc|score|reward|bleu|rouge|iou|dice|precision|recall|top_?\d", re.IGNORECASE)
_LOWER = re.compile(r"loss|err|perplexity|ppl|mse|mae|nll|bits|wer\b", re.IGNORECASE)


def score_among(names: Collection[str], default: Score) -> Score:
    """Return the score for the metrics that were logged, in the order of their first values.

    It is the default if that was logged, else the first that is named like an accuracy, else like a loss,
    else the first of all. Metrics of the training set come after the others, and those that a callback has
    taken from the log of training count only if the script has named them.
    """
    if (name := recorded_name(default.name, names)) in names:
        return default.model_copy(update={"name": name})
    if not (names := [one for one in names if not one.startswith(IN_TRAINING)]):
        return default
    name = min(names, key=lambda one: (_rank(one), "train" in one.lower()))
    return Score(name=name, higher_is_better=not _LOWER.search(name))


def _rank(name: str) -> int:
    return 1 if _LOWER.search(name) else 0 if _HIGHER.search(name) else 2
