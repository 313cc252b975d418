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
    is_scored: bool = False
    """Whether the device has sent all scores of its final model."""
    _has_final_scores: bool = False

    def record(self, round_: int, learned: LocalUpdate, outcome: Outcome) -> None:
        """Evaluate the model and save a checkpoint if these are due, and report the round."""
        metrics = self._evaluate(round_, self.part) if self._is_evaluated(round_, learned) else {}
        if self.mean_model:
            self.mean_model.end_round(round_, on_sent=self.averager.watch.lap_upload)
            self.averager.watch.lap_evaluation()
        self.checkpoints.save_if_due(round_ + 1)
        is_last = self.averager.planner.is_last(round_)
        if_continued = metrics if is_last else None
        if is_last and (self._take_final_model_(round_ + 1) or not metrics or self.part is not None):
            # After the checkpoint, since a longer run would not draw for it.
            metrics = self._evaluate(round_, is_final=True)
        self._has_final_scores = is_last
        self.rounds_done += 1  # only now, since a stop may break off the evaluation
        report = self.reporter.prepare(round_, learned, outcome, is_last=is_last, if_continued=if_continued)
        self.reporter.send(report, metrics)

    def score_final_model(self) -> None:
        """After the rounds, send the final scores that no report has had; raises Leave."""
        if not (self._has_final_scores or self.experiment.is_evaluation):
            # The budgets have ended the rounds without notice, or the run was resumed after its last one.
            if not self.averager.planner.leave_reason:
                self._take_final_model_(self.rounds_done)
            elif self.rounds_done:
                self.reporter.send_final(self._evaluate(self.rounds_done - 1, is_final=True))
        self._score_clients()
        self.is_scored = True

    def score_saved_model(self) -> None:
        """Evaluate and report the saved model after a stop; a client with an outdated model has no scores."""
        is_due = self.duties.evaluates(self.rounds_done - 1, sits_out=self.averager.sits_out)
        self.reporter.send_final(self.trainer.evaluate(self.own_rows) if is_due else {}, after_stop=True)
        if self.experiment.scores_clients_centrally:
            self._score_clients()

    def _score_clients(self) -> None:
        if self.owners:
            for scores in common_scores(self.experiment, self.duties.device, self.trainer, self.owners):
                self.reporter.send_common(scores)

    def _take_final_model_(self, rounds_done: int) -> bool:
        """After the last round, get the server's model if it is needed; return whether it has arrived."""
        is_needed = self.experiment.hands_out_final_model and self.duties.scores_itself
        is_client = self.duties.device >= self.experiment.aggregation.num_servers
        return is_needed and self.averager.hand_out_(rounds_done, is_client=is_client)

    def report_scores(self) -> None:
        """In a run that only evaluates, report the model's test scores as a round without training."""
        metrics = self._evaluate(0, is_final=True)
        unchanged = LocalUpdate(None, None, finite=True)
        self.reporter.send(self.reporter.prepare(0, unchanged, Outcome(), is_last=True), metrics)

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

    def _evaluate(
        self, round_: int, part: Indices | None = None, *, is_final: bool = False
    ) -> dict[str, float]:
        """Return the metrics of the task on the test set, if this device has to; its time is in no round."""
        is_averaged = self.averager.planner.is_last(round_) and self.experiment.has_final_average
        is_due = self.duties.evaluates(
            round_, sits_out=self.averager.sits_out, has_final_model=is_final or is_averaged
        )
        metrics = self.trainer.evaluate(self.own_rows if part is None else part) if is_due else {}
        if isinstance(metrics, ClassMetrics):
            metrics.is_part = part is not None
        if self.best_round:  # clients need not test the server's model, but have validation rows of their own
            metrics.update(self.best_round.metrics)
        self.averager.watch.lap_evaluation()
        return metrics
