"""`rank.json`: marks the folder of one of several ranks of a device."""

from pathlib import Path

from pydantic import BaseModel, NonNegativeInt, PositiveInt

from protocol.errors import BadInput
from protocol.host.storage.files import read_stored

RANK = "rank.json"


class Rank(BaseModel, frozen=True):
    """Which part of its device's model and ledger a folder has."""

    rank: NonNegativeInt
    num_ranks: PositiveInt
    num_parameters: PositiveInt
    """Of the whole model."""
    shard_dims: dict[str, NonNegativeInt]
    """The dimension along which each sharded tensor is split."""


def run_of_rank(run_id: str, rank: int) -> str:
    """Return the name of the run that the ranks with this number in their devices have among themselves."""
    return f"{run_id}-rank-{rank}" if rank else run_id


def read_rank(folder: Path) -> Rank | None:
    """Return the record in a folder; None for a device of one process. Raises BadInput."""
    return read_stored(folder / RANK, Rank.model_validate_json, "copy the folder from its host again")


def has_shard(folder: Path) -> bool:
    """Say whether the model in a folder is only a part of its device's."""
    return (rank := read_rank(folder)) is not None and bool(rank.shard_dims)


def require_whole_model(folder: Path) -> None:
    """Raise BadInput for a shard, which has all tensor names and would pass for a model."""
    if has_shard(folder):
        run = folder.resolve().parent
        raise BadInput(
            f"{folder}: has only a shard of the model; run hearsay report {run}, and use its result"
        )
