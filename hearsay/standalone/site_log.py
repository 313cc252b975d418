"""The log of a device without a coordinator; `hearsay report` merges the logs of all sites into one run."""

import os
from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from time import monotonic

from pydantic import ValidationError

from coordinator.network.network import Network
from coordinator.results.folder.run_folder import store_experiment
from coordinator.results.folder.start_event import start_event
from coordinator.results.folder.trace_record import keep_trace_record
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.log.event_log import WAITING_BYTES
from coordinator.results.log.events import Scheduled
from coordinator.results.sites.log_format import (
    PROCESS_FILES,
    SETUP,
    Header,
    Trimmed,
    has_sample,
    process_file,
)
from coordinator.results.sites.reader import Entry
from node.host.site_folder import SiteFolder
from node.site.gate import without_groups
from protocol.errors import RunError
from protocol.host.notes import warn
from protocol.host.storage.files import atomic_file, flush
from protocol.stored.site import SITE_LOG
from protocol.wire.messages.base import Message, pack
from protocol.wire.messages.from_coordinator import (
    DeviceDied,
    DeviceReturned,
    ResetCorrections,
    Start,
    Welcome,
)
from protocol.wire.messages.from_device import Done, Failed, Ready, Report, Routes, Scored

_LOGGED = (Report, Scored, Scheduled, Routes, DeviceDied, ResetCorrections, Done, Failed)
"""Messages that are stored as they are, since they contain neither keys nor relay tickets."""


class SiteLog:
    """The log of one process of a device: `add` its Ready, call `start`, then `add` all further messages.

    A message is in the file once `add` returns, so it survives SIGKILL. A process that ends before `start`
    leaves the folder as it was.
    """

    def __init__(self, folder: SiteFolder, welcome: Welcome, *, is_site: bool = False) -> None:
        self._folder, self._welcome = folder, welcome
        self._is_site = is_site
        self._ready: Ready | None = None
        self._descriptor: int | None = None
        self._waiting = bytearray()
        self._room_bytes = 0
        """What may be written before the size of the log is checked again."""
        self._warnings: set[str] = set()
        self._began_s = monotonic()

    @classmethod
    @contextmanager
    def open(cls, folder: Path | None, welcome: Welcome, *, is_site: bool = False) -> Iterator["SiteLog"]:
        """Open the log in a device's site folder (None: the default one); raises BadInput.

        is_site: whether the device has an invitation, and is not a rank of torchrun.
        """
        log = cls(SiteFolder.create(welcome, folder), welcome, is_site=is_site)
        try:
            yield log
        finally:
            if log._descriptor is not None:
                with suppress(OSError):
                    log._write()
                    os.fsync(log._descriptor)
                os.close(log._descriptor)

    @property
    def folder(self) -> Path:
        """The site folder."""
        return self._folder.path

    def start(self, start: Start, network: Network, warnings: Iterable[str] = ()) -> None:
        """Create the file of this process; raises RunError if the folder cannot be written.

        The planned network is stored, so that merging runs no custom component, and needs no missing site.
        """
        welcome, ready = self._welcome, self._ready
        assert ready is not None, "add the device's Ready first"
        experiment, device = welcome.experiment, welcome.device
        started = start_event(
            experiment,
            network,
            {device: ready},
            {device: os.getpid()},
            run_id=welcome.run_id,
            correction_step=start.correction_step,
            startup_wall_s=monotonic() - self._began_s,
            at_sites=self._is_site,
        )
        lines = dict.fromkeys((*ready.warnings, *network.warnings(experiment), *warnings))
        header = Header(
            device=device,
            incarnation=welcome.incarnation,
            schema_hash=ready.schema_hash,
            fingerprint=ready.fingerprint,
            num_test=ready.num_test,
            repeats_epoch=start.handover is not None and start.handover.epoch is not None,
            started=started.model_copy(
                update={"warnings": tuple(lines), "flops_per_sample": start.flops_per_sample}
            ),
        )
        place = self.folder / SITE_LOG
        try:
            self._folder.claim()
            (place / SETUP).mkdir(parents=True, exist_ok=True)
            store_experiment(place / SETUP, experiment, welcome.run_id)
            keep_trace_record(place / SETUP, network.measured)
            self._descriptor = _create_next(place)
            self._waiting += header.model_dump_json().encode() + b"\n"
            self._write()
            flush(place)
        except OSError as error:
            raise RunError(f"{place}: cannot be written ({error})") from error
        self._began_s = monotonic()

    def add(self, message: Message, sample: bytes = b"") -> None:
        """Log a message of the device, news, or a `Scheduled` event; sample: that of a report.

        Other messages, such as heartbeats, are ignored. While the disk is full, lines wait in memory.
        """
        if isinstance(message, Ready):
            self._ready = message
        if self._descriptor is None:
            return
        if isinstance(message, Scored) and self._is_site:  # others may get the log
            message = without_groups(message)
        if isinstance(message, _LOGGED):
            packed = pack(message)
        elif isinstance(message, DeviceReturned):
            packed = message.model_dump_json(
                include={"kind": True, "neighbour": {"device", "incarnation"}}
            ).encode()
        else:
            return
        is_sampled = sample and isinstance(message, Report) and has_sample(message.round)
        rest = b',"sample":"%b"' % b64encode(sample) if is_sampled else b""
        if isinstance(message, Done) and message.was_stopped:
            rest = b',"stopped":true'
        if len(self._waiting) < WAITING_BYTES or not isinstance(message, Report) or message.warnings:
            self._waiting += b'{"wall_s":%.6f,"message":%b%b}\n' % (monotonic() - self._began_s, packed, rest)
        else:
            self._warn("too much waits for disk space; the log has gaps")
        try:
            self._write()
        except OSError as error:
            self._warn(f"{error.strerror}; the log waits in memory until there is space")
        self._room_bytes -= len(packed) + len(rest)
        if self._room_bytes < 0 and (max_bytes := self._welcome.experiment.log.max_site_bytes):
            try:
                self._trim(max_bytes // 8)
            except OSError as error:
                self._warn(f"cannot be trimmed to log.max_site_bytes ({error.strerror})")

    def _trim(self, step_bytes: int) -> None:
        """Trim a log of more than two steps to one; with the copy, it takes at most four. Raises OSError."""
        assert self._descriptor is not None
        self._room_bytes, place = step_bytes, self.folder / SITE_LOG
        for draft in place.glob(f".{PROCESS_FILES}.*"):
            draft.unlink()
        files = sorted(place.glob(PROCESS_FILES), key=lambda file: (len(file.name), file.name))
        excess_bytes = sum(file.stat().st_size for file in files) - step_bytes
        if excess_bytes <= step_bytes:
            return
        try:
            for file in files:
                if excess_bytes > 0:
                    excess_bytes -= trim(file, excess_bytes)
        finally:  # the file of this process may have been replaced
            replaced, self._descriptor = self._descriptor, os.open(files[-1], os.O_WRONLY | os.O_APPEND)
            os.close(replaced)

    def _warn(self, line: str) -> None:
        if line not in self._warnings:
            self._warnings.add(line)
            warn(f"{self.folder / SITE_LOG}: {line}")

    def _write(self) -> None:
        """Append the waiting lines; raises OSError. Readers skip a last line that is still incomplete."""
        assert self._descriptor is not None
        while self._waiting:
            del self._waiting[: os.write(self._descriptor, self._waiting)]


def _create_next(place: Path) -> int:
    """Create the file with the next number, and return its descriptor; raises OSError."""
    numbers = (file.stem.rpartition("-")[2] for file in place.glob(PROCESS_FILES))
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC
    for number in count(1 + max(map(int, filter(str.isdecimal, numbers)), default=0)):
        with suppress(FileExistsError):  # another process of this device was faster
            return os.open(place / process_file(number), flags, 0o666)
    raise AssertionError


def trim(file: Path, excess_bytes: int) -> int:
    """Replace up to so many bytes of reports by their energy; return the bytes freed. Raises OSError.

    The first and the last report stay, since they show which rounds the process took part in.
    """
    size_bytes, num_reports, joules = file.stat().st_size, 0, list[float]()
    pending, pending_j = b"", 0.0
    with atomic_file(file, flushed=True) as draft, file.open("rb") as lines, draft.open("wb") as kept:
        rest = b""
        for line in lines:
            if not line.endswith(b"\n") or excess_bytes <= 0:
                rest = line
                break
            try:
                message = Entry.model_validate_json(line).message
            except ValidationError:  # the header, or a message that is not merged
                message = None
            num_reports += isinstance(message, Report)
            if isinstance(message, Trimmed):
                joules.append(message.joules)
            elif isinstance(message, Report) and num_reports > 1:
                if pending:
                    joules.append(pending_j)
                    excess_bytes -= len(pending)
                pending, pending_j = line, joules_of(message)
            else:
                kept.write(line)
        if joules:
            kept.write(
                Entry(wall_s=0, message=Trimmed(joules=sum(joules))).model_dump_json().encode() + b"\n"
            )
        kept.writelines((pending, rest))
        kept.writelines(lines)
    return size_bytes - file.stat().st_size
