"""The training phase of a round with the built-in trainer; node/script/local_steps.py has that of scripts."""

from dataclasses import dataclass

from node.learning.slowdown import SlowdownMeter
from node.learning.training import Trainer
from node.records.outputs import LocalUpdate
from node.records.privacy_ledger import PrivacyLedger
from node.rounds.averager import Averager
from node.rounds.planner import LocalWork


@dataclass(kw_only=True)
class LocalTraining:
    """Lets the trainer take the local steps that the planner has assigned, and accounts for their cost."""

    trainer: Trainer
    averager: Averager
    calibration_rounds: int = 0
    """The number of first rounds in which the device also measures the constants of the convergence bound."""
    privacy: PrivacyLedger | None = None
    slowdown: SlowdownMeter | None = None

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
        calibrates = round_ < self.calibration_rounds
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

    def measure_drift(self, round_: int) -> None:
        """Measure how far the round has moved the parameters, for `training.step_rule = "fitted"`."""
        if self.slowdown:
            self.slowdown.end_round(round_)
