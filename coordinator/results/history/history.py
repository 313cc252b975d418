"""What happened in a run: the input of summaries, tables and figures."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from coordinator.results.history.attendance import Attendance
from coordinator.results.history.device_warnings import DeviceWarnings
from coordinator.results.history.influence import Influence
from coordinator.results.history.round_times import RoundTimes
from coordinator.results.history.script_score import score_among
from coordinator.results.history.thinning import Sample, ThinnedSeries
from coordinator.results.log.events import (
    Consensus,
    DataChanged,
    Died,
    Ended,
    Event,
    Finished,
    Joined,
    Left,
    MeanEvaluated,
    Resumed,
    Returned,
    Scheduled,
    Started,
    Thinned,
    Transferred,
    Validated,
    Warned,
)
from coordinator.results.log.real_totals import CoordinatorBytes
from coordinator.results.log.totals import DeviceTotals, LinkTotals
from coordinator.results.log.value_totals import ValueTotals
from protocol.errors import RunError
from protocol.radio.analog_values import ERRORS
from protocol.wire.class_counts import ROC_AUC, ClassReport
from protocol.wire.messages.from_device import ClientScore, EpochCount, Report, Score, Scored

LOSS = "loss"
"""Name of the training loss among the metrics of the task."""
MEAN_MODEL = "mean_model_"
"""Prefix of the metrics of the averaged model, where they stand beside those of devices."""


class History(Attendance):
    """A run so far, in memory that does not grow with its rounds.

    events: all events so far; what needs them one by one reads them again.
    """

    def __init__(self, events: Iterable[Event]) -> None:
        super().__init__()
        self.events = events
        self.deaths: list[Died] = []
        """All deaths, also those of devices that have returned."""
        self.longest_absences: dict[int, tuple[Died, int]] = {}
        """Of each device that has returned: the death before its longest absence, and the round of return."""
        self.data_warnings: list[str] = []
        """Warnings about data that came after the start."""
        self.epochs: EpochCount | None = None
        """The fewest epochs after which a script has exited in its loop."""
        self.validated: dict[int, Validated] = {}
        self.device_warnings = DeviceWarnings()
        self.scored_after: dict[int, dict[str, int]] = {}
        """Device -> this field of its last report."""
        self.first_losses: dict[int, float] = {}
        """Device -> the first training loss that it has reported."""
        self.idle_rounds = Counter[int]()
        """Device -> the rounds since its last local step."""
        self.earlier_idle_rounds = Counter[int]()
        """Device -> the length of its previous such pause."""
        self.incarnations = Counter[int]()
        """Incarnation of each device, 0 for the first."""
        self.arrivals: dict[int, int] = {}
        """Device -> the round in which it last returned, or joined late."""
        self.influence = Influence()
        self.aggregations = set[str]()
        """Kinds of aggregation that schedules have had."""
        self.devices: list[DeviceTotals] = []
        self.transferred = defaultdict[int, CoordinatorBytes](CoordinatorBytes)
        """Traffic of each device with the coordinator; empty without links between hosts."""
        self.curves: dict[str, ThinnedSeries] = {}
        """Training loss and metrics of the task."""
        self.clients: dict[int, ClientScore] = {}
        """The final scores that servers have reported for their clients."""
        self.pooled: dict[int, dict[str, float]] = {}
        """Device -> the metrics of its final model, which all have in common, on the test samples of all."""
        self.stop_scores: dict[int, Scored] = {}
        """Device -> the scores of the model that it has saved when it was stopped."""
        self.has_parts = False
        """Whether devices have scored parts of a common test set in some rounds."""
        self.mean_model: MeanEvaluated | None = None
        """The newest evaluation of the averaged model."""
        self.mean_model_curves = defaultdict[str, ThinnedSeries](partial(ThinnedSeries, 1))
        """Metrics of the averaged model."""
        self.error_curves: dict[str, ThinnedSeries] = {}
        """Aggregation errors of the analog radio."""
        self.consensus = ThinnedSeries(1)
        self.num_measured = 0
        """Number of rounds up to the newest one with a consensus distance."""
        self.pids = list[int]()
        """Process id of each device, on its own host."""
        self.round_wall_s = Sample()
        self.round_times = RoundTimes()
        """Empty unless the devices are sites."""
        self._last_rounds: dict[str, dict[int, dict[int, float]]] = {}
        """Loss or metric -> round -> device -> value, since the last round that all devices have reported."""
        self._last_classes: dict[int, dict[int, ClassReport]] = {}
        self._started: Started | None = None
        self._first_score = Score()
        self._ended: Ended | None = None
        for event in events:
            self.add(event)

    def add(self, event: Event) -> None:
        """Add an event; those before the start do not count."""
        if event.kind == "started":  # isinstance is slow when it fails
            self._started, self._first_score = event, event.score
            self.pids, self.devices = list(event.pids), [DeviceTotals() for _ in event.pids]
            self.influence = Influence(len(event.pids), event.staleness_rounds)
        elif self._started is None:
            return
        match event:
            case Report():
                self._add_report(event)
            case Scored(after_stop=True):
                self.stop_scores[event.device] = event
            case Scored():
                self.clients |= {one.client: one for one in event.clients}
                if event.pooled:
                    self.pooled[event.device] = event.pooled
                totals = self.devices[event.device]
                totals.metrics, totals.classes = (
                    totals.metrics | event.metrics,
                    event.classes or totals.classes,
                )
                for name, value in event.metrics.items():
                    self._curve(name).replace(event.device, max(totals.last_round, 0), value)
            case Thinned():
                self.devices[event.device].extend(event.totals)
                self.influence.add_thinned(event)
                self._add_thinned_steps(event)
            case Consensus():
                if event.distance is not None:
                    self.consensus.add(0, event.round, event.distance)
                self.num_measured = event.round + 1
                self.influence.close(event.round)
                self.round_times.close(event.round)
                for rounds in self._last_rounds.values():
                    _forget_before_(rounds, event.round)
                _forget_before_(self._last_classes, event.round)
            case MeanEvaluated():
                self.mean_model = event
                for name, value in event.metrics.items():
                    self.mean_model_curves[name].add(0, event.round, value)
            case Transferred():
                for device, counts in event.devices.items():
                    self.transferred[device] += counts
            case Scheduled():
                self.aggregations.add(event.aggregation)
                self.influence.add_schedule(event)
            case Died():
                self.deaths.append(event)
                if event.fault is not None:
                    self.devices[event.device].faults.add(event.fault)
            case Resumed():
                self.incarnations.clear()
                self.pids = list(event.pids)
                if event.client_names:
                    own_tests = event.model_dump(include={"num_test", "client_names"})
                    self._weigh(self.started.model_copy(update=own_tests))
                if event.edges:
                    self._started = self.started.model_copy(update={"edges": event.edges})
            case Joined():
                self.arrivals[event.device] = self.num_rounds
                self.incarnations[event.device], self.pids[event.device] = event.incarnation, event.pid
                self._started = _with_entries(
                    self.started, event.device, pids=event.pid, addresses=event.address
                )
                self._add_data(event)
            case DataChanged():
                self._add_data(event)
            case Returned():
                self.arrivals[event.device] = self.num_rounds
                self._add_absence(event.device)
                self.incarnations[event.device], self.pids[event.device] = event.incarnation, event.pid
            case Finished(epochs=EpochCount() as epochs):
                self.epochs = min(epochs, self.epochs or epochs, key=lambda one: one.done)
            case Validated():
                self.validated[event.device] = event
            case Warned():
                self.device_warnings.add(event.device, event.warnings)
            case Ended():
                self._ended = event
                self.influence.close()
        super().add(event)  # last, since an absence is measured from the death that a return removes

    def _add_absence(self, device: int) -> None:
        absences = [(death, self.num_rounds) for death in self.died if death.device == device]
        absences += [self.longest_absences[device]] if device in self.longest_absences else []
        if unplanned := [one for one in absences if one[0].fault is None]:
            self.longest_absences[device] = max(unplanned, key=lambda one: one[1] - one[0].rounds)

    def _add_data(self, event: Joined | DataChanged) -> None:
        self.data_warnings += [line for line in event.warnings if line not in self.data_warnings]
        self._weigh(
            _with_entries(self.started, event.device, num_samples=event.num_samples, num_test=event.num_test)
        )

    def _weigh(self, started: Started) -> None:
        """Continue with other numbers of test samples."""
        self._started = started
        for name in self.curves.keys() - {LOSS}:
            self.curves[name].weights = self._started.num_test

    def _add_thinned_steps(self, event: Thinned) -> None:
        """Count removed rounds as idle if none of them had a step, and no policy decided that."""
        totals = event.totals
        if totals.local_steps == 0:
            if totals.choices is None:
                self.idle_rounds[event.device] += totals.num_rounds
        elif event.device in self.idle_rounds:
            self.earlier_idle_rounds[event.device] = self.idle_rounds.pop(event.device)

    def _add_report(self, report: Report) -> None:
        self.devices[report.device].add(report)
        self.stop_scores.pop(report.device, None)
        if report.warnings:
            self.device_warnings.add(report.device, report.warnings)
        if report.loss is not None:
            self.first_losses.setdefault(report.device, report.loss)
        if report.steps_hash:
            self.device_warnings.compare_steps(report.device, report.steps_hash)
        self.scored_after[report.device] = report.scored_after
        if report.local_steps == 0:
            if report.choice is None or report.choice.local_steps:  # otherwise a policy has let it rest
                self.idle_rounds[report.device] += 1
        elif report.device in self.idle_rounds:
            self.earlier_idle_rounds[report.device] = self.idle_rounds.pop(report.device)
        self.influence.add(report.device, report.round, report.sources)
        self.round_wall_s.add(report.wall_s)
        if self.started.at_sites:
            self.round_times.add(report)
        for name, error in report.analog_values.items():
            if name in ERRORS:
                if name not in self.error_curves:
                    self.error_curves[name] = ThinnedSeries(self.num_devices)
                self.error_curves[name].add(report.device, report.round, error)
        if report.classes:
            self.has_parts |= report.classes.is_part
            self._last_classes.setdefault(report.round, {})[report.device] = report.classes
        for name, value in (report.metrics | {LOSS: report.loss}).items():
            if value is not None:
                self._curve(name).add(report.device, report.round, value)
                rounds = self._last_rounds.setdefault(name, {})
                rounds.setdefault(report.round, {})[report.device] = value

    def _curve(self, name: str) -> ThinnedSeries:
        """Return the curve of the loss or a metric, which begins with its first value."""
        if name not in self.curves:
            self.curves[name] = ThinnedSeries(self.num_devices, () if name == LOSS else self.started.num_test)
            self._choose_score()
        return self.curves[name]

    def _choose_score(self) -> None:
        """Choose the score of scripts among the metrics that they have logged so far."""
        if self.started.has_script:
            score = score_among([name for name in self.curves if name != LOSS], self._first_score)
            self._started = self.started.model_copy(update={"score": score})

    @property
    def started(self) -> Started:
        """The start of the run, with the entries of devices that have joined later or changed their data."""
        assert self._started is not None
        return self._started

    @property
    def has_ended(self) -> bool:
        """Return whether the coordinator has seen the end of the run."""
        return self._ended is not None

    @property
    def ended(self) -> Ended:
        """Return the end of the run; without one, the reports so far say how far it came."""
        return self._ended or Ended(
            how="stopped",
            rounds=tuple(device.num_rounds for device in self.devices),
            wall_s=max((device.wall_s for device in self.devices), default=0.0),
        )

    @property
    def num_devices(self) -> int:
        """Number of devices at the start."""
        return len(self.devices)

    @property
    def links(self) -> dict[tuple[int, int], LinkTotals]:
        """(device, neighbour) -> what the device reported about this link."""
        return {
            (device, neighbour): link
            for device, totals in enumerate(self.devices)
            for neighbour, link in totals.links.items()
        }

    @property
    def num_rounds(self) -> int:
        """Number of rounds that any device has begun and reported."""
        return 1 + max((device.last_round for device in self.devices), default=-1)

    @property
    def num_reports(self) -> int:
        """Number of rounds that the devices reported, over all of them."""
        return sum(device.num_rounds for device in self.devices)

    @property
    def survivors(self) -> list[int]:
        """Devices that have joined and were not lost."""
        return sorted(set(range(self.num_devices)) - self.missing)

    @property
    def left_early(self) -> list[Left]:
        """Departures before the last round, be that the experiment's or one that the devices have chosen."""
        if not self.started.chooses_rounds or not self.left or len(self.left) < len(self.survivors):
            return self.left
        # A device that was restarted near the end may not have learned the choice.
        chosen = max((one.rounds for one in self.left if one.device not in self.incarnations), default=0)
        return [event for event in self.left if event.rounds < chosen]

    @property
    def stayed(self) -> list[int]:
        """Honest survivors whose budgets lasted for all rounds; all honest survivors if there are none."""
        gone, survivors = {event.device for event in self.left_early}, self.honest(self.survivors)
        return [device for device in survivors if device not in gone] or survivors

    def honest(self, devices: Iterable[int]) -> list[int]:
        """Return those of some devices that count in scores and losses: all but attackers and relays."""
        started = self.started
        return [one for one in devices if one >= started.num_relays and one not in started.attackers]

    @property
    def metrics(self) -> list[str]:
        """Names of the task's metrics, in the order of the first evaluation."""
        evaluations: list[DeviceTotals | Scored] = [*self.devices, *self.stop_scores.values()]
        return list(dict.fromkeys(name for one in evaluations for name in one.metrics))

    def last_evaluation(self, device: int) -> DeviceTotals | Scored:
        """Return the record that holds a device's latest evaluation metrics and per-class results."""
        return self.stop_scores.get(device, self.devices[device])

    @property
    def diverged(self) -> dict[int, int]:
        """Device -> the first round in which its parameters or losses were not finite."""
        rounds = enumerate(device.diverged for device in self.devices)
        return {device: round_ for device, round_ in rounds if round_ is not None}

    @property
    def deadlines_missed(self) -> int:
        """Deadlines of a paced clock that the host missed, over all devices and rounds."""
        return sum(device.deadlines_missed for device in self.devices)

    @property
    def reports(self) -> Iterator[Report]:
        """All reports, read again."""
        return (event for event in self.events if isinstance(event, Report))

    @property
    def scheduled(self) -> list[Scheduled]:
        """All schedules, read again."""
        return [event for event in self.events if isinstance(event, Scheduled)]

    def last_values(self, name: str) -> dict[int, float]:
        """Return the final value of a metric for each honest device that has not failed.

        `name` is "loss" for the training loss, or a metric of the task. Values come from the last round that
        all these devices reported, if there is one. A device that left early contributes its own last value.
        So does a user's training script, unless earlier metrics would describe outdated server models. A
        stopped device contributes the metrics of its saved model.
        """
        by_round = self._last_rounds.get(name, {})
        if name == LOSS:
            return self._last(by_round, lambda device: self.devices[device].loss)
        if self.started.has_script and self.started.has_stale_clients:
            survivors = set(self.honest(self.survivors))
            for _, values in sorted(by_round.items(), reverse=True):
                if devices := survivors.intersection(values):
                    return {device: values[device] for device in sorted(devices)}
        return self._last(
            by_round,
            lambda device: self.last_evaluation(device).metrics.get(name),
            stopped=self.stop_scores,
            is_optional=name == ROC_AUC,
        )

    def keeping_last(self, name: str) -> set[int]:
        """Return the devices whose last value counts in all later rounds, as it does in `last_values`."""
        if not self.started.has_script:
            return {event.device for event in self.left}
        return set() if self.started.has_stale_clients and name != LOSS else set(self.survivors)

    @property
    def awaited(self) -> list[int]:
        """Devices that must have reached a round for it to be complete: those that have not left."""
        devices = self.honest(self.survivors) or self.honest(range(self.num_devices))
        return sorted(set(devices) - {event.device for event in self.left})

    def mean_error(self, name: str) -> float | None:
        """Return the mean of an aggregation error over all rounds of the honest receivers, if it has one."""
        receivers = [self.devices[device].analog for device in self.honest(range(self.num_devices))]
        totals = sum((own[name] for own in receivers if name in own), ValueTotals())
        return totals.mean if totals.count else None

    def last_classes(self) -> dict[int, ClassReport]:
        """Return the classes in the evaluations that `last_values` chooses."""
        return self._last(
            self._last_classes, lambda device: self.last_evaluation(device).classes, stopped=self.stop_scores
        )

    def _last[T](
        self,
        by_round: dict[int, dict[int, T]],
        last_of: Callable[[int], T | None],
        *,
        stopped: Iterable[int] = (),
        is_optional: bool = False,
    ) -> dict[int, T]:
        survivors = self.honest(self.survivors)
        gone = set(survivors) if self.started.has_script else {event.device for event in self.left}
        gone.update(stopped)
        stayed = [device for device in survivors if device not in gone]
        of_left = {device: last_of(device) for device in survivors if device in gone}
        rounds = [
            {device: values[device] for device in stayed if device in values}
            for _, values in sorted(by_round.items())
        ]
        # A site whose test set has one class never reports a ROC AUC, and a client without one no score.
        is_optional |= bool(self.started.client_names) and 0 in self.started.num_test
        awaited = set[int]().union(*rounds) if is_optional else stayed
        complete = [values for values in rounds if len(values) == len(awaited)]
        of_stayed = (complete or [values for values in rounds if values] or [{}])[-1]
        return of_stayed | {device: value for device, value in of_left.items() if value is not None}


def _forget_before_[T](rounds: dict[int, T], complete: int) -> None:
    """Remove the rounds before a complete one, if that one has values."""
    if complete in rounds:
        for earlier in [round_ for round_ in rounds if round_ < complete]:
            del rounds[earlier]


def _with_entries(started: Started, device: int, **entries: object) -> Started:
    """Return the start with other entries of one device; a field that is empty stays so."""
    old = {name: values for name in entries if (values := getattr(started, name))}
    new = {name: (*values[:device], entries[name], *values[device + 1 :]) for name, values in old.items()}
    return started.model_copy(update=new)


def history(events: Iterable[Event]) -> History:
    """Return what happened in a run, from all of its events; raises RunError if it never started."""
    run = History(events)
    if not run.devices:
        raise RunError("the run never started")
    return run
