"""The radio of one device: its constants, its meter, and the links and counters of the current round."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import replace
from functools import cache
from math import inf, isnan
from typing import Any

from node.host.turns import current_turn, once
from node.learning.training import Trained
from node.radio.meter import Meter
from node.radio.policy import DevicePolicy, GossipPolicy
from node.radio.round_channel import RoundChannel
from node.radio.round_links import ChangingLinks, RoundLinks, RoundPlan, SlotTiming
from node.radio.source_log import SourceLog
from node.radio.tally import RoundCounters, Tally
from node.radio.upcoming_links import UpcomingLinks
from protocol.arrays import Floats
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, has_stale_clients
from protocol.experiment.sections.radio import Modulation
from protocol.experiment.sized import has_variable_messages
from protocol.link.access.contention import Medium
from protocol.link.access.medium_access import (
    Access,
    Turns,
    plan_access,
    plan_scheduled_access,
)
from protocol.link.access.power_medium import PowerMedium, medium_of
from protocol.link.access.rhythm import needs_all_slots
from protocol.link.access.round_slots import SlotsOfRounds
from protocol.link.access.star_medium import StarMedium
from protocol.link.channel import LinkChannel
from protocol.link.quality import PLANNED, Quality
from protocol.link.received_power import Measurements, received_power
from protocol.policy.state import Private
from protocol.radio.custom_path_loss import link_arguments
from protocol.radio.hardware import hardware
from protocol.radio.logged_values import Logged
from protocol.radio.mobility import with_heights
from protocol.radio.modulation import permitted
from protocol.radio.packet_errors import PacketErrorTable
from protocol.topology.links import MixingRow
from protocol.topology.places import Places
from protocol.topology.topology import Topology
from protocol.wire.choice import UNTUNED, Choice, Tuning
from protocol.wire.codecs.codec import Layout
from protocol.wire.messages.from_coordinator import Start


class DeviceRadio:
    """The simulated radio state of one device, used for both digital and analog transmission.

    Three attributes change during a run. `meter` (time and energy) and `counters` (link statistics) change
    only through their own methods. `links` (the current neighbours) is replaced by this object's methods.
    """

    def __init__(self, experiment: Experiment, start: Start, layout: Layout, device: int) -> None:
        self._experiment = experiment
        self._device = device
        self.seed = experiment.seed
        self.num_rounds = experiment.rounds
        self.config = experiment.radio
        self.has_sampled_links = has_stale_clients(experiment)
        """Whether a server uses only some of its links in a round."""
        self.is_on_air = not (experiment.aggregation.has_ideal_downlink and device == SERVER)
        """Whether its frames count as transmitted, which those of an ideal downlink do not."""
        self.links_change = experiment.links_change
        is_judged = self.config.has_free_side_information or has_variable_messages(experiment)
        self.counts_sizes = is_judged and self.config.kind != "ideal"
        self.tables: dict[Modulation, PacketErrorTable] = {
            table.modulation: table
            for table in start.packet_errors
            if table.modulation in permitted(self.config)
        }
        self.deliveries_there = {n.device: n.delivery_there for n in start.neighbours}
        self.transceiver_memory: dict[Any, Any] = {}

        self.meter = Meter(experiment, device)
        self.hardware = self.meter.hardware
        self.counters = RoundCounters()
        self.sources = SourceLog(experiment, device)

        grid = _first_grid(experiment, start, layout)
        access = grid.access
        self.refresh_grid = _refresh_grid(experiment, start, layout, grid)
        """Slots for the digital refreshes of analog copies; None without refreshes."""
        power = None
        if self.config.senses_power:
            given = Measurements(start.replay, start.snr_matrix_db, start.packet_errors)
            power = received_power(experiment, access, layout.max_packet_bits, given)
        medium: Medium | PowerMedium | StarMedium | None = None
        if self.config.contends and experiment.aggregation.kind == "server":
            medium = StarMedium(experiment, access, power)
        elif self.config.contends and not self.links_change:
            ways = [*start.edges, *((b, a) for a, b in start.edges)]
            medium = medium_of(experiment, access, ways, power)
        weights = {} if self.links_change else dict(sorted((n.device, n.weight) for n in start.neighbours))
        self._accomplices = _analog_accomplices(experiment, device)
        self.links = RoundLinks(self._without_accomplices(MixingRow(weights, weights)), grid, medium)

        given_graph = start.edges, start.replay, start.given_edges
        is_shared = current_turn() is not None
        topology = once(Topology, experiment, *given_graph, is_shared) if self.links_change else None
        places = topology.places if topology else None
        if (start.replay or link_arguments(self.config)) and not topology:
            places = Places(experiment, start.replay)
        self._places = cache(lambda: places or Places(experiment))
        self.link_channels: dict[int, LinkChannel] = {
            n.device: LinkChannel(
                experiment,
                access,
                pair=(device, n.device),
                mean_snrs_db=(n.mean_snr_there_db, n.mean_snr_db),
                places_m=(start.position_m, n.position_m),
                delivery=n.delivery,
                places=places,
            )
            for n in start.neighbours
        }
        self.policy = (
            DevicePolicy(experiment, start, access, layout, device) if experiment.has_decisions else None
        )
        self.choice: Choice | None = None
        """What the policy has decided for this device in this round; None without a policy."""
        self._gossip_policy = None
        if self.policy and topology:
            self._gossip_policy = GossipPolicy(experiment, self.policy, topology, device)
        self.channel: RoundChannel | None = None
        """None unless the quality of links depends on the senders of a round."""
        if RoundChannel.is_needed(experiment, start):
            self.channel = RoundChannel(
                experiment, start, access, device, policy=self.policy, points_m=self.points_m
            )
        self._changing = None
        if topology:
            upcoming = UpcomingLinks(experiment, topology, device)
            slots = SlotsOfRounds(experiment, layout, access, start.slots, power)
            self._changing = ChangingLinks(device, upcoming, slots, self.channel)

    def scheduled_grid(
        self, layout: Layout, links: Iterable[int], turns: Turns, slowest: Modulation
    ) -> SlotTiming:
        """Plan the slots of a tree or a ring, whose largest frames have this layout."""
        access = plan_scheduled_access(
            self._experiment, layout, links=self.links.grid.access, turns=turns, slowest=slowest
        )
        return replace(
            self.links.grid, access=access, turns={device: turn for turn, device in enumerate(sorted(links))}
        )

    def budget_air_s(self, device: int) -> float:
        """Return the simulated time at which the time budget of any device ends [s]."""
        return hardware(self._experiment, device).budget_air_s

    def state_dict(self) -> dict[str, Any]:
        """Return clock, energy and the memories of components; all else follows from the round."""
        state = self.meter.state_dict()
        if self.channel and self.channel.custom:
            state["channel"] = self.channel.custom.state_dict()
        if self.transceiver_memory:
            state["transceiver"] = deepcopy(self.transceiver_memory)
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.meter.load_state_dict(state)
        self.transceiver_memory = deepcopy(state.get("transceiver", {}))
        if self.channel and self.channel.custom and "channel" in state:
            self.channel.custom.load_state_dict(state["channel"])

    @property
    def private(self) -> Private:
        """What a policy may learn of this device alone."""
        assert self.policy is not None
        battery, spent_j = self.meter.battery, self.meter.spent_j
        battery_j = max(battery.level_j - self.meter.aside.energy_j, 0.0) if battery else inf
        left_j = min(self.hardware.budget_j - spent_j, battery_j)
        return self.policy.trained._replace(energy_left_j=left_j, energy_spent_j=spent_j, battery_j=battery_j)

    @property
    def tuning(self) -> Tuning:
        """How this device's frames differ from the configured ones in this round."""
        if self.choice is None or self.policy is None:
            return UNTUNED
        return self.policy.limits.tuning(self._device, self.choice)

    @property
    def tx_power_w(self) -> float:
        """Power that this device draws while it sends parameters in this round [W]."""
        if self.choice is None or self.choice.tx_power_dbm == self.hardware.tx_power_dbm:
            return self.hardware.tx_power_w
        return replace(self.hardware, tx_power_dbm=self.choice.tx_power_dbm).tx_power_w

    @property
    def announcing_j(self) -> float:
        """Maximum energy of the announcements that are still to come [J]."""
        links = self.links
        if not (links.announces and links.row.partners):
            return 0.0
        power_w = self.hardware.tx_power_w + len(links.row.partners) * self.hardware.rx_power_w
        return power_w * links.grid.access.side_airtime_s(0)

    @property
    def method_log(self) -> Logged:
        """The values that a user-defined aggregation method has logged in this round."""
        return self.counters.method_log

    def follow(self, choice: Choice) -> None:
        """Apply the settings, such as transmit power, that the resource policy has chosen for this round."""
        self.choice = choice

    def enter_round(self, round_: int) -> MixingRow:
        """Find the neighbours and slots of a round of a changing graph, and return the neighbours."""
        assert self._changing is not None
        for missed in self.channel.missed_rounds(round_) if self.channel else ():
            self.enter_round(missed)
        policy, air_s = self._gossip_policy, self.meter.air_s
        if policy is None:
            links = self._changing.enter(RoundPlan(round_, self._changing.upcoming.at(round_)), air_s)
        else:
            of_all, self.choice, decided, delay_s = policy.decide(round_, self.private)
            links = self._changing.enter(RoundPlan(round_, of_all, decided, delay_s), air_s)
            links = links._replace(announces=decided is None and not self.config.contends)
            if self.meter.battery:
                self.choice = policy.within_battery(round_, self.private, links.end_air_s - air_s)
        self.links = links._replace(row=self._without_accomplices(links.row)) if self._accomplices else links
        return self.links.row

    def enter_round_alone(self, round_: int) -> None:
        """Let the battery of an isolated device decide whether it trains in a round."""
        assert self.policy is not None
        self.choice, round_s = self.policy.alone(round_, self.private)
        self.links = self.links._replace(end_air_s=self.meter.air_s + round_s)

    def postpone_slots(self) -> None:
        """Let the round of a changing graph that was entered begin at the present simulated time."""
        if self._changing:
            self.links = self._changing.postponed(self.links, self.meter.air_s)

    def use_access(self, access: Access) -> None:
        """Replace the medium access schedule, for example when a server polls its clients."""
        self.links = self.links._replace(grid=replace(self.links.grid, access=access))

    def drop_links(self, partners: Collection[int]) -> MixingRow:
        """End the announcements: leave out some links in this round, and return the remaining row."""
        row = self.links.row
        if partners:
            weights, shares = (
                {device: weight for device, weight in one.items() if device not in partners}
                for one in (row.weights, row.shares)
            )
            row = replace(row, weights=weights, shares=shares)
        self.links = self.links._replace(row=row, announces=False)
        return row

    def begin_round(self) -> None:
        """Reset costs and counters for a new round."""
        self.meter.begin_round(is_awake=self.links.row.is_awake)
        self.counters = RoundCounters()

    def end_round(self) -> None:
        """Wait for the common end of a round of a changing graph, or of isolated devices with batteries."""
        meter = self.meter
        meter.advance_clock(max(meter.air_s, min(self.links.end_air_s, meter.until_air_s)))

    def compute(self, trained: Trained | None, cpu_hz: float | None = None) -> None:
        """Account for the time and energy of local training, and record the CPU frequency that was used."""
        if self.meter.compute(trained, cpu_hz) and self.choice and cpu_hz:
            self.choice = self.choice._replace(cpu_hz=cpu_hz)

    def reserve(self, max_energy_j: float) -> None:
        """Set the time by which the device must stop transmitting, given an exchange's maximum energy."""
        self.meter.reserve(max_energy_j, self.links.row.partners)

    def end_exchange(self, end_air_s: float) -> None:
        """Advance the clock to the end of an exchange; with random access the radio was on until then."""
        meter, medium = self.meter, self.links.medium
        began_air_s = meter.air_s
        meter.advance_clock(min(end_air_s, meter.until_air_s))
        # A client knows the rounds in which it has neither an uplink nor a downlink, and does not listen.
        if medium is not None and (meter.ledger.links or not isinstance(medium, StarMedium)):
            meter.ledger.listen(self.links.row.partners, meter.air_s - began_air_s)

    def snrs_db(self, round_: int) -> dict[int, float]:
        """Return the SNR of each neighbour's signal in a round: Es/N0, fading included [dB]."""
        return {device: link.round_snr_db(round_, device) for device, link in self.link_channels.items()}

    def link_snrs_db(self, round_: int) -> dict[int, float]:
        """Return the SINR with which this device's frames arrive in a round, or a server's uplinks [dB]."""
        me = self._device
        if not (self._experiment.aggregation.num_servers and me == SERVER):
            return {
                device: self._sinr_db(round_, me, device, self.tuning) for device in self.links.row.shares
            }
        found = {SERVER: inf}
        for client in self.link_channels:
            tuning = UNTUNED
            if self.policy and self.policy.decided:
                tuning = self.policy.limits.tuning(client, self.policy.decided.of(client))
            found[client] = self._sinr_db(round_, client, me, tuning)
        return found

    def _sinr_db(self, round_: int, sender: int, receiver: int, tuning: Tuning) -> float:
        if self.config.kind == "ideal" or not self.config.has_snr:
            return inf
        link = self.link_channels[receiver if sender == self._device else sender]
        quality = self.quality(sender, receiver)
        if not isnan(quality.sinr_db):
            return quality.sinr_db
        return link.round_snr_db(round_, sender) + tuning.snr_db + quality.gain_db

    def quality(self, sender: int, receiver: int) -> Quality:
        """Return how one of this device's links differs from the planned one in this round."""
        return self.channel.qualities.get((sender, receiver), PLANNED) if self.channel else PLANNED

    def points_m(self, round_: int) -> Floats:
        """Return the positions and heights of all devices in a round [m], shape (num_devices, 3)."""
        return with_heights(self._places().points_m(round_))

    def tally(self) -> Tally:
        """Return this round's counters and costs."""
        meter, counters = self.meter, self.counters
        has_bytes = self.config.kind != "analog"
        return Tally(meter.air_s, meter.ledger, counters.links, counters.values_out_of_range, has_bytes)

    @contextmanager
    def reopening(self, tally: Tally) -> Iterator[None]:
        """Charge a round that has ended, since the one that has begun may never be reported."""
        with self.meter.reopening(tally.ledger), self.counters.reopening(tally.counters):
            yield

    def _without_accomplices(self, row: MixingRow) -> MixingRow:
        """Give other attackers the weight 0, and so no power: an analog sum cannot be taken apart later."""
        if not self._accomplices:
            return row
        return replace(row, weights={d: 0.0 if d in self._accomplices else w for d, w in row.weights.items()})


class _Accesses(dict[tuple[Layout, int, int, Modulation], Access]):
    """A cache of medium access schedules, which the devices of one worker process share."""


def _first_grid(experiment: Experiment, start: Start, layout: Layout) -> SlotTiming:
    """Return the device's initial transmission schedule, from the time slots the coordinator has assigned."""
    planned, key = once(_Accesses), (layout, start.num_slots, start.max_degree, start.slowest)
    if key not in planned:
        planned[key] = plan_access(
            experiment,
            layout,
            num_colours=start.num_slots,
            max_degree=start.max_degree,
            slowest=start.slowest,
            slots=start.slots if needs_all_slots(experiment) else (),
        )
    turns = {device: turn for turn, device in enumerate(sorted(n.device for n in start.neighbours))}
    slots = {n.device: n.slot for n in start.neighbours}
    turns_there = {n.device: n.turn for n in start.neighbours}
    return SlotTiming(planned[key], start.slot, turns, slots, turns_there)


def _refresh_grid(
    experiment: Experiment, start: Start, layout: Layout, grid: SlotTiming
) -> SlotTiming | None:
    if experiment.radio.refresh is None:
        return None
    digitally = experiment.model_copy(update={"radio": experiment.radio.refresh})
    access = plan_access(digitally, layout, num_colours=start.num_slots, max_degree=start.max_degree)
    return replace(grid, access=access)


def _analog_accomplices(experiment: Experiment, device: int) -> set[int]:
    """Return all attackers, if the device is one that sends malicious updates in analog gossip."""
    found = attackers(experiment)
    is_needed = experiment.radio.kind == "analog" and device in found and found[device].lies
    return set(found) if is_needed else set()
