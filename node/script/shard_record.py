"""What `hearsay.shard` and `hearsay.device_seed` have assumed, to be compared with the run that is joined."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple
from weakref import ref

from protocol.errors import BadInput
from protocol.host.inheritance import restore_in_children
from protocol.host.notes import warn

if TYPE_CHECKING:  # a script that runs alone does not load the settings
    from protocol.experiment.sharding import Sharding

MAX_FINGERPRINTS = 16
"""With more, they would not fit into an envelope of torch.distributed."""


class Position(NamedTuple):
    """A device among those that split the data."""

    device: int
    sharding: "Sharding"
    rank: int = 0
    num_ranks: int = 1
    """Of the device, which splits its part among them."""

    def among_learners(self) -> "Position":
        """Return the position among the devices that train.

        A base station gets that of the first client, since an ordinary loop fails without data.
        """
        first = self.sharding.num_base_stations
        sharding = self.sharding.model_copy(
            update={"devices": self.sharding.devices - first, "num_base_stations": 0}
        )
        return self._replace(device=max(self.device - first, 0), sharding=sharding)


@dataclass
class ShardRecord:
    """The calls of one script."""

    joined: Position | None = None
    assumed: set[tuple[str, Position | None]] = field(default_factory=set)
    """Name and position of the calls before `join`; None if the script seemed to run alone."""
    has_partitioned: bool = False
    fingerprints: list[str] = field(default_factory=list)
    """Those of the first data sets that were split for this run."""
    parts: deque[tuple[Callable[[], object], int]] = field(
        default_factory=lambda: deque(maxlen=MAX_FINGERPRINTS)
    )
    """A reference to each recent result of `hearsay.shard`, and the ranks over which it was split."""

    def add_part(self, part: object, num_ranks: int) -> None:
        """Record a result of `hearsay.shard`."""
        if isinstance(part, tuple | Mapping):
            for one in part.values() if isinstance(part, Mapping) else part:
                self.add_part(one, num_ranks)
        elif isinstance(part, list):  # it allows no weak reference, and shares its samples anyway
            self.parts.append((lambda: part, num_ranks))
        else:
            with suppress(TypeError):
                self.parts.append((ref(part), num_ranks))

    def num_splits(self, dataset: object, depth: int = 4) -> int:
        """Return the ranks over which `hearsay.shard` has split a data set; 0 if it has not seen it."""
        for reference, num_ranks in self.parts:
            if dataset is not None and reference() is dataset:
                return num_ranks
        inner: Iterable[object] = ()
        if isinstance(dataset, tuple | Mapping):
            inner = dataset.values() if isinstance(dataset, Mapping) else dataset
        elif hasattr(type(dataset), "__getitem__"):  # such as a Subset, or a TensorDataset
            inner = getattr(dataset, "__dict__", {}).values()
        if not (depth and self.parts):
            return 0
        return max((self.num_splits(one, depth - 1) for one in islice(inner, MAX_FINGERPRINTS)), default=0)

    def confirm(self, position: Position, *, may_be_whole: bool = False) -> None:
        """Note the run that the script joins; raises BadInput if a call has assumed another.

        may_be_whole: whether calls may have given each rank the whole part of its device, which a sampler or
        a trainer then splits.
        """
        right = [position]
        if may_be_whole:
            right.append(Position(position.device, position.sharding))
        assumed, self.assumed, self.joined = self.assumed, set(), None
        if wrong := [name for name, one in assumed if one not in right]:
            if position.num_ranks > 1:
                raise BadInput(
                    f"{min(wrong)}: was called before the groups of ranks were known; call it after "
                    "hearsay.join, or pass file=...: an invitation, or an experiment with devices = "
                    f"{position.sharding.devices} if each group has consecutive ranks"
                )
            raise BadInput(
                f"{min(wrong)}: was called without the devices, seed and partition of this run; pass it the "
                "file of hearsay.join, as file=..., or call it after hearsay.join"
            )
        self.take_position(position)

    def take_position(self, position: Position) -> None:
        """Record which device of the run this script is, and pass that on to DataLoader workers."""
        self.joined = position
        restore_in_children(_inherit_position, position)

    def end(self) -> None:
        """Warn if the partition of the experiment was never applied."""
        self.assumed.clear()
        self.fingerprints.clear()
        if (
            self.joined
            and (kind := self.joined.sharding.data.partition) != "iid"
            and not self.has_partitioned
        ):
            needed = {"quantity": "", "groups": ", groups=..."}.get(kind, ", labels")
            warn(f"data.partition = {kind}: had no effect; train on hearsay.shard(dataset{needed})")


_record = ContextVar[ShardRecord]("shard_record")


def _inherit_position(position: Position) -> None:
    shard_record().joined = position


def shard_record() -> ShardRecord:
    """Return the record of this script."""
    _record.set(record := _record.get(ShardRecord()))
    return record
