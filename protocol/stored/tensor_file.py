"""Reads the header of a safetensors file, and serves some of its tensors without loading or copying them."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, TypedDict

from safetensors import SafetensorError, safe_open

from protocol.errors import BadInput

LENGTH_BYTES = 8
"""Size of the number that precedes the header; tensors also begin at a multiple of it."""
METADATA = "__metadata__"
_BLOCK_BYTES = 2**22


class TensorEntry(TypedDict):
    """A tensor in the header; its offsets count from the end of the header."""

    dtype: str
    shape: list[int]
    data_offsets: list[int]


@dataclass(frozen=True)
class Excerpt:
    """A virtual file that consists of a header and byte ranges of a real file."""

    file: Path
    header: bytes = b""
    ranges: tuple[range, ...] = ()

    @classmethod
    def whole(cls, file: Path) -> "Excerpt":
        """Return the unchanged file; raises OSError."""
        return cls(file, ranges=(range(file.stat().st_size),))

    @property
    def size(self) -> int:
        """The length of the virtual file in bytes."""
        return len(self.header) + sum(map(len, self.ranges))

    def read(self, offset: int, max_bytes: int) -> bytes:
        """Return the bytes that begin at an offset; raises OSError."""
        content = bytearray(self.header[offset : offset + max_bytes])
        to_skip = max(offset - len(self.header), 0)
        with self.file.open("rb") as opened:
            for span in self.ranges:
                if wanted := span[to_skip : to_skip + max_bytes - len(content)]:
                    opened.seek(wanted.start)
                    content += opened.read(len(wanted))
                to_skip = max(to_skip - len(span), 0)
        return bytes(content)

    def copy(self) -> BinaryIO:
        """Return an open temporary file with the same content; raises OSError."""
        copy = TemporaryFile()  # noqa: SIM115  # the caller closes it
        for offset in range(0, self.size, _BLOCK_BYTES):
            copy.write(self.read(offset, _BLOCK_BYTES))
        return copy


@dataclass(frozen=True)
class TensorFile:
    """A safetensors file, as its header describes it."""

    path: Path
    metadata: Mapping[str, str]
    tensors: Mapping[str, TensorEntry]
    data_offset: int

    @classmethod
    def read(cls, path: Path) -> "TensorFile":
        """Read the header; raises BadInput unless the safetensors library accepts the file."""
        try:
            with safe_open(path, framework="numpy"), path.open("rb") as opened:
                length = int.from_bytes(opened.read(LENGTH_BYTES), "little")
                header = json.loads(opened.read(length))
        except (OSError, SafetensorError) as error:
            raise BadInput(f"{path}: cannot be read ({error}); the device may have been lost") from error
        metadata = header.pop(METADATA, None) or {}
        return cls(path, metadata, header, LENGTH_BYTES + length)

    def excerpt(self, names: Collection[str], metadata: Mapping[str, str]) -> Excerpt:
        """Return a safetensors file that has only the named tensors, and the given metadata."""
        header: dict[str, object] = {METADATA: dict(metadata)}
        ranges = []
        size = 0
        # The original order keeps tensors of different types aligned.
        for name in sorted(names, key=lambda name: (self.tensors[name]["data_offsets"], name)):
            start, stop = self.tensors[name]["data_offsets"]
            header[name] = {**self.tensors[name], "data_offsets": [size, size + stop - start]}
            ranges.append(range(self.data_offset + start, self.data_offset + stop))
            size += stop - start
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % LENGTH_BYTES)
        return Excerpt(self.path, len(text).to_bytes(LENGTH_BYTES, "little") + text, tuple(ranges))
