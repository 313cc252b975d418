"""Finds which device a script is, also before it has joined its run."""

import os
from pathlib import Path

from hearsay.peer import CONNECT_WALL_S, NODE_VARIABLE, has_other_ranks, is_invitation
from node.script.shard_record import Position, shard_record
from protocol.errors import BadInput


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
