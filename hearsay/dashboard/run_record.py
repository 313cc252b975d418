"""The state of a run together with its past, which the page shows and the terminal does not."""

from collections import deque

from coordinator.results.history.history import History
from coordinator.results.history.run_state import Incident, RunState
from coordinator.results.log.events import Event, Started
from hearsay.dashboard.positions import Positions
from hearsay.dashboard.timeline import Timeline

MAX_INCIDENTS = 200


class RunRecord(RunState):
    """A run since its start, in memory that does not grow with its rounds."""

    def __init__(self, started: Started, positions: Positions) -> None:
        super().__init__(len(started.pids), started.attackers)
        self.positions = positions
        self.num_samples = started.num_samples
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
        elif event.kind == "thinned":
            self.timeline.add_thinned(event.device, event.totals, self.history.devices[event.device].wall_s)
        if incident:
            self.incidents.append(incident)
        return incident
