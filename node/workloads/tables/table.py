"""A table of the user, parsed once per host, and raw rows for a prediction.

Arrow and pandas are imported only by the process that parses; the others map what it has cached.
"""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from hashlib import file_digest, sha256
from io import BufferedReader
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt
from pydantic import TypeAdapter

from node.host import array_cache
from node.host.array_cache import Array, Arrays, as_array, cached
from node.workloads.tables.values import Values, encode, unused_values
from protocol.data import spelling
from protocol.data.columns import Column, ColumnCounts, ColumnKind
from protocol.data.record import Record
from protocol.data.spelling import list_name, listed, match_names
from protocol.errors import BadInput, PrivateInput
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.sections.learning import Data
from protocol.host.memory import require_free_memory
from protocol.host.storage import text_file

if TYPE_CHECKING:
    from node.workloads.tables.cells import Cells

PARSED_COPIES = 2
"""Parsing holds at least the content of a file, and its columns."""
_SETTINGS = {"label", "group", "time", "test", "ignore", "categories", "missing", "match_case"}
_SETTINGS |= {"header", "columns", "sheet", "decimal", "date_format", "quoting", "text", "standardise"}
_SETTINGS |= {"separator", "decoding_version", "encoder", "allowed_columns", "dictionary"}
_COUNTS = TypeAdapter(tuple[ColumnCounts, ...])
_COLUMNS = TypeAdapter(tuple[Column, ...])


class _Index(Record):
    """What the cache keeps of a table beside its arrays."""

    label_names: list[str]
    label_unit: str
    columns: list[tuple[str, ColumnKind, int, str, bool, str]]
    """Name, kind, bytes of texts, format of dates, whether `data.categories` names it, and unit."""
    unmatched_ignores: list[str]
    notes: list[str]
    warnings: list[str]


@dataclass(frozen=True, eq=False)
class Table:
    """The rows of a file that have a label."""

    file: str
    fingerprint: str
    """Hash of the file's content."""
    labels: Array
    """Texts, booleans, int64 or float64, of the shape (num_rows,) or (num_rows, ...)."""
    label_names: tuple[str, ...]
    label_unit: str
    groups: Array | None
    is_test: npt.NDArray[np.bool_] | None
    samples: Array | None
    """The array of an npz file whose samples are no vectors, or are whole numbers."""
    unmatched_ignores: tuple[str, ...]
    """The names in `data.ignore` that the file lacks."""
    notes: tuple[str, ...]
    warnings: tuple[str, ...]
    times: Array | None
    """The column of `data.time` as numbers."""
    unused: tuple[Values, ...]
    """Identifiers and times that give no features."""
    _values: Sequence[Values]
    _lines: Array
    _data: Data
    _key: str

    @property
    def values(self) -> Sequence[Values]:
        """The columns of features."""
        return self._values

    @property
    def is_whole_array(self) -> bool:
        """Whether the samples are an npz matrix of whole numbers, which may be counts or tokens."""
        return self.samples is not None and self.samples.ndim == 2

    def texts(self) -> list[tuple[str, ...]]:
        """Return the texts of each row, if the table was read as texts."""
        return _by_row(self._values)

    def split_texts(self) -> tuple[dict[str, list[str]], "Table"]:
        """Return each row's text in the columns for the encoder, and the table of the other columns."""
        names = self._data.text_columns
        texts = {name: one.texts() for name, one in zip(names, self._values[-len(names) :], strict=True)}
        return texts, replace(self, _values=self._values[: -len(names)])

    def count(self, rows: npt.NDArray[np.int64] | npt.NDArray[np.bool_] | slice) -> tuple[ColumnCounts, ...]:
        """Return the counts and sums of each column of features, over some rows."""
        indices = np.ascontiguousarray(np.arange(len(self.labels))[rows])

        def compute() -> Arrays:
            return {"counts": as_array(_COUNTS.dump_json(tuple(one.count(indices) for one in self._values)))}

        arrays = cached(f"{self._key} counts {sha256(indices.data).hexdigest()}", compute)
        return _COUNTS.validate_json(arrays["counts"].tobytes())

    def features(self, columns: Sequence[Column]) -> npt.NDArray[np.float32]:
        """Return the features of all rows; raises BadInput if the table does not fit the columns."""

        def compute() -> Arrays:
            return {"features": encode(self._paired(columns), self.file, match_case=self._data.match_case)[0]}

        arrays = cached(f"{self._key} features {_COLUMNS.dump_json(tuple(columns)).decode()}", compute)
        return np.asarray(arrays["features"], np.float32)

    def _paired(self, columns: Sequence[Column]) -> list[tuple[Column, Values]]:
        places = match_names([column.name for column in columns], [one.name for one in self._values])
        used = [column for column in columns if column.num_features]
        pairs = [(column, self._values[places[column.name]]) for column in used if column.name in places]
        if len(pairs) == len(used) and all(_fits(*pair) for pair in pairs):
            return pairs
        # Other rows have decided what the columns are, so the cells are read again as that.
        from node.workloads.tables.roles import Reader

        cells = _cells(self.file, self.fingerprint, self._data)
        return Reader(cells.only(np.isin(cells.lines, self._lines)), self._data).for_prediction(columns)


def read_table(file: str, data: Data, *, numeric_labels: bool, as_texts: bool = False) -> Table:
    """Return the table of a file; raises BadInput that names file, line and column of what is wrong.

    numeric_labels: whether labels that are text are refused. as_texts: whether the columns of
    `data.text` take the place of features.
    """
    with _opened(file, copies=1) as stream:  # it may be in the cache already
        fingerprint = file_digest(stream, sha256).hexdigest()[:32]
    settings = data.model_dump_json(include=_SETTINGS)
    key = f"{_code_hash()} {fingerprint} {settings} {numeric_labels} {as_texts} {file == data.file}"
    key += f" {is_per_device(data.file)}"
    arrays = cached(
        key, lambda: _parse(file, fingerprint, data, numeric_labels=numeric_labels, as_texts=as_texts)
    )
    index, name = _Index.model_validate_json(arrays["index"].tobytes()), Path(file).name
    return Table(
        file,
        fingerprint,
        labels=arrays["labels"],
        label_names=tuple(index.label_names),
        label_unit=index.label_unit,
        groups=arrays.get("groups"),
        is_test=np.asarray(arrays["is_test"], np.bool_) if "is_test" in arrays else None,
        samples=arrays.get("samples"),
        unmatched_ignores=tuple(index.unmatched_ignores),
        notes=tuple(f"{name}: {line}" for line in index.notes),
        warnings=tuple(f"{name}: {line}" for line in index.warnings),
        times=arrays.get("times"),
        unused=unused_values(arrays),
        _values=list(_unpacked(index, arrays)),
        _lines=arrays["lines"],
        _data=data,
        _key=key,
    )


def encode_rows(
    rows: object, columns: Sequence[Column], data: Data
) -> tuple[npt.NDArray[np.float32], list[str]]:
    """Return the features of each raw row, and warnings; raises BadInput.

    rows: the path of a file, a DataFrame, a dict (one row, or columns), a list of dicts, or a matrix.
    """
    from node.workloads.tables.roles import Reader

    names = [name for column in columns for name in (list_name(column.name), column.name)]
    cells = _raw_cells(rows, list(dict.fromkeys(filter(None, names))), data)
    pairs = Reader(cells, data).for_prediction(columns)
    features, warnings = encode(pairs, cells.source, match_case=data.match_case)
    if gaps := [f"{one.name} ({n:,})" for _, one in pairs if (n := np.isnan(one.array).sum())]:
        warnings.append(f"missing cells, filled as in training: {listed(gaps)}")
    return features, [f"{cells.source}: {line}" for line in (*cells.warnings, *warnings)]


def texts_of_rows(rows: object, data: Data) -> list[tuple[str, ...]]:
    """Return the texts of each raw row; rows and errors as in `encode_rows`."""
    from node.workloads.tables.roles import Reader

    return _by_row(Reader(_raw_cells(rows, data.text_columns, data), data).texts())


def _by_row(columns: Sequence[Values]) -> list[tuple[str, ...]]:
    return list(zip(*(column.texts() for column in columns), strict=True))


def _raw_cells(rows: object, names: Sequence[str], data: Data) -> "Cells":
    from node.workloads.tables.formats import read_cells
    from node.workloads.tables.frames import from_rows

    if isinstance(rows, str | os.PathLike):
        # This file need not have the title of the training file; the names show where its header is.
        anywhere = data.model_copy(update={"header": "auto"})
        with _opened(str(rows)) as stream:
            content = stream.read()
        has_none = data.header == 0 and names[0].encode().lower() not in content[:100_000].lower()
        cells = read_cells(content, str(rows), data if has_none else anywhere, names)
    else:
        cells = from_rows(rows, data)
    return cells


def _fits(column: Column, values: Values) -> bool:
    """Return whether a file alone was read as all training rows have decided; NA may be a category."""
    is_alike = column.kind == values.kind and values.unit in ("", column.unit)
    return is_alike and ("NA" not in column.categories or "NA" in values.texts())


@contextmanager
def _opened(file: str, copies: int = PARSED_COPIES) -> Iterator[BufferedReader]:
    """Open a table, if so many copies of it fit into memory; raises BadInput."""
    try:
        if not stat.S_ISREG(Path(file).stat().st_mode):
            raise BadInput(f"{file}: is a folder or a stream; name the file of a table")
        require_free_memory(
            copies * Path(file).stat().st_size, f"{file}: its cells", "use fewer rows or columns"
        )
        with Path(file).open("rb") as stream:
            yield stream
    except (OSError, ValueError) as error:  # ValueError: a path that no file can have
        hint = "; for a file of each device, write {device} in place of *" * ("*" in file)
        if reason := getattr(error, "strerror", None):  # unlike a parser, the system quotes no cell
            line = f"{file}: cannot be read ({reason}){hint}"
            raise PrivateInput(line, line) from error
        raise BadInput(f"{file}: cannot be read ({error}){hint}") from error


@cache
def _code_hash() -> str:
    """Return a hash of the code that reads tables, so that no version uses what another has cached."""
    files = [
        *sorted(Path(__file__).parent.glob("*.py")),
        *sorted(Path(spelling.__file__).parent.glob("*.py")),
        Path(text_file.__file__),
        Path(array_cache.__file__),
    ]
    return sha256(b"".join(file.read_bytes() for file in files)).hexdigest()


def _cells(file: str, fingerprint: str, data: Data) -> "Cells":
    from node.workloads.tables.cells import USUAL_LABELS
    from node.workloads.tables.formats import read_cells

    with _opened(file) as stream:
        content = stream.read()
    if not sha256(content).hexdigest().startswith(fingerprint):
        raise BadInput(f"{file}: changed while it was read; start again when it is complete")
    return read_cells(content, file, data, data.label_columns or USUAL_LABELS)


def _parse(file: str, fingerprint: str, data: Data, *, numeric_labels: bool, as_texts: bool) -> Arrays:
    import pyarrow as pa

    from node.workloads.tables.roles import Reader

    reader = Reader(_cells(file, fingerprint, data), data)
    label_names, values = reader.for_training(numeric_labels=numeric_labels, as_texts=as_texts)
    cells = reader.cells
    cells.columns.clear()
    pa.default_memory_pool().release_unused()
    columns = [(v.name, v.kind, len(v.packed_texts), v.date_format, v.is_declared, v.unit) for v in values]
    index = _Index(
        label_names=label_names,
        label_unit=reader.label_unit,
        columns=columns,
        unmatched_ignores=reader.unmatched_ignores,
        notes=cells.notes,
        warnings=cells.warnings,
    )
    return {
        **cells.arrays,
        **{kind: np.stack([v.array for v in values if v.kind == kind]) for kind in {v.kind for v in values}},
        "lines": cells.lines,
        "texts": as_array(b"".join(one.packed_texts.tobytes() for one in values)),
        "index": as_array(index.model_dump_json().encode()),
    }


def _unpacked(index: _Index, arrays: Arrays) -> Iterator[Values]:
    of_kind, start = {name: iter(array) for name, array in arrays.items()}, 0
    for name, kind, size, date_format, is_declared, unit in index.columns:
        texts = arrays["texts"][start : start + size]
        yield Values(name, kind, np.asarray(next(of_kind[kind])), texts, date_format, is_declared, unit)
        start += size
