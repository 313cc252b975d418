"""Keeps the record of one run up to date with its folder, in steps that take a given time at most."""

from collections.abc import Generator
from itertools import count, tee
from pathlib import Path
from time import monotonic

from pydantic import ValidationError

from coordinator.page.log_tail import LogTail, Rewritten
from coordinator.page.run_files import SILENT_WALL_S, Status, as_text, changed_ns, check_inside, read_status
from coordinator.page.run_record import RunRecord
from coordinator.results.log.event_log import EVENTS
from coordinator.results.log.events import Started
from coordinator.results.log.former_events import parse_event
from coordinator.results.run_folder import SUMMARY
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.run_files import EXPERIMENT, SAMPLE
from protocol.stored import format1
from protocol.stored.reading import run_format, stored_experiment

RETRY_WALL_S = 2.0
"""Pause before a run that could not be read is tried again."""
SILENT_ROUNDS = 5
"""Mean rounds that a log must not have grown for, too, before its run counts as silent."""

_VERSIONS = count(1)


class Follower:
    """The run in a folder, as far as it has been read; root: the folder that no reading leaves."""

    def __init__(self, folder: Path, root: Path) -> None:
        self.folder = folder
        self._root = root
        self.experiment: Experiment | None = None
        self.record: RunRecord | None = None
        """None before the run's start."""
        self.status: Status = "starting"
        self.fault = ""
        """Why the run cannot be read, or some lines of its log."""
        self.version = next(_VERSIONS)
        """Changes whenever anything that the page shows may have."""
        self._tail: LogTail | None = None
        self._lines: Generator[bytes | None] | None = None
        self._num_lines = 0
        self._has_caught_up = False
        self._retry_s = 0.0
        self._files: tuple[int, ...] = ()
        """When experiment, summary and sample were changed."""

    @property
    def reading(self) -> float | None:
        """Share of the log that has been read; None once its end has been reached."""
        return None if self._has_caught_up or self._tail is None else self._tail.share

    @property
    def is_readable(self) -> bool:
        """Whether the files of the run could be read at the last step."""
        return self._lines is not None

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
            self.version = next(_VERSIONS)
        return has_more

    def close(self) -> None:
        """Close the log; the next step reads it from its start."""
        if self._lines is not None:
            self._lines.close()
        self._tail = self._lines = None

    def _stamp(self) -> object:
        return self._tail, self._num_lines, self._has_caught_up, self.status, self.fault, self._files

    def _read(self, deadline_s: float) -> bool:
        check_inside(self.folder, self._root)
        files = changed_ns(self.folder, EXPERIMENT, SUMMARY, SAMPLE)
        if self._lines is None or files[0] != self._files[0]:  # as when a run gets more rounds
            self._begin()
        assert self._lines is not None
        self._files, self.status = files, read_status(self.folder, self._silent_wall_s())
        for line in self._lines:
            if line is None:
                self._has_caught_up = True
                return False
            self._apply(line)
            if monotonic() > deadline_s:
                break
        return True

    def _begin(self) -> None:
        self.close()
        self.experiment = stored_experiment(self.folder)
        self.record, self.fault, self._num_lines, self._has_caught_up = None, "", 0, False
        self._tail = LogTail(self.folder, self.experiment.log.roll_bytes)
        lines = self._tail.lines()
        self._lines = _converted(lines, self.experiment) if run_format(self.folder) == 1 else lines

    def _apply(self, line: bytes) -> None:
        assert self._tail is not None
        self._num_lines += 1
        try:
            event = parse_event(line)
            if self.record is None:
                self.record = RunRecord(event) if isinstance(event, Started) and event.pids else None
            elif self._tail.has_rolled and event.kind in ("started", "resumed"):
                raise Rewritten  # the resume may have changed parts that were read before it
            elif event.kind != "started":
                self.record.apply(event)
        except (ValidationError, IndexError):
            self.fault = self.fault or f"{EVENTS}:{self._num_lines}: not an event; such lines are left out"

    def _silent_wall_s(self) -> float:
        devices = self.record.history.devices if self.record else ()
        round_wall_s = max((one.wall_s / one.num_rounds for one in devices if one.num_rounds), default=0.0)
        return max(SILENT_WALL_S, SILENT_ROUNDS * round_wall_s)


def _converted(lines: Generator[bytes | None], experiment: Experiment) -> Generator[bytes | None]:
    """Yield the lines of a log of format 1 in today's format."""
    given, passed = tee(lines)
    converted = format1.events((line for line in passed if line is not None), experiment)
    try:
        for line in given:
            yield None if line is None else next(converted)
    finally:
        lines.close()
