"""Reads what `data.schema_from` names: a data dictionary, or a run's schema that a user may have edited."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from math import inf, isfinite
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError

from protocol.data.columns import Column
from protocol.data.declared_schema import declared_schema
from protocol.data.dictionary import Dictionary
from protocol.data.labels import LabelCode
from protocol.data.schema import Schema
from protocol.data.spelling import shown, value_key
from protocol.data.stored import DATA
from protocol.data.table_schema import is_table_schema, read_table_schema
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import DECODING_VERSION
from protocol.host.storage.files import require_small
from protocol.host.storage.text_file import decode_text
from protocol.stored.formats.settings import REMOVED_SCHEMA_FIELDS

MAX_SCHEMA_BYTES = 2**30
"""A schema of `MAX_COLUMNS` columns is smaller."""


class _File(BaseModel):
    encoding: Schema


def read_given_schema(experiment: Experiment) -> Schema:
    """Return the schema of a table; raises BadInput that names the first fault."""
    file = experiment.data.schema_from
    where = f"data.schema_from = {file}"
    remedy = f"name the {DATA} in the folder of a run with such tables, or a data dictionary in JSON"
    content = _read_json(Path(file), where, remedy)
    if is_table_schema(content):
        try:
            return declared_schema(read_table_schema(content), experiment)
        except BadInput as error:
            raise BadInput(f"{where}: {error}") from error
    try:
        schema = _File.model_validate(content).encoding
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        fault = f"{'.'.join(map(str, first['loc']))}: {first['msg']}" if first["loc"] else "not an object"
        raise BadInput(f"{where}: has no valid schema ({fault}); correct that, or {remedy}") from error
    if not schema.columns:
        raise BadInput(f"{where}: does not define the columns of its features; {remedy}")
    for fault in (*_unknown_fields(content["encoding"], schema), *_faults(schema)):
        raise BadInput(f"{where}: {fault}")
    notes = ("columns and classes: as in data.schema_from",)
    # The new run reads its tables by its own settings.
    current = {"decoding_version": DECODING_VERSION, "keeps_frozen_statistics": True}
    return schema.model_copy(update={"notes": notes, "warnings": (), **current})


def read_dictionary(file: Path) -> Dictionary:
    """Return the data dictionary in a file; raises BadInput that names the first fault."""
    remedy = "name a Table Schema in JSON"
    content = _read_json(file, str(file), remedy)
    if not is_table_schema(content):
        raise BadInput(f'{file}: has no "fields"; {remedy}')
    try:
        return read_table_schema(content)
    except BadInput as error:
        raise BadInput(f"{file}: {error}") from error


def _read_json(file: Path, where: str, remedy: str) -> Any:  # noqa: ANN401  # as json.loads
    require_small(file, remedy, MAX_SCHEMA_BYTES)
    try:
        return json.loads(decode_text(file.read_bytes(), where)[0], object_pairs_hook=_without_repeats)
    except OSError as error:
        raise BadInput(f"{where}: cannot be read ({error.strerror}); {remedy}") from error
    except (ValueError, RecursionError) as error:
        raise BadInput(f"{where}: is not valid JSON ({error}); correct that, or {remedy}") from error


def _without_repeats(pairs: list[tuple[str, object]]) -> dict[str, object]:
    for name in _repeated([name for name, _ in pairs]):
        raise ValueError(f"an object has {shown(str(name))} twice")
    return dict(pairs)


def _unknown_fields(written: object, read: object) -> Iterator[str]:
    """Yield misspelt names, in whose place a default would be used."""
    if isinstance(written, dict) and isinstance(read, BaseModel):
        fields = type(read).model_fields
        for name, value in written.items():
            if name in fields:
                yield from _unknown_fields(value, getattr(read, name))
            elif name not in REMOVED_SCHEMA_FIELDS:
                yield f"has the unknown field {shown(name)}; {nearest(name, fields)}"
    elif isinstance(written, list) and isinstance(read, tuple):
        for pair in zip(written, read, strict=True):
            yield from _unknown_fields(*pair)


def _faults(schema: Schema) -> Iterator[str]:
    for column in schema.columns:
        yield from (f"column {shown(column.name)}: {fault}" for fault in _column_faults(column))
    for name in _repeated([column.name for column in schema.columns if column.num_features]):
        yield f"has the column {shown(str(name))} twice; remove one"
    num_features = sum(column.num_features for column in schema.columns)
    if schema.form.shape != (num_features,):
        yield f"form.shape = {list(schema.form.shape)}: its columns give [{num_features}]; write that"
    yield from _label_faults(schema.labels)
    for name in ("class_shares", "label_scaling"):
        if len(getattr(schema, name)) not in (0, schema.labels.num_outputs):
            yield f"{name}: must be empty, or have an entry for each output"


def _column_faults(column: Column) -> Iterator[str]:
    for name, value in {"fill": column.fill, "mean": column.mean}.items():
        if not isfinite(value):
            yield f"{name} = {value}: must be a finite number"
    for name, values in {"deviation": (column.deviation,), "periods_days": column.periods_days}.items():
        for value in values:
            if not (isfinite(value) and value > 0):
                yield f"{name} = {value}: must be finite and > 0"
    if column.limits and not -inf < column.limits[0] <= column.limits[1] < inf:
        yield f"limits = {list(column.limits)}: must be two finite numbers, the smaller first"
    if column.log_unit and not (column.limits and 0 < column.log_unit < inf):
        yield f"log_unit = {column.log_unit}: must be 0, or finite and > 0 with limits"
    if column.categories and column.kind != "categories":
        yield f'has categories, and the kind "{column.kind}"; remove them, or write "categories"'
    for text in _repeated([text.strip() for text in column.categories]):
        yield f"has the category {shown(str(text))} twice; remove one"


def _label_faults(labels: LabelCode) -> Iterator[str]:
    if labels.classes and labels.num_outputs != len(labels.classes):
        yield f"labels.num_outputs = {labels.num_outputs}: must be {len(labels.classes)}, as the classes"
    if labels.num_outputs < 1:
        yield f"labels.num_outputs = {labels.num_outputs}: must be >= 1"
    for name in _repeated([value_key(name, match_case=labels.match_case) for name in labels.classes]):
        yield f"labels.classes: has {shown(str(name))} twice; remove one"
    if len({isinstance(name, str) for name in labels.classes}) > 1:
        yield "labels.classes: has texts and numbers; write all of them in quotes"
    if len(labels.offsets) not in (0, labels.num_outputs) or not all(map(isfinite, labels.offsets)):
        yield "labels.offsets: must be empty, or have a finite number for each output"


def _repeated(names: Iterable[object]) -> list[object]:
    return [name for name, count in Counter(names).items() if count > 1]
