"""Compares what devices start from: the data of `hearsay.shard`, the model, the round, and the loop.

Before its first exchange, a device sends a record to its neighbours in a spanning tree, and compares theirs
as they arrive. Any difference lies on some edge of that tree, and no device has to wait.
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

import numpy as np
from pydantic import BaseModel, ValidationError

from node.peers.inbox import Inbox
from node.peers.neighbours import Peers
from protocol.host.notes import warn
from protocol.wire.notice import Notice, Position, Status

ROUNDING = 1e-4
"""Relative difference between models that processors or number formats may cause."""
MIN_SHARE_OF_STEPS = 0.8
"""A loop may be this much shorter than another without a warning, since shards are seldom quite equal."""


class StartRecord(BaseModel, frozen=True):
    """What must be equal on all devices that start together. It must fit into an envelope of a transport."""

    round: int
    has_checkpoint: bool
    """Whether the device has loaded the state of a peer, which has its own model."""
    loaded: tuple[float, ...]
    """The sketch of weights that the script has loaded after `join`; empty if it has kept the first model."""
    data: frozenset[str]
    """The fingerprints of the data sets that it has split."""
    planned_steps: int | None = None
    """The length of a trainer's loop; None for a plain loop."""
    meanings: dict[str, str] = {}
    """The result of `meanings_of`."""
    is_late: bool = False
    """Whether the device has joined a running run; only its meanings are compared."""


def differences(own: StartRecord, other: StartRecord) -> Iterator[str]:
    """Yield a warning for each difference; both devices find the same words."""
    if names := [name for name, one in own.meanings.items() if other.meanings.get(name, one) != one]:
        yield (
            f"the devices differ in {' and '.join(names)}, so the averaged weights mean something else on "
            "each; use one tokenizer, and sort lists of labels"
        )
    if own.is_late or other.is_late:
        return
    if own.round != other.round:
        first, last = sorted((own.round, other.round))
        yield (
            f"the checkpoints of the devices are of different rounds, {first} and {last}, so they will train "
            "apart; stop, and load a checkpoint that all devices have, or the same model without the state "
            "of the peer"
        )
    elif not (own.has_checkpoint or other.has_checkpoint or _are_close(own.loaded, other.loaded)):
        yield (
            "the devices start from different weights, which they have loaded or drawn after hearsay.join; "
            "load the same on all devices, or do so before hearsay.join, which copies the first model"
        )
    # One device may split further data sets, as for an evaluation.
    if not (own.data <= other.data or other.data <= own.data):
        yield (
            "the devices gave hearsay.shard different data, or another order, so parts overlap, and test "
            "samples may be trained on; use one seed for any split or shuffle before it, and sort lists of "
            "files and classes. A site with its own data needs no hearsay.shard"
        )


def unequal_lengths(records: Iterable[StartRecord], local_steps: int) -> str:
    """Return a warning if one loop ends rounds before another, and well before it."""
    steps = [one.planned_steps for one in records if one.planned_steps]
    if not steps or min(steps) >= min(MIN_SHARE_OF_STEPS * max(steps), max(steps) - local_steps):
        return ""
    return (
        f"the trainers plan different numbers of steps, {min(steps):,} and {max(steps):,}, so the model may "
        "forget the data of the device that ends first; give all trainers the same max_steps"
    )


def _are_close(first: tuple[float, ...], second: tuple[float, ...]) -> bool:
    if len(first) != len(second):
        return False
    return bool(np.linalg.norm(np.subtract(first, second)) <= ROUNDING * np.linalg.norm(first))


class Agreement:
    """One device's part in the comparison."""

    def __init__(self, peers: Peers[Inbox], neighbours: Collection[int], local_steps: int) -> None:
        self._peers = peers
        self._neighbours = neighbours
        self._local_steps = local_steps
        self._own: StartRecord | None = None
        self._others: list[StartRecord] = []
        self._late = deque[StartRecord](maxlen=len(peers.neighbours))
        self._warnings: set[str] = set()
        self._has_named_lengths = False
        peers.on_start = self._receive

    def announce(self, own: StartRecord) -> None:
        """Send this device's record."""
        self._own = own
        values = np.frombuffer(own.model_dump_json().encode(), np.uint8)
        self._peers.send_notice(self._neighbours, Notice(Position(own.round), Status.STARTED, values=values))
        self._compare()

    def _receive(self, notice: Notice) -> None:
        with suppress(ValidationError):
            other = StartRecord.model_validate_json(notice.values.tobytes())
            if other.is_late:
                self._late.append(other)
            elif len(self._others) < len(self._neighbours) and other not in self._others:
                self._others.append(other)
        self._compare()

    def _compare(self) -> None:
        if self._own is None:
            return
        lines = {line for other in (*self._others, *self._late) for line in differences(self._own, other)}
        # The neighbours are also compared with each other, since a base station has no length of its own.
        lengths = unequal_lengths([self._own, *self._others], self._local_steps)
        if lengths and not self._has_named_lengths:
            self._has_named_lengths = True
            lines.add(lengths)
        for line in sorted(lines - self._warnings):
            warn(line)
        self._warnings |= lines
