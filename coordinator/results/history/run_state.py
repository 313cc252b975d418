"""The present state of a run, which follows its events: the terminal and the page both show it."""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field

from coordinator.results.history.attendance import Attendance
from coordinator.results.history.means import mean_over_devices
from coordinator.results.history.script_score import score_among
from coordinator.results.log.events import (
    Consensus,
    CoordinatorLost,
    DataChanged,
    Died,
    Event,
    Finished,
    Joined,
    Left,
    MeanEvaluated,
    Resumed,
    Returned,
    Started,
    Thinned,
)
from protocol.wire.messages.from_device import ClientScore, Report, Score, Scored
from protocol.wire.messages.validation import STALLED


@dataclass
class DeviceState:
    """What a device has reported last."""

    round: int = 0
    """Rounds that it has done."""
    loss: float | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    """Of its last evaluation."""
    packets_sent: int = 0
    packets_lost: int = 0
    received: int = 0
    """Neighbours whose frames came in its last round."""
    neighbours: int = 0
    diverged: int | None = None
    """First round, counted from 1, in which its parameters or losses were not finite."""
    returns: int = 0
    """How often it has come back after a death."""


@dataclass(frozen=True)
class Incident:
    """Something that a user should be told of; round: how many were done by then."""

    round: int
    device: int | None
    kind: str
    """The kind of its event, or "diverged" or "fault" for a report."""
    text: str


class RunState:
    """The devices of a run after the events so far; attackers: devices that no mean includes."""

    def __init__(self, num_devices: int, attackers: Collection[int]) -> None:
        self.devices = [DeviceState() for _ in range(num_devices)]
        self.attendance = Attendance()
        self.score = Score()
        self.distance: float | None = None
        """The newest consensus distance."""
        self.mean_model: dict[str, float] = {}
        """The newest metrics of the averaged model."""
        self._attackers = attackers
        self._num_test: tuple[int, ...] = ()
        self._reached = 0
        """Value of `rounds` when a device last came back; that device may be behind."""
        self._has_script = False
        self._first_score = self.score
        self._logged: dict[str, None] = {}
        """Names of the metrics of scripts, in the order of their first values."""
        self._measured: dict[int, dict[str, float]] = {}
        """Device -> its last metrics in the completed rounds."""
        self._ahead = defaultdict[int, dict[int, dict[str, float]]](dict)
        """Round -> device -> metrics, for the rounds after those."""
        self._clients: dict[int, ClientScore] = {}

    def apply(self, event: Event) -> Incident | None:
        """Advance by an event; return what a user should be told of it."""
        incident = self._apply(event)
        self.attendance.add(event)
        return incident

    def _apply(self, event: Event) -> Incident | None:
        match event:
            case Report():
                return self._report(event)
            case Started():
                self.score, self._num_test = event.score, event.num_test
                self._has_script, self._first_score = event.has_script, event.score
            case Joined():
                rounds = self._reached = self.devices[event.device].round = self.rounds
                return self._take_data(event, rounds, "joined")
            case DataChanged():
                return self._take_data(
                    event, self.rounds, f"continues with new data: {event.num_samples:,} training samples"
                )
            case Consensus():
                self.distance = event.distance
                self.complete(event.round + 1)
            case Scored(after_stop=True):
                self._measured[event.device] = self.devices[event.device].metrics = dict(event.metrics)
                for ahead in self._ahead.values():
                    ahead.pop(event.device, None)
            case Scored():
                self._clients |= {one.client: one for one in event.clients}
                self.devices[event.device].metrics.update(event.metrics)  # also changes those in the means
            case MeanEvaluated():
                self.mean_model = event.metrics
            case Thinned():
                for link in event.totals.links.values():
                    self.devices[event.device].packets_sent += link.packets_sent
                    self.devices[event.device].packets_lost += link.packets_lost
            case CoordinatorLost():
                text = f"the coordinator was lost after round {event.rounds}, and the devices continued"
                return Incident(event.rounds, None, event.kind, text)
            case Resumed():
                for number in event.returned:
                    self.devices[number].returns += 1
                self._reached = 0
                for device in self.devices:
                    device.round = event.round
                return Incident(event.round, None, "resumed", f"continuing after round {event.round}")
            case Died() | Left() | Finished() if event.device >= len(self.devices):
                raise IndexError(event.device)
            case Left() if event.reason.startswith(STALLED):
                if not self.attendance.left:  # all devices give the same reason
                    return Incident(event.rounds, None, event.kind, f"early stopping: {event.reason}")
            case Died() | Left():
                text = f"device {event.device} {'lost' if event.kind == 'died' else 'left'}: {event.reason}"
                return Incident(event.rounds, event.device, event.kind, text)
            case Returned():
                rounds = self._reached = self.rounds
                self.devices[event.device].returns += 1
                return Incident(rounds, event.device, "returned", f"device {event.device} returned")
        return None

    @property
    def rounds(self) -> int:
        """Rounds that all living devices have done; without any, those of the device that came furthest."""
        furthest = max(device.round for device in self.devices)
        ended = self.attendance.gone | self.attendance.finished.keys()
        going = (device.round for k, device in enumerate(self.devices) if k not in ended)
        return max(self._reached, min(going, default=furthest))

    def complete(self, rounds: int) -> None:
        """Let the means include the evaluations of so many rounds."""
        for round_ in sorted(one for one in self._ahead if one < rounds):
            self._measured |= self._ahead.pop(round_)

    def means(self) -> dict[str, float]:
        """Return the means over the devices or clients that count in the summary, the score first."""
        score, excluded = self.score.name, self.attendance.missing.union(self._attackers)
        measured = {k: one for k, one in self._measured.items() if score in one and k not in excluded}
        num_test = self._num_test
        if clients := [one for one in self._clients.values() if score in one.metrics]:
            measured = dict(enumerate(one.metrics for one in clients))
            num_test = tuple(one.num_test for one in clients)
        return {
            name: mean_over_devices({k: one[name] for k, one in measured.items() if name in one}, num_test)
            for name in ((score, *measured[min(measured)]) if measured else ())
        }

    def _take_data(self, event: Joined | DataChanged, rounds: int, what: str) -> Incident:
        self._num_test = tuple(
            event.num_test if k == event.device else n for k, n in enumerate(self._num_test)
        )
        return Incident(rounds, event.device, event.kind, f"device {event.device} {what}")

    def _take_logged(self, device: DeviceState, report: Report) -> None:
        """Keep the last value of all that a script has logged, each in rounds of its own."""
        device.loss = device.loss if report.loss is None else report.loss
        device.metrics |= report.metrics
        if report.metrics.keys() - self._logged.keys():
            self._logged |= dict.fromkeys(report.metrics)
            self.score = score_among(self._logged, self._first_score)

    def _report(self, report: Report) -> Incident | None:
        device = self.devices[report.device]
        device.round = report.round + 1
        if self._has_script:
            self._take_logged(device, report)
            self._measured[report.device] = device.metrics
        else:
            device.loss, device.metrics = report.loss, dict(report.metrics or device.metrics)
            self._ahead[report.round][report.device] = device.metrics
        device.neighbours, device.received = len(report.links), 0
        for link in report.links.values():
            device.packets_sent += link.packets_sent
            device.packets_lost += link.packets_lost
            device.received += not link.missing
        if device.diverged is not None or not report.diverged:
            return None
        device.diverged = device.round
        text = f"device {report.device} diverged in round {device.round}"
        return Incident(device.round, report.device, "diverged", text)
