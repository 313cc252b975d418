"""Phases: the steps of a round with a server. Each is one end of the uplinks or the downlinks of a vector.

    uplink      `Upload` on the client, `Gather` on the server
    downlink    `Broadcast` on the server, `Overwrite` on the client

All phases of a round begin to listen at once, and then run one after the other.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf

import torch

from node.aggregation.mixing import WeightedSum
from node.aggregation.programs import Program, Wait
from node.aggregation.server.links import ServerLinks
from node.host.checkpoint import State
from node.radio.buckets import Bucket, Inbound, Outbound, cut_frame
from node.radio.codecs.codec import Codec
from node.radio.packets import spans
from node.radio.phy import FrameFormat
from protocol.link.access.star import Star, Turn
from protocol.link.budgets.max_energy import digital_step_j
from protocol.wire.frame import Kind

MIN_UPLINK_BYTES = 2**16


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
    weights: Sequence[float] | None = None
    """On a server: the weight of each device, if that depends on the round."""
    uplinks: list[Inbound] = field(default_factory=list)
    """On a server: the digital frames for which its phases listen."""
    unheard: set[int] = field(default_factory=set)
    """The senders of which no frame has arrived on the host, not even a void one."""
    skips_unheard: bool = False
    """Whether a server sends them no model."""


@dataclass(frozen=True)
class Route:
    """How one vector travels in one direction."""

    links: ServerLinks
    star: Callable[[int], Star]
    """Returns the links of a round."""
    frame_format: FrameFormat
    codec: Codec
    max_links: int
    """The most links of this device that use the radio in one direction."""
    answer_part: int | None
    """The part of the server's frame that follows the uplinks, if that is not their own."""
    bucket_bytes: int
    """The size of a bucket, if the link streams."""
    num_uplinks: int
    """The most clients that send to one server in a round."""

    def buckets(self, *, is_downlink: bool) -> list[Bucket]:
        """Return the buckets of a frame. Those of an uplink are smaller, since all clients send at once."""
        frame = self.frame_format
        if not self.links.link.streams:
            return cut_frame(frame, pool=frame.part)  # each vector keeps its buffers for retransmissions
        size = self.bucket_bytes
        if not is_downlink:
            size = min(size, max(size // max(self.num_uplinks, 1), MIN_UPLINK_BYTES))
        return cut_frame(frame, frame.layout.buckets(size))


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
        """Add the usable packets of a client's bucket. For each bucket, clients come in ascending order."""

    @abstractmethod
    def step_(self, round_: int) -> None:
        """Apply the result."""


class RoundPhase(ABC):
    """One step of a round, for as long as the run lasts."""

    sends = False
    is_downlink = False

    def __init__(self, route: Route) -> None:
        self.part = route.frame_format.part
        self.layout = route.frame_format.layout
        self.buckets = route.buckets(is_downlink=self.is_downlink)
        self._links = route.links
        self._link = route.links.link
        self._peers = route.links.peers
        self._radio = route.links.radio
        self._codec = route.codec
        self._star = route.star
        self._max_links = route.max_links
        self._answer_part = self.part if route.answer_part is None else route.answer_part
        self._cycles = 0.0 if self.is_downlink else route.codec.cycles(self.layout, 1)
        """The processor cycles of coding for one link. The uplink pays for both directions."""

    @property
    def max_energy_j(self) -> float:
        """The energy that the budget reserves for this phase in a round."""
        access = self._radio.links.grid.access
        hardware = self._radio.hardware
        if self.is_downlink and access.has_ideal_downlink:
            return 0.0
        if self.sends:
            radio_j = digital_step_j(access, hardware, self._max_links, receives=0)
            cycles = self._cycles
        else:
            radio_j = digital_step_j(access, hardware, 0, receives=self._max_links)
            cycles = self._max_links * self._cycles
        return radio_j + hardware.compute_j(cycles) if cycles else radio_j

    @property
    def expected_bytes(self) -> Mapping[Kind, int]:
        """The payload size of each kind of frame that it receives."""
        if self.sends:
            return {Kind.ACK: -(-self.layout.num_packets // 8)}
        return {Kind.PARAMETERS: self.layout.payload_bytes}

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return the devices from which it receives a frame in a round, void or not."""
        return {}

    def idle_clients(self, round_: int) -> frozenset[int]:
        """Return the clients that sleep in a round."""
        return self._star(round_).idle

    def state_dict(self) -> State:
        """Return what it keeps between rounds. The states of a device's phases are merged into one."""
        return self._codec.state_dict()

    def load_state_dict(self, state: State) -> None:
        """Continue from the states of all phases."""
        self._codec.load_state_dict(state)

    @abstractmethod
    def begin(self, round_: Round) -> Program:
        """Listen for the frames of a round, and return the program that sends or uses them."""

    def _send(
        self, round_: Round, vector: torch.Tensor, turns: Mapping[int, int], is_wanted: Callable[[], bool]
    ) -> Generator[Wait, None, list[Outbound]]:
        """Send a vector as fast as its slowest receiver takes it, and return the sends of the last bucket.

        Args:
            round_: The round.
            vector: The vector.
            turns: The receivers, each with its turn in this device's slot.
            is_wanted: Returns False once the rest of the vector is of no use.
        """
        link = self._link
        sent: list[Outbound] = []
        buckets = self.buckets
        if len(vector) < self.layout.num_values:
            buckets = [buckets[0].shortened(len(vector))]
        for bucket in buckets:
            turns = yield from link.await_credit(bucket, turns, is_wanted, round_.ready_air_s)
            if not turns:
                break
            encoded = link.pack(self._codec, vector[bucket.values], bucket, turns)
            sent = [
                link.send(bucket, outgoing, {d: turns[d] for d in devices}, ready_air_s=round_.ready_air_s)
                for outgoing, devices in encoded.receivers().items()
            ]
        return sent

    def _listen(self, round_: Round, bucket: Bucket, fallbacks: Mapping[int, torch.Tensor]) -> list[Inbound]:
        """Listen for a bucket of some senders, each with the values that replace impossible ones."""
        turns = self.senders(round_.number)
        return [
            self._link.listen(
                bucket,
                device,
                self._codec,
                own,
                turn=turns[device].data,
                deadline_air_s=round_.deadline_air_s,
            )
            for device, own in fallbacks.items()
        ]

    def _receive(self, round_: Round, inbounds: list[Inbound], use: Callable[[Inbound], None]) -> Program:
        """Receive the frames of some senders bucket by bucket, in the order of the senders.

        Args:
            round_: The round.
            inbounds: The first bucket of each sender, from `_listen`.
            use: Is called with each bucket that arrives.
        """
        link = self._link
        fallbacks = {inbound.device: inbound.own for inbound in inbounds}
        unheard = set(fallbacks)
        for bucket in self.buckets:
            if bucket.number > 0:
                inbounds = self._listen(round_, bucket, fallbacks)
            for inbound in inbounds:
                yield inbound
                round_.ready_air_s = max(round_.ready_air_s, inbound.end_air_s)
                if inbound.has_arrived or (inbound.header is not None and bucket.number == 0):
                    unheard.discard(inbound.device)
                if inbound.has_arrived:
                    use(inbound)
                    inbound.release()
                elif inbound.header is not None:  # a void frame ends the vector, and carries only a time
                    void_air_s = min(
                        inbound.header.air_s, round_.deadline_air_s, self._radio.meter.until_air_s
                    )
                    link.end_air_s = max(link.end_air_s, void_air_s)
                    del fallbacks[inbound.device]
                    continue
                link.grant_credit(inbound)
        round_.unheard |= unheard
        for device in unheard:
            link.record_missing(device)

    def _charge_coding(self, round_: Round, num_links: int) -> None:
        """Charge the compression of a round, which precedes the first frame of this device."""
        if self._cycles:
            self._radio.meter.charge_coding(self._cycles * num_links)
            round_.ready_air_s = max(round_.ready_air_s, self._radio.meter.air_s)
            self._link.end_air_s = max(self._link.end_air_s, self._radio.meter.air_s)

    def _may_answer(self, server: int) -> bool:
        """Return whether the server's frame that follows the uplinks is still to come."""
        return self._link.may_begin(server, self._answer_part)


class Upload(RoundPhase):
    """A client sends a vector to its server."""

    sends = True

    def __init__(self, route: Route, vector: Callable[[Round], torch.Tensor | None]) -> None:
        """Take a function that returns the vector of a round, or None if there is nothing to send."""
        super().__init__(route)
        self._vector = vector

    def begin(self, round_: Round) -> Program:
        """Send the vector and wait for its ACKs, but only until the server answers."""
        star = self._star(round_.number)
        turn = star.uplinks.get(self._peers.device)
        if turn is None or (vector := self._vector(round_)) is None:
            self._link.send_void(self.buckets[0], [star.server], 0.0)
            return
        self._codec.begin(round_.number)
        self._charge_coding(round_, num_links=1)
        is_wanted = partial(self._may_answer, star.server)
        [sent] = yield from self._send(round_, vector, {star.server: turn.data}, is_wanted)
        yield lambda: self._link.awaits_ack(sent, star.server) and is_wanted()


class Gather(RoundPhase):
    """A server receives a vector from each client, and lets a method combine them."""

    def __init__(self, route: Route, method: Combiner) -> None:
        super().__init__(route)
        self._method = method

    def state_dict(self) -> State:
        """Return the states of the codec and the method."""
        return super().state_dict() | self._method.state_dict()

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state)
        self._method.load_state_dict(state)

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return all clients that do not sleep."""
        star = self._star(round_)
        awake = (client for client in star.clients if client not in star.idle)
        return {**dict.fromkeys(awake, Turn()), **star.uplinks}

    def begin(self, round_: Round) -> Program:
        """Listen to all clients, and return the program that combines their vectors."""
        self._codec.begin(round_.number)
        self._charge_coding(round_, len(self._star(round_.number).uplinks))
        fallbacks = {device: self._method.fallback(device) for device in self.senders(round_.number)}
        inbounds = self._listen(round_, self.buckets[0], fallbacks)
        round_.uplinks += inbounds
        return self._combine(round_, inbounds)

    def _combine(self, round_: Round, inbounds: list[Inbound]) -> Program:
        self._method.begin(round_)
        yield from self._receive(round_, inbounds, partial(self._add_, round_))
        self._method.step_(round_.number)

    def _add_(self, round_: Round, inbound: Inbound) -> None:
        """Give a client's bucket to the method, and record whether the client is a straggler."""
        if inbound.arrival_air_s > round_.deadline_air_s:
            round_.busy_until_air_s[inbound.device] = inbound.arrival_air_s
        if inbound.missed_deadline:
            self._link.record_missing(inbound.device, is_late=True)
        self._method.add_(inbound)
        if inbound.usable.any():
            self._radio.sources.add_uplink(inbound.device)


class Broadcast(RoundPhase):
    """A server sends a vector to the clients that have a downlink."""

    sends = True
    is_downlink = True

    def __init__(self, route: Route, vector: torch.Tensor, *, is_last: bool) -> None:
        """Prepare the downlinks of a vector.

        Args:
            route: How the vector travels.
            vector: The vector, which earlier phases change in place.
            is_last: Whether the phase ends the round, and so gives the other clients the simulated time. In
                an earlier phase, that time would depend on which later frames have arrived on the host.
        """
        super().__init__(route)
        self._vector = vector
        self._is_last = is_last

    def begin(self, round_: Round) -> Program:
        """Return the program that sends the vector, and waits for its ACKs."""
        star = self._star(round_.number)
        self._codec.begin(round_.number, clients=star.clients)
        return self._broadcast(round_, star)

    def _broadcast(self, round_: Round, star: Star) -> Program:
        # The ACK for a straggler may lie beyond the budget, rounds ahead; that does not end the run.
        self._radio.meter.forget_missed_transmissions()
        turns = {d: turn.data for d, turn in star.downlinks.items() if self._is_free(round_, d, turn)}
        sent = yield from self._send(round_, self._vector, turns, lambda: True)
        if self._links.acknowledged and not self._radio.links.grid.access.has_ideal_downlink:
            yield from sent
            self._codec.acknowledge({device: outbound for outbound in sent for device in outbound.turns})
        others = [device for device in star.clients if device not in turns and device not in star.idle]
        self._link.send_void(self.buckets[0], others, self._link.end_air_s if self._is_last else 0.0)

    def _is_free(self, round_: Round, device: int, turn: Turn) -> bool:
        """Return whether a client is still in the run, and done with its last update when its turn begins."""
        grid = self._radio.links.grid
        start_air_s = grid.access.downlink.data_start_s(round_.ready_air_s, grid.slot, turn.data)
        is_busy = round_.busy_until_air_s.get(device, 0.0) > start_air_s
        is_busy |= round_.skips_unheard and device in round_.unheard
        return not (is_busy or self._peers.inbox.has_ended(device))


class Overwrite(RoundPhase):
    """A client replaces a vector by its server's, and keeps its older values for packets that it misses."""

    is_downlink = True

    def __init__(self, route: Route, vector: torch.Tensor) -> None:
        super().__init__(route)
        self._vector = vector
        self._scratch = WeightedSum(self.layout, vector)

    def senders(self, round_: int) -> Mapping[int, Turn]:
        """Return the server."""
        star = self._star(round_)
        return {star.server: star.downlinks.get(self._peers.device, Turn())}

    def begin(self, round_: Round) -> Program:
        """Listen to the server, and return the program that copies its vector."""
        self._codec.begin(round_.number)
        server = self._star(round_.number).server
        inbounds = self._listen(round_, self.buckets[0], {server: self._vector})
        return self._receive(round_, inbounds, self._overwrite_)

    def _overwrite_(self, inbound: Inbound) -> None:
        overwrite_(self._vector, inbound, self._scratch)
        if inbound.usable.any():
            self._radio.sources.add_downlink(inbound.device)


def overwrite_(vector: torch.Tensor, inbound: Inbound, scratch: WeightedSum) -> None:
    """Copy the usable packets of a bucket into a vector. The scratch joins the attempts of a radio."""
    bucket = inbound.bucket
    target = vector[bucket.values]
    values, _, _ = inbound.pieces[0]
    if inbound.usable is bucket.all_packets:
        target.copy_(values)
        return
    if bucket.num_buckets == 1:
        scratch.clear_()
        scratch.add_received_(inbound, 1.0, inbound.usable)
        values = scratch.s
    for span in spans(inbound.usable, bucket.layout):
        target[span].copy_(values[span])
