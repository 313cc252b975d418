"""A host parses a table once, and never takes other content from its cache."""

import os
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import numpy as np

from node.host import array_cache
from node.workloads.tables import formats
from tests.support.tables import column_of, read


def test_parsed_once_and_mapped(file, monkeypatch):
    monkeypatch.setattr(formats, "read_cells", parse := Mock(wraps=formats.read_cells))
    file.write_text(column_of(1, 2))
    with ThreadPoolExecutor(8) as devices:
        found = list(devices.map(read, [file] * 8))
    assert parse.call_count == 1
    assert all(isinstance(one.x.base, np.memmap) for one in found)
    assert {path.stat().st_mode & 0o077 for path in (file.parent / "cache").rglob("*")} == {0}


def test_content_counts_and_not_size_or_time(file):
    first, before = read(file, column_of(1, 2)), file.stat()
    file.write_text(column_of(1, 3))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert read(file).x.tolist() == [[1], [3]]
    assert read(file).table.fingerprint != first.table.fingerprint


def test_damaged_or_unusable_cache(file, monkeypatch):
    read(file, column_of(1, 2))
    for array in (file.parent / "cache").rglob("*.npy"):
        os.truncate(array, array.stat().st_size - 1)
    assert read(file).x.tolist() == [[1], [2]]
    monkeypatch.setenv("HEARSAY_CACHE", str(file / "no folder"))
    assert read(file).x.tolist() == [[1], [2]]


def test_cache_is_bounded(file, monkeypatch):
    monkeypatch.setattr(array_cache, "MAX_BYTES", 1)
    found = [read(file, column_of(k)) for k in range(4)]
    assert len(list(file.parent.glob("cache/*/*"))) == array_cache.NUM_SPARED
    assert [one.x.item() for one in found] == [0, 1, 2, 3]
