"""Reads the columns that say whose row it is or when it was recorded, also if they give no features."""

from collections.abc import Mapping
from contextlib import suppress

import numpy as np
import pyarrow as pa

from node.host.array_cache import Array, Arrays
from node.workloads.tables.cells import CellFault
from node.workloads.tables.parsing import ColumnParser
from node.workloads.tables.values import has_compact_dates
from protocol.data.key_names import holds_categories, identifies, names_time
from protocol.experiment.sections.learning import Data

MAX_NAME_BYTES = 100


def read_times(name: str, parser: ColumnParser) -> Array:
    """Return the column of `data.time` as numbers, NaN where it is empty; raises CellFault."""
    values = parser.values(name)
    if values.kind == "categories":
        remedy = "set data.date_format, and keep the column out of data.categories, or change data.time"
        if has_compact_dates(values):
            remedy = 'set data.date_format = "ISO8601"'
        raise CellFault(int(np.isfinite(values.array).argmax()), "is neither a date nor a number", remedy)
    return values.array.astype(np.float64)


def may_be_key(name: str) -> bool:
    """Return whether the name of a column suggests an identifier or a time."""
    return len(name.encode(errors="replace")) <= MAX_NAME_BYTES and (
        bool(identifies(name)) or names_time(name)
    )


def unused_arrays(columns: Mapping[str, pa.ChunkedArray], data: Data, decimal: str) -> Arrays:
    """Return the arrays from which `unused_values` restores some columns that give no features."""
    arrays: Arrays = {}
    for name, cells in columns.items():
        with suppress(CellFault):  # a column that the run does not use may hold anything
            values = ColumnParser(cells, data, decimal=decimal, is_declared=False).values(name)
            if values.kind != "categories" or not holds_categories(name, values.texts()):
                arrays |= values.as_unused()
    return arrays
