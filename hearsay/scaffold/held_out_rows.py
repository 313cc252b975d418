"""Chooses test and validation rows that stand for future ones: whole groups, or the latest rows of a log."""
# See docs/decisions/data.md#test-rows

import shlex
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress

from protocol.data.spelling import shown
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.recipe_rules import MIN_GROUPS
from protocol.stored.evaluated_run import start_folder
from protocol.stored.fixed_schema import fixed_schema
from protocol.stored.reading import stored_experiment
from protocol.wire.node_calls import Description

LONG_LOG_ROWS = 1000
LOG_TEST_FRACTION = 0.1
"""The latest rows resemble future ones most, so a log that can afford it tests on fewer of them."""


def choose_split(experiment: Experiment, described: Description, given: Sequence[str]) -> Table:
    """Return the settings of the recipe that choose the rows, by dotted keys.

    Args:
        experiment: The experiment with only the user's settings.
        described: What its data are like.
        given: The keys and sections that the user has set.
    """
    data = experiment.data
    advice = described.split_advice
    if not advice or (names_key(given, "data.test_by") and data.test_by == "samples"):
        return {}
    group = _agreed(one.group for one in advice)
    time = _agreed(one.time for one in advice)
    if experiment.model.start_from or data.schema_from:  # the schema decides which columns are features
        group, time = _earlier_columns(experiment)
    group = data.group if names_key(given, "data.group") else group
    time = data.time if names_key(given, "data.time") else time
    if data.test_by == "time" or (data.time and not data.group) or data.partition == "groups":
        group = ""  # the user's groups serve the partition
    chosen: Table = {"data.time": time} if time else {}
    if group:
        chosen["data.group"] = group
    if group and data.test_by != "groups":  # a user who asks for whole groups gets them, however few
        chosen["data.min_groups"] = MIN_GROUPS
    if chosen and not any(one.has_test_set for one in advice):
        chosen["data.test_by"] = "groups" if group else "time"
    if chosen.get("data.test_by") == "time" and described.num_train >= LONG_LOG_ROWS:
        chosen["data.test_fraction"] = LOG_TEST_FRACTION
    return {key: value for key, value in chosen.items() if not names_key(given, key)}


def date_overrides(experiment: Experiment, described: Description) -> list[str]:
    """Return the setting with which times such as 20240131T120000 are read, if the table has some."""
    is_needed = any(one.has_compact_dates for one in described.split_advice)
    is_free = not (experiment.data.date_format or experiment.model.start_from or experiment.data.schema_from)
    return ["data.date_format=ISO8601"] if is_needed and is_free else []


def split_notes(experiment: Experiment, described: Description, chosen: Table) -> list[str]:
    """Return lines that say what was chosen, and how to change it."""
    data = experiment.data
    if not chosen:
        return []
    held_out = "test and validation rows" if data.test_by != "samples" else "validation rows"
    notes = []
    if data.group and data.test_by != "time" and data.min_groups > 1:
        other = _options("data.test_by=samples" if "data.test_by" in chosen else "data.group=")
        notes.append(
            f"note: {shown(data.group)} repeats, so {held_out} are whole groups wherever a file has at least "
            f"{data.min_groups}; for random rows, add {other}, or name another column in data.group"
        )
    elif "data.group" in chosen:
        notes.append(
            f"note: {held_out} are whole groups of {shown(data.group)}; to change that, set data.group"
        )
    elif data.time and data.test_by != "groups":
        other = _options("data.test_by=samples" if "data.test_by" in chosen else "data.time=")
        latest = "the latest ones" + " (of each class, if one would be missing)" * experiment.classifies
        notes.append(f"note: the table is a log, so {held_out} are {latest}; for random rows, add {other}")
    if "data.time" in chosen:
        notes.append(
            f"note: {shown(data.time)} gives no trend, and only cycles that the rows cover; if it is not the "
            f"time of a log, add {_options('data.time=')}"
        )
    if data.test_by == "time" and (machines := _agreed(one.concurrent for one in described.split_advice)):
        other = _options(f"data.group={machines}", "data.test_by=groups")
        notes.append(f"note: the score is for known values of {shown(machines)}; for new ones, add {other}")
    return notes


def _agreed(names: Iterable[str]) -> str:
    """Return the column that most sites propose. Small ones may have too few rows to tell."""
    counts = Counter(filter(None, names))
    return max(counts, key=counts.__getitem__, default="")


def _earlier_columns(experiment: Experiment) -> tuple[str, str]:
    """Return the group and the time of the data dictionary, or else of the run of `model.start_from`."""
    with suppress(BadInput):
        schema = fixed_schema(experiment)
        if schema and schema.dictionary and experiment.data.schema_from:
            groups, times = schema.dictionary.with_role("group"), schema.dictionary.with_role("time")
            return _agreed(groups), _agreed(times)
        if experiment.model.start_from:
            data = stored_experiment(start_folder(experiment)).data
            return data.group if data.test_by == "groups" or data.min_groups > 1 else "", data.time
    return "", ""


def _options(*settings: str) -> str:
    return " ".join(f"--set {shlex.quote(shown(one, 200))}" for one in settings)
