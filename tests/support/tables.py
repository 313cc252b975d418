"""Tables that are read and encoded as in a run of one site."""

from types import SimpleNamespace

import numpy as np

from node.workloads.tables.table import read_table
from protocol.data.columns import agree_on_columns
from protocol.experiment.sections.learning import Data


def read(file, content=None, *, numeric=False, rows=slice(None), **settings):
    """Write text, bytes or arrays to a file; return its table, columns, features x, labels y and messages."""
    if isinstance(content, dict):
        with file.open("wb") as stream:
            np.savez(stream, **content)
    elif content is not None:
        file.write_bytes(content.encode() if isinstance(content, str) else content)
    data = Data(kind="table", file=str(file), **{"standardise": False, **settings})
    table = read_table(str(file), data, numeric_labels=numeric)
    columns, notes, warnings = agree_on_columns([table.count(rows)], data)
    return SimpleNamespace(
        data=data,
        table=table,
        columns=columns,
        x=table.features(columns) if columns else None,
        y=table.labels.tolist(),
        notes="\n".join([*table.notes, *notes]),
        warnings="\n".join([*table.warnings, *warnings]),
    )


def sites(file, *texts, rows=slice(None), **settings):
    """Return the features of all sites, and the warnings."""
    data, tables = Data(kind="table", file=f"{file}{{device}}", **settings), []
    for device, text in enumerate(texts):
        file.with_name(f"{file.name}{device}").write_text(text)
        tables.append(read_table(f"{file}{device}", data, numeric_labels=False))
    columns, _, warnings = agree_on_columns([table.count(rows) for table in tables], data)
    return np.concatenate([table.features(columns) for table in tables]), warnings


def column_of(*cells, name="a", separator=","):
    """Return a CSV with these cells in one column, and labels."""
    return f"{name}{separator}label\n" + "".join(f'"{c}"{separator}{k % 2}\n' for k, c in enumerate(cells))
