"""Turns the logs of sites into the events that a coordinator would have recorded.

Clocks of different hosts are never compared. Events are ordered by round, and the first round of a process
begins when the round before it has ended on all devices.
"""
# See docs/decisions/sites.md#ranks-and-merged-logs

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from heapq import merge
from itertools import groupby, pairwise
from math import inf

from coordinator.results.folder.resume_point import find_planned_kill
from coordinator.results.folder.round_log import RoundLog
from coordinator.results.folder.run_folder import RunFolder
from coordinator.results.folder.start_event import as_weights, uses_gpus, with_notes
from coordinator.results.log.events import (
    DataChanged,
    Died,
    Ended,
    Finished,
    Joined,
    Left,
    Returned,
    Started,
    closing_events,
    sum_by_way,
)
from coordinator.results.sites.groups import separate_groups_warnings
from coordinator.results.sites.reader import Process, SiteRecord
from protocol.data.stored import StoredData
from protocol.experiment.experiment import Experiment
from protocol.host.loss import Loss, left_after
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_device import Done, Failed, Report
from protocol.wording import name_devices

KILLED = Loss("its process was killed", "killed")
NO_END = Loss("its log has no end: it was killed, or its folder was copied before the end")


@dataclass(frozen=True)
class _Step:
    """What a process did in or before a round: it began, reported, or ended."""

    round: int
    process: Process
    previous: Process | None = None
    """When it begins: the device's process before it."""
    report: tuple[Report, float, bytes] | None = None
    ends: bool = False


class Replay:
    """Records the logs of the sites of one run in a new run folder."""

    def __init__(self, sites: Mapping[int, SiteRecord], folder: RunFolder) -> None:
        self._folder, self._experiment = folder, folder.experiment
        self._processes = {
            device: _that_count(site.processes, folder.experiment) for device, site in sites.items()
        }
        every = [process for processes in self._processes.values() for process in processes]
        earliest = min(processes[0].rounds.start for processes in self._processes.values())
        self._first_round = min((p.rounds.start for p in every if p.rounds), default=earliest)
        self._deaths = {death for process in every for death in process.deaths}
        last = [processes[-1] for processes in self._processes.values()]
        self._last_round = max(process.rounds.stop for process in last)
        self._is_finished = any(_has_finished(process, self._experiment) for process in last)
        self._now_s = 0.0
        self._offsets_s: dict[int, float] = {}
        """Device -> time of the run minus that of its present process."""

    def record(self, data: StoredData | None) -> None:
        """Record all events; raises BadInput for a damaged log."""
        folder = self._folder
        planned = (line for ps in self._processes.values() for line in ps[0].header.started.warnings)
        warnings = (*dict.fromkeys(planned), *self.gaps())
        folder.record(with_notes(self._started(), self._experiment, data, warnings))
        schedules = {s.round: s for ps in self._processes.values() for p in ps for s in p.scheduled}
        steps = merge(*map(self._steps, self._processes), key=lambda step: step.round)
        for round_, group in groupby(steps, key=lambda step: step.round):
            for due in sorted(first for first in schedules if first <= round_):
                folder.record(schedules.pop(due))
            of_round = list(group)
            for step in of_round:
                if step.ends:
                    self._end(step)
                elif step.report is None:
                    self._begin(step)
            self._report([step.report for step in of_round if step.report])
        self._end_run()

    def _steps(self, device: int) -> Iterator[_Step]:
        """Yield the steps of a device; of a round that it did twice, the later one counts."""
        processes, round_ = self._processes[device], self._first_round
        for index, process in enumerate(processes):
            until = min((later.rounds.start for later in processes[index + 1 :] if later.rounds), default=inf)
            round_ = max(round_, int(min(process.rounds.start, until)))
            yield _Step(round_, process, previous=processes[index - 1] if index else None)
            for report in process.reports():
                # The file may have grown since it was checked.
                if report[0].round < min(until, process.rounds.stop):
                    yield _Step(report[0].round, process, report=report)
                    round_ = report[0].round + 1
            yield _Step(round_, process, ends=True)

    def _started(self) -> Started:
        """Return the start, in which devices are absent that have no folder, or joined later."""
        devices = range(self._experiment.devices)
        first = {device: processes[0].header for device, processes in self._processes.items()}
        present = {d: first[d] for d in first if next(self._steps(d)).round == self._first_round}
        own = {d: "".join(header.started.processors) for d, header in first.items()}  # a site knows no others
        started = first[min(present)].started
        num_test = tuple(present[d].num_test if d in present else 0 for d in devices)
        return started.model_copy(
            update={
                "processors": tuple(own.get(d, "") for d in devices) if any(own.values()) else (),
                "uses_gpus": uses_gpus(own.values()),
                "pids": tuple(present[d].started.pids[d] if d in present else 0 for d in devices),
                "addresses": tuple(present[d].started.addresses[d] if d in present else "" for d in devices),
                "num_samples": tuple(
                    present[d].started.num_samples[d] if d in present else 0 for d in devices
                ),
                "num_test": num_test if started.client_names else as_weights(num_test, self._experiment),
                "absent": tuple(d for d in devices if d not in present),
                "startup_wall_s": max(header.started.startup_wall_s for header in present.values()),
            }
        )

    def gaps(self) -> list[str]:
        """Return a warning for each way in which the merged run lacks something."""
        sites, lines = self._processes, []
        if missing := [d for d in range(self._experiment.devices) if d not in sites]:
            what = "results and epsilon leave" if self._experiment.privacy.is_on else "results leave"
            lines.append(
                f"no log of {name_devices(missing)}, which the {what} out; merge again with all folders"
            )
        if unended := [d for d, ps in sites.items() if ps[-1].end is None and self._is_lost(ps[-1])]:
            lines.append(
                f"no end in the log of {name_devices(unended)}: killed, or copied before the end of the run"
            )
        if failed := {
            d: end.reason for d, ps in sorted(sites.items()) if isinstance(end := ps[-1].end, Failed)
        }:
            which = ", the first" * (len(failed) > 1)
            lines.append(f"{name_devices(list(failed))} failed{which} with {failed[min(failed)]!r}")
        if repeated := [d for d, ps in sites.items() if _repeats_rounds(ps)]:
            lines.append(f"rounds were repeated by {name_devices(repeated)}; only the last time counts")
        if trimmed := [d for d, ps in sites.items() if any(p.is_trimmed for p in ps)]:
            lines.append(
                f"log.max_site_bytes has removed earlier rounds of {name_devices(trimmed)}, which curves, "
                "totals and reach leave out"
            )
        return lines + separate_groups_warnings(sites, self._experiment)

    def _begin(self, step: _Step) -> None:
        header, record = step.process.header, self._folder.record
        device, started, wall_s = header.device, header.started, self._now_s
        self._offsets_s.pop(device, None)
        pid, num_samples = started.pids[device], started.num_samples[device]
        if device in self._folder.history.absent:
            record(
                Joined(
                    device=device,
                    incarnation=0,
                    pid=pid,
                    address=started.addresses[device],
                    processor="".join(started.processors),
                    num_samples=num_samples,
                    num_test=header.num_test,
                    wall_s=wall_s,
                )
            )
        elif step.previous:
            incarnation = self._folder.history.incarnations[device] + 1
            record(Returned(device=device, incarnation=incarnation, pid=pid, wall_s=wall_s))
            if header.fingerprint != step.previous.header.fingerprint:
                record(
                    DataChanged(
                        device=device,
                        rounds=step.round,
                        fingerprint=header.fingerprint,
                        num_samples=num_samples,
                        num_test=header.num_test,
                        wall_s=wall_s,
                    )
                )

    def _report(self, reports: list[tuple[Report, float, bytes]]) -> None:
        """Record all reports of one round, and its consensus distance."""
        began_s, have_samples = self._now_s, all(sample for _, _, sample in reports)
        rounds = RoundLog(self._folder.history, self._folder.record)
        for device in set(range(self._experiment.devices)) - {report.device for report, _, _ in reports}:
            rounds.lose(device)
        for report, wall_s, sample in reports:
            offset_s = self._offsets_s.setdefault(report.device, began_s + report.wall_s - wall_s)
            self._now_s = max(self._now_s, offset_s + wall_s)
            rounds.add(report, pack(report), sample if have_samples else b"")

    def _end(self, step: _Step) -> None:
        process, end, device = step.process, step.process.end, step.process.header.device
        is_last = process is self._processes[device][-1]
        for scores in process.scored if is_last else ():
            self._folder.record(scores)
        if isinstance(end, Done):
            for event in closing_events(device, end):
                self._folder.record(event)
        if self._is_lost(process):
            kill = find_planned_kill(self._experiment, device, step.round) if end is None else None
            if end is not None:
                loss = Loss(end.reason) if isinstance(end, Failed) else left_after(end.rounds)
            else:
                was_missed = (device, process.header.incarnation) in self._deaths
                loss = KILLED if was_missed or not is_last or kill is not None else NO_END
            died = Died(
                device=device,
                rounds=step.round,
                reason=loss.reason,
                cause=loss.cause,
                wall_s=self._now_s,
                fault=kill,
            )
            self._folder.record(died)
        elif isinstance(end, Done) and self._experiment.has_script and not process.was_stopped:
            self._folder.record(Finished(device=device, rounds=end.rounds, epochs=end.epochs))
        elif isinstance(end, Done) and end.why_early:
            self._folder.record(Left(device=device, rounds=end.rounds, reason=end.why_early))

    def _is_lost(self, process: Process) -> bool:
        """Say whether a process has failed, or ended while the run went on."""
        if isinstance(process.end, Failed) or process is not self._processes[process.header.device][-1]:
            return True
        if _has_finished(process, self._experiment):
            return False
        # Devices that are stopped at once differ by at most a round, plus the staleness, for each hop.
        slack = self._experiment.devices * (1 + self._experiment.aggregation.staleness_rounds)
        return self._is_finished or self._last_round - process.rounds.stop > slack

    def _end_run(self) -> None:
        """Record the end, unless the logs were copied amid the run."""
        last = [processes[-1] for processes in self._processes.values()]
        if not self._is_finished and all(process.end is None for process in last):
            return
        ends = [process.end for process in last]
        done = {p.header.device: p.rounds.stop for p in last if _has_finished(p, self._experiment)}
        has_failed = not any(isinstance(end, Done) for end in ends)
        self._folder.record(
            Ended(
                how="finished" if self._is_finished else "failed" if has_failed else "stopped",
                rounds=tuple(
                    done.get(d, one.last_round + 1) for d, one in enumerate(self._folder.history.devices)
                ),
                wall_s=self._now_s,
                large_payload_bytes=sum_by_way(e.large_payload_bytes for e in ends if isinstance(e, Done)),
            )
        )


def _has_finished(process: Process, experiment: Experiment) -> bool:
    end = process.end
    if experiment.has_script:
        return isinstance(end, Done) and not process.was_stopped
    return isinstance(end, Done) and (bool(end.why_early) or end.rounds >= experiment.rounds)


def _that_count(processes: tuple[Process, ...], experiment: Experiment) -> tuple[Process, ...]:
    """Leave out processes that were started after the device had finished, and did no round."""
    for index, process in enumerate(processes):
        if _has_finished(process, experiment) and not any(later.rounds for later in processes[index + 1 :]):
            return processes[: index + 1]
    return processes


def _repeats_rounds(processes: tuple[Process, ...]) -> bool:
    pairs = pairwise(process for process in processes if process.rounds)
    return any(b.rounds.start < a.rounds.stop and not b.header.repeats_epoch for a, b in pairs)
