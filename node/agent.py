"""The rounds of one device: `Agent.run`.

The model is one parameter vector x. In every round `trainer.local_sgd` updates x with local steps. Then
`aggregator.average` sends x to the neighbours, receives theirs over the radio, and mixes them into x.
"""

from dataclasses import dataclass

import torch

from node.aggregation.aggregator import Aggregator
from node.aggregation.correction import Corrector
from node.aggregation.duties import Duties
from node.aggregation.exchanged_part import ExchangedPart
from node.aggregation.methods.method import Method
from node.checkpoints import Checkpoints
from node.host.faults import PlannedFaults
from node.host.stopwatch import Stopwatch
from node.learning.model.flat_model import FlatModel
from node.learning.training import Trainer
from node.outputs import LocalUpdate, Reporter
from node.planner import Planner
from node.privacy_ledger import PrivacyLedger
from node.radio.radio import RadioState
from node.transport.control import Control
from node.transport.inbox import Inbox
from node.transport.life_signs import LifeSigns
from node.transport.membership import Membership
from node.transport.neighbours import Peers
from protocol.experiment.experiment import Experiment


@dataclass(kw_only=True)
class Agent:
    """One device and its components, for as long as the run lasts."""

    experiment: Experiment
    control: Control
    model: FlatModel
    trainer: Trainer
    planner: Planner
    part: ExchangedPart
    aggregator: Aggregator
    method: Method | None
    """The method of gossip; None with trees, rings and servers."""
    corrector: Corrector
    duties: Duties
    radio: RadioState
    peers: Peers[Inbox]
    membership: Membership
    faults: PlannedFaults
    checkpoints: Checkpoints
    reporter: Reporter
    watch: Stopwatch
    signs: LifeSigns
    privacy: PrivacyLedger | None = None
    rounds_done: int = 0

    def run(self) -> None:
        """Run all rounds that are left: plan, train, average, correct, report.

        Raises Leave when the coordinator ends the run.
        """
        planner, aggregator, corrector = self.planner, self.aggregator, self.corrector
        experiment, x, parameters = self.experiment, self.model.x, self.model.parameters
        self.signs.begin(self.rounds_done)
        while self.rounds_done < experiment.rounds and not planner.leave_reason:
            round_ = self.rounds_done
            self.watch.restart()
            self.control.check()
            faults = self.faults.meet(round_)
            self.membership.send_parameters(x, round_, self.radio.air_s)
            if self.membership.begin_epoch():
                corrector.begin_anew()
            aggregator.begin_round(round_)
            self.radio.begin_round()
            if not planner.begin_round(round_, aggregator.max_energy_j):
                break
            before = corrector.copy_start(parameters)
            learned = self.train(round_)
            trained = corrector.copy(parameters)
            stats = planner.plan_next_round(round_, learned.trained, aggregator.max_energy_j)
            is_last = not planner.can_continue_after(round_, aggregator.max_energy_j)
            contributes = learned.finite and not planner.relays
            exchanged = self.part.read_(x, round_)
            outcome = aggregator.average(exchanged, round_, stats, contributes=contributes, is_last=is_last)
            self.part.write_(x)
            self.model.keep_variances_positive_()
            if self.radio.row.is_awake:
                corrector.correct_(parameters, before, trained)
            del before, trained  # frees the copies before the next training
            self.signs.begin(round_ + 1)
            planner.record_exchange(outcome.mean_stats)
            metrics = self.evaluate(round_) if self.is_evaluated(round_, learned) else {}
            self.checkpoints.save_if_due(round_ + 1)
            if self.is_last(round_) and not metrics:
                metrics = self.evaluate(round_)  # after the checkpoint: a longer run would not draw for it
            self.rounds_done += 1  # only now, since a stop may break off the evaluation
            self.reporter.report(round_, learned, outcome, metrics, faults, is_last=self.is_last(round_))
        self.membership.send_parameters(x, self.rounds_done, self.radio.air_s)
        if planner.leave_reason and experiment.runtime.checkpoint_every:
            # The others continue without this device, also after an interruption.
            self.checkpoints.save(self.rounds_done)
        aggregator.end(self.rounds_done, leaves=bool(planner.leave_reason))

    def train(self, round_: int) -> LocalUpdate:
        """Take the local steps of a round; charge their time and energy to modelled clock and ledger."""
        if not (self.radio.row.is_awake and self.duties.trains(round_)):
            return LocalUpdate(self.trainer.sit_out(self.planner.num_local_steps), None, self.model.is_finite)
        calibrates = round_ < self.experiment.training.calibration_rounds
        calibration = self.trainer.calibrate(round_) if calibrates else None
        # A device that was stopped for a while skips its local steps, since its neighbours wait for it.
        catches_up = self.peers.can_catch_up(round_)
        num_local_steps, mean_local_steps = self.planner.num_local_steps, self.planner.mean_local_steps
        if self.privacy and not catches_up:
            num_local_steps = self.privacy.spend(round_, num_local_steps)
        trained = (
            None if catches_up else self.trainer.local_sgd(num_local_steps, mean_local_steps, bias=self.bias)
        )
        finite = self.model.is_finite
        self.watch.lap("train")
        self.radio.compute(calibration.took if calibration else None)
        self.radio.compute(trained, self.planner.cpu_hz(round_))
        return LocalUpdate(trained, calibration.calibration if calibration else None, finite)

    @property
    def bias(self) -> torch.Tensor | None:
        """The vector to add to every gradient of this round: that of the method, or of the correction."""
        if self.method is None or self.method.bias is None:
            return self.corrector.bias
        return self.method.bias[: len(self.model.parameters)]  # running statistics have no gradient

    def is_evaluated(self, round_: int, learned: LocalUpdate) -> bool:
        """Say whether an evaluation is due after a round."""
        every = self.experiment.training.evaluate_every
        return every > 0 and (round_ + 1) % every == 0 and learned.trained is not None

    def evaluate(self, round_: int) -> dict[str, float]:
        """Return the metrics of the task on the test set, if this device has to; its time is in no round."""
        metrics = self.trainer.evaluate() if self.duties.evaluates(round_) else {}
        self.watch.skip()
        return metrics

    def is_last(self, round_: int) -> bool:
        """Say whether a round is this device's last one."""
        return bool(self.planner.leave_reason) or round_ == self.experiment.rounds - 1
