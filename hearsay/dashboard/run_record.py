"""The state of a run together with its past, which the page shows and the terminal does not."""

from collections import deque
from collections.abc import Sequence

from coordinator.results.history.history import History
from coordinator.results.history.run_state import Incident, RunState
from coordinator.results.log.events import Event, Started
from hearsay.dashboard.positions import Positions
from hearsay.dashboard.timeline import Timeline
from protocol.experiment.sections.faults import Fault
from protocol.wire.messages.from_device import Report
from protocol.wording import name_devices

MAX_INCIDENTS = 200


class RunRecord(RunState):
    """A run since its start, in memory that does not grow with its rounds."""

    def __init__(self, started: Started, positions: Positions, faults: Sequence[Fault]) -> None:
        super().__init__(len(started.pids), started.attackers)
        self.positions = positions
        self._due_faults = dict(enumerate(faults))
        """The injected faults that no device has reported yet, by their index."""
        self.history = self.attendance = History(())
        """The totals from which summaries are made, so that the page has the same numbers."""
        self.timeline = Timeline(len(started.pids), started.score.name, has_radio=started.radio != "ideal")
        self.incidents: deque[Incident] = deque(maxlen=MAX_INCIDENTS)
        self.apply(started)

    def apply(self, event: Event) -> Incident | None:
        """Advance by an event; raises IndexError if it names a device that the run does not have."""
        incident = super().apply(event)  # which adds it to the history
        if event.kind == "report":
            self.timeline.follow(self.score.name)
            self.timeline.add(event, self.history.devices[event.device].wall_s)
            self._note_faults(event)
        elif event.kind == "ended" and event.how != "finished":
            incident = Incident(self.rounds, None, event.kind, f"the run {event.how}")
        elif event.kind == "started" and event.is_restart:
            incident = Incident(
                0, None, "resumed", "the run was restarted, since it had no common checkpoint"
            )
        elif event.kind == "thinned":
            self.timeline.add_thinned(event.device, event.totals, self.history.devices[event.device].wall_s)
        if incident:
            self.incidents.append(incident)
        return incident

    def _note_faults(self, report: Report) -> None:
        for index in report.faults:
            if fault := self._due_faults.pop(index, None):
                duration = f" for {fault.rounds:,} rounds" * (fault.rounds > 1)
                text = f"injected fault: {fault.kind}, {name_devices(fault.devices)}{duration}"
                self.incidents.append(Incident(report.round + 1, None, "fault", text))
