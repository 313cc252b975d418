"""Text as bytes: the documentation that every Python has, Shakespeare, or a file of the user's own."""

import re
import sysconfig
from codecs import getincrementaldecoder
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
import pooch
import requests

from node.workloads.images.fetch import download_file
from node.workloads.images.files import data_folder
from protocol.errors import BadInput, RunError
from protocol.host.storage.user_folders import expand_home

BLOCK_BYTES = 1000
TEST_EVERY = 10
"""One of so many blocks of each document is held back for testing."""
SHAKESPEARE = "shakespeare/input.txt"
SHAKESPEARE_URL = "https://raw.githubusercontent.com/karpathy/char-rnn/master/data/tinyshakespeare/input.txt"
SHAKESPEARE_MD5 = "6fb458f1232090904fb40fe944165e91"
_DOCSTRING = re.compile(r'"""(.+?)"""', re.DOTALL)


class Windows(NamedTuple):
    """Pieces of text, shape (num_samples, context + 1): each byte but the first follows those before it."""

    x: npt.NDArray[np.int64]
    documents: npt.NDArray[np.int64]
    """Document of each piece, counted from 0."""


def python_documents() -> dict[str, str]:
    """Return English text by subject: topics of the language reference, and docstrings of standard modules.

    Nothing is imported but the topics. A paragraph that stands in several places is kept once, or text for
    testing would be in the training set. Raises BadInput if this Python has no sources of its library.
    """
    from pydoc_data.topics import topics

    found = dict(topics)
    library = Path(sysconfig.get_path("stdlib"))
    for file in sorted(library.rglob("*.py")):
        subject = file.relative_to(library).parts[0].removesuffix(".py")
        if subject in ("site-packages", "test", "pydoc_data", "idlelib"):
            continue
        text = file.read_text(encoding="utf-8", errors="replace")
        found[subject] = "\n\n".join([found.get(subject, ""), *_DOCSTRING.findall(text)])
    if len(found) == len(topics):
        raise BadInput(f"data.kind = python: {library} has no sources; use data.kind = text with a file")
    seen = set[str]()
    return {subject: "\n\n".join(_new_paragraphs(text, seen)) for subject, text in sorted(found.items())}


def read_file(name: str) -> bytes:
    """Return a text file; raises BadInput if it cannot be read, or is too short."""
    try:
        text = expand_home(name, "data.file").read_bytes()
    except OSError as error:
        raise BadInput(f"data.file = {name}: cannot be read ({error.strerror})") from error
    if len(text) < TEST_EVERY * BLOCK_BYTES:
        raise BadInput(f"data.file = {name}: has {len(text):,} bytes; use at least 10,000")
    return text


def encoding_warning(text: bytes, name: str) -> tuple[str, ...]:
    """Return a warning if a file is not UTF-8; a model on bytes learns it all the same."""
    try:
        getincrementaldecoder("utf-8")().decode(text)  # the file may be cut off within a character
    except UnicodeDecodeError as error:
        line = text.count(b"\n", 0, error.start) + 1
        lost = "a tokenizer skips such bytes, and samples do not show them"
        return (f"data.file = {name}: line {line:,} is not UTF-8; {lost}, so save the file as UTF-8",)
    return ()


def shakespeare() -> Path:
    """Return the file with 1.1 MB of Shakespeare; raises BadInput if it is not in the folder of data sets."""
    file = data_folder() / SHAKESPEARE
    if not file.is_file():
        raise BadInput(f"data.kind = shakespeare: {file} is missing; `hearsay run` downloads it")
    return file


def fetch_shakespeare() -> str:
    """Download and check the file unless it is there; return where it is. Raises BadInput or RunError."""
    file = data_folder() / SHAKESPEARE
    try:
        if not file.exists():
            file.parent.mkdir(parents=True, exist_ok=True)
            download_file(SHAKESPEARE_URL, file, md5=SHAKESPEARE_MD5)
        elif pooch.file_hash(str(file), "md5") != SHAKESPEARE_MD5:
            raise BadInput(f"{file}: wrong checksum, not MD5 {SHAKESPEARE_MD5}; move it away to download it")
    except requests.RequestException as error:
        raise RunError(
            f"{SHAKESPEARE_URL}: download failed ({type(error).__name__}); save the file as {file}"
        ) from error
    except OSError as error:
        raise BadInput(f"{file}: cannot be used ({error.strerror}); set HEARSAY_DATA") from error
    return f"shakespeare: {file}"


def _new_paragraphs(text: str, seen: set[str]) -> Iterator[str]:
    for paragraph in re.split(r"\n\s*\n", text):
        known = " ".join(paragraph.split())
        if known and known not in seen:
            seen.add(known)
            yield paragraph


def split(documents: list[bytes], context: int, *, block_bytes: int = BLOCK_BYTES) -> tuple[Windows, Windows]:
    """Return training and test windows; every tenth block of each document is held back for testing."""
    parts: tuple[list[Windows], list[Windows]] = ([], [])
    for number, document in enumerate(documents):
        values = np.frombuffer(document, np.uint8)
        for start in range(0, len(values), TEST_EVERY * block_bytes):
            end = start + (TEST_EVERY - 1) * block_bytes
            for part, piece in zip(parts, (values[start:end], values[end : end + block_bytes]), strict=True):
                part.append(_windows(piece, number, context))
    train, test = (Windows(*map(np.concatenate, zip(*part, strict=True))) for part in parts)
    return train, test


def _windows(piece: npt.NDArray[np.uint8], document: int, context: int) -> Windows:
    number = max(0, len(piece) - 1) // context
    first = context * np.arange(number)[:, None]
    return Windows(piece[first + np.arange(context + 1)].astype(np.int64), np.full(number, document))
