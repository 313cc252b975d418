"""How a device writes and reads files in the folder of its run.

A device on another host may not see that folder. It then exchanges the files with the coordinator;
site_files.py has the folder that it keeps itself.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from time import monotonic
from typing import BinaryIO, Protocol, TypeAlias

import zmq

from node.control.control import SLICE_WALL_S, Control
from node.host.turns import has_ended
from node.transport.zmq import Socket
from protocol.data.stored import StoredData
from protocol.errors import RunError
from protocol.host.notes import warn
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import CHECKPOINTS, PRIVACY, SAMPLE
from protocol.stored.site_models import Finished
from protocol.wire.file_transfer import PIECE_BYTES, ListedCheckpoints, PieceDone, ReadPiece, WritePiece
from protocol.wire.messages.base import pack

Ask: TypeAlias = Callable[[ReadPiece | WritePiece, bytes], tuple[int, bytes]]
"""Sends a request with a piece; returns the size of the file and the piece of it that is the answer."""
ANSWER_WALL_S = 5.0
"""A coordinator that has not answered for so long may be stopped."""
MAX_UNKNOWN = 20
"""Attempts to exchange a file with a new coordinator until this device has rejoined."""


class UnknownDevice(ConnectionResetError):
    """The coordinator does not know this device, which has to rejoin."""


class RunFiles(Protocol):
    """Files in the folder of a run, named relative to it."""

    own_folder: Path | None = None
    """A folder on the device's host for files that must not leave it."""
    lacks_model: bool = False
    """Whether the device has a site folder, and this process has not written its final parameters to it."""
    lacks_final_rounds: bool = False
    """Whether the file of the final parameters must say that they lack some of their final rounds."""
    finished: Finished | None = None
    """Once it is set, a site folder puts the final parameters into use when they are written."""
    why_held: str = ""
    """If it is set, they wait for approval instead."""
    keeps_personalised: bool = False
    """Whether the model has personalised tensors that, like their optimiser's state, only the site has."""
    mirror: "RunFiles | None" = None
    """Gets a copy of checkpoints and parameters, so it can take those for which this disk has no room."""

    @property
    def takes_checkpoints(self) -> bool:
        """Whether a checkpoint that is written now would soon be in the run folder."""
        return True

    def begin(self, data: StoredData | None) -> None:
        """Store experiment and schema, unless only the coordinator does; raises RunError."""
        return

    def finish(self) -> None:
        """Complete the exchange of files, after the last one is written."""
        return

    def writing_to_mirror(self, name: str) -> AbstractContextManager[Path]:
        """Yield a temporary file for a model that this disk has no room for; raises OSError."""
        assert self.mirror is not None
        return self.mirror.writing(name)

    def withdraw_checkpoint(self, name: str) -> bool:
        """Keep resumes from choosing a damaged checkpoint that only this site has; True if that worked."""
        return False

    def writing(self, name: str, *, is_checkpoint: bool = False) -> AbstractContextManager[Path]:
        """Yield a temporary file that is in the run folder afterwards, complete; raises OSError.

        A checkpoint survives a power failure, but may arrive later.
        """

    def reading(self, name: str) -> AbstractContextManager[Path]:
        """Yield the path of a file, or of its copy; raises RunError."""

    def remove(self, name: str) -> None:
        """Remove a checkpoint that neither a coordinator nor a later checkpoint removes."""
        return


class SharedRunFolder(RunFiles):
    """The run folder, which this device sees."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.own_folder = folder

    @contextmanager
    def writing(self, name: str, *, is_checkpoint: bool = False) -> Iterator[Path]:
        """Yield a temporary file in the same folder."""
        file = self._folder / name
        if is_checkpoint:
            file.parent.mkdir(exist_ok=True)
        with atomic_file(file, flushed=is_checkpoint or name.endswith(PRIVACY)) as draft:
            yield draft

    @contextmanager
    def reading(self, name: str) -> Iterator[Path]:
        """Yield the path of the file itself."""
        yield self._folder / name

    def remove(self, name: str) -> None:
        """Remove the file, if it is there."""
        (self._folder / name).unlink(missing_ok=True)


class RemoteFolder(RunFiles):
    """The run folder on the coordinator's host; a thread exchanges its files, so that rounds go on."""

    def __init__(self, control: Control, thread: ThreadPoolExecutor) -> None:
        self._control = control
        self._thread, self._has_thread = thread, True
        self._under_way: Future[str | None] | None = None
        """The newest file, which may have arrived."""
        self._answered_s = monotonic()
        self._is_closed = Event()

    @classmethod
    @contextmanager
    def open(cls, control: Control) -> "Iterator[RemoteFolder]":
        """Prepare the exchange; unfinished files are given up at the end."""
        with ThreadPoolExecutor(1, "files") as thread:
            folder = cls(control, thread)
            try:
                yield folder
            finally:
                folder._is_closed.set()

    @property
    def takes_checkpoints(self) -> bool:
        """Whether the coordinator is there and answers."""
        is_idle = self._under_way is None or self._under_way.done()
        return not self._control.absent and (is_idle or not self._is_silent)

    @property
    def _is_silent(self) -> bool:
        return monotonic() - self._answered_s > ANSWER_WALL_S

    @contextmanager
    def writing(self, name: str, *, is_checkpoint: bool = False) -> Iterator[Path]:
        """Yield a temporary file, and send it."""
        with TemporaryDirectory(prefix="hearsay-") as folder:
            draft = Path(folder) / "draft"
            yield draft
            content = draft.open("rb")
        self.send(name, content, waits=not is_checkpoint)

    def send(
        self,
        name: str,
        content: BinaryIO,
        *,
        waits: bool,
        on_listed: Callable[[set[int]], None] | None = None,
        attend: Callable[[], None] = lambda: None,
    ) -> None:
        """Send an open file, and close it; raises OSError.

        waits: whether it must have arrived on return. on_listed: called afterwards, by the thread, with the
        rounds of this device's checkpoints in the run folder. attend: called now and then during any wait.
        """
        gate = self._control.gate
        if name == SAMPLE and gate.terms.keeps_samples:
            content.close()
            return

        def exchange(ask: Ask) -> None:
            _send(name, content, ask)
            if on_listed:
                _, listed = ask(ReadPiece(file=CHECKPOINTS, offset=0), b"")
                on_listed(set(ListedCheckpoints.model_validate_json(listed).rounds))

        try:
            self._finish(is_patient=waits, attend=attend)  # one at a time, or they would pile up
        except OSError:
            content.close()
            raise
        gate.record_upload(name, content.seek(0, os.SEEK_END))
        self._begin(exchange, optional="" if waits else name).add_done_callback(lambda _: content.close())
        if waits:
            self._finish(is_patient=True, attend=attend)

    def wait(self) -> None:
        """Wait until the last file has arrived; raises OSError if the coordinator is silent."""
        self._finish(is_patient=False)

    @contextmanager
    def reading(self, name: str, attend: Callable[[], None] = lambda: None) -> Iterator[Path]:
        """Yield a copy of the file; attend: called now and then until it has arrived."""
        with TemporaryDirectory(prefix="hearsay-") as folder:
            copy = Path(folder) / "copy"
            try:
                self._begin(partial(_fetch, name, copy))
                self._finish(is_patient=True, attend=attend)
            except OSError as error:
                raise RunError(f"{name}: cannot be read from the coordinator ({error})") from error
            yield copy

    def _begin(self, exchange: Callable[[Ask], None], *, optional: str = "") -> Future[str | None]:
        """Exchange a file in the thread; optional: its name, if the run continues without it."""
        self._answered_s = monotonic()
        run = partial(self._try_to, optional) if optional else self._connect_and
        try:
            self._under_way = self._thread.submit(run, exchange)
        except RuntimeError:  # a script that never closes its peer leaves when Python has ended its threads
            self._has_thread, self._under_way = False, Future()
            try:
                self._under_way.set_result(run(exchange))
            except OSError as error:
                self._under_way.set_exception(error)
        return self._under_way

    def _try_to(self, name: str, exchange: Callable[[Ask], None]) -> str | None:
        """Return a warning on failure, since only the device's own thread can report one."""
        try:
            self._connect_and(exchange)
        except OSError as error:
            return f"{name}: did not reach the coordinator ({error})"
        return None

    def _finish(self, *, is_patient: bool, attend: Callable[[], None] = lambda: None) -> None:
        """Wait until the file that is under way has arrived; raises OSError if the coordinator is silent.

        is_patient: whether to wait for a coordinator that is stopped or dead, for as long as it may return.
        """
        if self._under_way is None:
            return
        while not has_ended(self._under_way, SLICE_WALL_S):
            attend()
            waits = self._control.keeps_waiting() and is_patient
            if not waits and self._is_silent:
                raise OSError("the coordinator does not respond")
        under_way, self._under_way = self._under_way, None
        if warning := under_way.result():
            warn(warning)

    def _connect_and(self, exchange: Callable[[Ask], None]) -> None:
        """Exchange a file; if the connection is lost, or the coordinator is a new one, begin anew."""
        num_unknown = 0
        while num_unknown < MAX_UNKNOWN and not self._control.has_bye:
            with self._control.connect_again() as (dealer, lost):
                try:
                    exchange(partial(self._ask, dealer, lost))
                    return
                except UnknownDevice:
                    num_unknown += 1
                    self._is_closed.wait(SLICE_WALL_S)
                except ConnectionResetError:
                    pass
        raise OSError("the coordinator does not know this device")

    def _ask(
        self, dealer: Socket, lost: Socket, request: ReadPiece | WritePiece, piece: bytes
    ) -> tuple[int, bytes]:
        """Send a request; return the size of the file and the piece of it that is the answer."""
        with suppress(zmq.Again):  # ZeroMQ has given up the connection, as `lost` shows
            dealer.send_multipart([pack(request), piece], zmq.NOBLOCK)
        while not dealer.poll(round(1000 * SLICE_WALL_S)):
            if self._is_closed.is_set() or (not self._has_thread and self._is_silent):
                raise OSError("the coordinator does not respond")
            if lost.poll(0):
                raise ConnectionResetError
        answer, content = dealer.recv_multipart()
        done = PieceDone.model_validate_json(answer)
        if not done.is_known:
            raise UnknownDevice
        self._answered_s = monotonic()
        if done.error:
            raise OSError(done.error)
        return done.size, content


def _send(name: str, content: BinaryIO, ask: Ask) -> None:
    size = content.seek(0, os.SEEK_END)
    content.seek(0)
    for offset in range(0, size, PIECE_BYTES):
        ask(WritePiece(file=name, offset=offset, size=size), content.read(PIECE_BYTES))


def _fetch(name: str, copy: Path, ask: Ask) -> None:
    with copy.open("wb") as output:
        size = 1
        while output.tell() < size:
            size, piece = ask(ReadPiece(file=name, offset=output.tell()), b"")
            output.write(piece)
