"""Holds the report of a round back until the script has logged that round's metrics."""

from node.aggregation.aggregator import Outcome
from node.records.outputs import LocalUpdate, PendingReport, Reporter


class DelayedReports:
    """The report of the last finished round, and what will be added to it."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter
        self.pending: PendingReport | None = None
        self.metrics: dict[str, float] = {}
        self.fields: dict[str, object] = {}
        """Further fields of the report, by name."""

    def prepare(
        self, round_: int, learned: LocalUpdate, outcome: Outcome, faults: tuple[int, ...]
    ) -> PendingReport:
        """Begin the report of a round that has just ended."""
        self.pending = self._reporter.prepare(round_, learned, outcome, faults, is_last=False)
        return self.pending

    def add_call(self, *, has_new_model: bool) -> None:
        """Add the costs of a collective call that has followed the round."""
        if self.pending:
            self.pending = self._reporter.amend(self.pending, has_new_model=has_new_model)

    def send(self) -> None:
        """Send the pending report, if there is one."""
        if (pending := self.pending) is None:
            return
        metrics = self.metrics
        fields = self.fields
        self.pending = None
        self.metrics = {}
        self.fields = {}
        if fields:
            build = pending.build
            pending = pending._replace(build=lambda logged: build(logged).model_copy(update=fields))
        self._reporter.send(pending, metrics)
