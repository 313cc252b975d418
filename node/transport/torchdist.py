"""Frames over torch.distributed: all devices go through the same phases, in step with their neighbours.

With gloo and nccl, a device cannot wait for whichever neighbour sends first. A wait is for one transfer that
both ends have begun, and a wait that times out closes the link for good. So both ends of a link must begin
the same transfers. Synchronous gossip makes that possible: a gossip step is a dialogue on every link, with
parameters both ways, acknowledgements both ways, and the retransmissions that these ask for. In a phase, a
device sends one frame or none to each neighbour with an open dialogue, and receives likewise. A dialogue is
open if a frame for the neighbour is queued, or a frame from it is awaited. A frame is awaited if and only if
it will be sent, so both ends agree.

Deadlocks cannot occur (derived for this project). A finished dialogue stays finished until the next gossip
step, so both ends of an open link have gone through equally many phases of a gossip step. A device therefore
only waits for devices that are in an earlier phase or still computing, and waits cannot form a cycle.

A phase has two batches: envelopes of one size, with headers and small payloads, and then the larger payloads,
whose sizes both ends know by then. Only small payloads are copied.

With nccl, larger payloads are copied to the GPU, sent to the neighbour's, and copied to its host. Envelopes
always use gloo, which reports at once that a neighbour has gone; nccl does not. When a transfer over nccl
starts, both ends have exchanged envelopes, so both are there to begin it.
"""

import os
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from time import monotonic
from urllib.parse import urlsplit

import numpy as np
import torch
import torch.distributed as dist
from torch.distributed import TCPStore, distributed_c10d  # type: ignore[attr-defined]

from node.host.addresses import interface_of
from node.host.process_info import ProcessInfo
from node.host.processor import CPU
from node.transport.payloads import SendBuffer, in_host_memory
from node.transport.transport import Awaited, Delivery, Outlook, PeerLost
from node.transport.watchdog import Watchdog
from node.transport.zmq import OVERSIZE_FACTOR
from protocol.arrays import Bytes
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.host.addresses import tcp_url
from protocol.host.threads import start_thread
from protocol.wire.frame import HEADER_BYTES
from protocol.wire.messages import Neighbour, Start
from protocol.wire.traffic import LinkTraffic

_SIZES = struct.Struct("<?BxxI")
"""Start of an envelope: whether it has a frame, bytes of the header, bytes of the payload."""
_INLINE_AT = _SIZES.size + -(-HEADER_BYTES // 8) * 8
ENVELOPE_BYTES = 1024
INLINE_BYTES = ENVELOPE_BYTES - _INLINE_AT
"""Largest payload in an envelope; enough for acknowledgements of models of up to a million parameters."""
ABORT_WALL_S = 3.0
"""How long a device waits for the abort of nccl; then it goes on to say why it ends."""

_Queued = tuple[bytes, SendBuffer]


class TorchTransport:
    """One rank of a process group; a process can be only one rank."""

    public_key = None

    def __init__(
        self,
        experiment: Experiment,
        rank: int,
        place: ProcessInfo,
        store: TCPStore | None,
        *,
        frame_bytes: int,
        others_work: Callable[[], bool] = bool,
    ) -> None:
        self.address = tcp_url(place.advertised_host, store.port) if store is not None else ""
        self._place = place
        self.bytes_sent = 0
        self._experiment = experiment
        self._rank = rank
        self._store = store
        self._watchdog = Watchdog(experiment.runtime.liveness_wall_s, others_work)
        self._largest_bytes = OVERSIZE_FACTOR * frame_bytes
        self._liveness_wall_s = experiment.runtime.liveness_wall_s
        self._device = CPU
        """Processor that sends and receives payloads: the CPU, or this rank's GPU with nccl."""
        self._has_aborted = False
        self._awaited: Awaited = tuple
        self._queues: dict[int, deque[_Queued]] = {}
        self._deliveries: deque[Delivery] = deque()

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
    ) -> "Iterator[TorchTransport]":
        """Open the transport; rank 0 hosts the rendezvous unless torchrun does. Leaves the group at the end.

        With nccl, payloads pass through this thread's GPU. others_work: as in `Watchdog`.
        """
        hosts = rank == 0 and place.torchrun is None
        store = _open_store(place) if hosts else None
        transport = cls(experiment, rank, place, store, frame_bytes=frame_bytes, others_work=others_work)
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
        self._queues = {neighbour.device: deque() for neighbour in start.neighbours}
        if not start.max_degree:
            return  # no device has a neighbour
        on_gpu, wait = self._device != CPU, timedelta(seconds=self._experiment.runtime.join_wall_s)
        if on_gpu:
            os.environ["TORCH_NCCL_BLOCKING_WAIT"] = "1"  # or `wait` returns at once
        if interface := interface_of(self._place.host):
            # By default gloo uses the address of the host's own name: on Debian a loopback address, elsewhere
            # one that other hosts reach.
            os.environ.setdefault("GLOO_SOCKET_IFNAME", interface)
        try:
            if start.rendezvous and self._store is None:
                at = urlsplit(start.rendezvous)
                self._store = TCPStore(at.hostname or "", at.port or 0, is_master=False, timeout=wait)
            dist.init_process_group(
                "cpu:gloo,cuda:nccl" if on_gpu else "gloo",
                init_method=None if self._store is not None else "env://",
                store=self._store,
                rank=self._rank,
                world_size=self._experiment.devices,
                timeout=wait,
                device_id=self._device if on_gpu else None,
            )
        except RuntimeError as error:
            where, reason = start.rendezvous or "env://", str(error).partition("\n")[0]
            others = set(range(self._experiment.devices)) - {self._rank}
            raise PeerLost(f"the rendezvous at {where} failed: {reason}", others) from error

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer."""
        return in_host_memory(num_bytes)

    def send(self, device: int, header: bytes, outgoing: SendBuffer) -> bool:
        """Queue a frame for a neighbour; each phase sends one frame of the queue."""
        queue = self._queues.get(device)
        if queue is None:
            return False
        queue.append((header, outgoing))
        self.bytes_sent += len(header) + len(outgoing.payload)
        return True

    def receive(self, timeout_s: float) -> Delivery | None:
        """Return the next received frame, after a further phase if there is none; None if timeout_s is 0.

        A phase takes as long as the slowest neighbour. Raises PeerLost if that exceeds
        `runtime.liveness_wall_s`.
        """
        if not self._deliveries and timeout_s > 0:
            self._go_through_phase()
        return self._deliveries.popleft() if self._deliveries else None

    def look(self, round_: int) -> Outlook:
        """Report nothing: torch does not show its connections."""
        return Outlook.QUIET

    def traffic(self) -> dict[int, LinkTraffic]:
        """Return nothing, likewise."""
        return {}

    def settle(self) -> None:
        """Go through further phases until no frame is queued."""
        while any(self._queues.values()):
            self._go_through_phase()

    def forget(self, device: int) -> None:
        """Raise PeerLost, which ends the run: devices in step cannot continue without one of them."""
        raise PeerLost(f"device {device} died", [device])

    def readmit(self, neighbour: Neighbour) -> None:
        """Do nothing: the members of a process group are fixed, so nobody returns."""

    def break_off(self) -> None:
        """Leave the process group; devices that wait for this one notice at once.

        The orderly end of nccl blocks until all ranks end it, and any of them may be dead. So it is aborted.
        """
        self._queues = {}
        if not dist.is_initialized() or self._has_aborted:
            return
        if self._device == CPU:
            dist.destroy_process_group()
        else:
            self._has_aborted = True
            start_thread("abort", distributed_c10d._abort_process_group).join(ABORT_WALL_S)

    def flush(self, linger_s: float) -> None:
        """Do nothing: all frames that were sent have been received."""

    def _go_through_phase(self) -> None:
        """Send one frame or none to each neighbour with an open dialogue, and receive likewise."""
        open_ = sorted({device for device, queue in self._queues.items() if queue} | set(self._awaited()))
        assert open_, "no frame is queued or awaited"
        leaving = {device: _pop(self._queues[device]) for device in open_}
        envelopes = self._pass(
            {device: _envelope(queued) for device, queued in leaving.items()},
            dict.fromkeys(open_, ENVELOPE_BYTES),
            CPU,
        )
        sizes = {device: _SIZES.unpack_from(envelope.data) for device, envelope in envelopes.items()}
        for device, (_, _, payload_bytes) in sizes.items():
            if payload_bytes > self._largest_bytes:
                raise RunError(
                    f"device {device} announces a payload of {payload_bytes} bytes; the limit is "
                    f"{self._largest_bytes}"
                )
        payloads = self._pass(
            {
                device: queued[1].payload
                for device, queued in leaving.items()
                if queued is not None and len(queued[1].payload) > INLINE_BYTES
            },
            {device: size for device, (_, _, size) in sizes.items() if size > INLINE_BYTES},
            self._device,
        )
        for device, (is_there, header_bytes, payload_bytes) in sizes.items():
            if is_there:
                envelope = envelopes[device]
                header = envelope[_SIZES.size : _SIZES.size + header_bytes].tobytes()
                inline = envelope[_INLINE_AT : _INLINE_AT + payload_bytes]
                self._deliveries.append(Delivery(str(device), header, payloads.get(device, inline)))

    def _pass(
        self, leaving: Mapping[int, Bytes], coming: Mapping[int, int], over: torch.device
    ) -> dict[int, Bytes]:
        """Send arrays to some neighbours and receive arrays of given sizes, in one batch; raises PeerLost."""
        received = {n: torch.empty(size, dtype=torch.uint8, device=over) for n, size in coming.items()}
        transfers = [
            dist.P2POp(dist.isend, torch.from_numpy(array).to(over), n) for n, array in leaving.items()
        ]
        transfers += [dist.P2POp(dist.irecv, tensor, n) for n, tensor in received.items()]
        if not transfers:
            return {}
        if over == CPU:
            self._transfer_over_gloo(transfers)
        else:
            self._transfer_over_nccl(transfers)
        return {n: tensor.cpu().numpy() for n, tensor in received.items()}

    def _transfer_over_gloo(self, transfers: list[dist.P2POp]) -> None:
        """Begin the transfers singly, which shows which neighbour has gone, and wait for all."""
        begun = []
        for transfer in transfers:
            try:
                begun += dist.batch_isend_irecv([transfer])
            except RuntimeError as error:
                raise self._lost([transfer], silent=False) from error
        try:
            self._watchdog.wait(begun)
        except (RuntimeError, TimeoutError) as error:
            failed = transfers[self._watchdog.position]
            raise self._lost([failed], silent=isinstance(error, TimeoutError)) from error

    def _transfer_over_nccl(self, transfers: list[dist.P2POp]) -> None:
        """Begin the transfers in one batch, as nccl needs; its own deadline follows the host's clock."""
        deadline = monotonic() + self._liveness_wall_s
        try:
            for work in dist.batch_isend_irecv(transfers):
                work.wait(timedelta(seconds=self._liveness_wall_s))
        except RuntimeError as error:
            raise self._lost(transfers, silent=monotonic() >= deadline) from error

    def _lost(self, transfers: list[dist.P2POp], *, silent: bool) -> PeerLost:
        missed = sorted({transfer.peer for transfer in transfers})
        who = " or ".join(f"device {device}" for device in missed)
        silence = f"sent nothing for {self._liveness_wall_s:g} s (runtime.liveness_wall_s)"
        return PeerLost(f"{who} {silence if silent else 'has gone'}", missed, silent=silent)


def _open_store(place: ProcessInfo) -> TCPStore:
    """Open the rendezvous at this device's address; by itself, a TCPStore listens at all addresses."""
    family = socket.AF_INET6 if ":" in place.listens_at else socket.AF_INET
    listener = socket.create_server((place.listens_at, 0), family=family)
    port = listener.getsockname()[1]
    return TCPStore(
        place.host,
        port,
        is_master=True,
        wait_for_workers=False,
        master_listen_fd=listener.detach(),
        use_libuv=torch.__version__ >= "2.8",  # before, only the other server takes a socket
    )


def _pop(queue: deque[_Queued]) -> _Queued | None:
    return queue.popleft() if queue else None


def _envelope(queued: _Queued | None) -> Bytes:
    envelope = np.zeros(ENVELOPE_BYTES, dtype=np.uint8)
    if queued is not None:
        header, payload = queued[0], queued[1].payload
        _SIZES.pack_into(envelope.data, 0, True, len(header), len(payload))
        envelope[_SIZES.size : _SIZES.size + len(header)] = np.frombuffer(header, dtype=np.uint8)
        if len(payload) <= INLINE_BYTES:
            envelope[_INLINE_AT : _INLINE_AT + len(payload)] = payload
    return envelope
