"""Phases: the steps of a round with a server. Each is one end of the uplinks or the downlinks of a vector.

    uplink      `Upload` on the client, `Gather` on the server
    downlink    `Broadcast` on the server, `Overwrite` on the client

All phases of a round begin to listen at once, and then run one after the other.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import inf

import torch

from node.aggregation.mixing import WeightedSum
from node.aggregation.programs import Program
from node.aggregation.server.links import ServerLinks
from node.host.checkpoint import State
from node.peers.frame_filter import PartFormat
from node.peers.neighbours import Stamp
from node.radio.link_layer import Inbound, Outbound, accumulate_
from node.radio.packets import encode_packets, quantised, rounding_stream, spans
from node.radio.phy import FrameFormat
from node.transport.payloads import BufferPool
from protocol.experiment.experiment import Experiment
from protocol.link.access.star import Star, Turn
from protocol.link.budgets.max_energy import digital_step_j
from protocol.random_streams import Purpose, stream
from protocol.wire.choice import FULL_BITS
from protocol.wire.codecs.codec import Chunk, Layout
from protocol.wire.frame import Kind


@dataclass
class Round:
    """What the phases of one device share in a round."""

    number: int
    update: torch.Tensor | None
    """The change of x in the local steps; None if this device has none."""
    ready_air_s: float
    """Simulated time at which the earlier phases have received their frames [s]."""
    deadline_air_s: float = inf
    """Frames that arrive later are not used [s]."""
    busy_until_air_s: dict[int, float] = field(default_factory=dict)
    """On a server: the time until which it has no use for a straggler, and sends it nothing [s]."""
    chosen: Sequence[int] | None = None
    """On a server: the devices that its policy lets send; None: those drawn from the seed."""
    uplinks: list[Inbound] = field(default_factory=list)
    """On a server: the digital frames for which its phases listen."""


@dataclass(frozen=True)
class Route:
    """The way of one vector: its links in each round, and its frames."""

    links: ServerLinks
    star: Callable[[int], Star]
    frame_format: FrameFormat
    max_links: int = 1
    """The most links of this device that use the radio in one direction."""
    answer_part: int | None = None
    """The part of the server's frame that follows the uplinks, if that is not their own."""
    bucket_bytes: int = 0
    """0 if the vector is sent as one frame."""
    num_uplinks: int = 1
    """The most clients that send to one server in a round."""


def downlink_route(experiment: Experiment, route: Route) -> Route:
    """Return the way of a vector to the clients; an ideal downlink has float32, whatever the codec."""
    if not experiment.aggregation.has_ideal_downlink:
        return route
    layout = Layout("float32", route.frame_format.layout.num_values, experiment.codec.packet_bytes, False)
    return replace(route, frame_format=replace(route.frame_format, layout=layout))


class Combiner(ABC):
    """The method of a `Gather`: it combines the vectors of the clients."""

    def state_dict(self) -> State:
        """Return what it keeps between rounds."""
        return {}

    def load_state_dict(self, state: State) -> None:  # noqa: B027  # most methods keep nothing
        """Continue from a checkpoint."""

    @abstractmethod
    def fallback(self, device: int) -> torch.Tensor:
        """Return the values that replace impossible ones in a client's accepted packets."""

    @abstractmethod
    def begin(self, round_: Round) -> None:
        """Begin with the vector of the server's own device."""

    @abstractmethod
    def add_(self, inbound: Inbound) -> None:
        """Add the usable packets of a client's frame, if any; clients come in ascending order."""

    @abstractmethod
    def add_bucket_(self, device: int, values: torch.Tensor, bucket: Chunk, first_packet: int) -> None:
        """Add the values of a client's bucket."""

    @abstractmethod
    def step_(self, round_: int) -> None:
        """Apply the result."""


class RoundPhase(ABC):
    """One step of a round, for as long as the run lasts."""

    sends = is_downlink = False

    def __init__(self, route: Route) -> None:
        self._links, self._star, self._format = route.links, route.star, route.frame_format
        self._peers, self._radio = route.links.peers, route.links.radio
        self.part, self.layout = route.frame_format.part, route.frame_format.layout
        self._route, self._max_links = route, route.max_links
        self._answer_part = self.part if route.answer_part is None else route.answer_part

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for this phase in a round [J]."""
        if self.is_downlink and self._radio.grid.access.has_ideal_downlink:
            return 0.0
        sent_to, receives = (self._max_links, 0) if self.sends else (0, self._max_links)
        return digital_step_j(self._radio.grid.access, self._radio.hardware, sent_to, receives=receives)

    @property
    def expected_bytes(self) -> Mapping[Kind, int]:
        """The payload size of each kind of frame that it receives."""
        if self.sends:
            return {Kind.ACK: -(-self.layout.num_packets // 8)}
        return {Kind.PARAMETERS: self._format.side_bytes + self.layout.payload_bytes}

    @property
    def part_formats(self) -> dict[int, PartFormat]:
        """Formats by part that replace those of `expected_bytes`."""
        return {}

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return the devices from which it receives a frame in a round, void or not."""
        return {}

    def state_dict(self) -> State:
        """Return what it keeps between rounds, by names that no other phase of the device uses."""
        return {}

    def load_state_dict(self, state: State) -> None:  # noqa: B027  # most phases keep nothing
        """Continue from the states of all phases."""

    @abstractmethod
    def begin(self, round_: Round) -> Program:
        """Listen for the frames of a round, and return the program that sends or uses them."""

    @cached_property
    def _buffers(self) -> BufferPool:
        return self._peers.buffer_pool(self.layout.payload_bytes)

    def _listen(self, round_: Round, device: int, turn: Turn, fallback: torch.Tensor) -> Inbound:
        return self._links.link_layer.expect_frame(
            self._format, device, fallback, turn=turn.data, deadline_air_s=round_.deadline_air_s
        )

    def _send(self, round_: Round, vector: torch.Tensor, turns: Mapping[int, Turn]) -> Outbound:
        [outgoing], seed, me = self._buffers.take(1), self._radio.seed, self._peers.device
        if (bits := self._radio.tuning.bits) < FULL_BITS:
            rng = stream(seed, Purpose.POLICY_ROUNDING, round_=round_.number, attempt=self.part, a=me)
            vector = quantised(vector, self.layout, bits, rng)
        rounding = rounding_stream(self.layout, seed, round_.number, part=self.part, device=me)
        self._radio.values_out_of_range += encode_packets(vector, self.layout, outgoing.payload, rounding)
        data_turns = {device: turn.data for device, turn in turns.items()}
        return self._links.link_layer.send(self._format, outgoing, data_turns, ready_air_s=round_.ready_air_s)

    def _may_answer(self, server: int) -> bool:
        """Say whether the server's frame that follows the uplinks may still come."""
        return self._peers.inbox.may_come(server, Kind.PARAMETERS, self._answer_part)

    def _send_void(self, devices: Sequence[int], air_s: float = 0.0) -> None:
        """Tell devices that they get no such vector in this round; their clocks advance to air_s."""
        self._peers.send_void(devices, Kind.PARAMETERS, Stamp(air_s, self.part))


class Upload(RoundPhase):
    """A client sends a vector to its server."""

    sends = True

    def __init__(self, route: Route, vector: Callable[[Round], torch.Tensor | None]) -> None:
        """vector: returns what to send; None: nothing."""
        super().__init__(route)
        self._vector = vector

    def begin(self, round_: Round) -> Program:
        """Send the vector, and wait for its ACKs until the server answers: after that none comes."""
        star = self._star(round_.number)
        turn = star.uplinks.get(self._peers.device)
        if turn is None or (vector := self._vector(round_)) is None:
            self._send_void([star.server])
            return
        yield from self._upload(round_, vector, star.server, turn)

    def _upload(self, round_: Round, vector: torch.Tensor, server: int, turn: Turn) -> Program:
        sent = self._send(round_, vector, {server: turn})
        yield lambda: self._links.is_pending(sent) and self._may_answer(server)


class Gather(RoundPhase):
    """A server receives a vector from each client, and lets a method combine them."""

    def __init__(self, route: Route, method: Combiner) -> None:
        super().__init__(route)
        self._method = method

    def state_dict(self) -> State:
        """Return the state of the method."""
        return self._method.state_dict()

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._method.load_state_dict(state)

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return all clients."""
        star = self._star(round_)
        return {**dict.fromkeys(star.clients, Turn()), **star.uplinks}

    def begin(self, round_: Round) -> Program:
        """Listen to all clients."""
        senders = self.senders(round_.number).items()
        inbounds = [self._listen(round_, d, t, self._method.fallback(d)) for d, t in senders]
        round_.uplinks += inbounds
        return self._combine(round_, inbounds)

    def _combine(self, round_: Round, inbounds: Sequence[Inbound]) -> Program:
        self._method.begin(round_)
        for inbound in inbounds:
            yield inbound
            if inbound.arrival_air_s > round_.deadline_air_s:
                round_.busy_until_air_s[inbound.device] = inbound.arrival_air_s
            if inbound.receiving.late and inbound.receiving.attempt == 0:
                self._links.link_layer.record_missing(inbound.device, is_late=True)
            self._method.add_(inbound)
            if inbound.has_arrived and inbound.usable.any():
                self._radio.sources.add_uplink(inbound.device)
            inbound.pieces.clear()
            round_.ready_air_s = max(round_.ready_air_s, inbound.end_air_s)
        self._method.step_(round_.number)


class Broadcast(RoundPhase):
    """A server sends a vector to the clients that have a downlink."""

    sends = is_downlink = True

    def __init__(self, route: Route, vector: torch.Tensor, *, is_last: bool) -> None:
        """is_last: whether it ends the round, and so gives the other clients the simulated time.

        In an earlier phase, that time would depend on which later frames have arrived on the host.
        """
        super().__init__(route)
        self._vector, self._is_last = vector, is_last

    def begin(self, round_: Round) -> Program:
        """Send the vector, and wait for its ACKs."""
        star = self._star(round_.number)
        # The ACK for a straggler may lie beyond the budget, rounds ahead; that does not end the run.
        self._radio.is_out_of_time = False
        turns = {d: turn for d, turn in star.downlinks.items() if self._is_free(round_, d, turn)}
        if turns:
            yield from self._broadcast(round_, turns)
        self._send_void([d for d in star.clients if d not in turns], self._links.end() * self._is_last)

    def _broadcast(self, round_: Round, turns: Mapping[int, Turn]) -> Program:
        sent = self._send(round_, self._vector, turns)
        if self._links.acknowledged and not self._radio.grid.access.has_ideal_downlink:
            yield sent

    def _is_free(self, round_: Round, device: int, turn: Turn) -> bool:
        """Say whether a client is still in the run, and done with its last update when its turn begins."""
        grid = self._radio.grid
        start_air_s = grid.access.downlink.data_start_s(round_.ready_air_s, grid.slot, turn.data)
        is_busy = round_.busy_until_air_s.get(device, 0.0) > start_air_s
        return not (is_busy or self._peers.inbox.has_ended(device))


class Overwrite(RoundPhase):
    """A client replaces a vector by its server's; it keeps its older values for packets that it misses."""

    is_downlink = True

    def __init__(self, route: Route, vector: torch.Tensor) -> None:
        super().__init__(route)
        self._vector, self._scratch = vector, WeightedSum(self.layout, vector)

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return the server."""
        star = self._star(round_)
        return {star.server: star.downlinks.get(self._peers.device, Turn())}

    def begin(self, round_: Round) -> Program:
        """Listen to the server."""
        [(server, turn)] = self.senders(round_.number).items()
        return self._overwrite(round_, self._listen(round_, server, turn, self._vector))

    def _overwrite(self, round_: Round, inbound: Inbound) -> Program:
        yield inbound
        overwrite_(self._vector, inbound, self._scratch)
        if inbound.has_arrived and inbound.usable.any():
            self._radio.sources.add_downlink(inbound.device)
        inbound.pieces.clear()
        round_.ready_air_s = max(round_.ready_air_s, inbound.end_air_s)


def overwrite_(vector: torch.Tensor, inbound: Inbound, scratch: WeightedSum) -> None:
    """Replace the values of a vector by those of a frame's usable packets."""
    scratch.clear_()
    accumulate_(scratch, inbound, 1.0, inbound.usable)
    for span in spans(inbound.usable, inbound.frame_format.layout):
        vector[span].copy_(scratch.s[span])
