"""What a device with the built-in trainer does after its last round: judge the model, then finish it."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from node.control.control import Leave
from node.host.turns import pass_turn
from node.learning.source import Share
from node.learning.task import Task
from node.lifecycle.stages import Participant
from node.rounds.features.outage_watch import rounds_before_isolation
from node.site.comparison import judge_model
from node.site.verdict import Verdict
from node.validation.final_rounds import AllRows, train_together_
from node.validation.personal import PersonalModels
from protocol.data.schema import Schema
from protocol.host.notes import say, warn
from protocol.wire.messages.validation import SiteVerdict


@dataclass(kw_only=True)
class Conclusion:
    """Gives the verdict on joining, compares a site's model with the one in use, and runs any final rounds.

    Final rounds learn the test rows, so both judgements precede them.
    """

    participant: Participant
    share: Share
    task: Task
    schema: Schema
    personal: PersonalModels | None
    exchanging: Callable[[], AbstractContextManager[None]]
    """Returns the context in which the device exchanges messages with others, as in `Agent`."""
    verdict: SiteVerdict | None = None
    """The verdict, if it may leave the device."""
    final_rounds: int = 0
    """The number of rounds of `validation.final_rounds` that the device has completed."""
    is_broken_off: bool = False
    """Whether the device was stopped between its last round and the end of its final rounds."""
    _comparison: Verdict | None = None

    def before_leaving(self, rounds_done: int) -> None:
        """Run the final rounds, if the experiment has some; the neighbours are still there. Raises Leave."""
        welcome = self.participant.welcome
        averager = self.participant.averager
        num_rounds = welcome.experiment.validation.final_rounds
        if not welcome.experiment.has_final_rounds or not self._has_common_model(rounds_done):
            return
        if averager.collective.reducer.joined_round == rounds_done:
            warn(
                "this device has returned too late for a verdict or final rounds, and has a neighbour's model"
            )
            self.participant.files.lacks_final_rounds = False
            return
        self.is_broken_off = True
        self._give_verdict()
        self.compare()
        if self.personal:
            self.personal.learn_all_rows(self._attend)
        if self.participant.session.place.folder:
            say(f"training {num_rounds} final rounds on all rows; the scores precede them")
        steps = AllRows(welcome, averager.model, self.share, self.task)
        self.final_rounds = train_together_(welcome, averager, steps, rounds_done, self.exchanging)
        self.participant.files.lacks_final_rounds = self.final_rounds < num_rounds
        self.is_broken_off = False

    def after_leaving(self, rounds_done: int) -> None:
        """Give the verdict of a run without final rounds, for which no neighbour has to wait."""
        if self.participant.welcome.experiment.has_final_rounds or not self._has_common_model(rounds_done):
            return
        try:
            self._give_verdict()
        except Leave:
            warn("the run was stopped before its verdict; the common model is complete")

    def compare(self) -> Verdict:
        """Return whether the scored model may replace the one that a site has in use."""
        place = self.participant.session.place
        if self._comparison is None and place.is_site:
            model = self.participant.averager.model
            self._comparison = judge_model(
                place, self.participant.welcome, self.schema, model, self.share.test
            )
        return self._comparison or Verdict()

    def _has_common_model(self, rounds_done: int) -> bool:
        averager = self.participant.averager
        return averager.model.is_finite and rounds_before_isolation(averager.features, rounds_done) is None

    def _give_verdict(self) -> None:
        if self.personal is None:
            return
        session = self.participant.session
        self.participant.status.update(state="finishing")
        if session.place.folder:
            say("training alone and fine-tuning, to see whether joining has helped")
        verdict = self.personal.judge(self.participant.files.own_folder, self._attend)
        if session.place.folder:
            for line in verdict.lines():
                say(line)
        self.verdict = session.gate.release_verdict(verdict, self.personal.scorer.smallest_class)

    def _attend(self) -> None:
        self.participant.transport.serve_links()  # a neighbour may still lack the last frames
        pass_turn()
