"""Gives all devices of a tree or a ring the schedule of the next epoch, once all wait for it."""
# See docs/decisions/aggregation.md#schedules-of-trees-and-rings

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from coordinator.control.member import Member, OutgoingMessage
from coordinator.network.network import Network
from coordinator.results.log.events import Scheduled
from coordinator.schedule.cost_estimate import estimate_costs, estimate_server_costs, fitted_step_table
from coordinator.schedule.epochs import Epochs, Reports, SchedulePosition, plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.server.replay import price_server
from coordinator.schedule.radio_warnings import collision_warnings, radio_warnings
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import with_method
from protocol.link.channel import frame_layout
from protocol.radio.hardware import fleet
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.from_coordinator import CostEstimate, Schedule, TreePosition
from protocol.wire.messages.from_device import Ready


@dataclass
class AllReduceScheduler:
    """The schedules of a run."""

    experiment: Experiment
    network: Network
    packet_errors: tuple[PacketErrorTable, ...]
    newest: Scheduled | None
    """The newest schedule of an interrupted run."""
    planned: list[Scheduled] = field(default_factory=list)
    """Schedules of new epochs that are not in the event log yet."""
    cost_estimates: dict[int, CostEstimate] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    """What the expected costs say against the settings."""
    _epochs: Epochs | None = None

    def begin(self, ready: Ready) -> Mapping[int, SchedulePosition]:
        """Plan the first epoch, unless that is done; return the place of each device, none with gossip.

        ready: of any device; it has the size of a frame.
        """
        if self.cost_estimates:
            return {}
        self.experiment = with_method(self.experiment, ready.method)
        layout = frame_layout(self.experiment, ready.num_exchanged, ready.num_statistics)
        inputs = CostInputs(self.experiment, layout, self.network, self.packet_errors)
        self.warnings = tuple(radio_warnings(inputs.whole.grid))
        if self.experiment.aggregation.kind == "server":
            self.cost_estimates.update(estimate_server_costs(inputs))
            if self.experiment.radio.contends:
                self.warnings += tuple(collision_warnings(self.experiment, price_server(inputs).collided))
            return {}
        if not self.experiment.aggregation.is_scheduled:
            cost = plan_gossip(inputs).cost
            self.cost_estimates.update(estimate_costs(self.experiment, cost))
            self.warnings += tuple(collision_warnings(self.experiment, cost.collided))
            return {}
        self._epochs = Epochs(self.experiment, self.network, inputs)
        plan = self._epochs.first()
        table = fitted_step_table(self.experiment, self.network, plan)
        self.cost_estimates.update(estimate_costs(self.experiment, plan.cost, table))
        if self.newest is not None:
            self._epochs.resume(self.newest)
        else:
            self.planned.append(plan.event)
        return plan.places

    def update_steps(self, device: int) -> None:
        """Give a device the local steps of its epochs, after its number of samples has changed."""
        steps = {"local_steps": fleet(self.experiment)[device].local_steps}
        self.cost_estimates[device] = self.cost_estimates[device].model_copy(update=steps)

    def answer(self, members: Sequence[Member]) -> list[OutgoingMessage]:
        """Answer the devices that wait for a schedule: either all of them get it or none."""
        if self._epochs is None:
            return []
        active = [m for m in members if m.active and m.donor is None]  # others wait for parameters first
        waiting = [(m, m.gains) for m in active if m.gains is not None]
        past = max((max(m.rounds, m.scheduled_until) for m in active), default=0)
        if late := [(m, gains.round) for m, gains in waiting if gains.round < past]:
            for member, _ in late:
                member.gains = None
            return [OutgoingMessage(m.peer, Schedule(round=round_, place=None)) for m, round_ in late]
        rounds = {gains.round for _, gains in waiting}
        if len(waiting) < len(active) or len(rounds) != 1:
            return []
        [round_] = rounds
        devices = fleet(self.experiment)
        plan = self._epochs.next(
            round_,
            Reports(
                snrs_db={m.device: gains.snr_db for m, gains in waiting},
                joules_left={m.device: devices[m.device].budget_j - m.spent_j for m in active},
            ),
        )
        self.planned.append(plan.event)
        for member in active:
            member.gains = None
        places = on_networks(plan.places, (m.ready.network for m in active if m.ready))
        return [OutgoingMessage(m.peer, Schedule(round=round_, place=places.get(m.device))) for m in active]


def on_networks(
    places: Mapping[int, SchedulePosition], networks: Iterable[str]
) -> Mapping[int, SchedulePosition]:
    """Return the places for devices with these `Ready.network`; each network namespace counts as a host."""
    if len(set(networks)) <= 1:
        return places
    return {
        device: place.model_copy(update={"spans_hosts": True}) if isinstance(place, TreePosition) else place
        for device, place in places.items()
    }
