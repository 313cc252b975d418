"""Cells of tables that have types: Arrow, pandas, numpy, and rows in Python."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from pandas.api.types import is_list_like

from node.host.array_cache import Array
from node.workloads.tables.cells import Cells, numbered_names, refuse_wide
from protocol.data.spelling import list_pattern, listed, match_names, shown
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress
from protocol.host.storage.decompression import check_size

MAX_TAGS = 32
"""Length above which unequal lists of texts are free text, rather than categories."""


def from_arrow(table: pa.Table, source: str, data: Data) -> Cells:
    """Return the cells of a table; a column of lists `v` gives `v[0]`, `v[1]` and so on."""
    refuse_wide(table.num_columns, source)
    table = table.flatten()
    cells = Cells(source, np.arange(1, len(table) + 1))
    names, columns, unusable = [], [], []
    ignored = set(match_names(data.ignore, table.column_names).values())
    for place, (name, column) in enumerate(zip(table.column_names, table.columns, strict=True)):
        try:
            kept = pa.chunked_array([pa.nulls(len(table))]) if place in ignored else column
            parts = _parts(kept, f"{source}: column {shown(name)}", pads=data.decoding_version > 1)
        except pa.ArrowException:
            unusable.append(name)
        else:
            names += [name + suffix for suffix in parts]
            cells.lists |= {list_pattern(name + suffix) for suffix in parts if "[" in suffix}
            columns += list(parts.values())
    refuse_wide(len(names), source)
    cells.add(names, columns)
    if unusable:
        cells.warnings.append(
            f"left out, since not numbers, texts, dates or lists of numbers: {listed(unusable)}"
        )
    return cells


def from_rows(rows: object, data: Data) -> Cells:
    """Return the cells of a DataFrame, a dict (one row, or columns), a list of dicts, or a matrix."""
    if isinstance(rows, pd.Series):
        rows = rows.to_dict()
    try:
        if isinstance(rows, Mapping):
            rows = pd.DataFrame(dict(rows) if all(map(is_list_like, rows.values())) else [rows])
        elif isinstance(rows, Sequence) and rows and all(isinstance(row, Mapping) for row in rows):
            rows = pd.DataFrame(list(rows))
        elif hasattr(rows, "to_pandas"):  # Arrow, Polars, Hugging Face
            rows = rows.to_pandas()
        if not isinstance(rows, pd.DataFrame):
            return from_matrix(np.asarray(rows, object if isinstance(rows, Sequence) else None), "rows", data)
    except (ValueError, TypeError) as error:
        raise BadInput(f"rows: are not a table ({error}); give a DataFrame, dicts or a matrix") from error
    if isinstance(rows.columns, pd.RangeIndex):
        return from_matrix(rows.to_numpy(), "rows", data)
    if rows.index.name is not None and rows.index.name not in rows.columns:
        rows = rows.reset_index()
    columns = [to_arrow(column.to_numpy()) for _, column in rows.items()]
    return from_arrow(pa.table(columns, names=list(map(str, rows.columns))), "rows", data)


def from_matrix(x: Array, source: str, data: Data) -> Cells:
    """Return the cells of a matrix, or of an array with named fields."""
    if x.dtype.names and x.ndim == 1:
        return from_arrow(
            pa.table({name: to_arrow(x.view(np.recarray).field(name)) for name in x.dtype.names}),
            source,
            data,
        )
    if x.ndim != 2:
        raise BadInput(f"{source}: an array has the shape {x.shape}; give rows of equal length, even for one")
    refuse_wide(x.shape[1], source)
    cells = Cells(source, np.arange(1, len(x) + 1), has_header=False)
    cells.add(numbered_names(x.shape[1]), [_simple(to_arrow(column)) for column in x.T])
    return cells


def to_arrow(column: Array) -> pa.ChunkedArray:
    """Return a vector for Arrow; values of mixed types become texts."""
    if column.dtype.kind in "iuf":
        column = column.astype(column.dtype.newbyteorder("="), copy=False)
    with suppress(pa.ArrowException, OverflowError):
        return pa.chunked_array([pa.array(column, from_pandas=True)])
    with suppress(pa.ArrowException, OverflowError):  # Arrow takes no cell of several dimensions
        lists = [cell.tolist() if getattr(cell, "ndim", 0) else cell for cell in column]
        if any(isinstance(cell, list) for cell in lists):
            return pa.chunked_array([pa.array(lists, from_pandas=True)])
    texts = [None if gap else str(cell) for cell, gap in zip(column, pd.isna(column), strict=True)]
    return pa.chunked_array([texts], pa.string())


def _parts(column: pa.ChunkedArray, where: str, *, pads: bool) -> dict[str, pa.ChunkedArray]:
    """Return a simple column for each position in nested lists, by its suffix; raises ArrowException.

    Short lists are padded with missing cells. pads: if False, only flat lists of one length are read.
    """
    if pads and hasattr(getattr(column.type, "storage_type", None), "value_type"):  # tensors, stored as lists
        column = column.cast(column.type.storage_type)
    if not pa.types.is_nested(column.type):
        return {"": _simple(column)}
    if pads and pa.types.is_struct(column.type):
        fields = zip(column.type, column.flatten(), strict=True)
        return {
            f".{f.name}{k}": part for f, one in fields for k, part in _parts(one, where, pads=pads).items()
        }
    counted, flat = pc.list_value_length(column), pa.chunked_array([pc.list_flatten(column).combine_chunks()])
    inner = _parts(flat, where, pads=pads) if pads else {"": _simple(flat)}
    lengths = np.asarray(counted.fill_null(0), np.int64)
    longest, starts = int(lengths.max(initial=0)), lengths.cumsum() - lengths
    is_text = flat.type != pa.bool_() and all(pa.types.is_string(one.type) for one in inner.values())
    if pc.count_distinct(counted).as_py() != 1 and (not pads or (is_text and longest > MAX_TAGS)):
        raise pa.ArrowInvalid(where)
    refuse_wide(longest * len(inner), where)
    check_size(
        8 * len(column) * longest * len(inner), column.nbytes, f"{where}, padded to {longest:,} values"
    )
    parts: dict[str, pa.ChunkedArray] = {}
    for k in range(longest):
        report_progress()
        places = pa.array(starts + k, mask=lengths <= k)
        parts |= {f"[{k}]{suffix}": part.take(places) for suffix, part in inner.items()}
    return parts


def _simple(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Return numbers as they are, durations in hours, and all else as a CSV would have it."""
    report_progress()
    if pa.types.is_integer(column.type) or pa.types.is_floating(column.type):
        return column
    if pa.types.is_duration(column.type):
        return to_arrow(np.asarray(column) / np.timedelta64(1, "h"))
    return column.cast(pa.string())
