"""One round of a device, apart from its local steps: `Averager.begin_round` and `Averager.end_round`.

The model is one parameter vector x. A round of device i in D-PSGD is:

    training      y_i = x_i after the local steps     the built-in trainer or a script, between the two calls
    exchange      send y_i, receive each y_j          `aggregator.average`
    mixing        x_i = sum_j W_ij y_j                `aggregator.average`
    correction    adjust x_i, or later gradients      `corrector.correct_`, if the experiment has one

All else is an optional feature, which node/rounds/features/ has as an object of its own.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.collective.calls import Collective
from node.aggregation.correction import Corrector
from node.aggregation.exchanged_part import ExchangedPart
from node.aggregation.server.scaffold import Scaffold
from node.control.heartbeats import Heartbeats
from node.control.supervisor import NewsFeed
from node.host.checkpoint import Stateful
from node.host.stopwatch import Stopwatch
from node.host.turns import current_turn, pass_turn
from node.learning.model.flat_model import FlatModel
from node.learning.step_timer import StepTimer
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.radio.radio import DeviceRadio
from node.records.component_state import ComponentState
from node.records.outputs import LocalUpdate
from node.rounds.features.feature import JointState, RoundFeature
from node.rounds.planner import LocalWork, Planner
from protocol.wire.notice import Position


@dataclass(kw_only=True)
class Averager:
    """Runs a device's rounds, apart from local training: planning, exchange, mixing and drift correction."""

    model: FlatModel
    planner: Planner
    part: ExchangedPart
    aggregator: Aggregator
    corrector: Corrector
    features: Sequence[RoundFeature]
    recreate: Callable[[], tuple[Aggregator, Sequence[RoundFeature]]]
    """Returns a new aggregator for the first round, which starts from the present model, and its features."""
    donate: Callable[[int], None]
    """Sends the model of a round to neighbours that have restarted, if there are any."""
    exchange_call: int
    """The number of the exchange among the collective calls that follow the local steps."""

    control: NewsFeed
    collective: Collective
    radio: DeviceRadio
    peers: Peers[Inbox]
    membership: Membership
    watch: Stopwatch
    heartbeats: Heartbeats
    components: ComponentState
    scaffold: Scaffold | None = None
    timer: StepTimer | None = None
    """With `training.local_wall_s`, it cuts the `LocalWork` of a round short."""
    _is_idle: bool = False
    """Whether the current round is one of several that the device runs late, and without a pause."""

    def begin_round(self, round_: int) -> LocalWork | None:
        """Begin a round, and return this device's work in it; None if the budgets do not cover its exchange.

        Raises Leave when the coordinator ends the run.
        """
        self._follow_news(round_)
        for feature in self.features:
            feature.before_round(round_)
        self.donate(round_)
        if self.membership.begin_epoch():  # a device has left or joined
            self.corrector.begin_anew()
            self.components.track("aggregation.correction", self.corrector.correction)
        self.aggregator.begin_round(round_)
        self.radio.begin_round()
        if not self.planner.begin_round(round_, self.aggregator.max_energy_j):
            return None
        if self.aggregator.open_round(round_):
            self.model.keep_variances_positive_()
        self._keep_start()
        return self.planner.assign_work(round_, sits_out=self.sits_out)

    def end_round(self, round_: int, learned: LocalUpdate) -> Outcome:
        """Mix the trained parameters with those of other devices, and correct them for drift.

        Raises Leave when the coordinator ends the run.
        """
        for feature in self.features:
            feature.after_training(round_, learned)
        self.collective.reducer.move_to(Position(round_ + 1, self.exchange_call))
        self.pass_turn()

        trained = self.corrector.copy(self.model.parameters)
        outcome = self._exchange_and_mix_(round_, learned)
        for feature in self.features:
            feature.after_mixing(round_)
        self.model.keep_variances_positive_()
        is_corrected = self.radio.links.row.is_awake and not outcome.is_discarded
        self.corrector.end_round_(self.model.parameters, trained, corrects=is_corrected)

        for feature in self.features:
            feature.after_round(round_)
        self.pass_turn()
        self.heartbeats.begin(round_ + 1)
        self.planner.record_exchange(round_, outcome.mean_stats)
        self.planner.end_server_round(
            round_, self.aggregator.max_energy_j, server_has_left=outcome.server_has_left
        )
        return outcome

    def _exchange_and_mix_(self, round_: int, learned: LocalUpdate) -> Outcome:
        """Send the part of x that is due, receive that of the neighbours, and mix them into x."""
        aggregator, planner = self.aggregator, self.planner
        max_energy_j = aggregator.max_energy_j
        stats = planner.plan_next_round(round_, learned.trained, max_energy_j)
        is_last = not planner.can_continue_after(round_, max_energy_j)
        if aggregator.takes_any_update:
            contributes = learned.has_steps
        else:
            contributes = learned.finite and not learned.is_withheld and not planner.relays
        values = self.part.read_(self.model.x, round_)
        outcome = aggregator.average(values, round_, stats, contributes=contributes, is_last=is_last)
        self.part.write_(self.model.x)
        return outcome

    def _follow_news(self, round_: int) -> None:
        """Restart the round's stopwatch, and check for a stop request and for changes of neighbours."""
        self._is_idle = self.aggregator.is_idle(round_)
        if round_ != self.collective.reducer.position.round:
            self.collective.reducer.move_to(Position(round_))
        self.watch.restart()
        if not self._is_idle:
            self.control.check()
            if current_turn():  # or each device of a worker would train before it notices a stop
                self.membership.handle_news()

    def pass_turn(self) -> None:
        """Let the other devices in this worker process run. The time they take counts as waiting."""
        if not self._is_idle:
            self.watch.set_aside("wait", pass_turn())

    def restart_round(self, round_: int) -> None:
        """Start a round from an exact average; corrections and outer steps must not take it for an update."""
        self.part.read_(self.model.x, round_)
        self.aggregator.restart_round(round_)
        self._keep_start()

    def start_anew(self) -> None:
        """Before the first exchange, begin the run from the present model instead."""
        self.part.read_(self.model.x, 0)
        previous = self.aggregator
        self.aggregator, self.features = self.recreate()
        self.aggregator.take_over(previous)
        self._keep_start()

    def _keep_start(self) -> None:
        self.corrector.copy_start(self.model.x)
        sits_out = self.sits_out
        for feature in self.features:
            feature.before_training(sits_out=sits_out)

    @property
    def start(self) -> torch.Tensor | None:
        """The model before this round's local steps, if a component keeps a copy; it must not be written."""
        if self.corrector.start is None and self.part.values is self.model.x:
            return self.aggregator.start
        return self.corrector.start

    def undo_local_steps_(self) -> None:
        """Restore the model to its state before this round's local training, if a copy was kept."""
        self.model.gather_()
        if (start := self.start) is not None:
            self.model.x.copy_(start)

    def hand_out_(self, rounds_done: int, *, is_client: bool) -> bool:
        """Send the server's model to its clients after the last round. Return whether the model arrived."""
        if is_client and self.peers.leaves and not self.planner.server_has_left:
            return False  # the server goes on, and sends nothing to a client that has announced its end
        self.peers.awaits_leaving = True  # a budget may have made this round the last one
        self.peers.leaves = bool(self.planner.leave_reason)
        has_arrived = self.collective.hand_out_(rounds_done)
        self.peers.awaits_leaving = False
        self.watch.skip()
        return has_arrived

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Serve the neighbours that still wait for this device. If it `leaves`, they continue without it."""
        for feature in self.features:
            feature.after_last_round()
        self.donate(num_rounds)
        self.aggregator.end(num_rounds, leaves=leaves)

    @property
    def sits_out(self) -> bool:
        """Whether this device takes no local steps in this round, by its policy or its server."""
        return self.aggregator.sits_out or (self.radio.choice is not None and not self.radio.choice.trains)

    @property
    def bias(self) -> torch.Tensor | None:
        """The vector to add to every gradient of this round: that of the method, or of the correction."""
        if (method := self.aggregator.method) is None or method.bias is None:
            return self.corrector.bias
        return method.bias[: len(self.model.parameters)]  # running statistics have no gradient

    def feature[FeatureT: RoundFeature](self, kind: type[FeatureT]) -> FeatureT | None:
        """Return the optional `RoundFeature` of the class `kind`, or None if the experiment has none."""
        return next((one for one in self.features if isinstance(one, kind)), None)

    @property
    def stateful_parts(self) -> dict[str, Stateful]:
        """The components that keep something between rounds, by their names in a checkpoint."""
        return {
            "planner": self.planner,
            "radio": JointState([self.radio, *self.features]),
            "aggregator": self.aggregator,
            "corrector": self.corrector,
        }
