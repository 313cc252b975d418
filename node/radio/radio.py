"""The radio state of one device: its links, its slot, its simulated clock and its costs."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import cache
from math import inf, isnan
from typing import Any

from node.host.turns import current_turn, once
from node.learning.training import Trained
from node.radio.analog_log import AnalogLog
from node.radio.harvest import create_battery
from node.radio.policy import DevicePolicy, GossipPolicy
from node.radio.real_time_clock import WallTimeClock, create_clock
from node.radio.round_channel import RoundChannel
from node.radio.source_log import SourceLog
from node.radio.tally import LinkCounters, Tally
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
    waiting_power_w,
)
from protocol.link.access.power_medium import PowerMedium, medium_of
from protocol.link.access.rhythm import needs_all_slots
from protocol.link.access.round_slots import Decided, SlotsOfRounds
from protocol.link.access.star_medium import StarMedium
from protocol.link.budgets.energy_ledger import Ledger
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
from protocol.topology.links import Links, MixingRow
from protocol.topology.places import Places
from protocol.topology.topology import Topology
from protocol.wire.choice import UNTUNED, Choice, Tuning
from protocol.wire.codecs.codec import Layout
from protocol.wire.messages.from_coordinator import Start
from protocol.wire.sent_sizes import SentSizes


@dataclass(frozen=True)
class SlotTiming:
    """When a device may send: its slot in every superframe, and the turn of that slot for each neighbour."""

    access: Access
    slot: int
    turns: dict[int, int]
    slots: Mapping[int, int]
    """Slot of each neighbour."""
    turns_there: Mapping[int, int]
    """Turn of this device in the slot of each neighbour, in gossip."""


class RadioState:
    """State that the digital and the analog radio have in common: links, clock, costs and counters."""

    def __init__(self, experiment: Experiment, start: Start, layout: Layout, device: int) -> None:
        self._experiment = experiment
        self.seed = experiment.seed
        self.num_rounds = experiment.rounds
        self.has_sampled_links = has_stale_clients(experiment)
        """Whether a server uses only some of its links in a round."""
        self.config = experiment.radio
        self.is_on_air = not (experiment.aggregation.has_ideal_downlink and device == SERVER)
        """Whether its frames count as transmitted, which those of an ideal downlink do not."""
        access = plan_access(
            experiment,
            layout,
            num_colours=start.num_slots,
            max_degree=start.max_degree,
            slowest=start.slowest,
            slots=start.slots if needs_all_slots(experiment) else (),
        )
        turns = {device: turn for turn, device in enumerate(sorted(n.device for n in start.neighbours))}
        slots, there = (
            {n.device: n.slot for n in start.neighbours},
            {n.device: n.turn for n in start.neighbours},
        )
        self.grid = SlotTiming(access, start.slot, turns, slots, there)
        """Slots for exchanges with all neighbours."""
        self.refresh_grid: SlotTiming | None = None
        """Slots for the digital refreshes of analog copies; None without refreshes."""
        if self.config.refresh is not None:
            digitally = experiment.model_copy(update={"radio": self.config.refresh})
            in_packets = plan_access(
                digitally, layout, num_colours=start.num_slots, max_degree=start.max_degree
            )
            self.refresh_grid = replace(self.grid, access=in_packets)
        self.links_change = experiment.links_change
        given_graph = start.edges, start.replay, start.given_edges
        is_shared = current_turn() is not None
        self.topology = once(Topology, experiment, *given_graph, is_shared) if self.links_change else None
        self._upcoming = UpcomingLinks(experiment, self.topology, device) if self.topology else None
        weights = {} if self.links_change else dict(sorted((n.device, n.weight) for n in start.neighbours))
        self._accomplices = _analog_accomplices(experiment, device)
        self.row = self._without_accomplices(MixingRow(weights, weights))
        """The neighbours of this round."""
        self._device = device
        power = None
        if self.config.senses_power:
            given = Measurements(start.replay, start.snr_matrix_db, start.packet_errors)
            power = received_power(experiment, access, layout.max_packet_bits, given)
        self._rounds = SlotsOfRounds(experiment, layout, access, start.slots, power)
        self._round_end_air_s = 0.0
        self.medium: Medium | PowerMedium | StarMedium | None = None
        """With random access: the channel for which the devices of this round contend."""
        if self.config.contends and experiment.aggregation.kind == "server":
            self.medium = StarMedium(experiment, access, power)
        elif self.config.contends and not self.links_change:
            ways = [*start.edges, *((b, a) for a, b in start.edges)]
            self.medium = medium_of(experiment, access, ways, power)
        self.hardware = hardware(experiment, device)
        self.ledger = Ledger(self.hardware)
        self.battery = create_battery(experiment, device)
        self._counters = defaultdict[int, LinkCounters](LinkCounters)
        self.sources = SourceLog(experiment, device)
        self.values_out_of_range = 0
        """Values of this round's frames that the codec could not represent."""
        self.analog_log = AnalogLog()
        self.method_log: Logged = {}
        is_judged = self.config.has_free_side_information or has_variable_messages(experiment)
        self.counts_sizes = is_judged and self.config.kind != "ideal"
        self.sent_sizes: SentSizes | None = None
        """Those of this round, if it `counts_sizes`."""
        self.transceiver_memory: dict[Any, Any] = {}
        self.tables: dict[Modulation, PacketErrorTable] = {
            table.modulation: table
            for table in start.packet_errors
            if table.modulation in permitted(self.config)
        }
        places = self.topology.places if self.topology else None
        if (start.replay or link_arguments(self.config)) and not self.topology:
            places = Places(experiment, start.replay)
        self._places = cache(lambda: places or Places(experiment))
        self.links: dict[int, LinkChannel] = {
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
        self.deliveries_there = {n.device: n.delivery_there for n in start.neighbours}
        self.policy = (
            DevicePolicy(experiment, start, access, layout, device) if experiment.has_decisions else None
        )
        self.choice: Choice | None = None
        """What the policy has decided for this device in this round; None without a policy."""
        self._gossip_policy = None
        if self.policy and self.topology:
            self._gossip_policy = GossipPolicy(experiment, self.policy, self.topology, device)
        self.channel: RoundChannel | None = None
        """None unless the quality of links depends on the senders of a round."""
        if RoundChannel.is_needed(experiment, start):
            self.channel = RoundChannel(
                experiment, start, access, device, policy=self.policy, points_m=self.points_m
            )
        self.announces = False
        """Whether devices still have to tell their neighbours if they take part in this round."""
        self.announcing_s = 0.0
        self._entered: Links | None = None
        self._planned: tuple[int, Links, Decided | None, float] | None = None
        """On a changing graph, the round, links, decision and delay from which the current slots follow."""
        self.air_s = 0.0
        """This device's simulated clock [s]."""
        self.overlap = (0.0, 0)
        """The simulated duration of the last exchange [s], and how many of the next steps ran during it."""
        self.until_air_s = inf
        """Simulated end of its time budget or of its energy for idling; it must not send later [s]."""
        self.is_out_of_time = False
        """Whether it has left out a transmission because there was no time left for it."""
        self.spent_before_j = 0.0
        """Energy spent before this round [J]."""
        self._keeps_time = experiment.runtime.clock != "wall"
        self.pacer = create_clock(experiment)
        self.wall_time = self.pacer if isinstance(self.pacer, WallTimeClock) else None
        """The same clock, if it measures the time of computing."""

    def scheduled_grid(
        self, layout: Layout, links: Iterable[int], turns: Turns, slowest: Modulation
    ) -> SlotTiming:
        """Plan the slots of a tree or a ring, whose largest frames have this layout."""
        access = plan_scheduled_access(
            self._experiment, layout, links=self.grid.access, turns=turns, slowest=slowest
        )
        return replace(
            self.grid, access=access, turns={device: turn for turn, device in enumerate(sorted(links))}
        )

    def budget_air_s(self, device: int) -> float:
        """Return the simulated time at which the time budget of any device ends [s]."""
        return hardware(self._experiment, device).budget_air_s

    def state_dict(self) -> dict[str, Any]:
        """Return clock, energy and the memories of components; all else follows from the round."""
        state: dict[str, Any] = {
            "air_s": self.air_s,
            "spent_j": self.spent_j,
            "until_air_s": self.until_air_s,
            "is_out_of_time": self.is_out_of_time,
            "mixing_has_effect": self.sources.has_effect,
        }
        if self.overlap[1]:
            state["overlap"] = list(self.overlap)
        if self.policy:
            state["policy"] = self.policy.state_dict()
        if self.channel and self.channel.custom:
            state["channel"] = self.channel.custom.state_dict()
        if self.battery:
            state["battery"] = self.battery.state_dict()
        if self.transceiver_memory:
            state["transceiver"] = deepcopy(self.transceiver_memory)
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint."""
        self.air_s, self.spent_before_j = state["air_s"], state["spent_j"]
        self.pacer.restart(self.air_s)
        self.until_air_s, self.is_out_of_time = state["until_air_s"], state["is_out_of_time"]
        self.sources.has_effect = state.get("mixing_has_effect", False)
        self.overlap = tuple(state.get("overlap", (0.0, 0)))
        self.transceiver_memory = deepcopy(state.get("transceiver", {}))
        if self.channel and self.channel.custom and "channel" in state:
            self.channel.custom.load_state_dict(state["channel"])
        if self.battery and "battery" in state:
            self.battery.load_state_dict(state["battery"])
        if self.policy and "policy" in state:
            self.policy.load_state_dict(state["policy"])

    @property
    def private(self) -> Private:
        """What a policy may learn of this device alone."""
        assert self.policy is not None
        battery_j = self.battery.level_j if self.battery else inf
        left_j = min(self.hardware.budget_j - self.spent_j, battery_j)
        return self.policy.trained._replace(
            energy_left_j=left_j, energy_spent_j=self.spent_j, battery_j=battery_j
        )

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
        if not (self.announces and self.row.partners):
            return 0.0
        power_w = self.hardware.tx_power_w + len(self.row.partners) * self.hardware.rx_power_w
        return power_w * self.grid.access.side_airtime_s(0)

    def catch_up(self, air_s: float, spent_j: float) -> None:
        """Continue in step with others, after a time in which this device was lost."""
        self.air_s, self.spent_before_j = max(self.air_s, air_s), max(self.spent_j, spent_j)
        self.pacer.restart(self.air_s)

    def enter_round(self, round_: int) -> MixingRow:
        """Find the neighbours and slots of a round of a changing graph, and return the neighbours."""
        assert self._upcoming is not None
        for missed in self.channel.missed_rounds(round_) if self.channel else ():
            self.enter_round(missed)
        if self._gossip_policy is None:
            links, decided, delay_s = self._upcoming.at(round_), None, 0.0
        else:
            links, self.choice, decided, delay_s = self._gossip_policy.decide(round_, self.private)
            self.announces = decided is None and not self.config.contends
        self._planned = round_, links, decided, delay_s
        found = self._rounds.of(round_, links, self.air_s + delay_s, decided)
        access, slots, self._round_end_air_s, self.medium, self.announcing_s = found
        links = decided.links if decided else links
        if self.channel:
            self.channel.begin_changing(round_, links, slots)
        if self.channel and self.channel.custom:  # it needs the slots, and then sets the length of frames
            self._rounds.best_sinr_db = self.channel.best_sinr_db
            self.postpone_slots()
        if self.battery and self._gossip_policy:
            round_s = self._round_end_air_s - self.air_s
            self.choice = self._gossip_policy.within_battery(round_, self.private, round_s)
        if links is self._entered:
            self.grid = replace(self.grid, access=access)
            return self.row
        self._entered = links
        row, turns_there = self._upcoming.own(links)
        self.row, partners = self._without_accomplices(row), row.partners
        self.grid = SlotTiming(
            access,
            slots[self._device],
            {device: turn for turn, device in enumerate(partners)},
            {device: slots[device] for device in partners},
            turns_there,
        )
        return self.row

    def enter_round_alone(self, round_: int) -> None:
        """Let the battery of an isolated device decide whether it trains in a round."""
        assert self.policy is not None
        self.choice, round_s = self.policy.alone(round_, self.private)
        self._round_end_air_s = self.air_s + round_s

    def postpone_slots(self) -> None:
        """Let the round of a changing graph that was entered begin at the present simulated time."""
        if self._planned:
            round_, links, decided, delay_s = self._planned
            access, _, self._round_end_air_s, *_ = self._rounds.of(
                round_, links, self.air_s + delay_s, decided
            )
            self.grid = replace(self.grid, access=access)

    def drop_links(self, partners: Collection[int]) -> MixingRow:
        """End the announcements: leave out some links in this round, and return the remaining row."""
        self.announces = False
        if partners:
            weights, shares = (
                {device: weight for device, weight in one.items() if device not in partners}
                for one in (self.row.weights, self.row.shares)
            )
            self.row, self._entered = replace(self.row, weights=weights, shares=shares), None
        return self.row

    def end_round(self) -> None:
        """Wait for the common end of a round of a changing graph, or of isolated devices with batteries."""
        self.advance_clock(max(self.air_s, min(self._round_end_air_s, self.until_air_s)))

    def begin_round(self) -> None:
        """Reset costs and counters for a new round."""
        self.spent_before_j = self.spent_j
        own = self.hardware
        if not self.row.is_awake:
            own = replace(own, idle_power_w=self._experiment.device.sleep_power_w)
        self.ledger, self._counters = Ledger(own), defaultdict(LinkCounters)
        self.sent_sizes = None
        self.values_out_of_range = 0
        self.analog_log = AnalogLog()
        self.method_log = {}

    @property
    def spent_j(self) -> float:
        """Energy spent since the start of the run [J]."""
        return self.spent_before_j + self.ledger.total_j

    def compute(self, trained: Trained | None, cpu_hz: float | None = None) -> None:
        """Charge the time and energy of local training.

        cpu_hz: the processor frequency [Hz]; None: full speed.
        """
        if trained is None or not self._keeps_time or self.wall_time:
            return
        own, measured = self.hardware, self._experiment.device.compute == "measured"
        modelled = own.cycles_per_sample * trained.samples if trained.cycles is None else trained.cycles
        cycles = own.cpu_hz * trained.processor_s if measured else modelled
        if self.choice and cpu_hz:  # a budget may have changed it
            self.choice = self.choice._replace(cpu_hz=cpu_hz)
        before_s = self.ledger.compute_air_s
        self.ledger.compute(cycles, cpu_hz)
        end_air_s = self.air_s + self.ledger.compute_air_s - before_s
        exchange_air_s, num_steps = self.overlap
        if num_steps and trained.local_steps:
            self.overlap = (0.0, 0)
            share = min(1.0, num_steps / trained.local_steps)
            end_air_s = max(self.air_s, end_air_s - min(exchange_air_s, share * (end_air_s - self.air_s)))
        self.advance_clock(end_air_s)

    def charge_extra(self, choice: Choice) -> None:
        """Charge the time and the energy that the policy has added to this round."""
        if self._keeps_time:
            self.ledger.extra_air_s += choice.extra_s
            self.ledger.extra_j += choice.extra_j
            self.advance_clock(self.air_s + choice.extra_s)

    def charge_wall_time(self, cpu_hz: float | None = None, *, is_idle: bool = False) -> None:
        """With `device.compute = "wall"`, charge the time since the last call or exchange as computing."""
        if not self.wall_time:
            return
        wall_s = self.wall_time.lap_wall_s()
        if is_idle:
            self.advance_clock(self.air_s + wall_s)
            return
        before_s = self.ledger.compute_air_s
        self.ledger.compute(self.hardware.cpu_hz * wall_s, cpu_hz)
        self.advance_clock(self.air_s + self.ledger.compute_air_s - before_s)

    @contextmanager
    def communicating(self) -> Iterator[None]:
        """Enclose messages between two exchanges, whose wall-clock time is no computing."""
        self.charge_wall_time()
        yield
        if self.wall_time:
            self.wall_time.lap_wall_s()

    def charge_coding(self, cycles: float) -> None:
        """Charge the time and energy of compressing, at full speed; the clock stops at the time budget."""
        if self._keeps_time:
            self.ledger.compute(cycles)
            end_air_s = min(self.air_s + self.hardware.compute_air_s(cycles), self.hardware.budget_air_s)
            self.advance_clock(max(end_air_s, self.air_s))

    def advance_clock(self, air_s: float) -> None:
        """Set the simulated clock, and charge the idle power for the time that has passed."""
        if self._keeps_time:
            self.ledger.charge_idle(air_s - self.air_s)
            self.air_s = air_s

    def end_exchange(self, end_air_s: float) -> None:
        """Advance the clock to the end of an exchange; with random access the radio was on until then."""
        began_air_s = self.air_s
        self.advance_clock(min(end_air_s, self.until_air_s))
        # A client knows the rounds in which it has neither an uplink nor a downlink, and does not listen.
        is_unused = isinstance(self.medium, StarMedium) and not self.ledger.links
        if self.medium is not None and not is_unused:
            self.ledger.listen(self.row.partners, self.air_s - began_air_s)

    def reserve(self, max_energy_j: float) -> None:
        """Set the time from which this device must not send.

        Until then its budget pays for idling and for one exchange of max_energy_j.
        """
        own = self.ledger.hardware
        spare_j = max(own.budget_j - self.spent_j - max_energy_j, 0.0)
        waiting_w = waiting_power_w(self.config, own) if self.row.partners else own.idle_power_w
        idle_s = spare_j / waiting_w if waiting_w else inf
        self.until_air_s = min(own.budget_air_s, self.air_s + idle_s)

    def can_send_until(self, air_s: float) -> bool:
        """Return whether a transmission that ends at air_s can be sent; if not, set `is_out_of_time`."""
        self.is_out_of_time = self.is_out_of_time or air_s > self.until_air_s
        return air_s <= self.until_air_s

    def snrs_db(self, round_: int) -> dict[int, float]:
        """Return the SNR of each neighbour's signal in a round: Es/N0, fading included [dB]."""
        return {device: link.round_snr_db(round_, device) for device, link in self.links.items()}

    def link_snrs_db(self, round_: int) -> dict[int, float]:
        """Return the SINR with which this device's frames arrive in a round, or a server's uplinks [dB]."""
        me = self._device
        if not (self._experiment.aggregation.num_servers and me == SERVER):
            return {device: self._sinr_db(round_, me, device, self.tuning) for device in self.row.shares}
        found = {SERVER: inf}
        for client in self.links:
            tuning = UNTUNED
            if self.policy and self.policy.decided:
                tuning = self.policy.limits.tuning(client, self.policy.decided.of(client))
            found[client] = self._sinr_db(round_, client, me, tuning)
        return found

    def _sinr_db(self, round_: int, sender: int, receiver: int, tuning: Tuning) -> float:
        if self.config.kind == "ideal" or not self.config.has_snr:
            return inf
        link = self.links[receiver if sender == self._device else sender]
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

    def counters(self, device: int) -> LinkCounters:
        """Return this round's counters of the link to a neighbour."""
        return self._counters[device]

    def tally(self) -> Tally:
        """Return this round's counters and costs."""
        has_bytes = self.config.kind != "analog"
        return Tally(self.air_s, self.ledger, self._counters, self.values_out_of_range, has_bytes)

    @contextmanager
    def reopening(self, tally: Tally) -> Iterator[None]:
        """Charge a round that has ended, since the one that has begun may never be reported."""
        current, before_j = (self.ledger, self._counters), tally.ledger.total_j
        self.ledger, self._counters = tally.ledger, defaultdict(LinkCounters, tally.counters)
        try:
            yield
        finally:
            tally.counters.update(self._counters)
            self.spent_before_j += tally.ledger.total_j - before_j
            self.ledger, self._counters = current

    def _without_accomplices(self, row: MixingRow) -> MixingRow:
        """Give other attackers the weight 0, and so no power: an analog sum cannot be taken apart later."""
        if not self._accomplices:
            return row
        return replace(row, weights={d: 0.0 if d in self._accomplices else w for d, w in row.weights.items()})


def _analog_accomplices(experiment: Experiment, device: int) -> set[int]:
    """Return all attackers, if the device is one that sends malicious updates in analog gossip."""
    found = attackers(experiment)
    is_needed = experiment.radio.kind == "analog" and device in found and found[device].lies
    return set(found) if is_needed else set()
