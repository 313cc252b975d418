"""Keeps the record of one run up to date with its folder, in steps that take a given time at most."""
# See docs/decisions/results.md#the-server-of-the-dashboard

from collections.abc import Generator
from contextlib import suppress
from itertools import count
from pathlib import Path
from time import monotonic

from pydantic import ValidationError

from coordinator.results.folder.run_folder import SUMMARY
from coordinator.results.log.events import Started, parse_event
from coordinator.results.log.parts import EVENTS
from coordinator.results.log.tail import LogTail, Rewritten
from hearsay.dashboard.positions import Positions, read_tracks
from hearsay.dashboard.run_files import (
    Status,
    as_text,
    changed_ns,
    check_inside,
    read_experiment,
    read_status,
)
from hearsay.dashboard.run_record import RunRecord
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.origins import StoredOrigin, read_origins
from protocol.host.storage.run_files import EXPERIMENT, SAMPLE
from protocol.stored.reading import stored_events

RETRY_WALL_S = 2.0
"""Pause before a run that could not be read is tried again."""
MAX_LAG_BYTES = 2**23
"""Unread bytes of a log from which the page says that it is still reading."""

VERSIONS = count(1)


class Follower:
    """The run in a folder, as far as it has been read; root: the folder that no reading leaves."""

    def __init__(self, folder: Path, root: Path) -> None:
        self.folder = folder
        self._root = root
        self.experiment: Experiment | None = None
        self.origins: dict[str, StoredOrigin] = {}
        self.record: RunRecord | None = None
        """None before the run's start."""
        self.status: Status = "starting"
        self.reading: float | None = None
        """Share of the log that has been read; None at its end, or a moment behind a run that goes on."""
        self.fault = ""
        """Why the run cannot be read, or some lines of its log."""
        self.version = next(VERSIONS)
        """Changes whenever anything that the page shows may have."""
        self._tail: LogTail | None = None
        self._lines: Generator[bytes | None] | None = None
        self._num_lines = 0
        self._retry_s = 0.0
        self._files: tuple[int, ...] = ()
        """When experiment, summary and sample were changed."""

    @property
    def is_readable(self) -> bool:
        """Whether the files of the run could be read at the last step."""
        return self._lines is not None

    @property
    def headline(self) -> object:
        """Changes with each round and incident of a run that goes on, and with anything in other runs."""
        record = self.record
        if record is None or self.status != "running" or self.reading is not None:
            return self.version
        return record.rounds, record.incidents[-1] if record.incidents else None, self.fault

    def advance(self, wall_s: float) -> bool:
        """Read on for about so long; return whether there is more to read at once."""
        if monotonic() < self._retry_s:
            return False
        before = self._stamp()
        try:
            has_more = self._read(monotonic() + wall_s)
        except Rewritten:
            self.close()
            has_more = True
        except (BadInput, OSError) as error:
            self.close()
            self.fault = as_text(error).replace(f"{as_text(self.folder)}/", "")
            self._retry_s, has_more = monotonic() + RETRY_WALL_S, False
        if self._stamp() != before:
            self.version = next(VERSIONS)
        return has_more

    def close(self) -> None:
        """Close the log; the next step reads it from its start."""
        if self._lines is not None:
            self._lines.close()
        self._tail = self._lines = self.reading = None

    def _stamp(self) -> object:
        return self._tail, self._num_lines, self.reading, self.status, self.fault, self._files

    def _read(self, deadline_s: float) -> bool:
        check_inside(self.folder, self._root)
        files = changed_ns(self.folder, EXPERIMENT, SUMMARY, SAMPLE)
        if self._lines is None or files[0] != self._files[0]:  # as when a run gets more rounds
            self._begin()
        assert self._lines is not None
        assert self._tail is not None
        self._files, self.status = files, read_status(self.folder)
        for line in self._lines:
            if line is None:
                self.reading = None
                return False
            self._apply(line)
            if monotonic() > deadline_s:
                break
        read_bytes, all_bytes = self._tail.progress_bytes()
        if self.reading is not None or all_bytes - read_bytes > MAX_LAG_BYTES:
            self.reading = read_bytes / all_bytes
        return True

    def _begin(self) -> None:
        self.close()
        self.experiment = read_experiment(self.folder)
        with suppress(BadInput):  # the page can do without them
            self.origins = read_origins(self.folder)
        self.record, self.fault, self._num_lines, self.reading = None, "", 0, 0.0
        self._tail = LogTail(self.folder, self.experiment.log.roll_bytes)
        self._lines = stored_events(self.folder, self._tail.lines())

    def _start(self, started: Started) -> None:
        assert self.experiment is not None
        tracks = read_tracks(self.experiment, self.folder, self._root)
        self.record = RunRecord(started, Positions(self.experiment, started, tracks), self.experiment.fault)

    def _apply(self, line: bytes) -> None:
        assert self._tail is not None
        self._num_lines += 1
        try:
            event = parse_event(line)
            if self.record is None:
                if isinstance(event, Started) and event.pids:
                    self._start(event)
            elif event.kind in ("started", "resumed") and self._tail.is_newer_than_parts:
                raise Rewritten  # the resume may have changed parts that were read before it
            elif event.kind != "started":
                self.record.apply(event)
        except ValidationError, IndexError:
            self.fault = self.fault or f"{EVENTS}:{self._num_lines}: not an event; such lines are skipped"
