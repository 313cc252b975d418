"""The connection between the first rank of a device and its other ranks.

It is a gloo group of its own. Ranks can wait in it for longer than the script's groups allow, it notices at
once that a rank has ended, and it outlives `destroy_process_group`.
"""

import json
import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from threading import Event
from typing import Any

import torch
from torch.distributed import PrefixStore, distributed_c10d  # type: ignore[attr-defined]

from node.control.control import Leave, Terminated
from node.script.group import Group
from node.transport.process_group import ENDLESS, ProcessGroup, error_line
from protocol.errors import BadInput, EndedAlone, HearsayError, PolicyRefusal, RunError
from protocol.host.notes import say
from protocol.host.threads import start_thread

TIMEOUT = timedelta(minutes=30)
"""How long a rank waits for one that has no exchange to do. This is also the default of torch for gloo."""
NOTE_WALL_S = 30.0
"""The time after which the first rank says that it waits for the others."""
_ERRORS = (Terminated, Leave, EndedAlone, PolicyRefusal, BadInput, HearsayError)
"""The kinds of error that end a script differently, with subclasses first."""


class RankLink:
    """One rank's end of the connection. Its methods raise RunError once a rank has failed."""

    def __init__(self, group: Group, gloo: ProcessGroup) -> None:
        self.group = group
        self.is_first = group.rank == 0
        self.others = range(1, group.size)
        self._gloo: ProcessGroup | None = gloo
        self.is_in_call = False
        """Whether this is the first rank, and the others await its orders."""

    @classmethod
    @contextmanager
    def open(cls, group: Group, host: str) -> "Iterator[RankLink]":
        """Connect the ranks. At the end, the others learn how the last call of the first one has ended.

        Args:
            group: The ranks.
            host: The address at which they reach this host; empty for the default of gloo.
        """
        # The store still has the keys of earlier calls, and of the attempts before a restart.
        with _explained_if_slow("hearsay.join()", group.rank):
            attempt = group.gather(secrets.randbits(52))[0]
        store = PrefixStore(f"hearsay/ranks/{attempt:.0f}", distributed_c10d._get_default_store())
        try:
            link = cls(group, ProcessGroup(store, group.rank, group.size, host=host, gpu=None, wait=TIMEOUT))
        except RuntimeError as error:
            raise RunError(
                f"hearsay.join: the ranks cannot connect over gloo ({error_line(error)}); set "
                "GLOO_SOCKET_IFNAME to an interface that all of them reach"
            ) from error
        try:
            yield link
        except HearsayError as error:
            kind = [isinstance(error, one) for one in _ERRORS].index(True)
            link._send_last("raise", kind, str(error), getattr(error, "exit_code", None))
            raise
        except SystemExit:
            link._send_last("return", None)
            raise
        else:
            link._send_last("return", None)
        finally:
            link.close()

    @property
    def is_open(self) -> bool:
        """Whether the ranks are still connected."""
        return self._gloo is not None

    def begin_call(self, name: str, value: object, *, is_last: bool = False) -> list[Any]:
        """On the first rank, wait until all ranks are in a call, and return the value of each.

        Args:
            name: The call, as users write it.
            value: The value of this rank.
            is_last: Whether the call may be made by the end of the script, however late that is.

        Raises:
            BadInput: A rank is in another call.
        """
        with _explained_if_slow(name):
            calls = [self._receive_message(rank, ENDLESS if is_last else TIMEOUT) for rank in self.others]
        self.is_in_call = True
        for rank, (other, _) in zip(self.others, calls, strict=True):
            if other != name:
                raise BadInput(
                    f"rank 0 of this device called {name}, and rank {rank} called {other}; make the same "
                    "calls on all ranks"
                )
        return [value, *(one for _, one in calls)]

    def order(self, name: str, *arguments: object) -> None:
        """On the first rank, let the others call their handler of that name; elsewhere, do nothing."""
        if self.is_first:
            for rank in self.others:
                self._send_message([name, *arguments], rank)

    def end_call(self, result: object) -> None:
        """On the first rank, let the others return from the call."""
        self.order("return", result)
        self.is_in_call = False

    def follow(self, name: str, value: object, handlers: Mapping[str, Callable[..., object]]) -> Any:  # noqa: ANN401
        """On any other rank, make a call; return its result, or raise the error of the first rank."""
        self._send_message([name, value], 0)
        while True:
            order, *arguments = self._receive_message(0, ENDLESS)
            if order == "return":
                return arguments[0]
            if order == "raise":
                kind, line, exit_code = arguments
                error = _ERRORS[kind](line)
                if isinstance(error, PolicyRefusal):
                    error.exit_code = exit_code
                raise error
            handlers[order](*arguments)

    def send(self, tensor: torch.Tensor, rank: int) -> None:
        """Send the values of a tensor on any processor."""
        if tensor.numel():
            dense = tensor.detach().cpu().contiguous()
            with self._with(rank) as gloo:
                gloo.send(dense, rank).wait(TIMEOUT if self.is_first else ENDLESS)

    def receive_(
        self, tensor: torch.Tensor, dtype: torch.dtype, rank: int, timeout: timedelta = TIMEOUT
    ) -> None:
        """Overwrite a tensor on any processor with values that were sent as `dtype`."""
        if not tensor.numel():
            return
        dense = tensor = tensor.detach()
        if not (tensor.is_cpu and tensor.is_contiguous() and tensor.dtype == dtype):
            dense = torch.empty(tensor.shape, dtype=dtype, device="cpu")
        with self._with(rank) as gloo:
            gloo.receive(dense, rank).wait(timeout)
        if dense is not tensor:
            tensor.copy_(dense)

    @contextmanager
    def closed_if_interrupted(self) -> Iterator[None]:
        """Enclose a call. If a signal handler raises within it, the ranks cannot begin another."""
        try:
            yield
        except BaseException as error:
            if not isinstance(error, HearsayError):
                self.close()
            raise

    def close(self) -> None:
        """Disconnect; ranks that wait for this one notice that at once."""
        gloo = self._gloo
        self._gloo = None
        self.is_in_call = False
        if gloo:
            gloo.cut_links()
            gloo.close()

    def _send_last(self, *message: object) -> None:
        """End the current call, if any, and wait for the others to disconnect: closing drops unread data."""
        if not (self.is_in_call and (gloo := self._gloo)):
            return
        with suppress(RunError):
            for rank in self.others:
                self._send_message(message, rank)
            for rank in self.others:
                with suppress(RuntimeError):
                    gloo.receive(torch.empty(1, device="cpu"), rank).wait(TIMEOUT)

    def _send_message(self, message: object, rank: int) -> None:
        text = bytearray(json.dumps(message).encode())
        self.send(torch.tensor([len(text)], device="cpu"), rank)
        self.send(torch.frombuffer(text, dtype=torch.uint8), rank)

    def _receive_message(self, rank: int, timeout: timedelta) -> Any:  # noqa: ANN401
        size = torch.empty(1, dtype=torch.int64, device="cpu")
        self.receive_(size, size.dtype, rank, timeout)
        text = bytearray(int(size))
        self.receive_(torch.frombuffer(text, dtype=torch.uint8), torch.uint8, rank)
        return json.loads(text)

    @contextmanager
    def _with(self, rank: int) -> Iterator[ProcessGroup]:
        """Yield the group for one transfer. After any interruption, the ranks would be out of step."""
        failure = f"rank {rank} of this device has ended or hangs, so all its ranks leave the run"
        if self._gloo is None:
            raise RunError(failure)
        try:
            yield self._gloo
        except BaseException as error:
            self.close()
            if isinstance(error, RuntimeError):
                raise RunError(failure) from error
            raise


@contextmanager
def _explained_if_slow(name: str, rank: int = 0) -> Iterator[None]:
    line = f"rank {rank} waits in {name} for the other ranks of its device; all of them must make this call"
    has_ended = Event()

    def explain() -> None:
        if not has_ended.wait(NOTE_WALL_S):
            say(line)

    with suppress(RuntimeError):  # exit handlers cannot start threads
        start_thread("waiting note", explain)
    try:
        yield
    finally:
        has_ended.set()
