"""Vectors as columns of a table, so that sites agree on their scaling as on that of any other numbers."""

from collections.abc import Mapping, Sequence

import numpy as np

from node.workloads.encoders.encoder import Vectors
from node.workloads.tables.values import Values, encode
from protocol.data.columns import Column, ColumnCounts
from protocol.data.encoder import SAMPLES, EncoderUse
from protocol.data.spelling import list_name
from protocol.partition import Indices


def count_vectors(vectors: Mapping[str, Vectors], use: EncoderUse, rows: Indices) -> list[ColumnCounts]:
    """Return the counts of vectors, which are by the name of their input; hashes have no statistics."""
    if use.kind == "hashing":
        return [ColumnCounts(name=name, kind="hashed", num_filled=len(rows)) for name in vectors]
    return [one.count(rows) for one in vector_values(vectors).values()]


def other_columns(columns: Sequence[Column], use: EncoderUse) -> list[Column]:
    """Return the columns that do not come from the encoder; none if these have no features."""
    encoded = set(map(list_name, use.texts or [SAMPLES]))
    others = [column for column in columns if list_name(column.name) not in encoded]
    return others if any(column.num_features for column in others) else []


def scaled_vectors(
    vectors: Mapping[str, Vectors], use: EncoderUse, columns: Sequence[Column]
) -> list[Vectors]:
    """Return the blocks of features that follow those of the other columns."""
    used = [column for column in columns if column.num_features]
    if use.kind == "hashing":
        return [vectors[column.name] for column in used if column.kind == "hashed"]
    values = vector_values(vectors)
    pairs = [(column, values[column.name]) for column in used if column.name in values]
    return [encode(pairs, "data.encoder", match_case=True)[0]] if pairs else []


def joined(blocks: Sequence[Vectors]) -> Vectors:
    """Return blocks of features side by side; a single one is not copied."""
    return blocks[0] if len(blocks) == 1 else np.hstack(blocks)


def vector_values(vectors: Mapping[str, Vectors]) -> dict[str, Values]:
    """Split the encoder's output vectors into one numeric column per dimension, keyed `name[index]`."""
    named = {f"{name}[{k}]": column for name, x in vectors.items() for k, column in enumerate(x.T)}
    return {name: Values(name, "numbers", column) for name, column in named.items()}
