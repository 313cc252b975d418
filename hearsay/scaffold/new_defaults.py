"""Settings that new experiments get, although they are not the defaults of earlier ones."""

import json
import re
from collections.abc import Collection, Iterable, Sequence

from protocol.experiment.checks.traits import MEAN_MODEL, is_possible
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.methods import BEST
from protocol.experiment.files.recipe import entries
from protocol.experiment.files.resolve import settings_in
from protocol.experiment.files.toml_text import parse_toml

BEST_COMMENT = "2-bit gossip; or dpsgd, fedavg"
RECIPE_COMMENT = "overridable defaults; do not edit values here"
LIST_COLUMNS = 100


def with_best_method(text: str) -> str:
    """Return the text of an experiment with the method that needs the least energy."""
    return text.replace("\nseed = ", f'\nmethod = "{BEST}"  # {BEST_COMMENT}\nseed = ', 1)


def with_new_defaults(text: str, stages: Collection[Experiment], keys: Sequence[str]) -> str:
    """Return the text of an example with the new defaults, which form its recipe together with `keys`."""
    before = dict(settings_in(parse_toml(text)))
    text = with_mean_model(text, stages)
    chosen = {key: value for key, value in settings_in(parse_toml(text)) if key in keys or key not in before}
    return with_recipe_list(text, entries(chosen))


def with_recipe_list(text: str, listed: Sequence[object]) -> str:
    """Return the text of an experiment with the list of its recipe before the first section."""
    if not listed:
        return text
    rows = [" "]
    for entry in listed:  # it may name a column, with spaces or quotes
        item = f" {json.dumps(entry, ensure_ascii=False)},"
        if len(rows[-1] + item) > LIST_COLUMNS:
            rows.append(" ")
        rows[-1] += item
    lines = "\n".join(rows)
    first_section = re.search(r"^\n*(#.*\n)*\[|\Z", text, re.MULTILINE)
    assert first_section
    start = first_section.start()
    return f"{text[:start]}recipe = [  # {RECIPE_COMMENT}\n{lines}\n]\n{text[start:]}"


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
