"""`hearsay.shard` and `hearsay.device_seed`."""

import os
from typing import Any

from hearsay.peer import explained
from hearsay.shards.position import find_position
from node.script.shard_record import MAX_FINGERPRINTS, shard_record
from protocol.host.notes import warn


def shard(
    dataset: object,
    labels: object = None,
    *,
    groups: object = None,
    contiguous: bool = False,
    equal: bool = False,
    file: str | os.PathLike[str] | None = None,
) -> Any:  # noqa: ANN401
    """Return this device's part of a data set that all devices have in the same order.

    The parts are disjoint, and have the indices that the built-in trainer would use. The call works before
    and after `join`. If the script runs alone, it returns `dataset` itself. The ranks of a device in DDP or
    FSDP2 get equally many samples of its part. A base station gets the first client's part, so that its
    loop runs, but never trains on it.

    Args:
        dataset: A tensor, array, list, data frame or Hugging Face data set, which keeps its type; a map-style
            data set, which becomes a `Subset`; an iterable one; or a tuple or dict of these.
        labels: The class of each sample, or the name of that column. Without them, the partitions
            `dirichlet` and `shards` give IID parts.
        groups: The group of each sample, or the name of that column, for the partition `groups`.
        contiguous: Whether each device gets one consecutive range, as a sequence of tokens needs.
        equal: Whether all parts have the same size, so that all devices take equally many steps. Smaller
            parts repeat some samples, as in `DistributedSampler`; consecutive ranges lose at most one.
        file: The file of `join`. Calls before `join` need it with an invitation or under torchrun.

    Raises:
        BadInput: The data set cannot be split as the experiment says.
    """
    with explained():
        if (position := find_position("hearsay.shard", file)) is None:
            return dataset
        from hearsay.shards.fingerprint import fingerprint
        from hearsay.shards.selection import Selection

        selection = Selection(position.among_learners(), labels, groups, contiguous, equal)
        selection.check_order(dataset)
        part = selection.of(dataset)
        record = shard_record()
        if record.num_splits(dataset):
            warn("hearsay.shard: got a part that it has returned, so the data are split twice; call it once")
        elif len(record.fingerprints) < MAX_FINGERPRINTS:
            record.fingerprints.append(fingerprint(dataset, labels, groups))
        record.add_part(part, position.num_ranks)
        return part


def device_seed(seed: int = 0, *, file: str | os.PathLike[str] | None = None) -> int:
    """Return a 32-bit seed that depends on the device, its rank, and the experiment's `seed`.

    Use it for batches, dropout and noise, but not to shuffle or split the data before `shard`.

    Args:
        seed: The script's own seed, which is returned unchanged if the script runs alone.
        file: The file of `join`. Calls before `join` need it with an invitation or under torchrun.
    """
    with explained():
        if (position := find_position("hearsay.device_seed", file)) is None:
            return seed
    from protocol.random_streams import Purpose, sub_seed

    number = position.device + position.rank * position.sharding.devices
    return (int(seed) + sub_seed(position.sharding.seed, Purpose.BATCHES, a=number)) % 2**32
