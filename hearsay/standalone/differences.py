"""What must be equal on all devices of a run, and the line that names a difference."""

from collections.abc import Iterator, Mapping
from hashlib import blake2b

from coordinator.network.network import Network
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import without_inactive
from protocol.experiment.files.toml_file import without_files
from protocol.host.network.invitations import parse_address
from protocol.wire.model_difference import model_difference
from protocol.wire.presence import Introduction
from protocol.wording import first_few

OF_A_HOST = ("name", "folder", "recipe", "resources", "log", "runtime.torch_threads", "runtime.join_wall_s")
"""Settings and sections that may differ between devices, like the names of files."""
GRAPH = "the hash of the graph"
MAX_VALUE_CHARACTERS = 60


def common_settings(experiment: Experiment, network: Network) -> dict[str, str]:
    """Return the values that all devices must share, by dotted name; the graph may come from a file."""
    settings = dict(_flatten(without_files(without_inactive(experiment)).model_dump(mode="python"), ""))
    edges = sorted(sorted(map(int, edge)) for edge in network.graph.edges)
    return settings | {GRAPH: blake2b(repr(edges).encode(), digest_size=4).hexdigest()}


def _flatten(table: Mapping[str, object], prefix: str) -> Iterator[tuple[str, str]]:
    for name, value in table.items():
        if prefix + name in OF_A_HOST:
            continue
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield prefix + name, str(value).lower() if isinstance(value, bool) else str(value)


def find_difference(own: Introduction, other: Introduction, device: int) -> str:
    """Return a line that names how another device differs from this one; empty if it does not."""
    mine, its = own.ready, other.ready
    if names := [name for name, value in own.settings.items() if other.settings.get(name) != value]:
        names = [name for name in names if name != GRAPH] or names
        named = [
            f"{name} = {_shown(other.settings.get(name, ''))} (here {_shown(own.settings[name])})"
            for name in names
        ]
        return f"device {device} has different settings: {first_few(named, 3)}; give all devices the same"
    if len({(one.num_parameters, one.schema_hash, one.payload_bytes) for one in (its, mine)}) > 1:
        return f"device {device} has a different model: {model_difference(its, mine, 'here')}"
    if its.fingerprint != mine.fingerprint:
        return (
            f"device {device} has different data; use the same data on all devices, or write {{device}} in "
            "data.file if each device has its own"
        )
    if (_is_tcp(its.address), bool(its.public_key)) != (_is_tcp(mine.address), bool(mine.public_key)):
        return (
            f"device {device} has a different kind of address or encryption key for frames: "
            f"{_shown(its.address)}; start all devices in the same way"
        )
    return ""


def _is_tcp(address: str) -> bool:
    try:
        return address.startswith("tcp://") and bool(parse_address(address))
    except BadInput:
        return False


def _shown(value: str) -> str:
    """Return a value that another device has sent, without control characters and not too long."""
    text = "".join(one if one.isprintable() else "?" for one in value[:MAX_VALUE_CHARACTERS])
    return (text or '""') + "..." * (len(value) > MAX_VALUE_CHARACTERS)
