"""`hearsay.shard` and `hearsay.device_seed`."""

import os
from pathlib import Path
from typing import Any

from hearsay.peer import CONNECT_WALL_S, NODE_VARIABLE, explained, has_other_ranks, is_invitation
from node.script.shard_record import MAX_FINGERPRINTS, Position, shard_record
from protocol.errors import BadInput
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
            data set, which becomes a `Subset`; an iterable one; or a tuple or dict of these. The `Subset`
            reads and sets the data set's attributes, such as `transform`. One with an entry per sample, such
            as `targets`, is a copy of the part's rows, and setting it does not change the samples. Methods
            act on the whole data set. Its `indices` are positions in `dataset`, even if that is a `Subset`.
            With nested splits, set a transform before you call this function.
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


def find_position(caller: str, file: str | os.PathLike[str] | None) -> Position | None:
    """Return the position of this script in its run, or None if it runs alone; raises BadInput."""
    record = shard_record()
    path, position = None if file is None else Path(file), record.joined
    if position is None or (path and has_other_ranks() and not is_invitation(path)):  # ranks may join again
        position = _before_join(caller, path)
    record.assumed.add((caller, position))
    return position


def _before_join(caller: str, file: Path | None) -> Position | None:
    is_launched = bool(os.environ.get(NODE_VARIABLE))
    invitation = file if not is_launched and file and is_invitation(file) else None
    if not (is_launched or invitation or has_other_ranks() or (file and "TORCHELASTIC_RUN_ID" in os.environ)):
        return None
    from protocol.experiment.sharding import SHARDING_VARIABLE, Sharding

    if is_launched:
        if not (text := os.environ.get(SHARDING_VARIABLE)):
            raise BadInput(
                f"{caller}: with only {NODE_VARIABLE}, the device is not known yet; call it after "
                "hearsay.join, or use hearsay launch or an invitation"
            )
        return Position(int(os.environ["HEARSAY_DEVICE"]), Sharding.model_validate_json(text))
    if invitation:
        from hearsay.shards.request import ask_for_sharding
        from hearsay.standalone.invited import read_contents
        from protocol.host.network.peer_invitations import PeerInvitation, read_invitation

        if isinstance(found := read_invitation(invitation), PeerInvitation):
            return Position(found.device, Sharding.of(read_contents(found, invitation)[0]))
        return Position(found.device, ask_for_sharding(found, CONNECT_WALL_S))
    from hearsay.standalone.ranks import find_ranks, read_for_ranks
    from protocol.experiment.files.toml_text import read_toml

    among = find_ranks().among
    if file is None:
        return Position(among.rank, Sharding(devices=among.world_size))
    if (joined := shard_record().joined) and joined.num_ranks > 1:
        return joined._replace(sharding=Sharding.of(read_for_ranks(file, among.world_size, joined.num_ranks)))
    devices = read_toml(file).get("devices")
    num_ranks = 1
    if isinstance(devices, int) and devices > 1 and among.world_size % devices == 0:
        num_ranks = among.world_size // devices  # `join` checks these groups
    device, rank = divmod(among.rank, num_ranks)
    return Position(device, Sharding.of(read_for_ranks(file, among.world_size, num_ranks)), rank, num_ranks)
