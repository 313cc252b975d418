"""The schema that a new run takes from an earlier one, instead of deriving it from its data."""

from os.path import exists
from pathlib import Path

from protocol.data.given_schema import read_given_schema
from protocol.data.schema import Schema
from protocol.data.stored import DATA, read_schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.stored.evaluated_run import start_folder


def fixed_schema(experiment: Experiment) -> Schema | None:
    """Return the schema of `data.schema_from`, or else that of the table of `model.start_from`.

    The weights of a model fit only the columns, categories, classes and scaling that it was trained with.
    The result is None if this host has no such schema. Raises BadInput for a damaged one.
    """
    data = experiment.data
    if data.schema_from:
        return read_given_schema(data.schema_from)
    if data.kind != "table" or not exists(experiment.model.start_from):  # noqa: PTH110  # it never raises
        return None
    schema = read_schema(start_folder(experiment))
    if schema is None or not schema.columns:
        return None
    # The new run reads its tables by its own settings.
    changes = {
        "notes": ("columns, classes and scaling: as in model.start_from",),
        "warnings": (),
        "decoding_version": data.decoding_version,
        "finds_stray_quotes": True,
    }
    return schema.model_copy(update=changes)


def require_same_encoding(experiment: Experiment, schema: Schema, folder: Path) -> None:
    """Raise BadInput if the model in a folder was trained with other columns or classes than a new run has.

    That can happen if only the sites have `model.start_from`, so that the coordinator lacks its schema.
    """
    earlier = read_schema(folder) if schema.columns and not experiment.data.schema_from else None
    if earlier and earlier.columns and _layout(earlier) != _layout(schema):
        raise BadInput(
            f"model.start_from = {experiment.model.start_from}: its model has other columns, categories or "
            f"classes, or another order of them; name the {DATA} of its run in data.schema_from"
        )


def _layout(schema: Schema) -> object:
    """Return what gives the inputs and outputs of a model their meaning."""
    return [(one.name, one.categories) for one in schema.columns if one.num_features], schema.labels.classes
