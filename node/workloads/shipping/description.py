"""`columns.json` of an export: how raw samples become the inputs of its model, and its outputs labels."""

import json
import shutil
from pathlib import Path

from node.workloads.decision import class_names
from node.workloads.images.catalogue import IMAGE_SETS
from protocol.data.columns import Column
from protocol.data.dictionary import Declared
from protocol.data.schema import Schema
from protocol.experiment.sections.learning import Data
from protocol.host.notes import note

DESCRIPTION = "columns.json"
EXAMPLE = "example.py"


def save_description(data: Data, schema: Schema, offsets: tuple[float, ...], folder: Path) -> None:
    """Write the description, and say if it has statistics of the data; offsets: of the decision rule."""
    labels = schema.labels
    columns = [one for one in schema.columns if one.num_features]
    content: dict[str, object] = {
        "columns": [one.model_dump(mode="json") | _reading(one, data, schema) for one in columns],
        "classes": labels.classes,
        "label_offsets": labels.offsets,
        "decision_offsets": offsets,
        "label_kind": labels.kind,
        "output_names": class_names(schema),
        "input_shape": schema.form.shape,
        "input_type": schema.form.dtype,
        "integer_scaling": schema.integer_scaling,
        "max_deviations": schema.max_deviations,
        "input_names": schema.input_names,
        "match_case": data.match_case,
    }
    if schema.pixels:
        content["pixels"] = schema.pixels.model_dump(mode="json")
    if schema.form.is_normalised:
        content["needs_transform"] = True
        note("note: the model needs images after the transform of the test set, such as its Normalize")
    if data.kind in IMAGE_SETS:
        content["normalisation"] = {"mean": IMAGE_SETS[data.kind].mean, "std": IMAGE_SETS[data.kind].std}
    (folder / DESCRIPTION).write_text(json.dumps(content, indent=2), encoding="utf-8")
    has_statistics = {
        "the means, deviations and categories of the columns": bool(columns) and not schema.dictionary,
        "the sizes of the classes": bool(offsets),
        "the typical size of labels or samples": bool(labels.offsets or schema.integer_scaling),
    }
    if revealed := " and ".join(what for what, is_there in has_statistics.items() if is_there):
        note(f"note: {DESCRIPTION} has no rows, but shows {revealed}")


def _reading(column: Column, data: Data, schema: Schema) -> dict[str, object]:
    """Return what the settings and a data dictionary say about the cells of a column."""
    field = schema.dictionary.find(column.name) if schema.dictionary else None
    field = field or Declared(name=column.name, kind="other")
    return {
        "missing": (*data.missing, *field.missing),
        "spellings": dict(field.spellings),
        "decimal": field.decimal or data.decimal,
        "date_format": column.date_format or field.date_format or data.date_format,
    }


def save_example(data: Data, schema: Schema, folder: Path) -> None:
    """Add the program that labels the rows of a table, unless an encoder must prepare them."""
    if data.kind == "table" and not data.has_encoder and all(one.kind != "hashed" for one in schema.columns):
        shutil.copyfile(Path(__file__).with_name(EXAMPLE), folder / EXAMPLE)
