"""The schema that a new run takes from an earlier one, instead of deriving it from its data."""

from os.path import exists
from pathlib import Path

from protocol.data.encoder import described
from protocol.data.given_schema import read_given_schema
from protocol.data.private import require_declared
from protocol.data.schema import Schema
from protocol.data.stored import DATA, read_schema, with_dictionary
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn
from protocol.stored.evaluated_run import start_folder

MAX_SHIFT = 0.1
"""A change of the scaling that a model hardly notices, in standard deviations."""


def fixed_schema(experiment: Experiment) -> Schema | None:
    """Return the schema of `data.schema_from`, or else that of the table of `model.start_from`.

    The weights of a model fit only the columns, categories, classes and scaling that it was trained with.
    The result is None if this host has no such schema. Raises BadInput for a damaged one.
    """
    schema = _named_schema(experiment)
    if schema and not schema.dictionary and experiment.hides_statistics and not experiment.is_evaluation:
        require_declared((column for column in schema.columns if column.num_features), experiment)
    return schema


def _named_schema(experiment: Experiment) -> Schema | None:
    data = experiment.data
    if data.schema_from:
        return read_given_schema(experiment)
    has_columns = data.kind == "table" or data.has_encoder
    if not has_columns or not exists(experiment.model.start_from):  # noqa: PTH110  # it never raises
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
        "keeps_frozen_statistics": True,
    }
    return schema.model_copy(update=changes)


def as_declared(experiment: Experiment) -> Experiment:
    """Return the experiment that reads its tables by its dictionary, on a host that has all its files."""
    return with_dictionary(experiment, fixed_schema(experiment))


def require_same_encoding(experiment: Experiment, schema: Schema, folder: Path) -> None:
    """Raise BadInput if the model in a folder was trained with other columns or classes than a new run has.

    That can happen if only the sites have `model.start_from`, so that the coordinator lacks its schema.
    """
    is_compared = schema.columns and (schema.dictionary or not experiment.data.schema_from)
    earlier = read_schema(folder) if experiment.data.kind in ("table", "image_folder") else None
    where = f"model.start_from = {experiment.model.start_from}"
    if earlier and earlier.encoder != schema.encoder:
        raise BadInput(
            f"{where}: its model needs data.encoder = {described(earlier.encoder)}, and this run has "
            f"{described(schema.encoder)}; use the same"
        )
    if earlier is None or not (earlier.columns and is_compared):
        return
    remedy = f"name the {DATA} of its run in data.schema_from"
    if _layout(earlier) != _layout(schema):
        raise BadInput(
            f"{where}: its model has other columns, categories or classes, or another order of them; {remedy}"
        )
    for (old_mean, old_scale), (mean, scale) in zip(_scaling(earlier), _scaling(schema), strict=False):
        if max(abs(mean - old_mean), abs(scale - old_scale)) > MAX_SHIFT * old_scale:
            warn(
                f"{where}: its model was trained with another scaling of the numbers; to keep that, {remedy}"
            )
            return


def _scaling(schema: Schema) -> list[tuple[float, float]]:
    """Return the centre and the scale of each input and output."""
    offsets = schema.labels.offsets or (0.0,)
    inputs = [(one.mean, one.deviation) for one in schema.columns if one.num_features]
    return [*inputs, *((offset, 1.0) for offset in offsets)]


def _layout(schema: Schema) -> object:
    """Return what gives the inputs and outputs of a model their meaning."""
    used = [one for one in schema.columns if one.num_features]
    return [(one.name, one.categories, bool(one.log_unit)) for one in used], schema.labels.classes
