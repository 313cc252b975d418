"""Atomic files and file locks."""

import errno
import os

import numpy as np
import pytest
from safetensors.numpy import save_file

from protocol.errors import BadInput
from protocol.experiment.site_policy.policy import read_site_policy
from protocol.host.storage.files import MAX_SMALL_BYTES, atomic_file, lock, read_stored


@pytest.fixture
def umask():
    """Return a function that sets the umask of the test."""
    before = os.umask(0o022)
    yield os.umask
    os.umask(before)


@pytest.mark.parametrize(("mask", "mode"), [(0o022, 0o644), (0o002, 0o664), (0o077, 0o600)])
def test_atomic_file_mode(tmp_path, umask, mask, mode):
    umask(mask)
    with atomic_file(tmp_path / "w.safetensors") as draft:
        save_file({"w": np.zeros(3)}, draft)  # creates files of mode 0600 whatever the umask
        assert draft.stat().st_mode & 0o777 == 0o600
    assert [(file.name, file.stat().st_mode & 0o777) for file in tmp_path.iterdir()] == [
        ("w.safetensors", mode)
    ]


def test_unfinished_atomic_file_is_removed(tmp_path):
    (tmp_path / "a").write_text("before")
    with pytest.raises(ValueError, match="embedded null"), atomic_file(tmp_path / "a") as draft:
        save_file({"w": np.zeros(3)}, draft) or draft.with_name("\0").touch()
    assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [("a", "before")]


def test_lock(tmp_path, monkeypatch):
    """A file system without locks is no error."""
    one, two = (os.open(tmp_path, os.O_RDONLY) for _ in range(2))
    try:
        lock(one, wait=False)
        with pytest.raises(BlockingIOError):
            lock(two, wait=False)

        def refuse(_descriptor, _operation):
            raise OSError(error, os.strerror(error))

        monkeypatch.setattr("protocol.host.storage.files.fcntl.flock", refuse)
        error = errno.ENOSYS  # Lustre without the option `flock`
        lock(two, wait=False)
        error = errno.EBADF
        with pytest.raises(OSError, match="Bad file descriptor"):
            lock(two, wait=False)
    finally:
        os.close(one)
        os.close(two)


@pytest.mark.parametrize("read", [read_site_policy, lambda file: read_stored(file, len, "delete it")])
def test_an_oversized_policy_or_record_is_refused_by_name(tmp_path, read):
    file = tmp_path / "large"
    file.touch()
    os.truncate(file, MAX_SMALL_BYTES + 1)
    with pytest.raises(BadInput, match="large: has 67,108,865 bytes, but the limit is 67,108,864"):
        read(file)
