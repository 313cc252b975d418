"""Writes the tables of runs and sweeps to files: `rounds`, `devices`, `links` and `clients`."""

import filecmp
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from pandas import DataFrame
from pandas.api.types import infer_dtype

from hearsay.sweeps.analysis.frames import read_frames
from protocol.errors import BadInput, nearest
from protocol.host.extras import needs
from protocol.host.notes import note
from protocol.host.storage.files import atomic_file, set_aside
from protocol.host.storage.spreadsheet import as_cell

FORMATS = ("csv", "parquet")


def write_tables(folders: Sequence[Path], form: str, out: Path | None) -> list[Path]:
    """Export the result tables of runs and sweeps to the folder `out`, and return the written paths.

    With a single input folder, `out` defaults to that folder. An existing file with different contents is
    moved to `.replaced`. Raises BadInput.
    """
    if form not in FORMATS:
        raise BadInput(f"--format {form}: no such format; {nearest(form, FORMATS)}")
    if form == "parquet" and find_spec("pyarrow") is None:
        raise BadInput(f"--format parquet: {needs('pyarrow', 'parquet')}")
    if out is None and len(folders) > 1:
        raise BadInput("--out: is needed with several folders, as in --out tables")
    out, frames = out or folders[0], read_frames(folders)
    tables = {name: frame for name, frame in vars(frames).items() if name != "clients" or len(frame)}
    files = [out / f"{name}.{form}" for name in tables]
    try:
        out.mkdir(parents=True, exist_ok=True)
        for file, frame in zip(files, tables.values(), strict=True):
            with atomic_file(file) as draft:
                if form == "csv":
                    as_cells(frame).to_csv(draft, index=False)
                else:  # a column has one type there, and local_steps may be 5 or adaptive
                    mixed = [name for name in frame if infer_dtype(frame[name]).startswith("mixed")]
                    frame.astype(dict.fromkeys(mixed, "string")).to_parquet(draft, index=False)
                if file.exists() and not filecmp.cmp(file, draft, shallow=False):
                    note(f"note: the earlier {file.name} is kept as {set_aside(file, out)}")
    except OSError as error:
        raise BadInput(f"--out {out}: cannot be written ({error.strerror})") from error
    return files


def as_cells(frame: DataFrame) -> DataFrame:
    """Return a table in which a spreadsheet takes no name and no text for a formula."""
    frame = frame.copy(deep=False)
    for name in frame.select_dtypes(exclude=["number", "bool"]).columns:
        formulas = {one: as_cell(one) for one in frame[name] if isinstance(one, str) and as_cell(one) != one}
        if formulas:
            frame[name] = frame[name].astype(object).replace(formulas)
    return frame.rename(columns=as_cell)
