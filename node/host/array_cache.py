"""The cache of tables and frozen weights: one process of a host computes arrays, and all map them."""

import json
import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.host.storage.cache import cache_folder
from protocol.host.storage.files import atomic_file, holding_lock

Array: TypeAlias = npt.NDArray[Any]
Arrays: TypeAlias = dict[str, Array]

MAX_BYTES = 4 * 2**30
MAX_ENTRIES = 1000
NUM_SPARED = 6
"""Newest entries that stay however large they are: those of a run with a table and a test table."""
_INDEX = "arrays.json"


def cached(key: str, compute: Callable[[], Arrays]) -> Arrays:
    """Return the arrays of a key, which must tell all that they depend on.

    Without a usable cache, each process computes its own.
    """
    entry = cache_folder() / f"tables-{os.getuid()}" / sha256(key.encode()).hexdigest()[:32]
    with ExitStack() as stack:
        try:
            _make_private(entry.parent)
            entry.mkdir(mode=0o700, exist_ok=True)
            stack.enter_context(holding_lock(entry))
        except OSError:
            return compute()
        with suppress(OSError, ValueError, EOFError):  # missing or damaged
            return _mapped(entry)
        arrays = compute()
        try:
            _write(entry, arrays)
            arrays = _mapped(entry)
        except OSError:  # such as a full disk
            shutil.rmtree(entry, ignore_errors=True)
        _evict(entry.parent)
        return arrays


def cached_text(key: str, compute: Callable[[], str]) -> str:
    """Return the text of a key, as `cached` does for arrays."""
    return cached(key, lambda: {"text": as_array(compute().encode())})["text"].tobytes().decode()


def as_array(text: bytes) -> Array:
    """Return bytes in the form that the cache keeps."""
    return np.frombuffer(text, np.uint8)


def _make_private(folder: Path) -> None:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.stat().st_uid != os.getuid():
        raise PermissionError(folder)


def _mapped(entry: Path) -> Arrays:
    names = json.loads((entry / _INDEX).read_bytes())
    with suppress(OSError):  # a read-only cache is still of use
        os.utime(entry)
    # Copy on write, since torch takes no read-only array.
    return {name: np.asarray(np.load(entry / f"{name}.npy", mmap_mode="c")) for name in names}


def _write(entry: Path, arrays: Arrays) -> None:
    for name, array in arrays.items():
        with atomic_file(entry / f"{name}.npy") as draft, draft.open("wb") as file:
            np.save(file, array, allow_pickle=False)
        (entry / f"{name}.npy").chmod(0o600)
    (entry / _INDEX).touch(mode=0o600)
    (entry / _INDEX).write_text(json.dumps(list(arrays)))


def _evict(folder: Path) -> None:
    """Remove the entries that were used longest ago; processes that have mapped them keep their pages."""
    entries = []
    for entry in folder.glob("*"):
        with suppress(OSError), os.scandir(entry) as files:  # another process may remove it
            entries.append((entry.stat().st_mtime_ns, sum(file.stat().st_size for file in files), entry))
    num_bytes = 0
    for rank, (_, size, entry) in enumerate(sorted(entries, reverse=True)):
        num_bytes += size
        if rank >= MAX_ENTRIES or (rank >= NUM_SPARED and num_bytes > MAX_BYTES):
            with suppress(OSError), holding_lock(entry, wait=False):
                shutil.rmtree(entry)
