"""Reads Parquet files within the limit on decompressed sizes."""

from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow.parquet import ParquetFile

from protocol.host.storage.decompression import check_size


def read_parquet(content: bytes, source: object) -> pa.Table:
    """Return the table in a file; raises BadInput if it is too large, and errors of Arrow."""
    file = ParquetFile(pa.BufferReader(content))
    groups = list(map(file.metadata.row_group, range(file.num_row_groups)))
    chunks = [(column, group.column(k)) for k, column in enumerate(file.schema) for group in groups]
    # Run lengths and dictionaries expand further after decompression. A number counts as one byte only,
    # since ordinary sparse tables compress very well.
    num_bytes = 8 * file.metadata.num_rows + sum(
        max(chunk.total_uncompressed_size, chunk.num_values * max(1, column.length))
        for column, chunk in chunks
    )
    check_size(num_bytes, len(content), source)
    texts = [column.path for column in file.schema if column.physical_type == "BYTE_ARRAY"]
    with suppress(OSError, pa.ArrowException):  # not all encodings can be read as a dictionary
        encoded = ParquetFile(pa.BufferReader(content), read_dictionary=texts)
        for k in range(len(groups)):
            num_bytes += sum(
                _text_bytes(one) for column in encoded.read_row_group(k, texts) for one in column.chunks
            )
    check_size(num_bytes, len(content), source)
    return file.read()


def _text_bytes(array: pa.Array) -> int:
    """Return the decoded size of the dictionary-encoded texts in an array."""
    if pa.types.is_dictionary(array.type):
        return pc.sum(pc.binary_length(array.dictionary).take(array.indices)).as_py() or 0
    if pa.types.is_struct(array.type):
        return sum(map(_text_bytes, array.flatten()))
    return _text_bytes(array.values) if hasattr(array, "values") else 0
