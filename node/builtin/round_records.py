"""What a device with the built-in trainer records after a round: scores, checkpoint and report."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from node.aggregation.aggregator import Outcome
from node.aggregation.duties import Duties
from node.learning.class_metrics import ClassMetrics
from node.learning.source import Owners
from node.learning.training import Trainer
from node.records.checkpoints import Checkpoints
from node.records.client_scores import common_scores
from node.records.mean_model import MeanModelClient
from node.records.outputs import LocalUpdate, Reporter
from node.rounds.averager import Averager
from node.validation.best_round import BestRound
from protocol.experiment.experiment import Experiment
from protocol.partition import Indices


@dataclass(kw_only=True)
class RoundRecords:
    """Evaluates, saves and reports the rounds of one device, and counts those that are complete."""

    experiment: Experiment
    trainer: Trainer
    averager: Averager
    duties: Duties
    checkpoints: Checkpoints
    reporter: Reporter
    evaluates_throughout: bool
    """Whether the device also evaluates its model before its last round."""
    mean_model: MeanModelClient | None = None
    best_round: BestRound | None = None
    part: Indices | None = None
    """The test samples that the device scores before its last round; None for all."""
    own_rows: Indices | None = None
    """The samples of a common test set that this device owns and scores; None for all."""
    owners: Owners | None = None
    rounds_done: int = 0
    _has_global_model: bool = False
    _has_final_scores: bool = False

    def record(self, round_: int, learned: LocalUpdate, outcome: Outcome) -> None:
        """Evaluate the model and save a checkpoint if these are due, and report the round."""
        metrics = self._evaluate(round_, self.part) if self._is_evaluated(round_, learned) else {}
        if self.mean_model:
            self.mean_model.end_round(round_)
            self.averager.watch.lap_evaluation()
        self.checkpoints.save_if_due(round_ + 1)
        is_last = self.averager.planner.is_last(round_)
        if_continued = metrics if is_last else None
        if is_last and (self._take_final_model_(round_ + 1) or not metrics or self.part is not None):
            metrics = self._evaluate(round_)  # after the checkpoint: a longer run would not draw for it
        self._has_final_scores = is_last
        self.rounds_done += 1  # only now, since a stop may break off the evaluation
        faults = self.averager.faults_met
        report = self.reporter.prepare(
            round_, learned, outcome, faults, is_last=is_last, if_continued=if_continued
        )
        self.reporter.send(report, metrics)

    def score_final_model(self) -> None:
        """After the rounds, send the final scores that no report has had; raises Leave."""
        if not (self._has_final_scores or self.experiment.is_evaluation):
            # The budgets have ended the rounds without notice, or the run was resumed after its last one.
            self._take_final_model_(self.rounds_done)
            if self.rounds_done and self.averager.planner.leave_reason:
                self.reporter.send_final(self._evaluate(self.rounds_done - 1))
        if self.owners:
            for scores in common_scores(self.experiment, self.duties.device, self.trainer, self.owners):
                self.reporter.send_common(scores)

    def _take_final_model_(self, rounds_done: int) -> bool:
        """After the last round, get the server's model if it is needed; return whether it has arrived."""
        experiment = self.experiment
        if (
            rounds_done == experiment.rounds
            and experiment.hands_out_final_model
            and self.duties.scores_itself
        ):
            self._has_global_model = self.averager.collective.hand_out_(rounds_done)
            self.averager.watch.skip()
        return self._has_global_model

    def report_scores(self) -> None:
        """In a run that only evaluates, report the model's test scores as a round without training."""
        metrics = self._evaluate(0)
        unchanged = LocalUpdate(None, None, finite=True)
        self.reporter.send(self.reporter.prepare(0, unchanged, Outcome(), (), is_last=True), metrics)

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Enclose the device's last messages to its neighbours, and record it if it leaves the run early."""
        leaves = bool(self.averager.planner.leave_reason)
        if leaves and self.experiment.runtime.checkpoint_every:
            # The others continue without this device, also after an interruption.
            self.checkpoints.save(self.rounds_done)
        mean_model = self.mean_model if leaves else None
        if mean_model and self.experiment.has_final_rounds:  # these learn the test rows
            mean_model.leave(self.rounds_done)
        yield
        if mean_model and not self.experiment.has_final_rounds:
            mean_model.leave(self.rounds_done)

    def _is_evaluated(self, round_: int, learned: LocalUpdate) -> bool:
        """Return whether an evaluation is due after a round."""
        every = self.experiment.training.evaluate_every if self.evaluates_throughout else 0
        return every > 0 and (round_ + 1) % every == 0 and learned.trained is not None

    def _evaluate(self, round_: int, part: Indices | None = None) -> dict[str, float]:
        """Return the metrics of the task on the test set, if this device has to; its time is in no round."""
        is_averaged = self.averager.planner.is_last(round_) and self.experiment.has_final_average
        has_final_model = is_averaged or self._has_global_model or self.experiment.is_evaluation
        is_due = self.duties.evaluates(
            round_, sits_out=self.averager.sits_out, has_final_model=has_final_model
        )
        metrics = self.trainer.evaluate(self.own_rows if part is None else part) if is_due else {}
        if isinstance(metrics, ClassMetrics):
            metrics.is_part = part is not None
        if self.best_round:  # clients need not test the server's model, but have validation rows of their own
            metrics.update(self.best_round.metrics)
        self.averager.watch.lap_evaluation()
        return metrics
