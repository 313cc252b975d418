"""The format of a table follows from its first bytes, whatever the file is called."""

import bz2
import gzip
import lzma
import re
import zlib
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta
from io import BytesIO
from zipfile import BadZipFile, ZipFile

import pyarrow as pa

from node.workloads.tables.cells import Cells
from node.workloads.tables.csv_file import read_csv
from node.workloads.tables.frames import from_arrow
from node.workloads.tables.layout import Row, find_layout, head_of
from node.workloads.tables.npz_file import read_npz
from protocol.data.spelling import listed, match_names, shown
from protocol.dataset import USE_A_FUNCTION
from protocol.errors import BadInput, nearest
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress
from protocol.host.storage.decompression import check_size, limited

MAX_SHEET_CELLS = 50_000_000
_PACKED = {b"\x1f\x8b": gzip, b"\xfd7zXZ": lzma} | {b"BZh%d1AY&SY" % level: bz2 for level in range(1, 10)}
_DAMAGED = (OSError, EOFError, RuntimeError, ValueError, BadZipFile, zlib.error, lzma.LZMAError)


def read_cells(content: bytes, source: str, data: Data, expected: Sequence[str]) -> Cells:
    """Return the cells of a file; expected: names by which its header is known. Raises BadInput."""
    try:
        if content.startswith(b"PAR1\x15"):
            from node.host.parquet import read_parquet  # only this format pays for the import

            return from_arrow(read_parquet(content, source), source, data)
        if content.startswith(b"\xd0\xcf\x11\xe0"):
            return _read_workbook(content, source, data, expected)
        if content.startswith((b"PK\x03\x04", b"PK\x05\x06")):
            return _read_archive(content, source, data, expected)
        if content.startswith(b"\x93NUMPY"):
            raise BadInput(f"{source}: is a single array; save it with numpy.savez(file, x=x, y=y)")
        if content.startswith(b"\x89HDF"):
            raise BadInput(f"{source}: is an HDF5 file; {USE_A_FUNCTION}")
        if packer := next((packer for mark, packer in _PACKED.items() if content.startswith(mark)), None):
            with limited(packer.open(BytesIO(content)), len(content), source) as stream:
                content = stream.read()
    except (*_DAMAGED, pa.ArrowException) as error:
        raise BadInput(f"{source}: is damaged ({shown(str(error))}); save or copy it again") from error
    return read_csv(content, source, data, expected)


def _read_archive(content: bytes, source: str, data: Data, expected: Sequence[str]) -> Cells:
    with ZipFile(BytesIO(content)) as archive:
        names = [name for name in archive.namelist() if not name.endswith("/") and "__MACOSX" not in name]
        if any(name.endswith(".npy") for name in names):
            return read_npz(content, source, data)
        check_size(sum(member.file_size for member in archive.infolist()), len(content), source)
        if "[Content_Types].xml" in names or "content.xml" in names:
            if member := archive.testzip():  # calamine would read beyond the stated sizes
                raise BadZipFile(f"wrong checksum of {member}")
            _refuse_vast_sheets(archive, source)
            return _read_workbook(content, source, data, expected)
        if len(names) != 1:
            raise BadInput(f"{source}: is an archive of {len(names)} files; unpack it, and name the table")
        with limited(archive.open(names[0]), len(content), source) as stream:
            return read_csv(stream.read(), source, data, expected)


def _refuse_vast_sheets(archive: ZipFile, source: str) -> None:
    """Raise BadInput before calamine takes memory for all cells up to a stray one in a far corner."""
    for name in filter(re.compile(r"xl/worksheets/[^/]+\.xml").fullmatch, archive.namelist()):
        with archive.open(name) as sheet:
            last = re.search(rb'<dimension ref="(?:\w+:)?(([A-Z]{1,3})(\d{1,9}))"', sheet.read(4096))
        if last:
            width = sum((letter - ord("A") + 1) * 26**k for k, letter in enumerate(reversed(last[2])))
            if width * int(last[3]) > MAX_SHEET_CELLS:
                raise BadInput(
                    f"{source}: a sheet reaches to {last[1].decode()}, and may have {MAX_SHEET_CELLS:,} "
                    "cells; delete the cells outside the table, or save it as CSV"
                )


def _read_workbook(content: bytes, source: str, data: Data, expected: Sequence[str]) -> Cells:
    """Read the sheet that `data.sheet` names, or the only one that has a table with an expected name."""
    from python_calamine import CalamineError, CalamineWorkbook

    try:
        book = CalamineWorkbook.from_filelike(BytesIO(content))
        names = book.sheet_names
        if data.sheet and len(names) > 1:
            names = [names[k] for k in match_names([data.sheet], names).values()]
        grids = {
            name: book.get_sheet_by_name(name, load_merged_cells=False).to_python(skip_empty_area=False)
            for name in names
        }
    except CalamineError as error:
        raise BadInput(f"{source}: cannot be read ({shown(str(error))}); save it as xlsx or CSV") from error
    if not names:
        hint = nearest(data.sheet, book.sheet_names)
        raise BadInput(f"data.sheet = {data.sheet}: {source} has no such sheet; {hint}")
    sheets = {name: _sheet_rows(grid, "," if data.decimal == "," else ".") for name, grid in grids.items()}
    heads = {name: head_of(rows, data) for name, rows in sheets.items()}
    fitting = [name for name in names if any(match_names(expected, row.cells) for row in heads[name])]
    name, *others = fitting or [name for name in names if heads[name]] or names[:1]
    if others:
        raise BadInput(f"{source}: has several tables; set data.sheet to one of: {listed([name, *others])}")
    cells = find_layout(heads[name], source, data, expected).gather(sheets[name])
    cells.notes += [f"read the sheet {shown(name)}"] if len(book.sheet_names) > 1 or data.sheet else []
    return cells


def _sheet_rows(grid: Sequence[Sequence[object]], decimal: str) -> list[Row]:
    """Return cells as a CSV would have them; a sheet keeps whole numbers as floats."""

    def text(cell: object) -> str:
        return str(cell).removesuffix(".0").replace(".", decimal) if isinstance(cell, float) else str(cell)

    rows = []
    for line, cells in enumerate(grid, start=1):
        report_progress()
        rows.append(Row(line, list(map(text, cells))))
    for k, column in enumerate(zip(*grid, strict=False)):
        if time in set(map(type, column)):
            for row, cell in zip(rows, column, strict=True):
                if isinstance(cell, date) and cell.year == 1900:
                    row.cells[k] = str(_as_duration(cell))
    return rows


def _as_duration(cell: date) -> timedelta:
    """Return what a cell of 24 hours or more holds; in the format of a time of day, it is a date in 1900."""
    moment = cell if isinstance(cell, datetime) else datetime.combine(cell, time())
    return moment - datetime(1899, 12, 31 if cell.month < 3 else 30)  # spreadsheets count a 29 February 1900
