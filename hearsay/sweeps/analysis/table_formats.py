"""Writes a table of means as text, CSV or LaTeX."""

import textwrap
from pathlib import Path

from rich.cells import cell_len

from hearsay.sweeps.analysis.export import as_cells
from hearsay.sweeps.analysis.latex import as_latex
from hearsay.sweeps.analysis.means import Means
from hearsay.sweeps.analysis.table_layout import lay_out
from protocol.errors import BadInput
from protocol.host.storage.files import atomic_file

GAP = "   "
NOTES_WIDTH = 100


def as_text(means: Means) -> str:
    """Return the table as plain text with aligned columns."""
    table = lay_out(means)
    widths = [max(map(cell_len, column)) for column in zip(table.head, *table.rows, strict=True)]
    lines = []
    for row in (table.head, ["-" * width for width in widths], *table.rows):
        cells = (text + " " * (width - cell_len(text)) for text, width in zip(row, widths, strict=True))
        lines.append(GAP.join(cells).rstrip())
    if table.span:
        indent = sum(width + len(GAP) for width in widths[: -table.num_spanned])
        lines.insert(0, " " * indent + table.span)
    notes = textwrap.wrap(table.notes, NOTES_WIDTH, break_long_words=False, break_on_hyphens=False)
    return "\n".join([table.caption, "", *lines, "", *notes, ""])


_FORMATS = {
    ".txt": as_text,
    ".csv": lambda means: as_cells(means.frame).to_csv(index=False),
    ".tex": lambda means: as_latex(lay_out(means)),
}


def check_file(path: Path) -> None:
    """Raise BadInput unless the suffix of a file names a format."""
    if path.suffix.lower() not in _FORMATS:
        raise BadInput(f"--out {path}: end its name in .csv, .tex or .txt")


def write_table(means: Means, path: Path) -> None:
    """Write the table in the format that the suffix of a file names; raises BadInput."""
    text = _FORMATS[path.suffix.lower()](means)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(path) as draft:
            draft.write_text(text, encoding="utf-8")
    except OSError as error:
        raise BadInput(f"--out {path}: cannot be written ({error.strerror})") from error
