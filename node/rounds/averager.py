"""One round of a device, apart from its local steps: `Averager.begin_round` and `Averager.end_round`.

The model is one parameter vector x. A round of device i in D-PSGD is:

    training      y_i = x_i after the local steps     the built-in trainer or a script, between the two calls
    exchange      send y_i, receive each y_j          `aggregator.average`
    mixing        x_i = sum_j W_ij y_j                `aggregator.average`
    correction    adjust x_i, or later gradients      `corrector.correct_`, if the experiment has one
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import nan

import torch

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.collective.calls import Collective
from node.aggregation.collective.resync import RESYNC_CALL, Resync, create_resync
from node.aggregation.correction import Corrector
from node.aggregation.exchanged_part import ExchangedPart
from node.aggregation.gossip.gossip import Gossip
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.secure.aggregator import ROUND_CALL, SecureAggregator
from node.aggregation.server.scaffold import Scaffold
from node.control.heartbeats import Heartbeats
from node.control.supervisor import NewsFeed
from node.host.checkpoint import Stateful
from node.host.faults import PlannedFaults
from node.host.stopwatch import Stopwatch
from node.host.tensor_bytes import TensorBytes
from node.host.turns import current_turn, pass_turn
from node.learning.model.flat_model import FlatModel
from node.learning.step_timer import StepTimer
from node.peers.inbox import Inbox
from node.peers.membership import Membership
from node.peers.neighbours import Peers
from node.peers.outage_watch import OutageWatch
from node.radio.radio import DeviceRadio
from node.records.component_state import ComponentState
from node.records.outputs import LocalUpdate
from node.rounds.planner import LocalWork, Planner
from protocol.host.storage.run_files import device_of_checkpoint
from protocol.policy.state import Private
from protocol.wire.messages.from_coordinator import Resume
from protocol.wire.notice import Position


@dataclass(kw_only=True)
class Averager:
    """The components with which one device averages, for as long as the run lasts."""

    control: NewsFeed
    model: FlatModel
    planner: Planner
    part: ExchangedPart
    aggregator: Aggregator
    create_aggregator: Callable[[], Aggregator]
    corrector: Corrector
    collective: Collective
    radio: DeviceRadio
    peers: Peers[Inbox]
    membership: Membership
    faults: PlannedFaults
    watch: Stopwatch
    heartbeats: Heartbeats
    components: ComponentState
    outages: OutageWatch | None = None
    """Only a site has one."""
    secure: SecureAggregator | None = None
    """The aggregator again, if it takes secure sums."""
    resync: Resync | None = None
    scaffold: Scaffold | None = None
    timer: StepTimer | None = None
    """With `training.local_wall_s`, it cuts the `LocalWork` of a round short."""
    faults_met: tuple[int, ...] = ()
    """Planned faults of the current round, by their index in the experiment."""
    _has_server_left: bool = False
    _is_idle: bool = False
    """Whether the current round is one of several that the device runs late, and without a pause."""
    _before: torch.Tensor | None = None
    """The parameters before the local steps of the current round."""
    _untrained: torch.Tensor | None = None
    """A copy of them, if a policy may read the norm of the update."""
    _unmixed: int = 0
    """Checksum of the model that this round would leave without any other device."""
    _mixed: int = 0
    """Checksum of the model after this round's mixing, before its correction."""

    def __post_init__(self) -> None:
        self._use(self.aggregator)
        self.components.track("aggregation.correction", self.corrector.correction)

    def _use(self, aggregator: Aggregator) -> None:
        model = self.model
        self.aggregator = aggregator
        if isinstance(aggregator.method, CustomMethod):
            self.components.track("aggregation.method", aggregator.method.own)
        self.resync = create_resync(aggregator.method, self.peers, self.collective)
        if (
            type(aggregator) is Gossip
            and self.part.values is model.x
            and len(model.x) == len(model.parameters)
        ):
            aggregator.correct_while_mixing(self.corrector)

    def begin_round(self, round_: int) -> LocalWork | None:
        """Begin a round, and return this device's work in it; None if the budgets do not cover its exchange.

        Raises Leave when the coordinator ends the run.
        """
        self._is_idle = self.aggregator.is_idle(round_)
        self._follow_news(round_)
        if self.membership.begin_epoch():  # a device has left or joined
            self.corrector.begin_anew()
            self.components.track("aggregation.correction", self.corrector.correction)
        if self.radio.sources.has_server:
            self._unmixed = self.radio.sources.checksum(self.model.x)
        self.aggregator.begin_round(round_)
        self.radio.begin_round()
        if not self.planner.begin_round(round_, self.aggregator.max_energy_j):
            return None
        if self.aggregator.open_round(round_):
            self.model.keep_variances_positive_()
        self._keep_start()
        return self.planner.assign_work(self.peers.device, round_, sits_out=self.sits_out)

    def end_round(self, round_: int, learned: LocalUpdate) -> Outcome:
        """Mix the trained parameters with those of other devices, and correct them for drift.

        Raises Leave when the coordinator ends the run.
        """
        assert self._before is not None
        self._finish_training(round_, learned)
        trained = self.corrector.copy(self.model.parameters)
        outcome = self._exchange_and_mix_(round_, learned)
        self._repair_model_(round_)
        if self.radio.links.row.is_awake and not outcome.is_discarded:
            self.corrector.correct_(self.model.parameters, self._before, trained)
        if self.secure:
            self.secure.finish_round()
        self._finish_round(round_, outcome)
        return outcome

    def _exchange_and_mix_(self, round_: int, learned: LocalUpdate) -> Outcome:
        """Send the part of x that is due, receive that of the neighbours, and mix them into x."""
        stats = self.planner.plan_next_round(round_, learned.trained, self.aggregator.max_energy_j)
        is_last = not self.planner.can_continue_after(round_, self.aggregator.max_energy_j)
        contributes = learned.finite and not learned.is_withheld and not self.planner.relays
        if self.secure:  # values that are not finite are an error there
            contributes = bool(learned.trained and learned.trained.local_steps)
        values = self.part.read_(self.model.x, round_)
        outcome = self.aggregator.average(values, round_, stats, contributes=contributes, is_last=is_last)
        self.part.write_(self.model.x)
        return outcome

    def restart_round(self, round_: int) -> None:
        """Start a round from an exact average; corrections and outer steps must not take it for an update."""
        self.part.read_(self.model.x, round_)
        self.aggregator.restart_round(round_)
        self._keep_start()

    def start_anew(self) -> None:
        """Before the first exchange, begin the run from the present model instead."""
        self.part.read_(self.model.x, 0)
        previous = self.aggregator
        self._use(self.create_aggregator())
        self.aggregator.take_over(previous)
        self._keep_start()

    def _keep_start(self) -> None:
        self._before = self.corrector.copy_start(self.model.x)[: len(self.model.parameters)]
        self._untrained = self.model.parameters.detach().clone() if self._measures_update else None

    @property
    def start(self) -> torch.Tensor | None:
        """The model before this round's local steps, if a component keeps a copy; it must not be written."""
        if self.corrector.start is None and self.part.values is self.model.x:
            return self.aggregator.start
        return self.corrector.start

    def undo_local_steps_(self) -> None:
        """Return to the model before the local steps of an unfinished round, if there is a copy of it."""
        self.model.gather_()
        if (start := self.start) is not None:
            self.model.x.copy_(start)

    def hand_out_(self, rounds_done: int) -> bool:
        """After the last round, give clients their server's model; return whether it has arrived."""
        is_client = self.peers.device >= self.collective.experiment.aggregation.num_servers
        if is_client and self.peers.leaves and not self._has_server_left:
            return False  # the server goes on, and sends nothing to a client that has announced its end
        self.peers.awaits_leaving = True  # a budget may have made this round the last one
        self.peers.leaves = bool(self.planner.leave_reason)
        has_arrived = self.collective.hand_out_(rounds_done)
        self.peers.awaits_leaving = False
        self.watch.skip()
        return has_arrived

    def _donated_model(self) -> TensorBytes:
        """Return what a neighbour gets that has restarted."""
        return self.secure.common_model() if self.secure else self.model.whole()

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

    def _follow_news(self, round_: int) -> None:
        """Handle what has happened since the last round: outages, a stop, planned faults, new neighbours."""
        if round_ != self.collective.reducer.position.round:
            self.collective.reducer.move_to(Position(round_))
        if self.outages:
            donate = partial(
                self.membership.send_parameters, self._donated_model, round_, self.radio.meter.air_s
            )
            self.outages.begin_round(round_, self.radio.meter.air_s, donate)
        self.watch.restart()
        if not self._is_idle:
            self.control.check()
            if current_turn():  # or each device of a worker would train before it notices a stop
                self.membership.handle_news()
        self.faults_met = self.faults.meet(round_)
        self.membership.send_parameters(self._donated_model, round_, self.radio.meter.air_s)

    def _finish_training(self, round_: int, learned: LocalUpdate) -> None:
        """Tell the other components of the local steps, and let the next device of this worker train."""
        if self.radio.meter.wall_time:
            has_trained = bool(learned.trained and learned.trained.local_steps)
            self.radio.meter.charge_wall_time(self.planner.cpu_hz(round_), is_idle=not has_trained)
        if self.radio.choice:  # not before the steps, since a script may repeat those after a resume
            self.radio.meter.charge_extra(self.radio.choice.extra_s, self.radio.choice.extra_j)
        self._tell_policy(learned)
        self._tell_method(learned)
        call = RESYNC_CALL if self.resync else ROUND_CALL if self.secure else 0
        self.collective.reducer.move_to(Position(round_ + 1, call))
        self.pass_turn()
        sources = self.radio.sources
        if not sources.has_server:
            self._unmixed = sources.checksum(self.model.x)
            if learned.trained and learned.trained.local_steps:
                sources.add_training()

    def pass_turn(self) -> None:
        """Let the other devices of this worker run; their time counts as a wait."""
        if not self._is_idle:
            self.watch.set_aside("wait", pass_turn())

    def _repair_model_(self, round_: int) -> None:
        """Reunite models that a fault has separated, and keep running variances positive after the mixing."""
        if self.resync:
            self.resync.end_round(round_)
            self.watch.lap("wait")
        self.model.keep_variances_positive_()
        self._mixed = self.radio.sources.checksum(self.model.x)

    def _finish_round(self, round_: int, outcome: Outcome) -> None:
        """Tell the reach check, the heartbeats, the planner and the outage watch how the round has gone."""
        self._before = None  # frees the copy before the next training
        if not self.radio.sources.has_effect:
            self._observe_effect()
        self.pass_turn()
        self.heartbeats.begin(round_ + 1)
        if self.radio.meter.battery:
            self.radio.meter.battery.end_round(round_, self.radio.meter.ledger)
        self.planner.record_exchange(round_, outcome.mean_stats)
        self._has_server_left = outcome.server_has_left
        self.planner.end_server_round(
            round_, self.aggregator.max_energy_j, server_has_left=outcome.server_has_left
        )
        if self.outages:
            self.outages.end_round(round_, {n: one.missing for n, one in self.radio.tally().counters.items()})

    def _observe_effect(self) -> None:
        """Record whether other devices have changed the model, so that a run can warn if they never do."""
        sources = self.radio.sources
        method = self.aggregator.method
        # A method may act by its bias alone, and a correction may undo the mixing.
        has_bias = method is not None and method.bias is not None
        has_changed = has_bias or self._unmixed not in (self._mixed, sources.checksum(self.model.x))
        sources.observe(has_changed=has_changed)

    def alone_after(self, rounds_done: int) -> int | None:
        """Return the rounds up to the last exchange of a site that has ended alone; otherwise None."""
        return self.outages.outage.alone_after(rounds_done) if self.outages else None

    @property
    def is_cut_off(self) -> bool:
        """Whether this site trains alone, because no neighbour returned within `runtime.outage_wall_s`."""
        return self.outages is not None and self.outages.outage.is_cut_off

    @property
    def _measures_update(self) -> bool:
        return self.radio.policy is not None and not self.sits_out

    def _tell_method(self, learned: LocalUpdate) -> None:
        """Give a custom method the loss and the decisions of this round."""
        method = self.aggregator.method
        radio = self.radio
        trained = learned.trained
        if isinstance(method, CustomMethod):
            method.surroundings = radio
            method.loss = nan if trained is None or trained.loss is None else trained.loss
            if radio.policy and radio.choice:
                method.decisions = radio.policy.known(radio.choice, radio.links.row.partners)

    def _tell_policy(self, learned: LocalUpdate) -> None:
        """Keep loss and update norm of this round's local steps, if there were any."""
        untrained = self._untrained
        self._untrained = None
        policy = self.radio.policy
        trained = learned.trained
        if policy and untrained is not None and trained and trained.local_steps:
            norm = float(untrained.sub_(self.model.parameters.detach()).norm())
            policy.trained = Private(loss=nan if trained.loss is None else trained.loss, update_norm=norm)

    def end(self, num_rounds: int, *, leaves: bool) -> None:
        """Serve the neighbours that still wait for this device. If it `leaves`, they continue without it."""
        if self.secure and not self.collective.experiment.has_script:
            self.secure.accept_model()  # it may be that of the best round
        self.membership.send_parameters(self._donated_model, num_rounds, self.radio.meter.air_s)
        self.aggregator.end(num_rounds, leaves=leaves)

    def resume(self, start: Resume) -> int:
        """Continue an interrupted run, or join one from which this device was lost; return the next round."""
        round_ = start.rounds
        known_j = self.radio.meter.spent_j
        self.faults.first_round = start.faults_from
        if start.parameters:
            self.radio.meter.catch_up(start.air_s, start.spent_j)
            self.radio.sources.add_donor(device_of_checkpoint(start.parameters))
        if start.joins:
            header = self.membership.receive_parameters_(self.model.whole(), is_awaited=not start.anew)
            self.model.accept_whole_()
            self.radio.sources.add_donor(header.sender)
            self.radio.meter.catch_up(header.air_s, start.spent_j)
            round_ = max(round_, header.round)
            self.faults.first_round = min(start.faults_from, round_ + 1)
            self.collective.reducer.joined_round = round_
        if self.radio.meter.battery:
            self.radio.meter.battery.catch_up(round_, self.radio.meter.spent_j - known_j)
        if self.secure:  # x is the donor's model, or that of a checkpoint between two rounds
            self.secure.accept_model()
        if start.anew or start.joins:
            self.membership.join(round_)
        self.membership.donate_to(start.donates_to)
        return round_

    @property
    def stateful_parts(self) -> dict[str, Stateful]:
        """The components that keep something between rounds, by their names in a checkpoint."""
        return {
            "planner": self.planner,
            "radio": self.radio,
            "aggregator": self.aggregator,
            "corrector": self.corrector,
        }
