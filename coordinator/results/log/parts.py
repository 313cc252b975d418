"""Closed parts of a long event log: `events/000001.jsonl.gz` and so on, which come before `events.jsonl`.

A part is renamed first and compressed later. Until its plain file is removed, that one counts.
"""

import gzip
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import BufferedIOBase
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.decompression import limited
from protocol.host.storage.files import atomic_file

EVENTS = "events.jsonl"
PARTS = "events"
GZIP_LEVEL = 6


def part_file(folder: Path, number: int) -> Path:
    """Return the path of a part before its compression; numbers begin with 1."""
    return folder / PARTS / f"{number:06}.jsonl"


def count_parts(folder: Path) -> int:
    """Return the number of the newest closed part in a run folder; 0 if there is none."""
    names = (file.name.partition(".")[0] for file in (folder / PARTS).glob("*.jsonl*"))
    return max((int(name) for name in names if name.isdecimal()), default=0)


def read_part(part: Path) -> Iterator[bytes]:
    """Yield the lines of a part, compressed or not; raises BadInput."""
    try:
        with _open(part) as lines:
            yield from lines
    except (OSError, EOFError, zlib.error) as error:
        reason = getattr(error, "strerror", None) or error
        raise BadInput(f"{_compressed(part)}: cannot be read ({reason}); restore it from a copy") from error


def write_part(part: Path, lines: Iterable[bytes]) -> None:
    """Replace a part by these lines, compressed; raises OSError, and then leaves it as it was."""
    with atomic_file(_compressed(part), flushed=True) as draft, gzip.open(draft, "wb", GZIP_LEVEL) as file:
        file.writelines(lines)
    part.unlink(missing_ok=True)


def _open(part: Path) -> BufferedIOBase:
    with suppress(FileNotFoundError):
        return part.open("rb")
    file = _compressed(part)
    return limited(gzip.open(file), file.stat().st_size, file)


def _compressed(part: Path) -> Path:
    return part.with_suffix(".jsonl.gz")
