"""Buffers in a folder, as containers share them: read in place, and removed however their sender ends."""

import errno
import gc
import os
from contextlib import ExitStack, contextmanager

import numpy as np
import pytest
import zmq

from node.transport.shared_folder import VARIABLE, BufferFolder
from node.transport.shared_memory import MIN_BYTES, TABLE_BYTES, OpenedBuffers, SharedBuffer
from node.transport.zmq import ZmqTransport
from protocol.errors import BadInput
from protocol.wire.messages.from_coordinator import Neighbour

pytestmark = pytest.mark.optional
PATIENCE_S = 30.0
EMPTY = np.empty(0, dtype=np.uint8)


@pytest.fixture
def folder(tmp_path):
    """Return an empty folder; skip if its file system cannot have buffers."""
    try:
        os.close(os.open(tmp_path, os.O_TMPFILE | os.O_RDWR))
    except AttributeError, OSError:
        pytest.skip("no files without a name")
    return tmp_path


@contextmanager
def device(name, folder):
    options = {"frame_bytes": MIN_BYTES, "queue_bytes": 2**22, "shares_memory": True}
    with (
        zmq.Context() as context,
        ZmqTransport.open(
            context, "tcp://127.0.0.1:*", name=name, folder=BufferFolder(folder), **options
        ) as transport,
    ):
        yield transport


@pytest.fixture
def two(folder):
    """Yield the transports of devices 0 and 1; the first is connected to the second."""
    with device("0", folder) as zero, device("1", folder) as one:
        zero.connect(1, one.address)
        yield zero, one


def deliver_twice(sender, receiver):
    """Send a new buffer twice, and return it."""
    outgoing = sender.allocate(MIN_BYTES)
    for value in (1, 2):
        outgoing.payload[:] = value
        assert sender.send(1, b"h", outgoing)
        assert np.array_equal(receiver.receive(PATIENCE_S).payload, outgoing.payload)
    return outgoing


def abandoned(folder):
    """Return the file of a killed device: the system has closed its descriptor, and no more."""
    before = set(folder.iterdir())
    os.close(BufferFolder(folder).create(os.urandom(16), 100))
    [file] = set(folder.iterdir()) - before
    return file


def test_payload_is_read_in_place(two, folder):
    outgoing = deliver_twice(*two)
    assert two[0].large_payload_bytes == {"tcp_clear": MIN_BYTES, "shared_memory": MIN_BYTES}
    [file] = folder.iterdir()
    assert file.read_bytes()[TABLE_BYTES:] == outgoing.payload.tobytes()
    assert file.stat().st_mode & 0o777 == 0o600


def test_file_is_allocated_and_goes_with_its_buffer(two, folder):
    outgoing = two[0].allocate(MIN_BYTES)
    [file] = folder.iterdir()
    assert 512 * file.stat().st_blocks >= TABLE_BYTES + MIN_BYTES
    del outgoing
    gc.collect()
    assert not file.exists()


def test_nothing_is_left_at_the_end(folder):
    with device("0", folder) as transport:
        outgoing = transport.allocate(MIN_BYTES)
        abandoned(folder)
    assert outgoing.shared is not None
    assert not list(folder.iterdir())


@pytest.mark.parametrize("when", ["start", "death"])
def test_only_files_of_killed_devices_are_removed(two, folder, when):
    outgoing = two[0].allocate(MIN_BYTES)
    (folder / "hearsay-notes").touch()
    kept = set(folder.iterdir())
    abandoned(folder)
    with ExitStack() as stack:
        if when == "start":
            stack.enter_context(device("2", folder))
        else:
            two[1].forget(2)
        assert set(folder.iterdir()) == kept
    assert outgoing.shared is not None


def test_buffers_of_a_dead_neighbour_are_closed_when_it_returns(two):
    """A removed file keeps its memory while a process has it open."""
    outgoing = deliver_twice(*two)
    two[1].forget(0)
    assert two[0].send(1, b"h", outgoing)
    assert len(two[1].receive(PATIENCE_S).payload) == MIN_BYTES
    fields = dict.fromkeys(("weight", "mean_snr_db", "mean_snr_there_db", "slot", "turn"), 0)
    two[1].readmit(Neighbour(device=0, incarnation=1, address=two[0].address, position_m=(0, 0), **fields))
    assert not two[1]._ways.opened.shares_with("0")


def test_full_folder(two, folder, monkeypatch, capsys):
    def refuse(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "posix_fallocate", refuse)
    deliver_twice(*two)
    assert two[0].large_payload_bytes == {"tcp_clear": 2 * MIN_BYTES}
    assert "no shared memory (No space left on device)" in capsys.readouterr().err
    assert not list(folder.iterdir())


@pytest.mark.parametrize("fault", ["link", "other user", "other folder", "other sender", ""])
def test_which_files_are_read(folder, monkeypatch, fault):
    """The last case has no fault."""
    sent = SharedBuffer(MIN_BYTES, (), BufferFolder(folder))
    [file] = folder.iterdir()
    if fault == "link":
        file.symlink_to(file.rename(folder / "elsewhere"))
    if fault == "other user":
        monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    opened = OpenedBuffers(BufferFolder(folder / "other" if fault == "other folder" else folder))
    opened.open("0", sent.reference(1))
    payload = opened.resolve("2" if fault == "other sender" else "0", sent.reference(1), EMPTY)
    assert len(payload) == (0 if fault else MIN_BYTES)


def test_variable(tmp_path):
    assert BufferFolder.named_in({}) is BufferFolder.named_in({VARIABLE: ""}) is None
    assert BufferFolder.named_in({VARIABLE: str(tmp_path)}) is not None
    (tmp_path / "file").touch(0o700)
    for name in ("nowhere", "file"):
        with pytest.raises(BadInput, match=f"^{VARIABLE} = .*{name}: is not a folder"):
            BufferFolder.named_in({VARIABLE: str(tmp_path / name)})
