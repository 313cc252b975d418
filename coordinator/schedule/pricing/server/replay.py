"""Costs of a run with a server, replayed round by round with the devices that will be chosen."""

from collections.abc import Collection
from dataclasses import dataclass
from heapq import nlargest
from math import ceil, inf

import numpy as np

from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import Hops
from coordinator.schedule.pricing.server.analog import AnalogRounds
from coordinator.schedule.pricing.server.contended import ContendedRounds
from coordinator.schedule.pricing.server.tiers import TieredRounds
from coordinator.schedule.pricing.simulation import Frames
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, chosen, client_ranks, max_links
from protocol.link.access.server_turns import ServerTurns, uplink_layout
from protocol.link.access.star import Signalling, Way
from protocol.link.access.update_queue import Arrival, fill_buffer
from protocol.link.budgets.max_energy import server_round_j
from protocol.link.coding_cost import coding_cycles
from protocol.radio.hardware import fleet

MOST_DECISIONS = 5_000
"""If devices times rounds exceed this, the first rounds stand for all."""
FEWEST_ROUNDS = 50


@dataclass(frozen=True)
class ServerCosts:
    """Expected totals of a run; arrays have the shape (num_devices,)."""

    rounds_chosen: Floats
    tx_j: Floats
    rx_j: Floats
    coding_j: Floats
    air_s: float
    exchanges_air_s: float
    """Part of `air_s` in which no device computes."""
    collided: float | None = None
    """With random access: share of the uplinks' packets that collisions destroy."""
    backhaul_j: float = 0.0
    """Part of the radio's energy that is spent between edge servers."""
    always_late: tuple[int, ...] = ()
    """Clients whose updates all miss the deadline, or the bound on their staleness."""
    uses_clients: bool = True
    """With a buffer: whether it takes the update of any device but the server's."""


def num_replayed_rounds(experiment: Experiment) -> int:
    """Return how many rounds are replayed one by one."""
    enough, aggregation = (
        max(FEWEST_ROUNDS, ceil(MOST_DECISIONS / experiment.devices)),
        experiment.aggregation,
    )
    period = aggregation.cluster_rounds if aggregation.clusters > 1 else 1
    return min(experiment.rounds, ceil(enough / period) * period)


def price_server(inputs: CostInputs) -> ServerCosts:
    """Return the expected costs of all rounds without budgets; control variates cost as much as the model."""
    experiment, replay = inputs.experiment, ServerReplay(inputs)
    num_rounds = num_replayed_rounds(experiment)
    busy_s = np.array([own.local_steps * own.local_step_air_s for own in fleet(experiment)])
    times_chosen, clocks_s, computing_s = np.zeros(experiment.devices), np.zeros(experiment.devices), 0.0
    for round_ in range(num_rounds):
        training = replay.training(round_)
        times_chosen[training] += 1
        began_s, longest_s = float(clocks_s[SERVER]), float(busy_s[training].max(initial=0.0))
        clocks_s[training] += busy_s[training]
        clocks_s = replay.exchange(round_, clocks_s, training)
        if experiment.aggregation.server_skips_stragglers:
            longest_s = min(longest_s, replay.stepped_s - began_s)
        computing_s += longest_s
    scale, end_s = experiment.rounds / num_rounds, float(clocks_s.max()) + replay.signalling_s
    return ServerCosts(
        scale * times_chosen,
        scale * replay.tx_j,
        scale * replay.rx_j,
        scale * replay.coding_j,
        air_s=scale * end_s,
        exchanges_air_s=scale * max(end_s - computing_s, 0.0),
        collided=replay.shared.collided if replay.shared else None,
        backhaul_j=scale * replay.tiers.backhaul_j if replay.tiers else 0.0,
        always_late=tuple(sorted(replay.late - replay.used - {SERVER})),
        uses_clients=bool(replay.used - {SERVER}),
    )


class ServerReplay:
    """Uplinks and downlinks, and the energy that they have taken so far."""

    def __init__(self, inputs: CostInputs) -> None:
        experiment = self._experiment = inputs.experiment
        self._cut, grid = inputs.whole
        layout = uplink_layout(experiment, inputs.layout)
        self._uplink = Frames.of(experiment, inputs.network, (layout,), scheduled=False)
        self._access, self._turns = grid.of_gossip, ServerTurns.of(experiment)
        self._air = inputs.simulation().air
        self._num_vectors = experiment.correction_spec.num_vectors
        self.tx_j, self.rx_j = np.zeros(experiment.devices), np.zeros(experiment.devices)
        self._slots, self.tiers = inputs.network.colours, None
        if experiment.aggregation.clusters > 1:
            self.tiers = TieredRounds(inputs, self._send, lambda: float(self.tx_j.sum() + self.rx_j.sum()))
        self._layout, self.coding_j = inputs.layout, np.zeros(experiment.devices)
        self.present = set(range(experiment.devices))
        """Devices that have not left."""
        self.shared: AnalogRounds | ContendedRounds | None = None
        """Prices the exchanges instead, if clients have no digital turns of their own."""
        if experiment.radio.kind == "analog":
            self.shared = AnalogRounds(inputs, self._access)
        elif experiment.radio.contends:
            self.shared = ContendedRounds(inputs, self._air, self._uplink)
        self.signalling_s = 0.0
        """Airtime of a policy's schedules and reports; it lies outside the slots, and so in no clock."""
        self.stepped_s = 0.0
        """When the server has last updated the model."""
        self.used, self.late = set[int](), set[int]()
        """Devices of which the server has used an update, and has discarded one."""
        self._began_s = 0.0
        self._queue: dict[int, Arrival] = {}
        self._busy_until_s: dict[int, float] = {}
        self._sitting_out: set[int] = set()

    def max_energy_j(self, device: int) -> float:
        """Return the worst-case energy of one exchange of a device, without idling."""
        experiment = self._experiment
        cycles = coding_cycles(experiment, self._layout, max_links(experiment, device))
        radio_j = server_round_j(experiment, self._access, device, num_vectors=self._num_vectors)
        return radio_j + fleet(experiment)[device].compute_j(cycles)

    def worst_round(self) -> tuple[float, float]:
        """Return the largest energy of all devices [J] and duration [s] of a round with any policy."""
        experiment, access, devices = self._experiment, self._access, fleet(self._experiment)
        coding_s = [
            own.compute_air_s(coding_cycles(experiment, self._layout, max_links(experiment, device)))
            for device, own in enumerate(devices)
        ]
        lowest_hz = [own.training_hz(experiment.device, num_local_steps=1, air_s=inf) for own in devices]
        busy_s = max(
            own.local_steps * own.local_step_cycles / hz for own, hz in zip(devices, lowest_hz, strict=True)
        )
        signalling = Signalling.at_most(experiment, access)
        # A superframe has all uplinks and downlinks; without slots, an attempt has one direction.
        num_attempts = self._num_vectors * experiment.radio.attempts * (1 if access.num_slots else 2)
        air_s = busy_s + coding_s[SERVER] + max(coding_s) + num_attempts * access.attempt_s
        air_s += signalling.schedule_s + signalling.num_clients * signalling.report_s
        server_j, *clients_j = (
            self.max_energy_j(device) + own.local_steps * own.local_step_j
            for device, own in enumerate(devices)
        )
        idle_j = air_s * sum(own.idle_power_w for own in devices)
        return server_j + sum(nlargest(signalling.num_clients, clients_j)) + idle_j, air_s

    @property
    def spent_j(self) -> Floats:
        """The energy of all exchanges so far, without idling."""
        return self.tx_j + self.rx_j + self.coding_j

    def training(self, round_: int) -> list[int]:
        """Return the devices that train in a round."""
        able = self.present - self._sitting_out
        return [device for device in chosen(self._experiment, round_) if device in able]

    def exchange(self, round_: int, ready_s: Floats, senders: Collection[int]) -> Floats:
        """Return when each device ends the exchange of a round.

        ready_s: when each has trained. senders: the devices that have an update.
        """
        if self.tiers:
            return self.tiers.exchange(round_, ready_s, senders)
        up, down = (
            {device: rank for device, rank in client_ranks(self._experiment, k).items() if device in among}
            for k, among in ((round_, set(senders)), (round_ + 1, self.present))
        )
        before_s = self.signalling_s
        if self._experiment.has_decisions:
            self._signal(up)
        if self._experiment.codec.has_memory:
            ready_s = ready_s + self._compress(round_, up)
        if self.shared:
            down = {} if self._access.has_ideal_downlink else down
            ends_s, tx_j, rx_j = self.shared.exchange(round_, ready_s, up, list(down))
            self.tx_j, self.rx_j = self.tx_j + tx_j, self.rx_j + rx_j
            return ends_s
        uplinks = [Way(device, rank, {SERVER: rank}) for device, rank in up.items()]
        sent_s, received_s, free = ready_s[list(up)].tolist(), list[float](), down
        summed_s = float(ready_s[SERVER])
        deadline_s = max(self._began_s + self._experiment.aggregation.round_deadline_air_s, summed_s)
        if self._experiment.has_decisions:  # it has no slots to miss, and no client stays busy
            latest_s, deadline_s = max(deadline_s - (self.signalling_s - before_s), summed_s), inf
        for part in range(self._num_vectors):
            arrivals_s, sent_s = self._send(uplinks, sent_s, round_, is_up=True)
            if self._experiment.aggregation.staleness_rounds:
                own_s = {SERVER: summed_s} if SERVER in senders else {}
                summed_s = self._fill_buffer(round_, dict(zip(up, arrivals_s, strict=True)) | own_s)
                deadline_s = -inf  # no other frame is awaited
            else:
                self._note_stragglers(uplinks, arrivals_s, ready_s, deadline_s)
            summed_s = max([summed_s, *(min(at_s, deadline_s) for at_s in arrivals_s), *received_s])
            free = {device: rank for device, rank in down.items() if self._is_free(device, rank, summed_s)}
            if part == 0:
                self.stepped_s, self._sitting_out = summed_s, down.keys() - free.keys() | self._queue.keys()
            downlinks = self._downlinks(free)
            received_s = [summed_s] * len(free)
            if not self._access.has_ideal_downlink:
                _, received_s = self._send(downlinks, [summed_s] * len(downlinks), round_)
        in_time_s = {
            device: at_s
            for device, at_s, arrival_s in zip(up, sent_s, arrivals_s, strict=True)
            if arrival_s <= deadline_s
        }
        self._began_s = max([summed_s, *in_time_s.values(), *received_s])
        if self._experiment.has_decisions and self._began_s > latest_s:
            self._began_s = self.stepped_s = latest_s
            return np.full_like(ready_s, latest_s)
        ends_s = np.full_like(ready_s, self._began_s)
        ends_s[list(free)] = received_s
        ends_s[list(in_time_s)] = np.maximum(ends_s[list(in_time_s)], list(in_time_s.values()))
        return ends_s

    def _signal(self, clients: Collection[int]) -> None:
        """Charge the schedule of a round, and the reports that a custom policy or batteries may need."""
        signalling = Signalling.of(self._access, len(clients))
        if not self._experiment.may_decide_privately:
            signalling = signalling._replace(report_s=0.0)
        self.signalling_s += signalling.schedule_s + len(clients) * signalling.report_s
        for device in (SERVER, *clients):
            tx_j, rx_j = signalling.tx_rx_j(fleet(self._experiment)[device], device)
            self.tx_j[device] += tx_j
            self.rx_j[device] += rx_j

    def _fill_buffer(self, round_: int, arrivals_s: dict[int, float]) -> float:
        """Queue the updates of a round, take those of one step, and return when the server steps."""
        self._queue |= {device: Arrival(at_s, round_) for device, at_s in arrivals_s.items()}
        filling = fill_buffer(self._experiment, self._queue, round_)
        for device in (*filling.staleness_rounds, *filling.too_stale):
            del self._queue[device]
        self.used.update(filling.staleness_rounds)
        self.late.update(filling.too_stale)
        self._busy_until_s = dict.fromkeys(self._queue, inf)
        return max(self._began_s, filling.air_s)

    def _compress(self, round_: int, senders: Collection[int]) -> Floats:
        """Charge the compression of a round, and return how long it takes each device."""
        experiment, coding_s = self._experiment, np.zeros_like(self.coding_j)
        num_links = {SERVER: len(client_ranks(experiment, round_)), **dict.fromkeys(senders, 1)}
        for device, number in num_links.items():
            own, cycles = fleet(experiment)[device], coding_cycles(experiment, self._layout, number)
            self.coding_j[device] += own.compute_j(cycles)
            coding_s[device] = own.compute_air_s(cycles)
        return coding_s

    def _note_stragglers(
        self, uplinks: list[Way], arrivals_s: list[float], ready_s: Floats, deadline_s: float
    ) -> None:
        """Record until when late clients are busy; their first late attempt is their last one."""
        access = self._access
        for way, at_s in zip(uplinks, arrivals_s, strict=True):
            first_s = access.data_start_s(float(ready_s[way.sender]), 0, way.turn) + access.data_turn_s
            (self.late if min(first_s, at_s) > deadline_s else self.used).add(way.sender)
            if at_s > deadline_s:
                latest_s = at_s
                if access.ack_turns:
                    repeats = max(ceil((deadline_s - first_s) / access.attempt_s), 0)
                    latest_s = first_s + repeats * access.attempt_s
                self._busy_until_s[way.sender] = min(at_s, latest_s)

    def _is_free(self, device: int, rank: int, ready_s: float) -> bool:
        start_s = self._access.downlink.data_start_s(ready_s, 0, self._turns.downlink(rank))
        return self._busy_until_s.get(device, 0.0) <= start_s

    def _downlinks(self, ranks: dict[int, int]) -> list[Way]:
        turns = self._turns
        groups = [list(ranks)] if turns.is_broadcast and ranks else [[device] for device in ranks]
        return [
            Way(SERVER, turns.downlink(ranks[group[0]]), {d: turns.downlink_ack(ranks[d]) for d in group})
            for group in groups
        ]

    def _send(
        self, ways: list[Way], ready_s: list[float], round_: int, *, is_up: bool = False
    ) -> tuple[list[float], list[float]]:
        """Send a frame on each way; return for each receiver when it has arrived, and is acknowledged."""
        if not ways:
            return [], []
        access, hops = self._access, Hops.of((way.sender, list(way.ack_turns)) for way in ways)
        links = hops.of_links
        starts_s = np.array(
            [access.data_start_s(ready_s[k], self._slots[way.sender], way.turn) for k, way in enumerate(ways)]
        )[links]
        if self._experiment.radio.kind == "ideal":
            return starts_s.tolist(), starts_s.tolist()
        on_air = self._air.send(hops, self._uplink.cut if is_up else self._cut, access, 1)
        self.tx_j += on_air.tx_j
        self.rx_j += on_air.rx_j
        frame_s, again_s, attempts = (
            draws[round_ % len(draws)] for draws in (on_air.frame_s, on_air.retransmission_s, on_air.attempts)
        )
        frame_s, again_s, repeats = frame_s[links], again_s[links], attempts[0] - 1
        if access.num_slots:
            arrivals_s = starts_s + repeats * access.rhythm.period_s + np.where(repeats, again_s, frame_s)
        else:
            arrivals_s = starts_s + frame_s + repeats * (access.ack_turn_s + again_s)
        if not access.ack_turns:
            return arrivals_s.tolist(), arrivals_s.tolist()
        acks = zip(arrivals_s.tolist(), (ack for way in ways for ack in way.ack_turns.items()), strict=True)
        return arrivals_s.tolist(), [
            access.ack_start_s(at_s, self._slots[by], turn) + access.ack_turn_s for at_s, (by, turn) in acks
        ]
