"""Issues and revokes the invitations of a run without a coordinator."""

import json
import secrets
from collections.abc import Mapping, Sequence
from importlib.metadata import version
from pathlib import Path
from urllib.parse import urlsplit

from coordinator.launch.describe import schema_of_sites
from coordinator.launch.invited import COORDINATOR_KEY
from coordinator.launch.launcher import require_zmq
from coordinator.network.custom_components import custom_components_of
from coordinator.network.network import links_of
from hearsay.fleet.issuing import (
    RELAY_KEY,
    dialable,
    invitation_file,
    locked,
    refuse_other_files,
    refuse_run_folder,
)
from protocol.data.class_weights import class_weights
from protocol.data.given_schema import read_given_schema
from protocol.data.schema import Schema
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.checks.traits import INVITED_PEERS
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_values
from protocol.experiment.standalone import require_standalone
from protocol.host.network.addresses import MAX_PORT, is_local
from protocol.host.network.connections import new_key_pair
from protocol.host.network.invitations import RelayKey
from protocol.host.network.peer_invitations import (
    NUM_PORTS,
    REVOCATIONS,
    PeerEntry,
    PeerInvitation,
    Revocations,
)
from protocol.host.network.relay_tickets import issue_ticket
from protocol.host.notes import say
from protocol.wire.messages.base import Message


class _Carried(Message):
    """Serialises infinite values as a control message does."""

    experiment: Experiment
    encoding: Schema | None


def invite_peers(
    folder: Path,
    experiment: Experiment,
    peers: Sequence[str],
    relay: str,
    written_paths: dict[str, str] | None = None,
) -> list[Path]:
    """Write the invitations of a new run, and return the files to hand out; raises BadInput.

    peers, relay: the values of --peer and --relay. written_paths: the result of `paths_as_written`.
    """
    refuse_run_folder(folder)
    _refuse_earlier(folder)
    require_standalone(experiment, INVITED_PEERS)
    require_zmq(experiment, "other sites")
    relay_url = dialable(relay, "--relay") if relay else None
    addresses = _parse_peers(peers, experiment.devices)
    _check_addresses(experiment, addresses, relay_url)
    # The schema replaces its file, without which a private experiment would not pass its checks.
    carried = _Carried.model_construct(
        experiment=with_values(experiment, {"data.schema_from": ""}), encoding=_find_schema(experiment)
    )
    content, run_id = json.loads(carried.model_dump_json()), f"{experiment.name}-{secrets.token_hex(4)}"
    pairs, secret = [new_key_pair() for _ in range(experiment.devices)], secrets.token_bytes(32)

    def ticket(use: str, own: int, other: int) -> str:
        names = (use + pairs[device].public for device in (own, other))
        return issue_ticket(secret, *names) if relay_url and own != other else ""

    with locked(folder):
        _refuse_earlier(folder)
        refuse_other_files(folder, experiment.devices, has_relay=bool(relay_url))
        written = [invitation_file(folder, device) for device in range(experiment.devices)]
        for device, file in enumerate(written):
            entries = tuple(
                PeerEntry(
                    address=addresses.get(other),
                    public_key=pair.public,
                    control_ticket=ticket("control", device, other),
                    frame_ticket=ticket("frames", device, other),
                )
                for other, pair in enumerate(pairs)
            )
            PeerInvitation(
                run_id=run_id,
                device=device,
                key=pairs[device],
                peers=entries,
                relay=relay_url,
                release=version("hearsay"),
                written_paths=written_paths or {},
                **content,
            ).write(file)
        if relay_url:
            written.append(folder / RELAY_KEY)
            RelayKey(url=relay_url, secret=secret.hex()).write(written[-1])
        Revocations(run_id=run_id, devices=experiment.devices, revoked=()).write(folder / REVOCATIONS)
    return written


def revoke_peers(folder: Path, devices: Sequence[int]) -> Path:
    """Add devices to the list of revocations, and return its file; raises BadInput."""
    file = folder / REVOCATIONS
    if not file.exists():
        raise BadInput(f"{folder}: has no {REVOCATIONS}; name the experiment, or the folder with --out DIR")
    with locked(folder):
        before = Revocations.read(file)
        for device in devices:
            if not 0 <= device < before.devices:
                raise BadInput(f"--revoke {device}: {folder} has the devices 0 to {before.devices - 1}")
        before.model_copy(update={"revoked": tuple(sorted({*before.revoked, *devices}))}).write(file)
        for device in devices:
            invitation_file(folder, device).unlink(missing_ok=True)
    return file


def _refuse_earlier(folder: Path) -> None:
    if (folder / REVOCATIONS).exists() or (folder / COORDINATOR_KEY).exists():
        raise BadInput(
            f"{folder}: has invitations already, and each run without a coordinator needs new ones; delete "
            f"that folder, or use --out DIR"
        )


def _parse_peers(peers: Sequence[str], num_devices: int) -> dict[int, str]:
    addresses: dict[int, str] = {}
    for peer in peers:
        number, _, address = peer.partition("=")
        if not (number.isascii() and number.isdecimal() and len(number) < 10 and address):
            raise BadInput(f"--peer {peer!r}: expected N=HOST:PORT, as in 0=alpha:7470")
        if (device := int(number)) >= num_devices:
            raise BadInput(f"--peer {peer}: the experiment has the devices 0 to {num_devices - 1}")
        if device in addresses:
            raise BadInput(f"--peer {peer}: device {device} has an address already; give it one")
        addresses[device] = dialable(address, f"--peer {device}").replace("//localhost:", "//127.0.0.1:")
    return addresses


def _check_addresses(experiment: Experiment, addresses: Mapping[int, str], relay: str | None) -> None:
    owners: dict[tuple[str | None, int], str] = {}
    if relay:
        owners[urlsplit(relay).hostname, urlsplit(relay).port or 0] = "the relay"
    for device, url in addresses.items():
        host, first = urlsplit(url).hostname, urlsplit(url).port or 0
        for port in range(first, first + NUM_PORTS):
            owner = owners.setdefault((host, port), f"device {device}")
            if owner != f"device {device}" or port > MAX_PORT:
                problem = f"{owner} has port {port}" if port <= MAX_PORT else f"there is no port {port}"
                raise BadInput(
                    f"--peer {device}: a site listens at {NUM_PORTS} ports from {first} on, but {problem}; "
                    f"choose another port"
                )
    if len({is_local(urlsplit(url).hostname or "") for url in addresses.values()}) > 1:
        raise BadInput("--peer: other hosts cannot reach a loopback address; use one only if all sites do")
    if relay or experiment.devices == 1:
        return
    if not addresses:
        raise BadInput(
            "--no-coordinator: needs the addresses of the sites that are reachable, as --peer N=HOST:PORT, "
            "or --relay HOST:PORT"
        )
    with custom_components_of(experiment, "graph", "radio"):
        graph, _ = links_of(experiment)
    for one, other in sorted(map(sorted, graph.edges)):
        if one not in addresses and other not in addresses:
            raise BadInput(
                f"devices {one} and {other} are neighbours, and neither has an address; add "
                f"--peer {one}=HOST:PORT, or --relay HOST:PORT"
            )


def _find_schema(experiment: Experiment) -> Schema | None:
    data = experiment.data
    may_be_local = not experiment.has_script and (is_per_device(data.file) or is_custom(data.kind))
    if not (data.schema_from or may_be_local):
        return None
    schema = read_given_schema(experiment) if data.schema_from else None
    if may_be_local and (schema is None or schema.dictionary):
        schema = schema_of_sites(experiment)
        needs_sizes = experiment.training.device_weights == "samples" or experiment.task.balances_decisions
        if schema and not schema.num_train and needs_sizes:
            raise BadInput(
                f"data.file = {data.file}: weights by samples and balanced decisions need an estimate of the "
                "rows; put one site's table here, or a sample of about its size"
            )
    if schema:
        if may_be_local:
            class_weights(experiment, schema)  # refuses here what each site would refuse
        if schema.columns and not schema.dictionary:
            say("each invitation has the categories, classes and means of these tables, even of single rows")
    return schema
