"""Reads the log of an interrupted run once, for everything that a resume needs from it."""

from collections.abc import Iterator
from copy import deepcopy
from itertools import chain, islice
from pathlib import Path

from coordinator.results.folder.resume_point import ResumePoint, find_resume_point
from coordinator.results.history.history import History
from coordinator.results.log.event_log import read_events, read_lines
from coordinator.results.log.events import Event, parse_event
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import find_checkpoints


class Past:
    """The history of an interrupted run, and the point at which it continues.

    `settled` is the history of the first events, which the resume keeps. Only later ones are read again.
    """

    def __init__(self, path: Path, experiment: Experiment) -> None:
        self._path, self._num_settled = path, 0
        self._oldest = ResumePoint(min(chain(*find_checkpoints(path).values()), default=0))
        self.history = self.settled = History(())
        self.point = find_resume_point(path, read_events(path), experiment, self._add)
        if not self.point.rounds:
            self.settled, self._num_settled = History(()), 0
        elif self.settled is self.history:
            self.history = deepcopy(self.settled)

    def _add(self, event: Event) -> None:
        if self.settled is self.history:
            if self._oldest.includes(event):
                self._num_settled += 1
            else:
                self.history = deepcopy(self.settled)
        self.history.add(event)

    def later_events(self) -> Iterator[Event]:
        """Yield the events after those of `settled`, as the log has them now."""
        return map(parse_event, islice(read_lines(self._path), self._num_settled, None))
