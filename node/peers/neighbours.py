"""Sends frames to the neighbours of one device, and passes the frames that it receives to its inbox."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from time import monotonic
from typing import Generic, NamedTuple, TypeVar

import numpy as np

from node.control.control import SLICE_WALL_S
from node.host.checkpoint import State
from node.peers.bundles import BUNDLE, Bundles, unbundle
from node.peers.frame_faults import FrameFaults
from node.peers.frame_filter import Frame, FrameStatus, signed_frame
from node.peers.inbox import Inbox
from node.transport.payloads import BufferPool, SendBuffer
from node.transport.transport import Delivery, Outlook, Transport
from protocol.arrays import Bytes
from protocol.errors import FrameError, RunError
from protocol.experiment.sections.radio import Modulation
from protocol.link.buckets import stays_on_gpu
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import (
    FLAG_BEHIND,
    FLAG_FINAL,
    FLAG_LEAVES,
    FLAG_UNREAD,
    FLAG_VOID,
    HEADER_BYTES,
    MODULATION_NUMBER,
    PACING_KINDS,
    ROUND_END,
    UNADAPTED,
    Adaptation,
    Header,
    Kind,
    codec_fields,
    run_number,
    unpack,
)
from protocol.wire.messages.from_coordinator import Neighbour, Welcome
from protocol.wire.notice import Notice, Position, Status, parse_notice
from protocol.wire.traffic import LinkTraffic

InboxT_co = TypeVar("InboxT_co", bound=Inbox, covariant=True)

MAX_REASONS = 64
"""Reasons for refused frames that are counted in a round; strangers could invent any number of them."""
MAX_BATCH_FRAMES = 256
"""Frames after which a device looks at its deadlines again."""
MAX_SIDE_BYTES = 512
"""The most bytes that can precede values on the GPU."""
_ACCEPTED = (FrameStatus.TAKEN, FrameStatus.EARLY)
_WITH_SECURE_SUMS = (Kind.NOTICE, Kind.MODEL, Kind.ROUND_PASSED)
"""The only frames of a secure run. Its notices have masked shares, and its models are common ones."""
_GENUINE = (*_ACCEPTED, FrameStatus.STALE, FrameStatus.TOO_EARLY)
NOTHING = SendBuffer(np.empty(0, dtype=np.uint8))


class CorrectionEpoch:
    """Counts how often corrections have begun anew; it changes only between rounds.

    Frames carry the count, so it spreads between neighbours.
    """

    def __init__(self, number: int) -> None:
        self.number = self._newest = number

    def hear(self, number: int) -> None:
        """Note the epoch of a neighbour, or one that the coordinator has begun."""
        self._newest = max(self._newest, number)

    def advance(self) -> bool:
        """At the start of a round, enter the newest epoch; return whether corrections begin anew."""
        begins, self.number = self._newest > self.number, self._newest
        return begins


class Stamp(NamedTuple):
    """Header fields of one transmission: start in simulated seconds, part, attempt, modulation, flags."""

    air_s: float
    part: int = 0
    attempt: int = 0
    modulation: Modulation | None = None
    final: bool = False
    void: bool = False
    unread: bool = False
    adaptation: Adaptation = UNADAPTED
    bucket: int = 0
    num_devices: int = 0
    length: int = 0


@dataclass(frozen=True)
class KeptFrame:
    """A sent frame of parameters, with a copy of its payload."""

    header: Header
    reached: list[int]
    payload: Bytes


class Peers(Generic[InboxT_co]):  # noqa: UP046  # inference would make it invariant
    """One device's neighbours, for as long as the run lasts."""

    def __init__(
        self,
        welcome: Welcome,
        neighbours: Iterable[Neighbour],
        transport: Transport,
        layout: Layout,
        inbox: InboxT_co,
    ) -> None:
        self._me = welcome
        self.device = welcome.device
        """This device's number."""
        self._transport = transport
        self._bundles = Bundles(transport, max_bytes=2 * layout.payload_bytes)
        self._outlet = FrameFaults(self._bundles, welcome.experiment.fault, welcome.device)
        self._run = run_number(welcome.run_id)
        self._codec_fields = codec_fields(layout)
        self._is_secure = welcome.experiment.aggregation.is_secure
        self._misnamed: Counter[str] = Counter()
        self._bytes_before = 0
        self.sends_from_gpu = stays_on_gpu(welcome.experiment)
        settings = welcome.experiment.transport
        self.sends_in_place = settings.kind == "gloo" and not settings.shared_memory
        """Whether a bucket needs no buffer, if its sender calls `complete` before it changes the values."""
        self.leaves = False
        """Whether this round is the device's last one; its frames announce that."""
        self.epoch = CorrectionEpoch(welcome.correction_epoch)
        self.num_kept = 0
        """Number of rounds for which sent parameters are kept, to be sent again after an interruption."""
        self._kept: list[KeptFrame] = []
        self.neighbours = {n.device: n for n in sorted(neighbours, key=lambda n: n.device)}
        self.inbox = inbox
        self.newest_round = -1
        """The latest round that a neighbour is known to have reached."""
        self._ended: set[int] = set()
        """Those of `left` that send nothing more; the others are still in their last round."""
        self.awaits_leaving = False
        """Whether collective calls include the neighbours that are in their last round."""
        self.left: set[int] = set()
        """Neighbours that have announced their last round."""
        self.has_stale_notice = False
        """Whether a neighbour has announced a round that this device has passed."""
        self.is_alone = False
        """Whether a site has given up its neighbours; no exchange waits until one of them is heard."""
        self.unheard: set[int] = set()
        """Neighbours that collective calls leave out until their next frame."""
        self.on_model: Callable[[Header], None] = lambda _: None
        self.on_notice: Callable[[int, Notice], None] = lambda *_: None
        self.on_start: Callable[[Notice], None] = lambda _: None

    def begin_round(self, partners: tuple[int, ...]) -> None:
        """Do nothing: all neighbours take part in each round."""

    def end_round(self, air_s: float) -> None:
        """Do nothing: the frames of the next round show that this one is over."""

    def buffer_pool(self, num_bytes: int) -> BufferPool:
        """Return a pool of payload buffers of one size."""
        return BufferPool(num_bytes, self._transport.allocate)

    def send(self, devices: Iterable[int], kind: Kind, outgoing: SendBuffer, stamp: Stamp) -> list[int]:
        """Send a frame of this round to neighbours; return the neighbours whose queue accepted it."""
        header = self._header(kind, outgoing, stamp, self.inbox.round, leaves=self.leaves)
        return self._send(devices, header, outgoing)

    def gather(self) -> None:
        """Hold small frames back until `flush`, so that those for a neighbour share a message."""
        self._bundles.gather()

    def flush(self) -> set[int]:
        """Send the frames that were held back; return the neighbours whose queue did not accept them."""
        return self._bundles.flush()

    def send_void(self, devices: Iterable[int], kind: Kind, stamp: Stamp) -> None:
        """Announce a frame that there is no time to send, so that no neighbour waits for it.

        This is not a radio transmission.
        """
        self.send(devices, kind, NOTHING, stamp._replace(void=True))

    def send_round_passed(self, round_: int, air_s: float) -> None:
        """Announce to all neighbours that no more frames of earlier rounds will come from this device.

        If the device leaves, no frames will come at all. So no neighbour waits for them. This is not a radio
        transmission.
        """
        header = self._header(Kind.ROUND_PASSED, NOTHING, Stamp(air_s), round_, leaves=self.leaves)
        self._send(self.neighbours, header, NOTHING)

    def send_round_ends(
        self, devices: Iterable[int], round_: int, ends_air_s: Iterable[float], *, final: bool = False
    ) -> None:
        """Tell sleeping clients when the rounds before round_ have ended; final: the sender was stopped.

        These frames do not count as bytes sent, since their number depends on the host.
        """
        outgoing = SendBuffer(np.fromiter(ends_air_s, ROUND_END).view(np.uint8))
        before = self._bundles.bytes_sent
        self._send(
            devices, self._header(Kind.ROUND_PASSED, outgoing, Stamp(0.0, final=final), round_), outgoing
        )
        self._bytes_before += self._bundles.bytes_sent - before

    def count_void_frames(self, number: int) -> None:
        """Count void frames as bytes sent, although both ends of their link do without them."""
        self._bytes_before -= number * HEADER_BYTES

    def end_waits(self, round_: int, air_s: float, *, always: bool) -> None:
        """Announce a round without sending its frames, if a neighbour may otherwise wait in vain."""
        if always or self.inbox.may_be_awaited:
            self.send_round_passed(round_, air_s)

    def send_not_before(self, devices: Iterable[int], round_: int, air_s: float) -> list[int]:
        """Announce that this device's next frame belongs to round_ and starts no earlier than air_s.

        This is not a radio transmission. Returns the neighbours whose queue accepted it.
        """
        return self._send(devices, self._header(Kind.ROUND_PASSED, NOTHING, Stamp(air_s), round_), NOTHING)

    def send_model(
        self, devices: Iterable[int], outgoing: SendBuffer, round_: int, stamp: Stamp, *, counts_as: int = 0
    ) -> list[int]:
        """Send a frame of model_transfer.py, not by radio; return the neighbours whose queue accepted it.

        counts_as: its payload in `bytes_sent`. An offer counts as the whole model and other frames not at
        all, since the choice of a donor depends on the host's timing.
        """
        before = self._bundles.bytes_sent
        reached = self._send(devices, self._header(Kind.MODEL, outgoing, stamp, round_), outgoing)
        sent = self._bundles.bytes_sent - before
        num_counted = sent // (HEADER_BYTES + len(outgoing.payload)) if counts_as else 0
        self._bytes_before += sent - num_counted * (HEADER_BYTES + counts_as)
        return reached

    def send_notice(self, devices: Collection[int], notice: Notice) -> None:
        """Send a notice. Only models count as bytes sent, since the number of others depends on the host."""
        if devices:
            outgoing, before, model = SendBuffer(notice.pack()), self._bundles.bytes_sent, notice.model
            if model is not None:
                self._refuse_if_secure("an unmasked average")
                if self.sends_from_gpu and not model.is_cpu and len(outgoing.payload) <= MAX_SIDE_BYTES:
                    outgoing = SendBuffer(outgoing.payload, values=model)
                else:
                    outgoing = SendBuffer(notice.pack(model.cpu().numpy().view(np.uint8)))
            stamp = Stamp(0.0, bucket=notice.position.bucket)
            leaves = self.leaves and self.awaits_leaving
            header = self._header(Kind.NOTICE, outgoing, stamp, notice.position.round, leaves=leaves)
            self._send(devices, header, outgoing)
            if not (notice.position.stage == 1 and len(notice.values)):
                self._bytes_before += self._bundles.bytes_sent - before

    def is_gone(self, device: int) -> bool:
        """Say whether a collective call cannot count on a neighbour."""
        has_left = device in (self._ended if self.awaits_leaving else self.left)
        return self.is_alone or has_left or device in self.unheard or self.inbox.is_dead(device)

    def _header(
        self, kind: Kind, outgoing: SendBuffer, stamp: Stamp, round_: int, *, leaves: bool = False
    ) -> Header:
        codec, flags, num_values, packet_bytes = self._codec_fields
        if kind in PACING_KINDS and self.inbox.is_behind(round_):
            flags |= FLAG_BEHIND
        flags |= stamp.unread * FLAG_UNREAD
        return Header(
            kind=kind,
            run=self._run,
            correction_epoch=self.epoch.number,
            sender=self._me.device,
            incarnation=self._me.incarnation,
            round=round_,
            part=stamp.part,
            attempt=stamp.attempt,
            modulation=MODULATION_NUMBER[stamp.modulation] if stamp.modulation else 0,
            codec=codec,
            flags=flags | leaves * FLAG_LEAVES | stamp.final * FLAG_FINAL | stamp.void * FLAG_VOID,
            num_values=num_values,
            packet_bytes=packet_bytes,
            payload_bytes=outgoing.num_bytes,
            air_s=stamp.air_s,
            adaptation=stamp.adaptation,
            bucket=stamp.bucket,
            num_devices=stamp.num_devices,
            length=stamp.length,
        )

    def _send(self, devices: Iterable[int], header: Header, outgoing: SendBuffer) -> list[int]:
        if header.kind not in _WITH_SECURE_SUMS:
            self._refuse_if_secure(f"a frame of kind {header.kind.name}")
        packed = header.pack()
        reached = [
            device
            for device in devices
            if not self.inbox.is_dead(device) and self._outlet.send(device, header.round, packed, outgoing)
        ]
        if self.num_kept and header.kind is Kind.PARAMETERS:
            self._keep(KeptFrame(header, reached, outgoing.payload))
        return reached

    def _refuse_if_secure(self, what: str) -> None:
        """Stop plain values of a secure run, whatever setting or code path has led to them."""
        if self._is_secure:
            raise RunError(f"aggregation.secure: {what} was about to leave this device, and was stopped")

    def _keep(self, frame: KeptFrame) -> None:
        """Keep a copy of a frame, and forget those of old rounds; frames to several neighbours share it."""
        is_whole = len(frame.payload) > 0 and not frame.header.attempt
        copies = (
            kept.payload
            for kept in self._kept
            if (kept.header.round, kept.header.attempt) == (frame.header.round, 0) and len(kept.payload)
        )
        shared = next(copies, None) if is_whole else None
        payload = frame.payload.copy() if shared is None else shared
        self._kept = [f for f in self._kept if f.header.round > frame.header.round - self.num_kept]
        self._kept.append(replace(frame, payload=payload))

    def state_dict(self) -> State:
        """Return the frames that neighbours may not have received when they wrote their checkpoints."""
        return {
            "kept": [
                [np.frombuffer(frame.header.pack(), dtype=np.uint8).copy(), frame.reached, frame.payload]
                for frame in self._kept
            ]
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint: send those frames again."""
        for header, reached, payload in state["kept"]:
            current = unpack(header.tobytes())._replace(
                correction_epoch=self.epoch.number,
                incarnation=self._me.incarnation,
            )
            self._send(reached, current, SendBuffer(payload))
        self.bytes_sent()  # they were counted when they were first sent

    def receive(self, timeout_s: float) -> bool:
        """Pass received frames to the inbox until it accepts one; False if none came in time.

        After each call, the caller looks whether its round is complete. That takes several times as long as
        refusing a frame, so strangers could slow it down.
        """
        has_received = False
        for is_accepted in self._feed_inbox(timeout_s):
            if is_accepted and not self._bundles.unread:
                return True
            has_received = True
        return has_received

    def drain(self) -> None:
        """Pass frames that have already come to the inbox, although they may not be awaited."""
        for _ in self._feed_inbox(0.0):
            pass

    def put_back(self, deliveries: Iterable[Delivery]) -> None:
        """Receive these messages next; they were taken from the transport before the first round."""
        for delivery in deliveries:
            self._bundles.unread += unbundle(delivery) if delivery.header == BUNDLE else [delivery]

    def _feed_inbox(self, timeout_s: float) -> Iterator[bool]:
        """Wait for one frame, then read a bounded batch; yield for each whether the inbox accepts it."""
        end_s = monotonic() + max(timeout_s, SLICE_WALL_S)
        for number in range(MAX_BATCH_FRAMES):
            delivery = self._bundles.receive(0 if number else timeout_s)
            if delivery is None:
                return
            try:
                frame = signed_frame(delivery)
                is_notice = frame.header.kind is Kind.NOTICE and self._take_notice(frame)
            except FrameError as error:
                self._count_misnamed(delivery.peer, error)
                yield False
            else:
                # The first model of scripts comes from several neighbours, which is no fault.
                is_surplus = frame.header.kind is Kind.MODEL and (
                    self._me.experiment.has_script or frame.header.attempt
                )
                if is_surplus:
                    self.on_model(frame.header)
                status = None if is_surplus or is_notice else self.inbox.feed(frame)
                if status in _GENUINE:
                    self._note_contact(frame.header)
                is_accepted = status in _ACCEPTED
                if is_accepted:
                    self.epoch.hear(frame.header.correction_epoch)
                yield is_accepted or is_notice
            if monotonic() > end_s:
                return

    def _take_notice(self, frame: Frame) -> bool:
        """Pass on a neighbour's notice; the inbox refuses and counts those of strangers."""
        header, neighbour = frame.header, self.neighbours.get(frame.header.sender)
        if neighbour is None or (header.run, header.incarnation) != (self._run, neighbour.incarnation):
            return False
        notice = parse_notice(header.round, frame.payload, header.bucket)._replace(model=frame.values)
        if notice.status is Status.STARTED:
            self.on_start(notice)
            return True
        if notice.status is Status.WAITING:
            self._note_contact(header)
            self.inbox.pause(header.sender, header.round)
        self.on_notice(header.sender, notice)
        return True

    def _note_contact(self, header: Header) -> None:
        self.unheard.discard(header.sender)
        self.newest_round, self.is_alone = max(self.newest_round, header.round), False
        if header.flags & FLAG_LEAVES:
            self.left.add(header.sender)
            if header.kind is Kind.ROUND_PASSED:
                self._ended.add(header.sender)
        elif header.kind is Kind.ROUND_PASSED and header.round < self.inbox.round:
            self.has_stale_notice = True

    def reachable(self) -> dict[int, bool]:
        """Return for each neighbour, absent ones apart, whether it counts as alive and has a route."""
        return {
            device: not (self.inbox.is_dead(device) or self._transport.lacks_route(device))
            for device, neighbour in self.neighbours.items()
            if neighbour.address or not self._me.experiment.has_late_devices
        }

    def _count_misnamed(self, peer: str, error: FrameError) -> None:
        reason = f"device {peer}: {error}"
        is_counted = reason in self._misnamed or len(self._misnamed) < MAX_REASONS
        self._misnamed[reason if is_counted else "other reasons"] += 1

    def begin_exchange(self, position: Position) -> None:
        """Note that a script enters the collective call at a position, or an exchange in its place."""
        self._transport.begin_exchange((position.round << 32) + position.call)

    def complete(self, outgoing: SendBuffer) -> None:
        """Wait until a bucket that was sent in place has left."""
        self._transport.complete(outgoing)

    def settle(self) -> None:
        """Send all queued frames at the end of an exchange, even if no answer to them is awaited."""
        self._transport.settle()

    def can_catch_up(self, round_: int) -> bool:
        """Say whether this device is behind, and would be faster without its local steps."""
        return self.inbox.can_catch_up(round_)

    def bytes_sent(self) -> int:
        """Return the bytes handed to the transport since the last call, headers included."""
        now = self._bundles.bytes_sent
        sent, self._bytes_before = now - self._bytes_before, now
        return sent

    def look(self, round_: int = 0) -> Outlook:
        """Say what the connections show of the frames that this round, or a later one, waits for."""
        return self._transport.look(max(self.inbox.round, round_))

    def traffic(self) -> dict[int, LinkTraffic]:
        """Return the real traffic with each neighbour on another host since the last call."""
        return self._transport.traffic()

    def dropped(self) -> dict[str, int]:
        """Return the frames dropped since the last call, as `device N: reason` -> count."""
        if not (self.inbox.dropped or self._misnamed):
            return {}
        counts = Counter({f"device {d}: {v}": n for (d, v), n in self.inbox.dropped.items()})
        counts += self._misnamed
        self.inbox.dropped.clear()
        self._misnamed.clear()
        return dict(counts)
