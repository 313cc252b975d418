"""Frames over torch.distributed, for any pattern of exchange: gossip, trees, rings and servers.

With gloo and nccl, a wait is for one transfer of known size on one link, and cannot be polled or cut short.
So each link has a thread that receives its envelopes, and over gloo also their payloads. Sending does not
block, and receiving does not depend on what the rank's own thread does. An exchange that completes over
ZeroMQ therefore completes over gloo. Between ranks of one host, large payloads stay in shared memory
(shared_memory.py), and gloo carries only their envelopes.

With nccl, values on the GPU stay there, and other payloads that do not fit into envelopes pass through both
GPUs; `GpuBatches` decides when. Only the rank's own thread begins such transfers, and none is under
way after an exchange, where it could block a script's own collectives. Envelopes always use gloo, which
reports at once that a neighbour has gone; nccl does not.

A link ends in order with a last envelope each way. If it closes without one, the run fails.
"""
# See docs/decisions/transport.md#gloo-and-nccl

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from math import inf
from queue import Empty
from threading import Thread
from time import monotonic
from urllib.parse import urlsplit

import numpy as np
import torch
import torch.distributed as dist
from torch.distributed import PrefixStore, Store, TCPStore  # type: ignore[attr-defined]

from node.host.process_info import ProcessInfo
from node.host.processor import CPU, name_processors
from node.host.tensor_bytes import TensorBytes
from node.transport.envelopes import (
    ENVELOPE_BYTES,
    INLINE_BYTES,
    Envelope,
    EnvelopeKind,
    pack_envelope,
    parse_envelope,
)
from node.transport.gpu_batches import GpuBatches
from node.transport.lender import Lender
from node.transport.payloads import ReceiveBuffers, SendBuffer
from node.transport.process_group import (
    ABORT_WALL_S,
    ENDLESS,
    ProcessGroup,
    error_line,
    launcher_store,
    open_store,
)
from node.transport.shared_memory import MIN_BYTES, OpenedBuffers
from node.transport.transport import Awaited, Delivery, PeerLost, Transport
from node.transport.watchdog import Completed, Disconnected, Event, Transfer, Watchdog
from node.transport.zmq import OVERSIZE_FACTOR
from protocol.arrays import Bytes
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.host.network.addresses import tcp_url
from protocol.host.running_clock import MAX_GAP_S, RunningClock
from protocol.host.system import batch_scheduling
from protocol.host.threads import start_thread
from protocol.wire.frame import is_notice
from protocol.wire.messages.from_coordinator import Neighbour, Start
from protocol.wire.messages.from_device import Way

MAX_LOANS = 64
"""Payloads that one neighbour may hold in shared memory."""
MAX_BUCKET_SENDS = 2
"""Buckets on a link over gloo after which `send` waits for the oldest."""
MAX_UNCONFIRMED = 64
"""Envelopes after which `settle` waits for their transfers, which costs two switches between threads."""
FAULTY_PATH = "NCCL_P2P_DISABLE=1 avoids a faulty path between GPUs, and NCCL_DEBUG=INFO shows more"


@dataclass
class _Exchange:
    """Tracks the payloads that are sent until the next `settle`."""

    has_payloads: bool = False
    done: bool = False


@dataclass
class _BucketSend:
    """Tracks one bucket on one link over gloo."""

    transfers: list[Transfer]
    outgoing: SendBuffer | None

    @property
    def done(self) -> bool:
        return not self.transfers


class TorchTransport(Transport):
    """One rank of a process group."""

    def __init__(
        self,
        experiment: Experiment,
        rank: int,
        place: ProcessInfo,
        store: TCPStore | None,
        *,
        frame_bytes: int,
        others_work: Callable[[], bool] = bool,
        run_id: str = "",
    ) -> None:
        self.address = tcp_url(place.advertised_host, store.port) if store is not None else ""
        self._place = place
        self._experiment = experiment
        self._rank = rank
        self._store: Store | None = store
        self._run_id = run_id
        self._group: ProcessGroup | None = None
        self._watchdog = Watchdog(experiment.runtime.liveness_wall_s, others_work)
        self._largest_bytes = OVERSIZE_FACTOR * frame_bytes + ENVELOPE_BYTES  # bundles are padded
        self._liveness_wall_s = experiment.runtime.liveness_wall_s
        self._device = CPU
        """Processor that sends and receives payloads: the CPU, or this rank's GPU with nccl."""
        self._awaited: Awaited = tuple
        self._readers: dict[int, Thread] = {}
        """The receiving thread of each neighbour."""
        self._deliveries: deque[Delivery] = deque()
        self._exchange = _Exchange()
        self._sends: list[Transfer] = []
        self._bucket_sends: defaultdict[int, deque[_BucketSend]] = defaultdict(deque)
        self._last_sends: dict[int, list[Transfer]] = {}
        """Neighbours that were sent the last envelope."""
        self._left: set[int] = set()
        """Neighbours whose last envelope has arrived."""
        self._disconnected: set[int] = set()
        self._nccl_error = ""
        self._has_pattern: dict[int, bool] = {}
        """The ranks that have begun their first transfer over nccl, and whether it has ended."""
        self._on_completed: Callable[[], None] | None = None
        """What to do once the transfers that the watchdog waits for are complete."""
        self._batches = GpuBatches(rank)
        self._since_matched: RunningClock | None = None
        """The time since all other ends of the current batch have begun it."""
        shares_memory = experiment.transport.kind == "gloo" and experiment.transport.shared_memory
        self._lender, self._opened = Lender(MAX_LOANS, shares_memory=shares_memory), OpenedBuffers()
        self.large_payload_bytes: Counter[Way] = Counter()

    @classmethod
    @contextmanager
    def open(
        cls,
        experiment: Experiment,
        rank: int,
        place: ProcessInfo,
        *,
        frame_bytes: int,
        others_work: Callable[[], bool] = bool,
        run_id: str = "",
    ) -> "Iterator[TorchTransport]":
        """Open the transport; rank 0 hosts the rendezvous unless torchrun does. Leaves the group at the end.

        With nccl, payloads pass through this thread's GPU. others_work: as in `Watchdog`.
        """
        hosts = rank == 0 and place.torchrun is None
        store = open_store(place) if hosts else None
        transport = cls(
            experiment, rank, place, store, frame_bytes=frame_bytes, others_work=others_work, run_id=run_id
        )
        if experiment.transport.kind == "nccl":
            transport._device = torch.device("cuda", torch.cuda.current_device())
        try:
            with transport._watchdog.at_work():
                yield transport
        finally:
            transport.break_off()

    def meet(self, start: Start, awaited: Awaited) -> None:
        """Join all other ranks; raises PeerLost if one does not come within `runtime.join_wall_s`."""
        self._awaited = awaited
        if not start.max_degree:
            return  # no device has a neighbour
        wait = timedelta(seconds=self._experiment.runtime.join_wall_s)
        try:
            if self._store is None and start.rendezvous:
                at = urlsplit(start.rendezvous)
                self._store = TCPStore(at.hostname or "", at.port or 0, is_master=False, timeout=wait)
            elif self._store is None:
                self._store = launcher_store(wait)
            else:
                self._store.set_timeout(wait)
            self._group = ProcessGroup(
                PrefixStore(f"hearsay/{self._run_id}", self._store),
                self._rank,
                self._experiment.devices,
                host=self._place.host,
                gpu=None if self._device == CPU else self._device,
                wait=wait,
            )
        except RuntimeError as error:
            where, reason = start.rendezvous or "env://", error_line(error)
            others = set(range(self._experiment.devices)) - {self._rank}
            raise PeerLost(f"the rendezvous at {where} failed: {reason}", others) from error
        neighbours = sorted(neighbour.device for neighbour in start.neighbours)
        with batch_scheduling():  # as for the thread of gloo
            self._readers = {n: start_thread(f"gloo {n}", self._read, self._group, n) for n in neighbours}
        if self._device != CPU:
            self._start_nccl(self._group, {n.device: n.processor for n in start.neighbours})

    def broadcast_(self, model: TensorBytes, attend: Callable[[], object], root: int = 0) -> bool:
        """Overwrite a model with that of one rank, with a deadline for each bucket; raises PeerLost."""
        others = set(range(self._experiment.devices)) - {self._rank}
        for bucket in range(model.num_buckets) if self._group else ():
            attend()
            payload = model.read(bucket) if self._rank == root else np.empty(model.size_of(bucket), np.uint8)
            self._complete(self._begin(others, partial(self._links.broadcast, _as_tensor(payload), root)))
            if self._rank != root:
                model.write_(bucket, payload)
        return True

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer, in shared memory if it is large and that is possible."""
        return self._lender.allocate(num_bytes)

    def begin_exchange(self, number: int) -> None:
        """Accept the payloads of this exchange over nccl from now on, and those of earlier ones."""
        # In asynchronous gossip, devices in different rounds wait for each other's payloads.
        if not self._experiment.aggregation.staleness_rounds:
            self._batches.exchange = max(self._batches.exchange, number)

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Begin to send a frame to a neighbour."""
        if device not in self._readers:
            return False
        payload = outgoing.payload
        self.bytes_sent += len(header) + outgoing.num_bytes
        if device in self._last_sends:  # as with zmq, the sender does not notice that a frame is never read
            return True
        clock = self._batches.clock
        exchange = self._batches.exchange
        if outgoing.values is not None:
            size = outgoing.values.nbytes
            envelope = pack_envelope(
                EnvelopeKind.GPU_FRAME, header, payload, clock=clock, gpu_bytes=size, exchange=exchange
            )
            self._sends += self._send(device, envelope)
            self._batches.announce(device, outgoing.values.view(torch.uint8))
            if size >= MIN_BYTES:
                self.large_payload_bytes["tcp_clear"] += size
            return True
        reference, is_lent = self._lender.refer(device, outgoing)
        envelope = pack_envelope(
            EnvelopeKind.FRAME, header, payload, reference, is_lent=is_lent, clock=clock, exchange=exchange
        )
        self._sends += self._send(device, envelope)
        if len(payload) >= MIN_BYTES:
            self.large_payload_bytes["shared_memory" if is_lent else "tcp_clear"] += len(payload)
        if is_lent:
            self._lender.lend(device, outgoing)
        elif len(payload) > INLINE_BYTES and outgoing.is_bucket:
            self._send_bucket(device, outgoing)
        elif len(payload) > INLINE_BYTES:
            self._exchange.has_payloads = True
            outgoing.sent(self._exchange)
            if self._device == CPU:
                self._sends += self._send(device, payload)
            else:
                self._batches.announce(device, payload)
        return True

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame; None if there is none and timeout_s is 0, or none is awaited.

        No device can continue without another, so the wait for an awaited frame ignores timeout_s. Raises
        PeerLost after `runtime.liveness_wall_s`.
        """
        self._poll()
        if not self._deliveries and timeout_s > 0:
            if awaited := set(self._awaited()):
                self._wait(partial(self._missing, awaited), uses_gpu=True, awaited=awaited)
            else:
                if self._device != CPU:  # a collective call awaits its frames outside the inbox
                    self._advance_batches()
                with suppress(Empty):
                    self._handle(self._watchdog.events.get(timeout=timeout_s))
        if self._deliveries and self._on_completed:
            self._wait(self._blocking_ranks, uses_gpu=True)
        return self._deliveries.popleft() if self._deliveries else None

    def complete(self, outgoing: SendBuffer) -> None:
        """Wait until a bucket has been sent over gloo; raises PeerLost."""
        for device, buckets in self._bucket_sends.items():
            while any(one.outgoing is outgoing for one in buckets):
                self._complete_bucket(device)

    def settle(self) -> None:
        """Wait until all payloads have been sent, and no transfer over nccl is under way; raises PeerLost.

        gloo sends envelopes in the background, and they keep no buffer of the caller.
        """
        if self._device != CPU:
            self._wait(self._batches.waiting_for, uses_gpu=True)
        for device, buckets in self._bucket_sends.items():
            while buckets:
                self._complete_bucket(device)
        if not (self._exchange.has_payloads or self._disconnected or len(self._sends) >= MAX_UNCONFIRMED):
            return
        sends, self._sends = self._sends, []
        self._complete(sends)
        self._exchange.done, self._exchange = True, _Exchange()

    def forget(self, device: int) -> None:
        """Raise PeerLost, which ends the run, unless the device has left in order."""
        self._poll()
        if device not in self._left:
            raise PeerLost(f"device {device} died", [device])

    def readmit(self, neighbour: Neighbour) -> None:
        """Do nothing: the members of a process group are fixed, so nobody returns."""

    def leave(self) -> None:
        """Send each neighbour the last envelope, once no transfer over nccl is due; wait for no answer.

        The links must stay open until the neighbours are done, or until `flush` has returned.
        """
        if self._group is not None:
            with suppress(PeerLost):  # this rank has all that it needs
                self._wait(self._batches.waiting_for, uses_gpu=True)
        for device in self._readers:
            self._send_last(device)

    def break_off(self) -> None:
        """Leave the process group; devices that wait for this one notice at once."""
        group, self._group = self._group, None
        if group is not None:
            group.cut_links()
            # A thread that gloo wakes while Python shuts down aborts the process.
            end_s = monotonic() + ABORT_WALL_S
            for reader in self._readers.values():
                reader.join(max(0.0, end_s - monotonic()))
            self._readers, self._sends, self._last_sends = {}, [], {}
            for buckets in self._bucket_sends.values():
                while buckets:
                    buckets.pop().transfers = []
            group.close()

    def flush(self, linger_s: float) -> None:
        """After `leave`, wait until each neighbour has answered the last envelope, and so has all frames."""
        with suppress(PeerLost):
            self._wait(lambda: self._readers.keys() - self._left)
            self._complete([send for sends in self._last_sends.values() for send in sends])

    @property
    def _links(self) -> ProcessGroup:
        assert self._group is not None
        return self._group

    def _start_nccl(self, group: ProcessGroup, neighbours: dict[int, str]) -> None:
        """Connect the GPUs within `runtime.join_wall_s`, and prove their links; raises RunError.

        neighbours: the GPU of each. The start may be slow, but not a transfer that all its ends have begun.
        """
        gpus = neighbours | {self._rank: name_processors([self._device])}
        wrong: list[int] = []

        def announce(*, has_ended: bool = False) -> None:
            self._has_pattern[self._rank] = has_ended
            envelope = _as_tensor(pack_envelope(EnvelopeKind.PATTERN, clock=int(has_ended)))
            for rank in neighbours:
                self._sends += self._begin({rank}, partial(group.send, envelope, rank))

        def connect() -> None:
            try:
                wrong.extend(group.connect_gpus(self._device, sorted(neighbours), announce))
                announce(has_ended=True)
            except (RuntimeError, AttributeError) as error:  # the latter: the group was closed meanwhile
                self._nccl_error = error_line(error)

        def faulty(what: str, ranks: Collection[int]) -> RunError:
            ends = ", ".join(f"device {rank} on {gpus[rank]}" for rank in sorted({self._rank, *ranks}))
            return RunError(f"the first transfer over nccl {what} between {ends}; {FAULTY_PATH}")

        thread, clock = start_thread("nccl start", connect), RunningClock(monotonic)
        end_s = self._experiment.runtime.join_wall_s
        reason = f"no connection within {end_s:g} s (runtime.join_wall_s)"
        begun_s = inf
        while thread.is_alive() and clock() < end_s:
            if clock() - begun_s > self._liveness_wall_s:
                hanging = [rank for rank in neighbours if not self._has_pattern[rank]] or neighbours
                raise faulty(f"hangs for {self._liveness_wall_s:g} s (runtime.liveness_wall_s)", hanging)
            thread.join(MAX_GAP_S / 2)
            self._poll()
            if begun_s == inf and len(self._has_pattern) == len(gpus):
                begun_s = clock()
                end_s = inf
            # A rank that has gone may know the cause, and reports it after its abort: it must be the first.
            if self._disconnected and (soon_s := clock() + 2 * ABORT_WALL_S) < end_s:
                end_s, reason = soon_s, str(self._lost(self._disconnected, silent=False))
        if wrong:
            raise faulty("delivers wrong bytes", wrong)
        if thread.is_alive() or self._nccl_error:
            raise RunError(
                f"nccl did not start on {self._device}: {self._nccl_error or reason}; each device needs a "
                f"GPU of its own, and NCCL_SOCKET_IFNAME an interface that all reach (gloo uses "
                f"{group.interface or 'its default'}); NCCL_DEBUG=INFO shows more"
            )

    def _read(self, group: ProcessGroup, sender: int) -> None:
        """Turn all that comes over gloo from a neighbour into events; runs in a thread of its own."""
        events, goes_on, packed = self._watchdog.events, True, bytearray(ENVELOPE_BYTES)
        envelope_room, rooms = _as_tensor(packed), ReceiveBuffers(2 * self._experiment.transport.bucket_bytes)
        try:
            while goes_on:
                group.receive(envelope_room, sender).wait(ENDLESS)
                envelope = parse_envelope(sender, packed)
                is_sane = envelope.payload_bytes <= self._largest_bytes
                if envelope.payload is None and is_sane and self._device == CPU:
                    payload = rooms.take(envelope.payload_bytes)
                    group.receive(_as_tensor(payload), sender).wait(ENDLESS)
                    envelope = envelope._replace(payload=payload)
                goes_on = is_sane and envelope.kind is not EnvelopeKind.LAST
                events.put(envelope)
        except RuntimeError:
            events.put(Disconnected({sender}))

    def _begin(
        self, ranks: set[int], begin: Callable[[], dist.Work], *, over_nccl: bool = False
    ) -> list[Transfer]:
        """Begin a transfer with some ranks; if a link has closed, return none, and the next wait fails."""
        try:
            return [Transfer(ranks, begin(), self._device if over_nccl else None)]
        except RuntimeError as error:
            self._handle(Disconnected(ranks, error_line(error) if over_nccl else ""))
            return []

    def _send(self, device: int, array: Bytes | bytearray) -> list[Transfer]:
        return self._begin({device}, partial(self._links.send, _as_tensor(array), device))

    def _send_bucket(self, device: int, outgoing: SendBuffer) -> None:
        """Send the payload of a bucket so that its buffer is free again before the exchange ends."""
        if self._device != CPU:
            self._batches.announce(device, torch.from_numpy(outgoing.payload).to(self._device))
            return
        outgoing.sent(sent := _BucketSend(self._send(device, outgoing.payload), outgoing))
        self._bucket_sends[device].append(sent)
        if len(self._bucket_sends[device]) > MAX_BUCKET_SENDS:
            self._complete_bucket(device)

    def _complete_bucket(self, device: int) -> None:
        """Wait for the oldest bucket on a link, since gloo shows the end of a transfer only to a wait."""
        sent = self._bucket_sends[device].popleft()
        transfers, sent.transfers, sent.outgoing = sent.transfers, [], None
        self._complete(transfers)

    def _send_last(self, device: int) -> None:
        if device not in self._last_sends:
            self._last_sends[device] = []
            with suppress(RuntimeError):  # the neighbour has gone, and needs none
                last = _as_tensor(pack_envelope(EnvelopeKind.LAST))
                self._last_sends[device].append(Transfer({device}, self._links.send(last, device)))

    def _missing(self, awaited: set[int]) -> set[int]:
        """Return the awaited neighbours until a frame has come; raises PeerLost if none of them can send."""
        if self._deliveries:
            return set()
        if awaited <= self._left and not any(map(self._batches.holds_frames_of, awaited)):
            raise self._lost(awaited, silent=False)
        return awaited

    def _blocking_ranks(self) -> set[int]:
        """Return the other ends of the batch that must end before the caller gets a frame.

        CUDA may wait for running kernels when it loads another or frees memory. A rank that computed during a
        batch could therefore stop accepting payloads. Notices cannot wait, since ranks may need their answer.
        """
        if self._on_completed and not any(is_notice(one.header) for one in self._deliveries):
            return self._watchdog.watched
        return set()

    def _complete(self, transfers: list[Transfer]) -> None:
        """Wait for transfers that need no further envelope of this rank; raises PeerLost."""
        if transfers:
            self._watchdog.watch(transfers)
            self._on_completed = lambda: None
            self._wait(lambda: self._watchdog.watched if self._on_completed else set())
        elif self._disconnected:
            raise self._lost(self._disconnected, silent=False)

    def _wait(
        self, waiting_for: Callable[[], set[int]], *, uses_gpu: bool = False, awaited: Collection[int] = ()
    ) -> None:
        """Handle events until no rank is waited for; raises PeerLost.

        uses_gpu: whether transfers over nccl may be accepted and begun meanwhile.
        awaited: as in `GpuBatches.accept`.
        """
        watchdog = self._watchdog
        watchdog.restart()
        while ranks := waiting_for():
            if uses_gpu and self._device != CPU:
                self._advance_batches(awaited)
            living = ranks - self._disconnected
            # After a long wait, that neighbour may only have timed out first: this rank must still say which
            # one hangs.
            if self._disconnected and not (living and watchdog.is_half_over):
                raise self._lost(self._disconnected, silent=False)
            try:
                event = watchdog.next_event(self._check_batch)
            except TimeoutError as error:
                if self._batches.is_matched:  # its own deadline follows, and names the cause
                    continue
                self._links.cut_links()
                raise self._lost(living, silent=True) from error
            if not isinstance(event, Disconnected):
                watchdog.restart()
            self._handle(event)

    def _poll(self) -> None:
        """Handle the events that have come."""
        while not self._watchdog.events.empty():
            self._handle(self._watchdog.events.get())

    def _handle(self, event: Event) -> None:
        match event:
            case Envelope(kind=EnvelopeKind.FRAME | EnvelopeKind.GPU_FRAME):
                if event.payload_bytes > self._largest_bytes:
                    raise RunError(
                        f"device {event.sender} announces a payload of {event.payload_bytes} bytes; the "
                        f"limit is {self._largest_bytes}"
                    )
                if not self._batches.hold(event):
                    self._deliver(event)
            case Envelope(kind=EnvelopeKind.ACCEPTED):
                self._batches.record_acceptance(event.sender, event.clock)
            case Envelope(kind=EnvelopeKind.BEGUN):
                self._batches.num_begun_there[event.sender] = event.clock
            case Envelope(kind=EnvelopeKind.PATTERN):
                self._has_pattern[event.sender] = bool(event.clock)
            case Envelope():
                self._left.add(event.sender)
                self._batches.withdraw(event.sender)
                self._send_last(event.sender)
            case Completed():
                on_completed, self._on_completed = self._on_completed, None
                assert on_completed is not None
                on_completed()
            case Disconnected():
                self._disconnected |= event.ranks
                if event.nccl_error:
                    self._nccl_error = event.nccl_error

    def _deliver(self, frame: Envelope) -> None:
        assert frame.payload is not None
        peer, payload = str(frame.sender), frame.payload
        if isinstance(payload, torch.Tensor):
            if frame.kind is EnvelopeKind.GPU_FRAME:
                self._deliveries.append(Delivery(peer, frame.header, frame.side, payload.view(torch.float32)))
                return
            payload = payload.cpu().numpy()
        if frame.reference:
            payload = self._opened.resolve(peer, frame.reference, payload)
        self._deliveries.append(Delivery(peer, frame.header, payload))

    def _advance_batches(self, awaited: Collection[int] = ()) -> None:
        """Accept the payloads that neighbours have announced, and begin the next batch if it is due."""
        self._check_batch()
        for sender, time in self._batches.accept(awaited):
            self._sends += self._send(sender, pack_envelope(EnvelopeKind.ACCEPTED, clock=time))
        if (batch := self._batches.begin()) is None:
            return
        distinct = {id(payload): payload for _, payload in batch.sends}
        copies = {key: torch.as_tensor(payload).to(self._device) for key, payload in distinct.items()}
        sent = [(n, copies[id(payload)]) for n, payload in batch.sends]
        rooms = [(n, torch.empty(size, dtype=torch.uint8, device=self._device)) for n, size in batch.receives]

        def deliver() -> None:
            sent.clear()  # they were needed until now
            self._since_matched = None
            for frame in self._batches.finish([room for _, room in rooms]):
                self._deliver(frame)

        if begun := self._begin(batch.ranks, partial(self._links.pass_on_gpus, sent, rooms), over_nccl=True):
            self._watchdog.watch(begun)
            self._on_completed = deliver
            for peer in batch.ranks - self._last_sends.keys():
                envelope = pack_envelope(EnvelopeKind.BEGUN, clock=self._batches.num_begun[peer])
                self._sends += self._send(peer, envelope)
            self._check_batch()

    def _check_batch(self) -> None:
        """Raise RunError if nccl stalls. No slow device can be the cause, so heartbeats do not count."""
        if not self._batches.is_matched:
            return
        if self._since_matched is None:
            self._since_matched = RunningClock(monotonic)
        if self._since_matched() > self._liveness_wall_s:
            raise RunError(
                f"nccl has stalled for {self._liveness_wall_s:g} s (runtime.liveness_wall_s) in a transfer "
                f"with {_either(self._watchdog.watched)} that both ends have begun; {FAULTY_PATH}"
            )

    def _lost(self, missed: set[int], *, silent: bool) -> PeerLost:
        who = _either(missed)
        if self._nccl_error:
            return PeerLost(f"nccl failed in a transfer with {who}: {self._nccl_error}", sorted(missed))
        silence = f"sent nothing for {self._liveness_wall_s:g} s (runtime.liveness_wall_s)"
        return PeerLost(f"{who} {silence if silent else 'has gone'}", sorted(missed), silent=silent)


def _either(devices: set[int]) -> str:
    return " or ".join(f"device {device}" for device in sorted(devices))


def _as_tensor(memory: Bytes | bytearray) -> torch.Tensor:
    return torch.frombuffer(memory, dtype=torch.uint8)
