"""The folder of a sweep: `sweep.json`, `sweep.png`, and a run folder for every finished point."""

import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from pydantic import JsonValue

from coordinator.results.folder.run_folder import write_whole
from hearsay.sweeps.points.grid import GridPoint, Settings, SweepGrid, describe, label
from hearsay.sweeps.points.record import PointRecord, SweepRecord, base_of, flat_table
from protocol.errors import BadInput, RunError
from protocol.host.storage.files import lock
from protocol.host.storage.run_files import SWEEP_RECORD
from protocol.stored.reading import stored_sweep
from protocol.stored.version import write_format

RECORD = SWEEP_RECORD
PICTURE = "sweep.png"
POINTS = "points"
LOCK = ".lock"


class SweepFolder:
    """The output folder of one sweep, from which an interrupted sweep is resumed."""

    def __init__(self, path: Path, points: Sequence[PointRecord] = ()) -> None:
        """points: those that are there already; their folders may be named after former keys."""
        self.path = path
        self._names = {_identity(point.settings): Path(point.folder).name for point in points}

    @classmethod
    @contextmanager
    def open(cls, out: Path | None, grid: SweepGrid) -> "Iterator[SweepFolder]":
        """Create the folder (default: `runs/sweep-<name>-<time>-<hex>`), or resume the sweep that is in it.

        Raises BadInput if the folder contains anything else, is in use by another process, or cannot be
        created.
        """
        unique = f"{datetime.now():%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"
        with locked_folder(out or Path("runs") / f"sweep-{grid.name}-{unique}", record=RECORD) as path:
            there = read_record(path) if (path / RECORD).exists() else None
            if there:
                _refuse_another(path, there, grid)
            yield cls(path, there.points if there else ())

    def of(self, point: GridPoint) -> str:
        """Return the run folder of a point, relative to this folder."""
        return f"{POINTS}/{self._names.get(_identity(point.settings), point.name)}"

    def write(self, record: SweepRecord) -> None:
        """Write the record atomically."""
        write_whole(self.path / RECORD, record.model_dump_json(indent=2) + "\n")
        try:
            write_format(self.path)
        except OSError as error:
            raise RunError(f"{self.path}: cannot be written ({error.strerror})") from error


@contextmanager
def locked_folder(out: Path, *, record: str = "") -> Iterator[Path]:
    """Create a folder for several runs, and lock it until the context or this process ends.

    record: file that the folder must have unless it is new or empty. Raises BadInput, also if another process
    uses the folder.
    """
    try:
        path = out.resolve()
        if record and path.is_dir() and any(path.iterdir()) and not (path / record).is_file():
            raise BadInput(f"--out {path}: the folder is not empty and contains no {record}; name a new one")
        path.mkdir(parents=True, exist_ok=True)
        held = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
    except (OSError, RuntimeError, ValueError) as error:
        raise BadInput(f"--out {out}: cannot be created ({error})") from error
    try:
        try:
            lock(held, wait=False)
        except BlockingIOError as error:
            raise BadInput(
                f"--out {path}: the folder is in use by another process; wait, or name another one"
            ) from error
        yield path
    finally:
        os.close(held)


def read_record(path: Path) -> SweepRecord:
    """Return the record of the sweep in a folder; raises BadInput."""
    try:
        return SweepRecord.model_validate(stored_sweep(path / RECORD))
    except (OSError, ValueError) as error:
        raise BadInput(
            f"{path}: its {RECORD} is damaged; restore it, or repeat the sweep in a new folder"
        ) from error


def _refuse_another(path: Path, there: SweepRecord, grid: SweepGrid) -> None:
    """Raise BadInput unless the folder contains this sweep or a part of it."""
    if set(there.keys) != set(grid.keys):
        raise BadInput(
            f"--out {path}: contains a sweep over {', '.join(there.keys)}, not {', '.join(grid.keys)}; "
            f"name a new folder"
        )
    was, now = flat_table(there.base), flat_table(base_of(grid))
    for key in sorted(was.keys() & now.keys()):
        if was[key] != now[key]:
            raise BadInput(
                f"--out {path}: contains another sweep ({key} = {_shown(was[key])} there, "
                f"{_shown(now[key])} here); name a new folder"
            )
    known = {_identity(point.settings) for point in grid.points}
    for point in there.points:
        if _identity(point.settings) not in known:
            raise BadInput(
                f"--out {path}: contains {point.folder.removeprefix(f'{POINTS}/')}, which is missing from "
                f"these axes; add it, or name a new folder"
            )


def _identity(settings: Settings) -> str:
    """Return what tells the points of a sweep apart, in whatever order its axes are."""
    return describe(dict(sorted(settings.items())))


def _shown(value: JsonValue) -> str:
    return label(value) if isinstance(value, bool | int | float | str) else str(value)
