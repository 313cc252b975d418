"""Hand-written text files, in the encoding that their editor used."""

import codecs
import gzip
import re
import zlib
from io import BytesIO
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.storage.decompression import limited
from protocol.host.storage.files import MAX_SMALL_BYTES, require_small

_MARKS = {  # UTF-32 first, since its marks begin like those of UTF-16
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8-sig",
}
_GZIP = b"\x1f\x8b"
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""The first bytes of xlsx and ods, which are zip archives, and of xls."""


def read_text(file: Path, source: str, max_bytes: float = MAX_SMALL_BYTES) -> str:
    """Return the text of a file, decoded by its byte-order mark, else as UTF-8; lines end with a line feed.

    A file that gzip has packed is unpacked. Raises BadInput that begins with source;
    for a decoding error it names the line.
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
    return as_utf8(data, source)[0].decode()


def as_utf8(data: bytes, source: str, *, may_guess: bool = False) -> tuple[bytes, list[str]]:
    """Return a text as UTF-8 with line feeds, and a note if its encoding was guessed; raises BadInput.

    may_guess: whether a text that has no byte-order mark and is not UTF-8 is read as Windows-1252.
    """
    notes = []
    if not data.isascii():
        encoding = next((encoding for mark, encoding in _MARKS.items() if data.startswith(mark)), "utf-8")
        try:
            data = data.decode(encoding).encode()
        except UnicodeDecodeError as error:
            line = data.count(b"\n", 0, error.start) + 1
            fault = BadInput(f"{source}: line {line} is not {encoding.upper()}; save the file as UTF-8")
            if not may_guess or encoding != "utf-8" or re.search(rb"\xc3[\x80-\xbf]", data):  # in part UTF-8
                raise fault from error
            try:
                data = data.decode("cp1252").encode()
            except UnicodeDecodeError:
                raise fault from error
            notes.append(f"line {line} is not UTF-8, so the file is read as Windows-1252")
    if b"\0" in data:
        raise BadInput(f"{source}: is not text, or UTF-16 without a byte-order mark; save the file as UTF-8")
    if b"\r" in data:
        data = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    return data, notes
