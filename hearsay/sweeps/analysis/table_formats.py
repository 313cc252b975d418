"""Writes a table of means as text, CSV or LaTeX."""

import re
import textwrap
from collections.abc import Callable, Iterable
from pathlib import Path

from pylatexenc.latexencode import unicode_to_latex
from rich.cells import cell_len, set_cell_size

from hearsay.sweeps.analysis.export import as_cells
from hearsay.sweeps.analysis.means import Means
from hearsay.sweeps.analysis.table_layout import EMPTY, lay_out
from protocol.errors import BadInput
from protocol.host.storage.files import atomic_file
from protocol.wording import MARK

GAP = 3
NOTES_WIDTH = 100
COLUMN_CHARACTERS = 68
"""About as many characters of a table fit into a column of an IEEE paper."""
_MARK = r"$^\dagger$"


def as_text(means: Means) -> str:
    """Return the table as plain text with aligned columns."""
    table = lay_out(means)
    widths = [max(map(cell_len, column)) + GAP for column in zip(*table.rows, strict=True)]
    head, *body = ("".join(map(set_cell_size, row, widths)).rstrip() for row in table.rows)
    span = [" " * sum(widths[: len(table.left)]) + table.span] if table.right else []
    notes = textwrap.wrap(table.notes, NOTES_WIDTH, break_long_words=False, break_on_hyphens=False)
    return "\n".join([table.caption, "", *span, head, "-" * (sum(widths) - GAP), *body, "", *notes, ""])


def as_latex(means: Means, name: str) -> str:
    """Return a LaTeX `table` with caption and notes, or a `table*` if it is too wide for one text column.

    Its label is `tab:` and the name.
    """
    table = lay_out(means)
    head, *body = table.rows
    width = sum(max(map(len, column)) + GAP for column in zip(*table.rows, strict=True))
    environment = "table*" if width > COLUMN_CHARACTERS else "table"
    span = [
        _row([*[""] * len(table.left), rf"\multicolumn{{{len(table.right)}}}{{c}}{{{_escape(table.span)}}}"]),
        rf"\cmidrule(lr){{{len(table.left) + 1}-{len(head)}}}",
    ]
    lines = [
        r"% Needs \usepackage{booktabs}. With graphicx, a table that is too wide shrinks to fit.",
        rf"\begin{{{environment}}}[t]",
        rf"\caption{{{_escape(table.caption)}}}",
        rf"\label{{tab:{re.sub(r'[^A-Za-z0-9_.-]+', '-', name)}}}",
        r"\centering\footnotesize\setlength{\tabcolsep}{4pt}",
        r"\sbox0{%",
        rf"\begin{{tabular}}{{@{{}}l{'c' * (len(head) - 1)}@{{}}}}",
        r"\toprule",
        *(span if table.right else ()),
        _row(map(_escape, head)),
        r"\midrule",
        *(_row([_escape(name), *map(_number, numbers)]) for name, *numbers in body),
        r"\bottomrule",
        r"\end{tabular}}%",
        r"\ifdim\wd0>\linewidth\ifdefined\resizebox\sbox0{\resizebox{\linewidth}{!}{\usebox0}}\fi\fi",
        r"\usebox0\par\smallskip",
        rf"\parbox{{\linewidth}}{{\scriptsize\centering {_escape(table.notes)}}}",
        rf"\end{{{environment}}}",
    ]
    return "\n".join(lines) + "\n"


def _escape(text: str) -> str:
    """Return LaTeX that prints a text; a character without a macro appears as its code point."""
    latex: str = unicode_to_latex(" ".join(text.split()), unknown_char_policy="unihex")
    latex = latex.replace(r"{\textdagger}", _MARK).replace("|", r"\textbar{}")
    # Without braces, [ and * would continue the command before them, and -- would become a dash.
    return re.sub(r"^[\[*]|-(?=-)", r"{\g<0>}", latex)


def _number(text: str) -> str:
    """Return a cell with mathematical signs and powers of ten, and its mark as a superscript."""
    latex = re.sub(r"e\+?(-?)0*(\d+)", r"$\\times 10^{\1\2}$", text)
    latex = re.sub(r"(?<!\{)[-+]", r"$\g<0>$", latex)
    return latex.replace("±", r"$\pm$").replace(MARK, _MARK).replace(EMPTY, "--")


def _row(cells: Iterable[str]) -> str:
    return " & ".join(cells) + r" \\"


def write_table(means: Means, path: Path) -> None:
    """Write the table in the format that the suffix of a file names; raises BadInput."""
    formats: dict[str, Callable[[], str]] = {
        ".csv": lambda: as_cells(means.frame).to_csv(index=False),
        ".tex": lambda: as_latex(means, path.stem),
        ".txt": lambda: as_text(means),
    }
    if path.suffix.lower() not in formats:
        raise BadInput(f"--out {path}: end its name in .csv, .tex or .txt")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(path) as draft:
            draft.write_text(formats[path.suffix.lower()](), encoding="utf-8")
    except OSError as error:
        raise BadInput(f"--out {path}: cannot be written ({error.strerror})") from error
