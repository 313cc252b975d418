"""A checksum in the metadata of a checkpoint, since safetensors notices only a wrong length or header."""

from collections.abc import Iterable
from pathlib import Path
from zlib import crc32

from safetensors import SafetensorError, safe_open

from protocol.host.notes import note
from protocol.host.storage.run_files import checkpoint_file

UNSEALED = {"crc32": "0" * 8}
"""Metadata that reserve the place of the checksum."""
_MARK = b'"crc32":"'


def seal(file: Path) -> None:
    """Write the checksum into a file that was saved with UNSEALED; raises OSError."""
    offset, digits = _compute(file)
    with file.open("r+b") as opened:
        opened.seek(offset)
        opened.write(digits.encode())


def is_intact(file: Path) -> bool:
    """Say whether a file is complete, and matches its checksum; those of release 0.4 have none."""
    try:
        with safe_open(file, framework="numpy") as opened:
            stored = (opened.metadata() or {}).get("crc32")
        return stored is None or stored == _compute(file)[1]
    except OSError, SafetensorError:
        return False


def intact_checkpoints(folder: str | Path, device: int, saved: Iterable[int]) -> list[int]:
    """Return the rounds among `saved` whose checkpoints are intact, and warn of the others."""
    intact = []
    for rounds in saved:
        if is_intact(file := checkpoint_file(folder, device, rounds)):
            intact.append(rounds)
        elif file.exists():
            note(f"warning: {file}: the checkpoint is damaged, and cannot be used")
    return intact


def _compute(file: Path) -> tuple[int, str]:
    """Return the offset of the checksum, and the CRC-32 of header and tensors without it."""
    with file.open("rb") as opened:
        before, mark, after = opened.read(int.from_bytes(opened.read(8), "little")).partition(_MARK)
        value = crc32(before + after[8:])
        while piece := opened.read(2**18):
            value = crc32(piece, value)
    return 8 + len(before) + len(mark), f"{value:08x}"
