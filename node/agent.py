"""The rounds of a device with the built-in trainer: `Agent.run`.

The model is one parameter vector x. In every round `trainer.local_sgd` updates x with local steps. Then
`averager.end_round` mixes it with the parameters of the neighbours.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from node.aggregation.aggregator import Outcome
from node.aggregation.collective.final_average import FinalAverage
from node.aggregation.duties import Duties
from node.averager import Averager
from node.host.turns import of_worker
from node.learning.global_state.device_globals import SharedArrays
from node.learning.slowdown import SlowdownMeter
from node.learning.training import Trainer
from node.overlap import BackgroundExchange
from node.planner import LocalWork
from node.records.checkpoints import Checkpoints
from node.records.mean_model import MeanModelClient
from node.records.outputs import LocalUpdate, Reporter
from node.records.privacy_ledger import PrivacyLedger
from node.validation.best_round import BestRound
from protocol.experiment.experiment import Experiment
from protocol.host.progress import on_progress


@dataclass(kw_only=True)
class Agent:
    """One device and its components, for as long as the run lasts."""

    experiment: Experiment
    trainer: Trainer
    averager: Averager
    duties: Duties
    checkpoints: Checkpoints
    reporter: Reporter
    privacy: PrivacyLedger | None = None
    mean_model: MeanModelClient | None = None
    final_average: FinalAverage | None = None
    best_round: BestRound | None = None
    slowdown: SlowdownMeter | None = None
    evaluates_throughout: bool = True
    """Whether the device also evaluates its model before its last round."""
    exchanging: Callable[[], AbstractContextManager[None]] = nullcontext
    """Returns the context in which the device averages."""
    rounds_done: int = 0

    def run(self) -> None:
        """Run all rounds that are left. Raises Leave when the coordinator ends the run."""
        averager = self.averager
        shared = of_worker(SharedArrays)
        averager.heartbeats.begin(self.rounds_done)
        if self.experiment.is_evaluation:
            self.report_scores()
        if self.best_round:
            self.best_round.begin(self.rounds_done)
        for round_ in range(self.rounds_done, self.experiment.rounds):
            if averager.planner.leave_reason or (work := averager.begin_round(round_)) is None:
                break
            learned = self.train(round_, work)
            outcome = self._average(round_, learned)
            self._record(round_, learned, outcome)
        if shared:
            shared.warn_of_changes()
        self._end()

    def _average(self, round_: int, learned: LocalUpdate) -> Outcome:
        """Exchange, mix, correct and validate the parameters. The last round leaves the final model."""
        with self.exchanging():
            outcome = self._exchange(round_, learned)
            if self.slowdown:
                self.slowdown.end_round(round_)
            self.averager.watch.lap("mix")  # the correction, such as an outer step
        stop_reason = self._validate(round_)
        if stop_reason or self.is_last(round_):
            self._choose_final_model()
        if stop_reason:  # only now, since a device with a reason counts as finished if it is stopped
            self.averager.planner.leave_reason = stop_reason
        return outcome

    def _exchange(self, round_: int, learned: LocalUpdate) -> Outcome:
        """End the round; with `aggregation.overlap_steps`, take the first steps of the next one meanwhile."""
        averager = self.averager
        head_start = self.trainer.head_start
        if head_start is None:
            return averager.end_round(round_, learned)
        head_start.trained = None  # a device that catches up drops its steps
        num_steps = min(self.experiment.overlap_steps, learned.trained.local_steps if learned.trained else 0)
        if not num_steps or self.is_last(round_):
            return averager.end_round(round_, learned)
        averager.corrector.add_known_step_(head_start.vector[: len(averager.model.parameters)])
        bias = None if averager.bias is None else averager.bias.clone()  # the exchange changes it
        exchange = BackgroundExchange(averager, round_, learned)

        def attend() -> None:
            if exchange.has_failed:
                exchange.result(num_steps)
            if exchange.has_ended:  # until then, the thread sends the heartbeats
                averager.heartbeats.advance()

        exchange.start()
        try:
            with on_progress(attend):
                self.trainer.train_ahead(num_steps, bias, round_ + 1)
        finally:
            exchange.wait()
        return exchange.result(num_steps)

    def _validate(self, round_: int) -> str:
        """Compare the model with the best one so far if that is due; return any reason for all to stop."""
        if self.best_round and (change := self.best_round.validate(round_ + 1)) is not None:
            with self.exchanging():
                return self.best_round.agree(round_ + 1, change)
        return ""

    def _choose_final_model(self) -> None:
        """Return to the best round and average exactly, as far as the experiment asks for these."""
        if self.trainer.head_start:
            self.trainer.head_start.trained = None  # a run that is extended must not continue these steps
        if self.best_round:
            self.best_round.restore_()
        if self.final_average:
            with self.exchanging():
                self.final_average.average_()
            self.averager.watch.lap("wait")

    def _record(self, round_: int, learned: LocalUpdate, outcome: Outcome) -> None:
        """Evaluate the model and save a checkpoint if these are due, and report the round."""
        metrics = self.evaluate(round_) if self.is_evaluated(round_, learned) else {}
        if self.mean_model:
            self.mean_model.end_round(round_)
            self.averager.watch.lap_evaluation()
        self.checkpoints.save_if_due(round_ + 1)
        is_last = self.is_last(round_)
        if is_last and not metrics:
            metrics = self.evaluate(round_)  # after the checkpoint: a longer run would not draw for it
        self.rounds_done += 1  # only now, since a stop may break off the evaluation
        report = self.reporter.prepare(round_, learned, outcome, self.averager.faults_met, is_last=is_last)
        self.reporter.send(report, metrics)

    def _end(self) -> None:
        """Tell the other devices that this one has done its last round."""
        leaves = bool(self.averager.planner.leave_reason)
        if leaves and self.experiment.runtime.checkpoint_every:
            # The others continue without this device, also after an interruption.
            self.checkpoints.save(self.rounds_done)
        self.averager.end(self.rounds_done, leaves=leaves)
        if leaves and self.mean_model:
            self.mean_model.leave(self.rounds_done)

    def report_scores(self) -> None:
        """Evaluate the model as it is, and report that as a round without steps or exchange."""
        metrics = self.evaluate(0)
        unchanged = LocalUpdate(None, None, finite=True)
        self.reporter.send(self.reporter.prepare(0, unchanged, Outcome(), (), is_last=True), metrics)

    def train(self, round_: int, work: LocalWork) -> LocalUpdate:
        """Take the local steps of a round; charge their time and energy to simulated clock and ledger."""
        averager = self.averager
        trainer = self.trainer
        planner = averager.planner
        radio = averager.radio
        model = averager.model
        if work.rests:
            return LocalUpdate(trainer.sit_out(work.num_skipped_steps), None, model.is_finite)
        if work.num_skipped_steps:
            trainer.sit_out(work.num_skipped_steps)
        calibrates = round_ < self.experiment.training.calibration_rounds
        calibration = trainer.calibrate(round_) if calibrates else None
        # A device that was stopped for a while skips its local steps, since its neighbours wait for it.
        catches_up = averager.peers.can_catch_up(round_)
        num_local_steps = work.num_steps
        mean_local_steps = planner.mean_local_steps
        if self.slowdown and planner.measures and not catches_up:
            slowdown, took = self.slowdown.begin_round(round_, mean_local_steps)
            planner.record_slowdown(slowdown)
            radio.compute(took)
        if self.privacy and not catches_up:
            num_local_steps = self.privacy.spend(round_, num_local_steps)
        trained = (
            None
            if catches_up
            else trainer.local_sgd(
                num_local_steps, mean_local_steps, bias=averager.bias, round_=round_, timer=averager.timer
            )
        )
        if averager.scaffold and averager.timer and trained:
            averager.scaffold.share = trained.local_steps / max(1, work.num_steps + work.num_skipped_steps)
        finite = model.is_finite
        averager.watch.lap("train")
        radio.compute(calibration.took if calibration else None)
        radio.compute(trained, planner.cpu_hz(round_))
        return LocalUpdate(trained, calibration.calibration if calibration else None, finite)

    def is_evaluated(self, round_: int, learned: LocalUpdate) -> bool:
        """Return whether an evaluation is due after a round."""
        every = self.experiment.training.evaluate_every if self.evaluates_throughout else 0
        return every > 0 and (round_ + 1) % every == 0 and learned.trained is not None

    def evaluate(self, round_: int) -> dict[str, float]:
        """Return the metrics of the task on the test set, if this device has to; its time is in no round."""
        is_due = self.duties.evaluates(round_, sits_out=self.averager.sits_out, is_last=self.is_last(round_))
        metrics = self.trainer.evaluate() if is_due else {}
        if metrics and self.best_round:
            metrics.update(self.best_round.metrics)
        self.averager.watch.lap_evaluation()
        return metrics

    def is_last(self, round_: int) -> bool:
        """Return whether a round is this device's last one."""
        return bool(self.averager.planner.leave_reason) or round_ == self.experiment.rounds - 1
