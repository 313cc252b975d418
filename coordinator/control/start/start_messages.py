"""What the coordinator tells a device at the start of its rounds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from networkx.utils import UnionFind

from coordinator.control.member import Member
from coordinator.control.start.script_start import ScriptStart
from coordinator.network.mixing_matrix import correction_step, step_within_delay
from coordinator.network.network import Network, row
from coordinator.network.stability.changing_steps import changing_correction_step
from coordinator.schedule.epochs import SchedulePosition
from protocol.experiment.checks.compression import max_correction_step
from protocol.experiment.experiment import Experiment
from protocol.experiment.script_optimiser import with_optimiser
from protocol.experiment.sized import sizes_of
from protocol.host.network.relay_tickets import RelayAccess, issue_ticket
from protocol.link.access.rhythm import needs_all_slots
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.messages.from_coordinator import CostEstimate, Neighbour, Resume, Schedule, Start
from protocol.wire.messages.from_device import Ready
from protocol.wire.notice import SPARE_EDGES


@dataclass
class StartMessages:
    """Start messages of all devices of a run."""

    experiment: Experiment
    network: Network
    packet_errors: tuple[PacketErrorTable, ...]
    members: Sequence[Member]
    cost_estimates: Mapping[int, CostEstimate] = field(default_factory=dict)
    flops_per_sample: float = 0.0
    relay: RelayAccess | None = None
    num_samples: tuple[int, ...] = ()
    """Training samples of each device when the run began."""
    logged: tuple[int, float] = (0, 0.0)
    """As in `ResumePoint`."""

    def of(self, device: int, place: SchedulePosition | None, resume: Resume | None) -> Start:
        """Return the message for a device; place: in the schedule of the first rounds; None: gossip."""
        network, first = self.network, self.members[0].ready
        radio = self.experiment.radio
        return Start(
            neighbours=self.links_of(self.members[device]),
            slot=network.colours[device],
            num_slots=network.num_slots,
            max_degree=network.max_degree,
            slowest=network.slowest,
            position_m=network.graph.nodes[device]["position_m"],
            packet_errors=self.packet_errors,
            schedule=Schedule(round=0, place=place) if place is not None else None,
            cost_estimate=self.cost_estimates[device],
            correction_step=self.correction_step,
            flops_per_sample=self.flops_per_sample,
            rendezvous=first.address if first is not None and self.experiment.transport.in_step else "",
            resume=resume or self._scripts.resume(device),
            num_samples=sizes_of(self.experiment)
            or self._sizes_for_scripts
            or self._sizes_for_server(device)
            or self._sizes_for_policy,
            links_change=network.rounds is not None,
            edges=self._edges,
            ranked_edges=self._ranked_edges,
            given_edges=network.rounds.given if network.rounds else (),
            slots=self._slots,
            mean_snrs_db=self._mean_snrs_db,
            snr_matrix_db=network.snr_matrix_db if radio.senses_power or radio.has_custom_channel else (),
            replay=network.measured.replay if network.measured else None,
            optimiser=self._scripts.optimiser,
            handover=self._scripts.first_model(device),
        )

    @cached_property
    def _scripts(self) -> ScriptStart:
        starters = {m.device: m.ready for m in self.members if m.ready}
        return ScriptStart(self.network.graph, starters, self.logged)

    @cached_property
    def _edges(self) -> tuple[tuple[int, int], ...]:
        """All edges, if devices need them and cannot build the graph themselves."""
        experiment = self.experiment
        are_needed = (
            experiment.links_change or experiment.radio.contends or experiment.radio.has_custom_channel
        )
        return (
            tuple(self.network.graph.edges) if are_needed and not experiment.graph.has_edges_by_round else ()
        )

    @cached_property
    def _ranked_edges(self) -> tuple[tuple[int, int], ...]:
        aggregation, edges = self.experiment.aggregation, self.network.graph.edges(data=True)
        may_average = self.experiment.has_collective_calls or aggregation.method == "sparseloco"
        if aggregation.kind == "none" or not may_average:
            return ()
        components: UnionFind[int] = UnionFind()
        tree, spare = list[tuple[int, int]](), list[tuple[int, int]]()
        for _, a, b in sorted((-min(link["mean_sinr_db"].values()), a, b) for a, b, link in edges):
            (spare if components[a] == components[b] else tree).append((a, b))
            components.union(a, b)
        return (*tree, *spare[:SPARE_EDGES])

    @cached_property
    def _slots(self) -> tuple[int, ...]:
        are_needed = needs_all_slots(self.experiment) or self.experiment.radio.has_custom_channel
        return self.network.colours if are_needed else ()

    @cached_property
    def _mean_snrs_db(self) -> tuple[tuple[int, int, float, float], ...]:
        if not self.experiment.has_decisions:
            return ()
        edges = self.network.graph.edges(data=True)
        return tuple((a, b, link["mean_sinr_db"][b], link["mean_sinr_db"][a]) for a, b, link in edges)

    @property
    def _sizes_for_scripts(self) -> tuple[int, ...]:
        is_weighted = self.experiment.has_script and self.experiment.training.device_weights == "samples"
        return self.num_samples if is_weighted else ()

    @cached_property
    def _sizes_for_policy(self) -> tuple[int, ...]:
        """Training samples of each device, if all devices are sure to get the same numbers."""
        experiment = self.experiment
        if not experiment.has_decisions or experiment.has_late_devices or experiment.has_script:
            return ()
        sizes = tuple(m.ready.num_samples for m in self.members if m.ready is not None)
        return sizes if len(sizes) == experiment.devices else ()

    def _sizes_for_server(self, device: int) -> tuple[int, ...]:
        """Return the training samples of each device to a server, with estimates for late ones."""
        return self.num_samples if device < self.experiment.aggregation.num_servers else ()

    @cached_property
    def correction_step(self) -> float:
        """Step size of exact diffusion; 0 without."""
        experiment = with_optimiser(self.experiment, self._scripts.optimiser)
        if experiment.correction != "exact_diffusion":
            return 0.0
        aggregation = experiment.aggregation
        if aggregation.correction == "exact_diffusion" and aggregation.correction_step != "auto":
            return aggregation.correction_step
        fewest = min(sizes_of(experiment), default=1)
        if (rounds := self.network.rounds) is not None:
            limit = changing_correction_step(rounds.typical, experiment)
            beta = min(limit, step_within_delay(experiment.training, fewest))
        else:
            beta = correction_step(self.network.weights, aggregation, experiment.training, fewest)
        return min(beta, max_correction_step(experiment))

    def neighbours_of(self, member: Member) -> list[Member]:
        """Return the neighbours of a device."""
        return [self.members[n] for n in sorted(self.network.graph.neighbors(member.device))]

    def links_of(self, member: Member) -> tuple[Neighbour, ...]:
        """Return what a device needs to know of its neighbours, with its row of the mixing matrix."""
        neighbours, experiment = [], self.experiment
        simulates_acks = experiment.aggregation.staleness_rounds and experiment.radio.acknowledged
        to_neighbours = self.network.deliveries if simulates_acks or experiment.has_collective_calls else {}
        is_server = member.device < experiment.aggregation.num_servers
        for link in row(self.network, member.device):
            neighbour = self.members[link.neighbour]
            ready = neighbour.ready
            neighbours.append(
                Neighbour(
                    device=neighbour.device,
                    incarnation=neighbour.incarnation,
                    address=ready.address if ready else "",
                    public_key=ready.public_key if ready else None,
                    processor=ready.processor if ready else "",
                    relay_ticket=self._ticket(member.ready, ready),
                    weight=link.weight,
                    mean_snr_db=link.mean_snr_db,
                    mean_snr_there_db=link.mean_snr_there_db,
                    slot=link.slot,
                    turn=link.turn,
                    position_m=link.position_m,
                    delivery=self.network.deliveries.get((link.neighbour, member.device)),
                    delivery_there=to_neighbours.get((member.device, link.neighbour)),
                    interferers=self.network.interferers(link.neighbour, member.device),
                    interferers_there=self.network.interferers(member.device, link.neighbour),
                    update_weight=ready.update_weight if ready and is_server else 1.0,
                )
            )
        return tuple(neighbours)

    def _ticket(self, own: Ready | None, other: Ready | None) -> str:
        """Return the ticket with which one process reaches another through the relay, if it can have one."""
        if self.relay and own and other and own.public_key and other.public_key:
            return issue_ticket(self.relay.secret, own.public_key, other.public_key)
        return ""
