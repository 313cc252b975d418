"""Early stopping: all devices keep their models of one round, and stop together.

Devices add up how their losses differ from those of their best models. Unlike two pooled losses, the two
sides of that difference cover the same samples when devices are lost or join.
"""
# See docs/decisions/data.md#early-stopping

from math import isfinite, nan

from node.aggregation.collective.calls import Call, Meeting
from node.host.checkpoint import State
from node.learning.training import Trainer
from node.rounds.averager import Averager
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.checks.traits import final_average_advice
from protocol.host.notes import warn
from protocol.wire.messages.validation import STALLED, VALIDATION_LOSS


class BestRound:
    """The best model of one device so far. Rounds are counted from 1, and round 0 is the initial model."""

    def __init__(self, trainer: Trainer, averager: Averager, *, min_count: int) -> None:
        """Prepare the validation. The loss of fewer than `min_count` samples does not leave the device."""
        self._trainer = trainer
        self._averager = averager
        self._experiment = averager.collective.experiment
        self._min_count = min_count
        self.round = 0
        """The best round that the devices have agreed on."""
        self._kept: State = {}
        self._kept_round: int | None = None
        """The round of the kept model; None if it is only the one with which the device has joined."""
        self._kept_loss = nan
        self._loss: float | None = None
        """The validation loss of the present model, if it was measured."""
        self._ended_run_of: int | None = None
        """The planned rounds of the run, once the device has returned to its best model."""
        self._continued: dict[int, int] = {}
        """For the round after which the run was extended: the round that had produced its model."""

    @property
    def trained_round(self) -> int:
        """The round that has produced the best model; an extension moves `round` to restart the patience."""
        return self._continued.get(self.round, self.round)

    @property
    def metrics(self) -> dict[str, float]:
        """The validation loss of the present model, if it is known and may be reported."""
        return {VALIDATION_LOSS: self._loss} if self._loss is not None and self._has_enough_samples else {}

    @property
    def _has_enough_samples(self) -> bool:
        return self._trainer.num_validation >= self._min_count

    def begin(self, rounds_done: int) -> None:
        """Measure the model with which the first round is compared, after any checkpoint has been loaded."""
        model = self._averager.model
        if self._ended_run_of not in (None, self._experiment.rounds):
            self._extend(rounds_done)
        if not self._kept:
            self._keep(None if rounds_done else 0, self._trainer.validate()[0])
        elif self._experiment.data.allow_new_rows:
            present = model.copy_state()
            model.load_state_dict(self._kept)
            self._kept_loss = self._trainer.validate()[0]
            model.load_state_dict(present)
        if self._trainer.num_validation and not self._has_enough_samples:
            warn(f"a site with under {self._min_count} validation rows has no say in the best round")

    def _extend(self, rounds_done: int) -> None:
        """Restart the patience of an extended run, whose last round so far has ended with the best model."""
        if self._kept_round == self.round:
            self._kept_round = rounds_done
        self._continued = {rounds_done: self.trained_round}
        self.round = rounds_done
        self._ended_run_of = None
        self._averager.planner.leave_reason = ""

    def validate(self, rounds_done: int) -> float | None:
        """Measure the model if that is due; return by how much the sum of its losses exceeds the best."""
        self._loss = None
        if not self._experiment.validation.is_due(rounds_done, self._experiment.rounds):
            return None
        loss, cost = self._trainer.validate()
        self._loss = loss
        self._averager.radio.compute(cost)
        self._averager.watch.lap("train")
        if not self._has_enough_samples or self._averager.collective.device in attackers(self._experiment):
            return 0.0
        if not isfinite(loss):
            return nan
        return self._trainer.num_validation * (loss - self._kept_loss) if isfinite(self._kept_loss) else 0.0

    def agree(self, rounds_done: int, change: float) -> str:
        """Keep the model if the pooled loss is the lowest so far; return any reason to stop. Raises Leave."""
        assert self._loss is not None
        is_isolated = self._experiment.aggregation.kind == "none"
        if not is_isolated:
            met = self._averager.collective.call(Call.MEAN, change, self.round)
            self._averager.watch.lap("wait")
            if not isinstance(met, Meeting):  # this device is behind, and learns the result in a later call
                return ""
            change = met.mean
            self.round = met.callers[Call.MEAN][0]
        # In a tie the later round wins, so that devices without validation samples train to the end.
        if change <= 0:
            self.round = rounds_done
            self._keep(rounds_done, self._loss)
        # Isolated devices would stop in different rounds, and the first would count as having left early.
        may_stop = rounds_done < self._experiment.rounds and not is_isolated
        if may_stop and self._experiment.validation.has_stalled(rounds_done, self.round):
            return f"{STALLED} {self.trained_round}"
        return ""

    def restore_(self) -> None:
        """End with the kept model. A device that has missed the best round adopts the final average."""
        self._averager.model.load_state_dict(self._kept)
        self._loss = self._kept_loss
        self._ended_run_of = self._experiment.rounds
        if self._kept_round != self.round and self._experiment.aggregation.final_average:
            self._averager.collective.weight = 0
            self._loss = None
        elif self._kept_round != self.round:
            warn(
                f"this device has missed the best round ({self.trained_round}), and ends with another "
                f"model{final_average_advice(self._experiment)}"
            )
        elif self.trained_round == 0:
            cause = "check the labels, or lower training.learning_rate"
            if self._experiment.model.start_from:
                cause = "model.start_from is as good, or was trained on the validation rows"
            elif self._experiment.has_final_rounds:
                cause = (
                    "if the latest rows are unlike the others, raise validation.final_rounds; else " + cause
                )
            which = "scored" if self._experiment.has_final_rounds else "final"
            warn(
                f"no round has lowered the validation loss, so the {which} model is the initial one; {cause}"
            )

    def _keep(self, round_: int | None, loss: float) -> None:
        self._kept = self._averager.model.copy_state()
        self._kept_round = round_
        self._kept_loss = loss

    def state_dict(self) -> State:
        """Return the kept model with its round and loss."""
        return {
            "round": self.round,
            "kept": self._kept,
            "kept_round": self._kept_round,
            "loss": self._kept_loss,
            "ended_run_of": self._ended_run_of,
            "continued": self._continued,
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self.round = state["round"]
        self._kept = state["kept"]
        self._kept_round = state["kept_round"]
        self._kept_loss = state["loss"]
        self._ended_run_of = state.get("ended_run_of")
        self._continued = state.get("continued", {})
