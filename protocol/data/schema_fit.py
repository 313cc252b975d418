"""Checks the data of a site against a schema that was fixed without them."""

from collections.abc import Sequence
from math import prod

from protocol.data.columns import Column, ColumnCounts
from protocol.data.encoder import described
from protocol.data.labels import LabelCode, LabelCounts
from protocol.data.schema import DataSummary, Schema, common_form
from protocol.data.spelling import as_setting, list_pattern, listed, match_names, name_key, shown, value_key
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data

MAX_SHOWN = 5
"""Categories of a column that a warning names."""
MAX_DEVIATIONS = 6
"""Distance of a site's mean from that of the run, in standard deviations, that suggests another unit."""
_KINDS = {
    "classes": ("classes", "tokens", "probabilities"),
    "multilabel": ("multilabel",),
    "numbers": ("numbers",),
}
"""Encodings of labels that each kind of task can use."""


def check_fit(summary: DataSummary, schema: Schema, data: Data) -> list[str]:
    """Return warnings about what the schema cannot encode; raises BadInput if the model cannot use the data.

    Messages do not name the site.
    """
    if summary.input_names != schema.input_names:
        raise BadInput(
            f"has the columns {listed(summary.input_names)}; the run needs {listed(schema.input_names)}"
        )
    if summary.model_revision != schema.model_revision:
        raise BadInput(f"has a different revision of the pretrained model; use {schema.model_revision}")
    if summary.encoder != schema.encoder:
        raise BadInput(
            f"has data.encoder = {described(summary.encoder)}; the model needs {described(schema.encoder)}"
        )
    _check_labels(summary, schema, data)
    if schema.dictionary:  # the site has checked its rows while it read them
        return []
    if schema.columns:
        return _check_columns(summary.columns, schema.columns, data)
    if common_form({"the run": schema.form, "this device": summary.form}).varies and not schema.form.varies:
        raise BadInput(f"has samples of different lengths; give all the shape {schema.form.shape}")
    return []


def _check_labels(summary: DataSummary, schema: Schema, data: Data) -> None:
    counts, code = summary.labels, schema.labels
    if code.kind not in _KINDS.get(summary.label_kind, (code.kind,)):
        raise BadInput(
            f"its task needs labels of the kind {summary.label_kind}, and the schema has {code.meaning}; "
            f"name the schema of a run with this task.kind in data.schema_from"
        )
    if schema.dictionary:
        return
    if unknown := _unknown_classes(counts, code):
        classes = as_setting(map(str, (*code.classes, *unknown)))
        remedy = f"data.classes = {classes}" if data.kind == "table" else "a device that has them"
        raise BadInput(
            f"has classes for which the model has no output: {listed(map(str, unknown))}; correct or remove "
            f"these samples, or start a new run with {remedy}"
        )
    if not code.classes and not _fits_outputs(counts, code):
        raise BadInput(
            f"has labels that the model has no outputs for, since those of the run are {code.meaning}; "
            f"correct them, or start a new run with this device among the first"
        )
    if schema.output_names and summary.output_names[: code.num_outputs] != schema.output_names:
        raise BadInput(f"has different output names from the run; use {listed(schema.output_names)}")


def _unknown_classes(counts: LabelCounts, code: LabelCode) -> list[object]:
    known = {value_key(name, match_case=code.match_case) for name in code.classes}
    return [
        one for one, _ in counts.values if known and value_key(one, match_case=code.match_case) not in known
    ]


def _fits_outputs(counts: LabelCounts, code: LabelCode) -> bool:
    if code.kind in ("classes", "tokens"):
        return counts.is_whole and counts.least >= 0 and counts.largest < code.num_outputs
    is_binary = counts.is_whole and 0 <= counts.least <= counts.largest <= 1
    has_size = prod(counts.shape) == code.num_outputs
    return has_size and not counts.is_text and (is_binary or code.kind != "multilabel")


def _check_columns(counts: Sequence[ColumnCounts], columns: Sequence[Column], data: Data) -> list[str]:
    places = match_names([column.name for column in columns], [one.name for one in counts])
    used = [column for column in columns if column.num_features]
    lists = {list_pattern(one.name) for one in counts} - {""}
    absent = [column.name for column in used if column.name not in places]
    if lacking := [name for name in absent if list_pattern(name) not in lists]:
        raise BadInput(f"has no column {listed(lacking)}; name its columns as the other sites do")
    pairs = [(column, counts[places[column.name]]) for column in used if column.name in places]
    if faults := [fault for pair in pairs if (fault := _conflict(*pair))]:
        raise BadInput(f"{'; '.join(faults[:20])}; write these cells as the other sites do")
    paired = {one.name for _, one in pairs}
    found = {
        "unknown categories count as missing cells": [
            f"{column.name} ({listed(texts, MAX_SHOWN)})"
            for column, one in pairs
            if (texts := _unknown_categories(column, one, data))
        ],
        "values are far from those of the run, so check their units": [
            column.name for column, one in pairs if data.standardise and _is_far(column, one)
        ],
        "lists are shorter than the longest of the run, and are padded": absent,
        "all cells are missing": [column.name for column, one in pairs if one.is_empty],
        "left out, since the run does not use them": [
            one.name for one in counts if not one.is_empty and one.name not in paired
        ],
    }
    return [f"{what}: {listed(names)}" for what, names in found.items() if names]


def _conflict(column: Column, counts: ColumnCounts) -> str:
    name = shown(column.name)
    if counts.num_filled and counts.kind != column.kind != "categories":  # any cell can be a category
        return f"column {name} has {counts.kind}, and the run has {column.kind} there"
    if counts.unit and column.unit and counts.unit != column.unit:
        return f"column {name} is in {shown(counts.unit)}, and the run has it in {shown(column.unit)}"
    return ""


def _unknown_categories(column: Column, counts: ColumnCounts, data: Data) -> list[str]:
    if column.kind != "categories" or not counts.num_filled:
        return []
    if counts.kind != "categories":
        return [f"perhaps its {counts.kind}"]
    known = {name_key(text, match_case=data.match_case) for text in column.categories}
    return [text for text, _ in counts.categories if name_key(text, match_case=data.match_case) not in known]


def _is_far(column: Column, counts: ColumnCounts) -> bool:
    if column.kind != "numbers" or not counts.num_filled:
        return False
    return abs(counts.moments.mean - column.mean) > MAX_DEVIATIONS * column.deviation
