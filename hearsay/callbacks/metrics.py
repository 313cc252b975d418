"""The metrics of other libraries, under the names that Hearsay's tables use."""

import re
from collections.abc import Mapping
from numbers import Real

import torch

from protocol.wire.training_metrics import IN_TRAINING

_NAMES = {"loss": "test_loss", "acc": "accuracy"}
_TRAINING = re.compile(r"^train(ing)?[_/]")
_EVALUATION = re.compile(r"(eval|val|valid|validation|test)[_/]")
_NO_METRIC = re.compile(
    r"^(loss|loss_epoch|epoch|step|global_step|batch_idx|batch_size|grad_norm)$|^grad_.*norm|^(num|total)_(?!.*(loss|reward))|"
    r"(^|[_/-])(lr|learning_rate|runtime|time|seconds|throughput|flos|flops|seen|per_sec(ond)?|memory)($|[_/-])"
)
"""Counters, speeds, the optimiser's values, and the loss, which has a place of its own."""


def evaluation_metrics(logged: Mapping[str, object], *prefixes: str) -> dict[str, float]:
    """Return the single numbers whose names have one of the prefixes, without it: `val_acc` is `accuracy`."""
    metrics = {}
    for key, value in logged.items():
        prefix = next((one for one in prefixes if key.startswith(one)), "")
        if prefix and _is_number(value):
            name = key.removeprefix(prefix)
            metrics[_NAMES.get(name, name)] = float(value)  # type: ignore[arg-type]
    return metrics


def training_metrics(logged: Mapping[str, object]) -> dict[str, float]:
    """Return the metrics in a log of training: `reward` and `train_reward` are `in_training/reward`."""
    metrics = {}
    for key, value in logged.items():
        name = _TRAINING.sub("", key)
        if _is_number(value) and not (_EVALUATION.match(key) or _NO_METRIC.search(name)):
            metrics[IN_TRAINING + _NAMES.get(name, name)] = float(value)  # type: ignore[arg-type]
    return metrics


def _is_number(value: object) -> bool:
    return isinstance(value, Real) or (isinstance(value, torch.Tensor) and value.numel() == 1)
