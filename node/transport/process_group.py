"""A process group of Hearsay's own, and the store through which its ranks find each other.

The default group of `torch.distributed` is left to the user's script, which may create it before or after.
"""

import os
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, cast

import torch
import torch.distributed as dist
from torch.distributed import PrefixStore, Store, TCPStore, distributed_c10d  # type: ignore[attr-defined]

from node.host.addresses import interface_of
from node.host.process_info import ProcessInfo, torchrun
from protocol.errors import BadInput
from protocol.host.system import batch_scheduling
from protocol.host.threads import start_thread

ENDLESS = timedelta(days=365)
"""Timeout of transfers; node/transport/watchdog.py keeps their deadline."""
ABORT_WALL_S = 3.0
"""How long a device waits for its links to close; then it goes on to say why it ends."""
FRAME_TAG, UNUSED_TAG = 0, 1
PATTERN_BYTES = 2**20
"""Size of the first transfer over nccl, which sends small tensors by another protocol than parameters."""


class ProcessGroup:
    """One rank's links to all others: over gloo, and with a GPU also over nccl.

    Errors of torch are RuntimeError. Links stay open for as long as a transfer on them is referenced.
    """

    def __init__(
        self, store: Store, rank: int, size: int, *, host: str, gpu: torch.device | None, wait: timedelta
    ) -> None:
        """Connect to all ranks over gloo within `wait`; host: the address of this one."""
        # By default gloo uses the address of the host's own name: on Debian a loopback address, elsewhere one
        # that other hosts reach.
        self.interface = os.environ.get("GLOO_SOCKET_IFNAME") or interface_of(host)
        # gloo's thread spins while a link is locked. If it preempts the lock's holder, it does so for a whole
        # time slice.
        with _variable("GLOO_SOCKET_IFNAME", self.interface), batch_scheduling():
            # The stubs of torch lack the methods of its backends.
            self._gloo: Any = dist.ProcessGroupGloo(PrefixStore("gloo", store), rank, size, wait)
        self._others = [other for other in range(size) if other != rank]
        self._nccl: Any = None
        if gpu is not None:
            if not hasattr(dist, "ProcessGroupNCCL"):
                raise RuntimeError("this torch was built without nccl; set transport.kind = gloo or zmq")
            options = dist.ProcessGroupNCCL.Options()
            options._timeout = ENDLESS
            with _variable("TORCH_NCCL_BLOCKING_WAIT", "1"):  # or `wait` returns at once
                self._nccl = dist.ProcessGroupNCCL(PrefixStore("nccl", store), rank, size, options)

    def connect_gpus(
        self, gpu: torch.device, neighbours: Sequence[int], on_begun: Callable[[], None]
    ) -> list[int]:
        """Start nccl with all ranks, and exchange a pattern with the neighbours; this has no deadline.

        Returns the neighbours from which wrong bytes came. on_begun is called when only the transfer is left.
        """
        if gpu.type == "cuda":
            torch.cuda.set_device(gpu.index)  # each thread has a current GPU of its own
        self._nccl.eager_connect_single_device(gpu)  # later, only neighbours would take part
        if not neighbours:
            return []
        pattern = (torch.arange(PATTERN_BYTES, device="cpu") % 251).to(gpu, torch.uint8)
        rooms = [(n, torch.zeros_like(pattern)) for n in neighbours]
        # nccl connects a link in its first batch, and would block the thread that accepts payloads.
        transfer = self.pass_on_gpus([(n, pattern) for n in neighbours], rooms)
        on_begun()
        transfer.wait(ENDLESS)
        return [n for n, room in rooms if not torch.equal(room, pattern)]

    def send(self, tensor: torch.Tensor, peer: int) -> dist.Work:
        """Begin to send a tensor of the host."""
        return cast(dist.Work, self._gloo.send([tensor], peer, FRAME_TAG))

    def receive(self, tensor: torch.Tensor, peer: int) -> dist.Work:
        """Begin to receive into a tensor of the host."""
        return cast(dist.Work, self._gloo.recv([tensor], peer, FRAME_TAG))

    def pass_on_gpus(
        self, leaving: Sequence[tuple[int, torch.Tensor]], coming: Sequence[tuple[int, torch.Tensor]]
    ) -> dist.Work:
        """Begin to send and receive tensors of the GPU, each with its peer, in one batch, as nccl needs."""
        self._nccl._start_coalescing()
        for peer, tensor in leaving:
            self._nccl.send([tensor], peer, FRAME_TAG)
        for peer, tensor in coming:
            self._nccl.recv([tensor], peer, FRAME_TAG)
        return cast(dist.Work, self._nccl._end_coalescing())

    def broadcast(self, tensor: torch.Tensor, root: int = 0) -> dist.Work:
        """Begin to copy a tensor of the host from one rank to all others."""
        return cast(dist.Work, self._gloo.broadcast(tensor, root))

    def cut_links(self) -> None:
        """Close all gloo links, so that other ranks stop waiting for this one: a timeout does that."""
        for peer in self._others:
            with suppress(RuntimeError):  # the timeout, or a link that its peer has closed
                self._gloo.recv([torch.empty(1, device="cpu")], peer, UNUSED_TAG).wait(
                    timedelta(milliseconds=1)
                )

    def close(self) -> None:
        """Leave the group. Even an abort of nccl may block until all ranks call it, so it has a deadline."""
        nccl = self._nccl

        def abort() -> None:
            with suppress(RuntimeError):  # it would hide the error for which this rank leaves
                nccl.abort()

        if nccl is not None:
            start_thread("abort", abort).join(ABORT_WALL_S)
        del self._gloo, self._nccl


def error_line(error: BaseException) -> str:
    """Return an error of torch in one line, without its C++ stack; NCCL names the cause in its last line."""
    return " ".join(str(error).partition("\nException raised from")[0].split())


@contextmanager
def _variable(name: str, value: str) -> Iterator[None]:
    """Set an environment variable that torch reads once, but not for later groups of the script."""
    before = os.environ.get(name)
    if value:
        os.environ[name] = value
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = before


def open_store(place: ProcessInfo) -> TCPStore:
    """Open a rendezvous at this device's address; by itself, a TCPStore listens at all addresses."""
    family = socket.AF_INET6 if ":" in place.listens_at else socket.AF_INET
    listener = socket.create_server((place.listens_at, 0), family=family)
    port, descriptor = listener.getsockname()[1], listener.detach()
    return TCPStore(place.host, port, is_master=True, wait_for_workers=False, master_listen_fd=descriptor)


def launcher_store(wait: timedelta) -> Store:
    """Return the store of `env://`, or without its variables that of the default group; raises BadInput.

    torchrun hosts it. Under other launchers rank 0 does, and shares the port with `init_process_group`.
    """
    among = torchrun(os.environ)
    if among is None:
        return distributed_c10d._get_default_store()
    port = os.environ["MASTER_PORT"]
    if not (port.isdecimal() and 0 < int(port) < 2**16):
        raise BadInput(f"MASTER_PORT = {port}: expected a port from 1 to 65535, as torchrun sets it")
    return TCPStore(
        os.environ["MASTER_ADDR"],
        int(port),
        is_master=among.rank == 0 and os.environ.get("TORCHELASTIC_USE_AGENT_STORE") != "True",
        timeout=wait,
        wait_for_workers=False,
        multi_tenant=True,
        use_libuv=os.environ.get("USE_LIBUV", "1") == "1",
    )
