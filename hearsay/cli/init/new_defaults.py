"""Settings that new experiments get, although they are not the defaults of earlier ones."""

import re
from collections.abc import Iterable

from protocol.experiment.checks.traits import MEAN_MODEL, is_possible
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive


def with_fitted_grid(text: str, stages: Iterable[Experiment]) -> str:
    """Return the text of an experiment with `radio.grid`, if all its stages lack it and can use it."""
    if any(one.radio.grid == "fitted" or inactive(one, "radio.grid") for one in stages):
        return text
    return _with_line(text, "radio", 'grid = "fitted"\n')


def gains_by_mean_model(experiment: Experiment) -> bool:
    """Say whether an experiment is a simulation that can evaluate one model in place of many."""
    has_metrics_of_devices = experiment.task.kind == "grpo"  # such as the share of equal rewards
    return (
        experiment.evaluates_many_models
        and not experiment.has_site_data
        and not has_metrics_of_devices
        and is_possible(MEAN_MODEL, experiment)
    )


def with_mean_model(text: str, stages: Iterable[Experiment]) -> str:
    """Return the text of an experiment with `training.evaluate`, if it lacks that and all stages gain."""
    if re.search(r"^(evaluate|training) = ", text, re.MULTILINE) or not all(map(gains_by_mean_model, stages)):
        return text
    return _with_line(text, "training", 'evaluate = "mean"\n')


def _with_line(text: str, section: str, line: str) -> str:
    """Insert a line after the first settings of a section, which is appended if it is missing."""
    found = re.search(rf"^\[{section}\].*\n(?:\w.*\n)*", text, re.MULTILINE)
    return f"{text[: found.end()]}{line}{text[found.end() :]}" if found else f"{text}\n[{section}]\n{line}"
