"""Lets the ranks of torchrun exchange records through its store, which anyone who reaches it can write.

So a public key in the store proves nothing by itself. Each record carries an HMAC-SHA256, under a secret
that all ranks have, of its content and of its name, which includes the attempt, the step and the rank.
"""
# See docs/decisions/sites.md#ranks-and-merged-logs

import hmac
import secrets
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from threading import Event
from time import monotonic

from torch.distributed import Store  # type: ignore[attr-defined]

from node.control.control import Terminated
from protocol.errors import BadInput, RunError
from protocol.host.running_clock import RunningClock
from protocol.wording import name_devices

ATTEMPT = "hearsay/attempt"
"""Name of the random number by which rank 0 sets this call of `join` apart from earlier ones."""
UNSIGNED = b"unsigned"
FIRST_POLL_WALL_S, MAX_POLL_WALL_S = 0.002, 0.2
FIRST_NOTE_WALL_S = 5.0
"""Time after which a rank says what it waits for; it repeats that ever less often."""


@dataclass
class Rendezvous:
    """One rank's view of the store; its methods raise BadInput, RunError or Terminated."""

    store: Store
    rank: int
    world_size: int
    secret: bytes | None
    """None: records are neither signed nor checked."""
    wait_wall_s: float
    """Deadline of each step."""
    terminated: Event = field(default_factory=Event)
    members: Sequence[int] = ()
    """The ranks that take part in the steps after the meeting; by default, all of them."""
    _prefix: str = ""

    def meet(self, record: bytes) -> list[bytes]:
        """Wait until all ranks have called this, and return their records; earlier attempts are ignored."""
        if self.rank == 0:
            attempt = secrets.token_hex(16).encode()
            self._enter(attempt, record)
            self.store.set(ATTEMPT, attempt.decode())
            self._wait(lambda: self._missing("meet"), "to call hearsay.join")
            self.store.set(f"{self._prefix}/complete", "1")
        else:
            self._wait(lambda: self._follow(record), "to call hearsay.join")
        return self._read("meet")

    def exchange(self, step: str, record: bytes) -> list[bytes]:
        """Return the records of all members in a further step."""
        self._write(step, record)
        self._wait(lambda: self._missing(step), "to be ready")
        return self._read(step)

    def _follow(self, record: bytes) -> list[int]:
        """Answer the newest attempt; return the ranks that it still lacks."""
        if not self.store.check([ATTEMPT]):
            return [0]
        attempt = self.store.get(ATTEMPT)
        # Only a living rank 0 confirms, so no rank begins with the records of dead ones. It may have begun
        # another attempt since, which is that of this rank's next call.
        if self._prefix and self.store.check([f"{self._prefix}/complete"]):
            return []
        if _prefix_of(attempt) != self._prefix:
            if self.store.check([f"{_prefix_of(attempt)}/meet/{self.rank}"]):  # of an earlier process or call
                return [0]
            self._enter(attempt, record)
        return self._missing("meet") or [0]

    def _enter(self, attempt: bytes, record: bytes) -> None:
        self._prefix = _prefix_of(attempt)
        self._write("meet", record)

    def _name(self, step: str, rank: int) -> str:
        return f"{self._prefix}/{step}/{rank}"

    def _tag(self, name: str, record: bytes) -> bytes:
        if self.secret is None:
            return UNSIGNED
        return hmac.new(self.secret, name.encode() + b"\n" + record, "sha256").hexdigest().encode()

    def _write(self, step: str, record: bytes) -> None:
        name = self._name(step, self.rank)
        self.store.set(name, self._tag(name, record) + b"\n" + record)  # type: ignore[arg-type]

    def _read(self, step: str) -> list[bytes]:
        records = []
        for rank in self.members or range(self.world_size):
            name = self._name(step, rank)
            tag, _, record = self.store.get(name).partition(b"\n")
            if not hmac.compare_digest(tag, self._tag(name, record)):
                raise BadInput(self._mismatch(rank, is_signed=tag != UNSIGNED))
            records.append(record)
        return records

    def _mismatch(self, rank: int, *, is_signed: bool) -> str:
        if is_signed and self.secret is not None:
            return (
                f"hearsay.join: rank {rank} has a different secret from rank {self.rank}, or an "
                "unauthorised process has written to torchrun's store; give all ranks the same secret=FILE"
            )
        without, with_keys = (self.rank, rank) if is_signed else (rank, self.rank)
        return (
            f"hearsay.join: rank {without} has insecure=True and rank {with_keys} has not; choose one for all"
        )

    def _missing(self, step: str) -> list[int]:
        names = {rank: self._name(step, rank) for rank in self.members or range(self.world_size)}
        if self.store.check(list(names.values())):
            return []
        return [rank for rank, name in names.items() if not self.store.check([name])]

    def _wait(self, find_missing: Callable[[], Sequence[int]], what: str) -> None:
        """Poll, since a wait of the store itself cannot be interrupted, and names no rank."""
        clock, pause_s, note_s = RunningClock(monotonic), FIRST_POLL_WALL_S, FIRST_NOTE_WALL_S
        while missing := find_missing():
            awaited = f"{name_devices(missing, 'rank')} {what}"
            waited_s = clock()
            if waited_s > note_s and (self.rank == 0 or 0 in missing):
                note_s *= 4
                sys.stderr.write(
                    f"hearsay: rank {self.rank} waits for {awaited}, up to {self.wait_wall_s:g} s "
                    f"(runtime.join_wall_s)\n"
                )
            if waited_s > self.wait_wall_s:
                raise RunError(
                    f"rank {self.rank} has waited {self.wait_wall_s:g} s for {awaited}; let every rank call "
                    f"it, or raise runtime.join_wall_s"
                )
            if self.terminated.wait(pause_s):
                raise Terminated("terminated")
            pause_s = min(2 * pause_s, MAX_POLL_WALL_S)


def _prefix_of(attempt: bytes) -> str:
    return f"hearsay/{sha256(attempt).hexdigest()[:32]}"
