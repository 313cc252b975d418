"""The cells of a table, whatever its format was."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from node.host.array_cache import Arrays
from protocol.data.columns import MAX_COLUMNS
from protocol.data.spelling import listed, shown
from protocol.errors import BadInput, PrivateInput

MAX_CELL_CHARACTERS = 1_000_000
USUAL_LABELS = ("label", "y", "y_train")
"""Names of the labels if `data.label` names no other."""


class CellFault(Exception):
    """A cell that cannot be read; the faults of all columns become one BadInput."""

    def __init__(self, row: int, problem: str, remedy: str, cell: str = "") -> None:
        super().__init__(problem)
        self.row = row
        self.problem = problem
        self.remedy = remedy
        self.cell = cell
        """The content, which neither the problem nor the remedy may quote."""


@dataclass(eq=False)
class Cells:
    """Columns of texts or of numbers, and where their rows are in the file."""

    source: str
    lines: npt.NDArray[np.int64]
    unit: str = "row"
    """What `lines` counts, from 1."""
    has_header: bool = True
    decimal: str = ""
    """The decimal mark that the file as a whole suggests; `;` for a comma wherever a cell has one."""
    columns: dict[str, pa.ChunkedArray] = field(default_factory=dict)
    arrays: Arrays = field(default_factory=dict)
    """What an npz file has outside of columns: `samples`, `labels`, `groups`, `is_test`."""
    other_arrays: list[str] = field(default_factory=list)
    """Names of the arrays beside the samples of an npz file."""
    lists: set[str] = field(default_factory=set)
    """The `list_pattern` of each column that was made from lists."""
    repeats: dict[str, str] = field(default_factory=dict)
    """The written name of each column that was renamed, since an earlier one has the same."""
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def add(self, names: Sequence[str], columns: Sequence[pa.ChunkedArray]) -> None:
        """Add the columns that have a name; a second `a` is `a.1`, as in pandas."""
        seen, renamed, nameless = Counter[str](), [], []
        for number, (written, column) in enumerate(zip(names, columns, strict=True), start=1):
            name = first = written.strip()
            if not name or name.startswith(("Unnamed: ", "__index_level_")):
                if any(cell not in ("", None) for cell in column[:1000].to_pylist()):
                    nameless.append(f"column {number}")
                continue
            while name in self.columns:
                seen[first] += 1
                name = f"{first}.{seen[first]}"
            if name != first:
                renamed.append(name)
                self.repeats[name] = first
            self.columns[name] = column
        if nameless:
            self.notes.append(
                f"left out as row names, since the header has no name for it: {listed(nameless)}"
            )
        if renamed:
            self.warnings.append(f"names occur twice; the later columns are features, too: {listed(renamed)}")

    def only(self, rows: npt.NDArray[np.bool_]) -> "Cells":
        """Return the marked rows."""
        mask = pa.array(rows)
        columns = {name: column.filter(mask) for name, column in self.columns.items()}
        arrays = {name: array[rows] for name, array in self.arrays.items()}
        return replace(self, lines=self.lines[rows], columns=columns, arrays=arrays)

    def without(self, texts: Sequence[str]) -> "Cells":
        """Return the rows that do not consist of these texts."""
        if not self.columns or not all(map(self.is_text, self.columns)):
            return self
        same = True
        for text, column in zip(texts, self.columns.values(), strict=True):
            same = pc.and_(same, pc.equal(pc.utf8_trim(column, " \t\ufeff"), text).fill_null(False))
            if not pc.any(same).as_py():
                return self
        return self.only(~np.asarray(same))

    def is_text(self, name: str) -> bool:
        """Return whether the cells of a column are texts, as all of a CSV are."""
        return bool(pa.types.is_string(self.columns[name].type))

    def place(self, row: int) -> str:
        """Return where a row is in the file."""
        return f"{self.unit} {self.lines[row]}"

    def refuse(self, faults: dict[str, CellFault], *, is_private: bool = False) -> None:
        """Raise one BadInput for the faults of all columns; other hosts get no cell of a private table."""
        if not faults:
            return
        message = self._describe(faults, quotes_cells=True)
        if is_private:
            raise PrivateInput(message, self._describe(faults, quotes_cells=False))
        raise BadInput(message)

    def _describe(self, faults: dict[str, CellFault], *, quotes_cells: bool) -> str:
        parts = []
        for name, fault in list(faults.items())[:8]:
            cell = fault.cell if quotes_cells and fault.cell else "the cell"
            parts.append(f"{self.place(fault.row)}, column {shown(name)}: {cell} {fault.problem}")
        if others := list(faults)[8:]:
            parts.append(f"also the columns {listed(others, 100)}")
        remedies = dict.fromkeys(fault.remedy for fault in faults.values())
        return f"{self.source}: {'; '.join([*parts, *remedies])}"


def numbered_names(width: int) -> list[str]:
    """Return the names of columns without a header."""
    return [f"column {number}" for number in range(1, width + 1)]


def refuse_wide(width: int, source: str) -> None:
    """Raise BadInput for too many columns."""
    if width > MAX_COLUMNS:
        raise BadInput(
            f"{source}: has {width:,} columns, and a table may have {MAX_COLUMNS:,}; give each sample a "
            "row, or load the data with a custom data function"
        )
