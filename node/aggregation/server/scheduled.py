"""Rounds in which a policy on the server decides who trains and sends, and how.

    | schedule | model to those that train | local steps | updates of those that send, and reports |

There is no fixed grid of slots. With `tdma` the server polls: each client has the channel for as long as its
frames, retransmissions and ACKs take, in the order in which the clients become ready. All transmissions have
the server at one end, so its ledger has these durations. A deadline ends the round for all: a client whose
turn ends later has paid in vain, and can be chosen again at once.

Every client passes its state to the server at the start of a round. That frame is no radio transmission: a
client pays for a report when it has trained, and has only idled since, which the server can account for.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf
from typing import Self

import numpy as np
import torch

from node.aggregation.exchange_loop import ExchangeLoop
from node.aggregation.programs import Program, Wait
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.phases import Round, RoundPhase
from node.aggregation.server.role import Role
from node.aggregation.server.roles import MODEL, Learner, create_phases
from node.aggregation.server.scaffold import Scaffold
from node.peers.frame_filter import Frame, PartFormat
from node.peers.neighbours import Stamp
from node.transport.payloads import SendBuffer
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.participation import SERVER
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import training_s
from protocol.link.access.star import Signalling, Star, Turn
from protocol.link.quality import Quality
from protocol.policy.decision import TOLERANCE, Decisions
from protocol.policy.state import Private
from protocol.radio.hardware import hardware
from protocol.wire.choice import BASIC_FIELDS, VALUES_BYTES, Choice, pack_values, unpack_values
from protocol.wire.frame import Kind

SCHEDULE = 2
TRAINING = 3
END = 4
"""Further parts of a round. The frames of the last two are void, and carry a simulated time: when local steps
begin (from the server) and end (from a client), and when the round ends."""
_SCHEDULE_BYTES = 8 * (len(BASIC_FIELDS[1:]) + 2)
"""Numbers are float64, and leave out the first field, which the receiver can infer. A client's choice is
followed by the number of clients that train, by flags, and by values for its method."""
_HAS_REPORTS = 1
_HAS_EXTRA_COSTS = 2
"""The flags. Extra costs follow in a second schedule, in the part TRAINING, so that other runs send none."""
_EXTRA_BYTES = 8 * (len(Choice._fields) - len(BASIC_FIELDS))
_QUALITY_BYTES = 8 * 2 * len(Quality._fields)
"""With a custom channel, a schedule ends with the quality of the client's uplink and downlink. Only the
simulation needs it, so it takes no airtime."""


class ScheduledRole(Role, ABC):
    """What the server and its clients have in common; the downlinks come before the local steps."""

    def __init__(self, learner: Learner, links: ServerLinks, loop: ExchangeLoop) -> None:
        radio = links.radio
        self._radio = radio
        assert radio.policy is not None
        self._policy = radio.policy
        radio.use_access(_without_slots(radio.links.grid.access))
        self._star = Star(SERVER, (), {}, {})
        """The links of the downlinks or the uplinks that are under way."""
        phases = create_phases(learner, links, lambda _: self._star, answer_part=END)
        super().__init__(learner.experiment, links, loop, learner.x, learner.scaffold, phases)
        self._downlinks = [phase for phase in phases if phase.is_downlink]
        self._uplinks = [phase for phase in phases if phase not in self._downlinks]
        most = Signalling.at_most(learner.experiment, radio.links.grid.access)
        self._signalling_j = sum(most.tx_rx_j(radio.hardware, learner.device))
        self._signalling = most
        self._has_reports = False
        self._downlink_codec = learner.downlink_codec

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for all phases of a round, and for its signalling [J]."""
        return super().max_energy_j + self._signalling_j

    def begin_round(self, round_: int) -> None:
        """Do nothing: the schedule is charged, so it waits until the budgets are known to cover the round."""

    def open_round(self, round_: int) -> bool:
        """Exchange the schedule and the model, and set this device's choice; raises BadInput."""
        with self._radio.meter.communicating():
            self._loop.pace()
            self._radio.reserve(self.max_energy_j)
            self._links.run(self._loop, round_, self._radio.links.grid.turns, self._opening(round_))
        choice = self._radio.choice
        assert choice is not None
        self._begin_training(round_, is_chosen=choice.trains)
        self.start = None  # the caller may still repair the variances of the received model
        if self._scaffold is not None:
            self._scaffold.renew_bias()
        return True

    def take_over(self, previous: Self) -> None:
        """Keep the schedule of round 0, which cannot be exchanged twice."""
        self._signalling = previous._signalling
        self._has_reports = previous._has_reports
        self._downlink_codec.begin(0, clients=self._peers.neighbours)
        self._begin_training(0, is_chosen=previous._trains)

    @abstractmethod
    def _opening(self, round_: int) -> Program:
        """Return the program that precedes the local steps."""

    def _learn_control(self, scaffold: Scaffold, update: torch.Tensor) -> None:
        choice = self._radio.choice
        # Without an update that is sent, the server's copy would be wrong.
        if choice and choice.sends and choice.local_steps and scaffold.share:
            share = choice.local_steps / self._policy.limits.max_local_steps[self._peers.device]
            scaffold.learn_(update, min(share, scaffold.share))

    def _exchange(self, round_: Round) -> None:
        self._loop.pace()
        self._radio.reserve(sum(phase.max_energy_j for phase in self._uplinks) + self._signalling_j)
        self._links.run(self._loop, round_.number, self._radio.links.grid.turns, self._program(round_))

    @property
    def _last_part(self) -> int:
        return END

    @property
    def _state(self) -> tuple[float, ...]:
        """The private values that a client passes on; the last, its battery, only if batteries recharge."""
        private = self._radio.private
        return private[1:] if self._experiment.budget.recharges else private[1:-1]

    @property
    def _values_bytes(self) -> int:
        return VALUES_BYTES if self.method and is_custom(self._experiment.policy.kind) else 0

    def _part_formats(self) -> dict[int, PartFormat]:
        formats = super()._part_formats()
        sizes = {Kind.STATE: 8 * len(self._state), Kind.SCHEDULE: _SCHEDULE_BYTES + self._values_bytes}
        if self._radio.channel:
            sizes[Kind.SCHEDULE] += _QUALITY_BYTES
        signalling = PartFormat(sizes | {Kind.PARAMETERS: 0}, formats[MODEL].layout)
        training = PartFormat({Kind.SCHEDULE: _EXTRA_BYTES, Kind.PARAMETERS: 0}, formats[MODEL].layout)
        return formats | {SCHEDULE: signalling, TRAINING: training, END: signalling}

    def _await(self, devices: Sequence[int], kind: Kind, part: int) -> Iterator[Wait]:
        """Listen for a frame of each device, and return the waits for them."""
        inbox = self._peers.inbox
        inbox.await_(devices, kind, part=part)
        return (partial(inbox.may_come, device, kind, part) for device in devices)

    def _frames(self, devices: Iterable[int], kind: Kind, part: int) -> dict[int, Frame]:
        found = {device: self._peers.inbox.get(device, kind, part=part) for device in devices}
        return {device: frame for device, frame in found.items() if frame is not None}

    def _send_numbers(
        self,
        devices: Sequence[int],
        kind: Kind,
        numbers: Sequence[float | None],
        more: bytes = b"",
        part: int = SCHEDULE,
    ) -> None:
        outgoing = SendBuffer(np.frombuffer(np.array(numbers, dtype="<f8").tobytes() + more, np.uint8).copy())
        self._peers.send(devices, kind, outgoing, Stamp(self._radio.meter.air_s, part))

    def _send_time(self, devices: Sequence[int], part: int, air_s: float) -> None:
        self._peers.send_void(devices, Kind.PARAMETERS, Stamp(air_s, part))


class SchedulingServer(ScheduledRole):
    """The server: it calls the policy once for all devices, and keeps the time of the round."""

    _training: tuple[int, ...] = ()
    _sending: tuple[int, ...] = ()
    """The devices whose updates are averaged; unlike `_training`, they may include the server's own."""
    _deadline_air_s = inf

    def take_over(self, previous: Self) -> None:
        """Keep the chosen devices and the deadline of round 0."""
        super().take_over(previous)
        self._training = previous._training
        self._sending = previous._sending
        self._deadline_air_s = previous._deadline_air_s

    def postpone_round(self, delay_air_s: float) -> None:
        """Move the deadline."""
        self._deadline_air_s += delay_air_s

    def _opening(self, round_: int) -> Program:
        clients = tuple(self._peers.neighbours)
        radio = self._radio
        self._deadline_air_s = radio.meter.air_s + self._experiment.aggregation.round_deadline_air_s
        yield from self._await(clients, Kind.STATE, SCHEDULE)
        self._announce(round_, self._frames(clients, Kind.STATE, SCHEDULE))
        # All devices begin with the same model. A codec begins the memories of all clients in each round.
        receivers = self._training if round_ else ()
        is_broadcast = radio.links.grid.access.radio.cast == "broadcast"
        downlinks = dict.fromkeys(receivers, Turn()) if is_broadcast else _turns(receivers)
        has_memory = self._experiment.codec.has_memory and not self._experiment.aggregation.has_ideal_downlink
        self._star = Star(SERVER, clients if has_memory else (*downlinks,), {}, downlinks)
        start_air_s = radio.meter.air_s + self._signalling.schedule_s
        yield from _run(self._downlinks, Round(round_, None, start_air_s))
        end_air_s = max(start_air_s, self._links.end())
        if radio.config.access == "tdma":
            end_air_s = radio.meter.air_s + sum(self._airtimes_s().values())
        self._send_time(self._training, TRAINING, end_air_s)
        self._links.link.end_air_s = end_air_s

    def _announce(self, round_: int, states: Mapping[int, Frame]) -> None:
        """Decide for the devices that are present, and send the schedule."""
        radio = self._radio
        policy = self._policy
        private = {device: self._private(device, *_numbers(frame)) for device, frame in states.items()}
        absent = sorted(self._peers.neighbours.keys() - states.keys())
        private[SERVER] = radio.private
        wanted = policy.decider.decide(policy.state(round_, private, absent=absent))
        decided = self._begin_affordable(round_, wanted, private)
        policy.decided = decided
        self._training = tuple(device for device in states if decided.trains[device])
        self._sending = tuple(np.flatnonzero(decided.sends).tolist())
        self._signalling = Signalling.of(radio.links.grid.access, len(self._training))
        self._has_reports = policy.is_private
        receivers: dict[tuple[Choice, bytes], list[int]] = {}
        for device in self._training:
            radio.counters.add_link(device)
            values = pack_values(policy.values_of(device)) if self._values_bytes else b""
            if radio.channel:
                both = [radio.quality(device, SERVER), radio.quality(SERVER, device)]
                values += np.array(both, dtype="<f8").tobytes()
            receivers.setdefault((decided.of(device), values), []).append(device)
        for (choice, values), devices in receivers.items():
            extra = choice[len(BASIC_FIELDS) :]
            flags = _HAS_REPORTS * self._has_reports + _HAS_EXTRA_COSTS * any(extra)
            numbers = [*choice[1 : len(BASIC_FIELDS)], len(self._training), flags]
            self._send_numbers(devices, Kind.SCHEDULE, numbers, values)
            if any(extra):
                self._send_numbers(devices, Kind.SCHEDULE, extra, part=TRAINING)
        radio.meter.ledger.transmit(self._training, self._signalling.schedule_s)
        silent = [device for device in self._peers.neighbours if device not in self._training]
        self._peers.send_void(silent, Kind.SCHEDULE, Stamp(radio.meter.air_s, SCHEDULE))
        for device in absent:
            self._links.link.record_missing(device)
        default = policy.limits.default(SERVER)  # the downlink keeps the configured power, band and bits
        radio.follow(
            decided.of(SERVER)._replace(
                tx_power_dbm=default.tx_power_dbm, band_share=default.band_share, bits=default.bits
            )
        )

    def _begin_affordable(self, round_: int, decided: Decisions, private: Mapping[int, Private]) -> Decisions:
        """Return a decision without the devices that cannot pay for it, and begin the round of the channel.

        Devices that rest change a custom channel, so its round is repeated until no further one does.
        """
        policy = self._policy
        channel = self._radio.channel
        if not (channel and channel.custom):
            return policy.affordable_at_server(round_, decided, private)
        before = channel.custom.snapshot()
        wanted = decided
        while True:
            policy.decided = decided
            channel.begin_star(round_, np.flatnonzero(decided.sends), np.flatnonzero(decided.trains))
            affordable = policy.affordable_at_server(round_, wanted, private, decided)
            if np.array_equal(affordable.trains, decided.trains):
                return affordable
            channel.custom.load_state_dict(before)
            decided = affordable

    def _private(
        self, device: int, loss: float, update_norm: float, spent_j: float, battery_j: float = inf
    ) -> Private:
        left_j = min(hardware(self._experiment, device).budget_j - spent_j, battery_j)
        return Private(left_j, loss, update_norm, spent_j, battery_j)

    def _program(self, round_: Round) -> Program:
        radio = self._radio
        before_s = self._airtimes_s()
        if SERVER not in self._sending:
            round_.update = None
        uplinks = _turns(device for device in self._sending if device != SERVER)
        self._star = Star(SERVER, (*uplinks,), uplinks, {})
        round_.chosen = self._sending
        waits = self._await(self._training, Kind.PARAMETERS, TRAINING)
        combining = _run(self._uplinks, round_)
        yield from waits
        if self._deadline_air_s == inf:
            yield from combining
            ends_s = self._end_turns(before_s)
        else:  # whether a client is late depends on all turns before its own
            yield from (partial(self._links.is_pending, inbound) for inbound in round_.uplinks)
            ends_s = self._end_turns(before_s)
            self._drop_late(round_, ends_s)
            yield from combining
        end_air_s = max(radio.meter.air_s, min(max(ends_s.values(), default=0.0), self._deadline_air_s))
        if self._experiment.budget.recharges and not (self._training or self._trains):
            # As in gossip, or waiting for energy would take no time.
            end_air_s = min(radio.meter.air_s + max(training_s(self._experiment)), self._deadline_air_s)
        self._send_time((*self._peers.neighbours,), END, end_air_s)
        self._links.link.end_air_s = end_air_s

    def _drop_late(self, round_: Round, ends_s: Mapping[int, float]) -> None:
        """Discard updates whose turns end after the deadline, at which a policy may aim exactly."""
        latest_s = max(self._deadline_air_s, self._radio.meter.air_s) + TOLERANCE
        for inbound in round_.uplinks:
            if inbound.has_arrived and ends_s.get(inbound.device, 0.0) > latest_s:
                inbound.intact = np.zeros_like(inbound.intact)
                self._links.link.record_missing(inbound.device, is_late=True)

    def _end_turns(self, before_s: Mapping[int, float]) -> dict[int, float]:
        """Charge the reports, and return when each client's turn ends, given its airtime before it."""
        radio = self._radio
        trained = self._frames(self._training, Kind.PARAMETERS, TRAINING)
        for device in trained if self._has_reports else ():
            radio.meter.ledger.receive(device, self._signalling.report_s)
        # A compressed update is ready later than the local steps end.
        sent = self._frames(trained, Kind.PARAMETERS, MODEL)
        ready_s = {
            d: max(frame.header.air_s, sent.get(d, frame).header.air_s) for d, frame in trained.items()
        }
        busy_s = {device: total_s - before_s[device] for device, total_s in self._airtimes_s().items()}
        config = radio.config
        end_s = 0.0
        ends_s = {}
        if config.kind == "analog" and config.analog.superposition == "over_the_air":
            return dict.fromkeys(busy_s, max(ready_s.values(), default=0.0) + sum(busy_s.values()))
        for device in sorted(ready_s, key=ready_s.__getitem__):
            start_s = max(end_s, ready_s[device]) if config.access == "tdma" else ready_s[device]
            end_s = start_s + busy_s[device]
            ends_s[device] = end_s
        return ends_s

    def _airtimes_s(self) -> dict[int, float]:
        """Return the airtime that the link to each client that trains has taken in this round [s]."""
        accounts = {device: self._radio.meter.ledger.account(device) for device in self._training}
        return {device: one.tx_air_s + one.rx_air_s for device, one in accounts.items()}


class ScheduledClient(ScheduledRole):
    """A client: it follows the schedule, and its radio stays off unless it trains."""

    _is_answered = False
    """Whether the server has sent a schedule in this round, void or not."""

    def take_over(self, previous: Self) -> None:
        """Keep the server's answer in round 0."""
        super().take_over(previous)
        self._is_answered = previous._is_answered

    def _opening(self, round_: int) -> Program:
        radio = self._radio
        radio.follow(self._policy.limits.default(self._peers.device).resting())
        self._send_numbers((SERVER,), Kind.STATE, self._state)
        yield from self._await((SERVER,), Kind.SCHEDULE, SCHEDULE)
        schedule = self._peers.inbox.get(SERVER, Kind.SCHEDULE, part=SCHEDULE)
        self._is_answered = schedule is not None
        if schedule is None:
            self._links.link.record_missing(SERVER)
        if schedule is None or schedule.is_void:
            return
        sends, power_dbm, share, bits, steps, cpu_hz, num_clients, flags = _numbers(schedule)
        choice = Choice(True, bool(sends), power_dbm, share, int(bits), int(steps), cpu_hz)
        radio.follow(choice)
        self._policy.received = unpack_values(
            schedule.payload[_SCHEDULE_BYTES:][: self._values_bytes].tobytes()
        )
        if radio.channel:
            up, down = schedule.payload[-_QUALITY_BYTES:].view("<f8").reshape(2, -1).tolist()
            me = self._peers.device
            radio.channel.qualities = {(me, SERVER): Quality(*up), (SERVER, me): Quality(*down)}
        self._signalling = Signalling.of(radio.links.grid.access, int(num_clients))
        self._has_reports = bool(int(flags) & _HAS_REPORTS)
        radio.counters.add_link(SERVER)
        radio.meter.ledger.receive(SERVER, self._signalling.schedule_s)
        self._star = Star(SERVER, (), {}, _turns([self._peers.device]))
        downlinks = _run(self._downlinks if round_ else (), Round(round_, None, radio.meter.air_s))
        self._links.link.process_frames(self._loop.watch)  # the model may have come with the schedule
        extra = self._await((SERVER,) if int(flags) & _HAS_EXTRA_COSTS else (), Kind.SCHEDULE, TRAINING)
        yield from chain(downlinks, extra, self._await((SERVER,), Kind.PARAMETERS, TRAINING))
        if frame := self._peers.inbox.get(SERVER, Kind.SCHEDULE, part=TRAINING):
            extra_s, extra_j = _numbers(frame)
            radio.follow(choice._replace(extra_s=extra_s, extra_j=extra_j))
        self._follow_clock(TRAINING)

    def _program(self, round_: Round) -> Program:
        radio = self._radio
        choice = self._radio.choice
        assert choice is not None
        ending = self._await((SERVER,) if self._is_answered else (), Kind.PARAMETERS, END)
        if choice.trains:
            self._send_time((SERVER,), TRAINING, radio.meter.air_s)
            if self._has_reports:
                radio.meter.ledger.transmit((SERVER,), self._signalling.report_s)
        self._star = Star(SERVER, (), _turns([self._peers.device]), {})
        yield from chain(_run(self._uplinks if choice.sends else (), round_), ending)
        self._follow_clock(END)

    def _follow_clock(self, part: int) -> None:
        """End the exchange at the time that the server has sent."""
        if frame := self._peers.inbox.get(SERVER, Kind.PARAMETERS, part=part):
            is_cut = part == END and self._experiment.aggregation.server_skips_stragglers
            self._links.link.end_air_s = max(0.0 if is_cut else self._radio.meter.air_s, frame.header.air_s)


def _without_slots(access: Access) -> Access:
    uplink = access.uplink and _without_slots(access.uplink)
    return replace(access, num_slots=0, pauses=None, uplink=uplink)


def _turns(devices: Iterable[int]) -> dict[int, Turn]:
    """Give each link a turn of its own; without slots, a turn only keeps its frames in order."""
    return {device: Turn(device) for device in devices}


def _run(phases: Iterable[RoundPhase], round_: Round) -> Program:
    """Let all phases listen, and return their programs one after the other."""
    return chain(*[phase.begin(round_) for phase in phases])


def _numbers(frame: Frame) -> list[float]:
    return [*frame.payload[:_SCHEDULE_BYTES].view("<f8").tolist()]
