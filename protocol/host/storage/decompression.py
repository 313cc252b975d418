"""The limit on decompressed sizes, which keeps a small file from filling the memory."""

import os
from io import BufferedIOBase, BufferedReader, RawIOBase
from typing import IO

from protocol.errors import BadInput

GIB = 2**30
DEFAULT_GIB = 1
MAX_RATIO = 100
"""Real data seldom compress more, so large files pass; deflate reaches 1,000 on constant bytes."""
VARIABLE = "HEARSAY_MAX_UNPACKED_GIB"


def check_size(num_bytes: int, packed_bytes: int, source: object) -> None:
    """Raise BadInput if data that are stored in `packed_bytes` must not expand to `num_bytes`."""
    if not (gib := os.environ.get(VARIABLE) or str(DEFAULT_GIB)).isdecimal():
        raise BadInput(f"{VARIABLE} = {gib}: must be a whole number")
    if num_bytes > max(int(gib) * GIB, MAX_RATIO * packed_bytes):
        raise BadInput(
            f"{source}: unpacks to over {gib} GiB and {MAX_RATIO} times its size; if that is expected, set "
            f"the environment variable {VARIABLE} to a higher limit"
        )


def limited(stream: IO[bytes] | BufferedIOBase, packed_bytes: int, source: object) -> BufferedReader:
    """Wrap a decompressing stream, so that reading it raises BadInput at the limit of `check_size`."""

    class Limited(RawIOBase):
        def readable(self) -> bool:
            return True

        def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
            chunk = stream.read(len(buffer))
            check_size(stream.tell(), packed_bytes, source)
            buffer[: len(chunk)] = chunk
            return len(chunk)

        def close(self) -> None:
            stream.close()
            super().close()

    return BufferedReader(Limited())
