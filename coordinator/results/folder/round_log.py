"""Adds the reports of devices to a run, with the consensus distance after each round."""

from collections.abc import Callable

import numpy as np

from coordinator.results.history.consensus import ConsensusMeter
from coordinator.results.history.history import History
from coordinator.results.log.events import Consensus, Event
from protocol.wire.messages.from_device import Report


class RoundLog:
    """Reports that a new coordinator gets again count once.

    note: adds an event to the run, for a report with the JSON that the device sent.
    """

    def __init__(self, run: History, note: Callable[[Event, bytes | None], None]) -> None:
        self._run = run
        self._note = note
        unscored = {*run.started.attackers, *range(run.started.num_relays)}
        self._meter = ConsensusMeter(run.num_devices, run.started.num_parameters, unscored)
        for device in run.gone | run.finished.keys():
            self._meter.lose(device)

    def add(self, report: Report, line: bytes, sample: bytes) -> bool:
        """Add a report; return whether it is new."""
        is_new = report.round > self._run.devices[report.device].last_round
        if is_new:
            self._note(report, line)
        if report.round >= self._run.num_measured:
            coordinates = np.frombuffer(sample, dtype="<f4")
            self._note_distances(self._meter.add(report.round, report.device, coordinates))
        return is_new

    def lose(self, device: int) -> None:
        """Wait no more for the reports of a device."""
        self._note_distances(self._meter.lose(device))

    def _note_distances(self, rounds: list[tuple[int, float | None, int]]) -> None:
        for round_, distance, devices in rounds:
            is_last_script = devices == 1 and bool(self._run.finished)  # it has no distance to others
            self._note(
                Consensus(round=round_, distance=None if is_last_script else distance, devices=devices), None
            )
