"""Hand-written text files, in the encoding that their editor used."""

import gzip
import logging
import zlib
from io import BytesIO
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.decompression import limited
from protocol.host.storage.files import MAX_SMALL_BYTES, require_small

WINDOWS_1252 = "windows-1252"
_ANY_BYTES = "latin-1"
"""Never fails, so Beautiful Soup consults neither a declaration in the text nor an installed detector."""
_PARQUET = b"PAR1"
_GZIP = b"\x1f\x8b"
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""The first bytes of xlsx and ods, which are zip archives, and of xls."""


def read_text(file: Path, source: str, max_bytes: float = MAX_SMALL_BYTES) -> str:
    """Return the text of a file, which may be packed with gzip; lines end with a line feed.

    Raises BadInput that begins with source.
    """
    require_small(file, "check that it is the right file", max_bytes)
    try:
        data = file.read_bytes()
    except (OSError, ValueError) as error:  # ValueError: a path that no file can have
        raise BadInput(f"{source}: cannot be read ({getattr(error, 'strerror', None) or error})") from error
    try:
        if data.startswith(_GZIP):
            with limited(gzip.open(BytesIO(data)), len(data), source) as stream:
                data = stream.read()
    except (OSError, EOFError, zlib.error) as error:
        raise BadInput(
            f"{source}: is not a complete gzip file ({error}); download or compress it again"
        ) from error
    if data.startswith(_WORKBOOKS):
        raise BadInput(f"{source}: is a workbook or a zip archive, not text; save it as CSV, or unpack it")
    if data.startswith(_PARQUET) and data.endswith(_PARQUET):
        raise BadInput(f"{source}: is a Parquet file, not text; save it as CSV")
    return decode_text(data, source)[0]


def decode_text(data: bytes, source: str) -> tuple[str, str]:
    """Return the text of a user's file, with line feeds as line ends, and the name of its encoding.

    The encoding is that of a byte-order mark, else UTF-8, else Windows-1252. Raises BadInput for other data.
    """
    from bs4 import UnicodeDammit  # slow to import, and many processes read no text file

    logging.getLogger("bs4.dammit").setLevel(logging.ERROR)  # it warns of lost characters in an empty text
    decoded = UnicodeDammit(data, user_encodings=["utf-8", WINDOWS_1252, _ANY_BYTES])
    text, encoding = decoded.unicode_markup or "", str(decoded.original_encoding)
    if encoding == _ANY_BYTES or "\0" in text:
        raise BadInput(
            f"{source}: is not text in UTF-8, Windows-1252 or UTF-16 with a byte-order mark; "
            "save the file as UTF-8"
        )
    return text.replace("\r\n", "\n").replace("\r", "\n"), encoding
