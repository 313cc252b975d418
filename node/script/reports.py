"""Holds the report of a round back until the script has logged that round's metrics."""

from collections import deque
from time import monotonic

import numpy as np

from node.aggregation.aggregator import Outcome
from node.host.checkpoint import State
from node.radio.tally import Tally
from node.records.outputs import LocalUpdate, PendingReport, Reporter
from protocol.host.notes import keep_warnings, take_warnings, warn
from protocol.link.budgets.energy_ledger import Ledger
from protocol.radio.hardware import Hardware
from protocol.wire.messages.from_device import Report

UNLOGGED_WALL_S = 2.0
"""A coordinator that is killed may not have logged the reports of so many seconds."""
MIN_KEPT = 8
MAX_KEPT = 256


class DelayedReports:
    """The report of the last finished round, and what will be added to it."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter
        self.pending: PendingReport | None = None
        self.metrics: dict[str, float] = {}
        self.fields: dict[str, object] = {}
        """Further fields of the report, by name."""
        self._recent = deque[tuple[float, State]](maxlen=0)
        """Sent reports with their times, which a resume sends again."""

    def prepare(self, round_: int, learned: LocalUpdate, outcome: Outcome) -> PendingReport:
        """Begin the report of a round that has just ended."""
        self.pending = self._reporter.prepare(round_, learned, outcome, is_last=False)
        return self.pending

    def add_call(self, *, has_new_model: bool) -> None:
        """Add the costs of a collective call that has followed the round."""
        if self.pending:
            self.pending = self._reporter.amend(self.pending, has_new_model=has_new_model)

    def send(self) -> None:
        """Send the pending report, if there is one."""
        if (pending := self.pending) is None:
            return
        if self._recent.maxlen:
            self._recent.append((monotonic(), self._as_state(pending)))
        metrics = self.metrics
        fields = self.fields
        self.pending = None
        self.metrics = {}
        self.fields = {}
        if fields:
            build = pending.build
            pending = pending._replace(build=lambda logged: build(logged).model_copy(update=fields))
        self._reporter.send(pending, metrics)

    def warn_of_unsent_metrics(self) -> None:
        """At the end, name the metrics that no report has taken."""
        if self.metrics:
            values = ", ".join(f"{name} = {value:.6g}" for name, value in self.metrics.items())
            warn(f"these metrics were not recorded, since no round of this process could take them: {values}")

    def keep_recent(self) -> None:
        """Keep sent reports for `state_dict`, unless they go straight into a site's own log."""
        if self._reporter.has_coordinator:
            self._recent = deque(maxlen=MAX_KEPT)

    def state_dict(self) -> State:
        """Return the pending report, and those that may not be in the log."""
        while len(self._recent) > MIN_KEPT and self._recent[0][0] < monotonic() - UNLOGGED_WALL_S:
            self._recent.popleft()
        reports = [one for _, one in self._recent]
        if self.pending:
            reports.append(self._as_state(self.pending))
        return {
            "all": reports,
            "tally": self.pending.tally.state_dict() if self.pending else None,
            "metrics": self.metrics,
            "fields": self.fields,
            "latest": self._reporter.latest,
        }

    def load_state_dict(self, state: State, hardware: Hardware) -> None:
        """Send the reports of such a state again, except one that still waits for metrics."""
        self.pending = None
        self._reporter.latest.update(state["latest"])
        unused = Tally(0.0, Ledger(hardware), {}, 0, has_bytes=False)
        for one in state["all"]:
            self.send()
            report = Report.model_validate_json(one["report"])
            keep_warnings(one["warnings"])
            self.metrics = report.metrics
            self.fields = {}
            self.pending = _pending(report, one["sample"].tobytes(), unused)
        if self.pending and state["tally"]:
            self.pending = self.pending._replace(tally=Tally.of_state(hardware, state["tally"]))
        else:
            self.send()
        self.metrics = state["metrics"]
        self.fields = state["fields"]

    def _as_state(self, pending: PendingReport) -> State:
        report = pending.build(self.metrics).model_copy(update=self.fields)
        warnings = take_warnings()
        keep_warnings(warnings)
        sample = np.frombuffer(pending.sample, np.uint8).copy()
        return {
            "round": report.round,
            "report": report.model_dump_json(),
            "sample": sample,
            "warnings": warnings,
        }


def _pending(report: Report, sample: bytes, tally: Tally) -> PendingReport:
    return PendingReport(
        lambda metrics: report.model_copy(update={"metrics": metrics}),
        sample,
        has_checkpoint=False,
        tally=tally,
    )
