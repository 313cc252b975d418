"""The loop of a device with the built-in trainer. The model is one parameter vector x."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from node.builtin.final_model import FinalModel
from node.builtin.local_training import LocalTraining
from node.builtin.round_records import RoundRecords
from node.control.control import Leave
from node.rounds.averager import Averager
from node.rounds.overlap import end_round_overlapped
from protocol.experiment.experiment import Experiment


@dataclass(kw_only=True)
class Agent:
    """Runs the rounds of one device: local steps on x, then an exchange that mixes x with other devices."""

    experiment: Experiment
    training: LocalTraining
    averager: Averager
    final_model: FinalModel
    records: RoundRecords
    exchanging: Callable[[], AbstractContextManager[None]]
    """Returns the context of an exchange. If devices share a process, it saves swapping their globals."""

    def run(self, conclude: Callable[[int], None]) -> None:
        """Run all rounds that are left. Raises Leave when the coordinator ends the run.

        Args:
            conclude: Is called with the number of rounds after the last one, while the neighbours are there.
        """
        averager = self.averager
        overlap_steps = self.experiment.overlap_steps
        first_round = self.records.rounds_done
        averager.heartbeats.begin(first_round)
        if self.experiment.is_evaluation:
            self.records.report_scores()
        self.final_model.begin(first_round)

        for round_ in range(first_round, self.experiment.rounds):
            if averager.planner.leave_reason:
                break
            work = averager.begin_round(round_)
            if work is None:  # the budgets do not cover another exchange
                break
            try:
                learned = self.training.train(round_, work)
            except Leave:
                averager.undo_local_steps_()
                raise
            with self.exchanging():
                if overlap_steps:
                    trainer = self.training.trainer
                    outcome = end_round_overlapped(averager, trainer, round_, learned, overlap_steps)
                else:
                    outcome = averager.end_round(round_, learned)  # send, receive, mix and correct
                self.training.measure_drift(round_)
                averager.watch.lap("mix")
            self.final_model.end_round(round_)  # validates, and may stop early
            self.records.record(round_, learned, outcome)

        self.records.score_final_model()
        with self.records.ending():
            conclude(self.records.rounds_done)
            averager.end(self.records.rounds_done, leaves=bool(averager.planner.leave_reason))
