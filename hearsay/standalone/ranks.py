"""A run without a coordinator whose devices are the ranks of torchrun, or of a compatible launcher."""

import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from importlib.metadata import version
from pathlib import Path
from threading import Event
from typing import Annotated

import torch.distributed as dist
from pydantic import BaseModel, Field, ValidationError
from torch.distributed import PrefixStore, TCPStore  # type: ignore[attr-defined]

from coordinator.results.folder.run_folder import new_run_id
from hearsay.standalone.differences import find_difference
from hearsay.standalone.mesh import Contact
from hearsay.standalone.rendezvous import Rendezvous
from hearsay.standalone.session import Setup, open_session
from hearsay.standalone.supervisor import Standalone
from node.host.addresses import own_address
from node.host.process_info import ProcessInfo, TorchrunEnv, torchrun
from node.lifecycle.connecting import Session
from node.script.group import Group, exchanges_shards, require_several_devices
from node.transport.process_group import launcher_store
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load_for_script
from protocol.experiment.files.toml_text import read_toml
from protocol.experiment.standalone import require_standalone
from protocol.host.network.addresses import is_local
from protocol.host.network.connections import new_key_pair
from protocol.host.network.keys import Key, read_secret
from protocol.host.storage.files import MIN_SECRET_BYTES, stored_secret
from protocol.host.storage.user_folders import state_folder
from protocol.stored.rank import run_of_rank
from protocol.wire.messages.base import PROTOCOL_VERSION
from protocol.wire.presence import Introduction, Versioned

LOOPBACK = "127.0.0.1"
USER_SECRET = "ranks.secret"  # noqa: S105  # the name of a file in the user's state folder


class _Arrival(Versioned):
    """The first record of a rank."""

    run_id: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$")]
    """That of rank 0 counts; it names a folder."""
    host: str
    group: tuple[int, ...]
    """The ranks of its device."""


class _Contact(BaseModel):
    address: str
    public_key: Key | None


@dataclass(frozen=True)
class Ranks:
    """How this process was started among others."""

    among: TorchrunEnv
    master: str
    """The host of the store."""
    are_on_one_host: bool


def find_ranks() -> Ranks:
    """Return the rank of this process, from torchrun's variables or the default group; raises BadInput."""
    master = os.environ.get("MASTER_ADDR", "")
    if among := torchrun(os.environ):
        if among.rank >= among.world_size:
            raise BadInput(f"RANK = {among.rank}: must be below WORLD_SIZE = {among.world_size}")
    elif dist.is_available() and dist.is_initialized():
        among = TorchrunEnv(dist.get_rank(), dist.get_world_size(), dist.get_rank())
        store = launcher_store(timedelta())
        while isinstance(store, PrefixStore):
            store = store.underlying_store
        master = store.host if isinstance(store, TCPStore) else LOOPBACK
    else:
        raise BadInput(
            "hearsay.join: WORLD_SIZE is set, but not all of RANK, MASTER_ADDR and MASTER_PORT; start the "
            "script with torchrun, or call init_process_group first"
        )
    if num_here := os.environ.get("LOCAL_WORLD_SIZE"):
        return Ranks(among, master, num_here == str(among.world_size))
    return Ranks(among, master, among.world_size == 1 or master == "localhost" or is_local(master))


def host_of_ranks() -> str:
    """Return the address at which other ranks reach this host; empty if only gloo's default can tell."""
    ranks = find_ranks()
    if ranks.are_on_one_host:
        return LOOPBACK
    host = own_address(ranks.master)
    return "" if is_local(host) else host


@dataclass(frozen=True)
class Meeting:
    """What a rank knows once all ranks have called `join` with an experiment file."""

    ranks: Ranks
    rendezvous: Rendezvous
    """Its members are the ranks with which this one can exchange, in the order of their devices."""
    experiment: Experiment
    group: Group
    run_id: str
    host: str


def meet_ranks(
    file: Path, terminated: Event, group: Group, *, secret: Path | None, insecure: bool
) -> Meeting:
    """Find the other ranks; raises BadInput, RunError or Terminated."""
    ranks = find_ranks()
    rank, world_size = ranks.among.rank, ranks.among.world_size
    require_several_devices(group, world_size)
    experiment = read_for_ranks(file, world_size, group.size)
    key = _find_secret(ranks, experiment, secret, insecure=insecure)
    wait_wall_s = experiment.runtime.join_wall_s
    if rank == 0 or "TORCHELASTIC_RUN_ID" not in os.environ:  # then even the store waits for rank 0
        sys.stderr.write(f"hearsay: rank {rank} waits up to {wait_wall_s:g} s for all {world_size} ranks\n")
    with _store_errors(ranks):
        store = launcher_store(timedelta(seconds=wait_wall_s))
        rendezvous = Rendezvous(store, rank, world_size, key, wait_wall_s, terminated)
        run_id, host, groups = _meet(rendezvous, ranks, experiment, group.ranks or (rank,))
    rendezvous.members = [one[group.rank] for one in groups]
    return Meeting(ranks, rendezvous, experiment, group, run_id, host)


@contextmanager
def among_ranks(meeting: Meeting, folder: Path | None) -> Iterator[Session[Standalone]]:
    """Open a session with the ranks of the other devices; raises BadInput, RunError or Terminated.

    folder: takes a new folder of this run, with one for each rank that exchanges; None: runs.
    """
    ranks = meeting.ranks
    rendezvous = meeting.rendezvous
    group = meeting.group
    device = rendezvous.members.index(rendezvous.rank)
    parent = (folder or Path("runs")) / meeting.run_id
    own = parent.absolute() / f"device-{device}"
    if group.size > 1 and exchanges_shards(group, meeting.experiment):
        own = own.with_name(f"{own.name}-rank-{group.rank}")

    def directory(contact: Contact) -> dict[int, Contact]:
        with _store_errors(ranks):
            record = _Contact(address=contact.address, public_key=contact.public_key)
            found = _exchange(rendezvous, "contact", record)
        return {n: Contact(one.address, one.public_key) for n, one in enumerate(found)}

    setup = Setup(
        experiment=meeting.experiment,
        run_id=run_of_rank(meeting.run_id, group.rank),
        device=device,
        key=None if rendezvous.secret is None else new_key_pair(),
        directory=directory,
        place=ProcessInfo(meeting.host, ranks.among, folder=own, has_read_experiment=True),
        on_ready=partial(_compare, rendezvous, ranks),
        terminated=rendezvous.terminated,
    )
    try:
        with open_session(setup) as session:
            yield session
    finally:
        for unused in (own, own.parent):
            with suppress(OSError):  # it has files
                unused.rmdir()
        if rendezvous.rank == 0 and own.exists():
            copy = "" if ranks.are_on_one_host else "copy the device folders of the other hosts there, then "
            command = f"hearsay report {shlex.quote(str(parent))}"
            sys.stderr.write(f"hearsay: the ranks' folders are in {parent}; {copy}merge them: {command}\n")


def read_for_ranks(file: Path, world_size: int, group_size: int = 1) -> Experiment:
    """Return the experiment of a file with a device for each group of ranks; raises BadInput."""
    devices = world_size // group_size
    if "devices" in read_toml(file):
        experiment = load_for_script(file)
    else:
        try:
            experiment = load_for_script(file, [f"devices={devices}"])
        except BadInput as error:
            raise BadInput(str(error).replace(" with --set", f" with {world_size} ranks", 1)) from error
    if experiment.devices != devices:
        raise BadInput(
            f"{file}: devices = {experiment.devices}, but the world size is {world_size}; leave devices "
            f"out, or start {experiment.devices * group_size} ranks"
        )
    require_standalone(experiment)
    return experiment


def _find_secret(ranks: Ranks, experiment: Experiment, file: Path | None, *, insecure: bool) -> bytes | None:
    """Return the secret that proves records in the store; None without keys. Raises BadInput."""
    if insecure and file is not None:
        raise BadInput("hearsay.join: secret and insecure=True exclude each other; pass one of them")
    if insecure:
        return None
    if experiment.transport.in_step and not ranks.are_on_one_host:
        raise BadInput(
            f"hearsay.join: transport.kind = {experiment.transport.kind} cannot encrypt connections between "
            "hosts; use zmq with secret=FILE, or pass insecure=True in a network that you trust"
        )
    if file is not None:
        try:
            return read_secret(file)
        except BadInput as error:
            raise BadInput(f"hearsay.join: secret = {str(error).removeprefix('--secret ')}") from error
    if not ranks.are_on_one_host:
        raise BadInput(
            "hearsay.join: ranks on several hosts need secret=FILE with the same content on each (openssl "
            f"rand -hex {MIN_SECRET_BYTES}), an invitation each, or insecure=True in a network that you trust"
        )
    return _user_secret()


def _user_secret() -> bytes:
    """Return a secret that only this user's processes can read; the first of them creates it."""
    file = state_folder() / USER_SECRET
    try:
        return stored_secret(file)
    except OSError as error:
        raise BadInput(
            f"hearsay.join: {file}: cannot be written ({error.strerror}); pass secret=FILE, or set "
            f"XDG_STATE_HOME to a folder of your own"
        ) from error


def _version() -> str:
    return f"{version('hearsay')}, protocol {PROTOCOL_VERSION}"


def _meet(
    rendezvous: Rendezvous, ranks: Ranks, experiment: Experiment, group: tuple[int, ...]
) -> tuple[str, str, list[tuple[int, ...]]]:
    """Wait for all ranks; return the name of the run, the address of this host, and all groups."""
    here = _version()
    host = LOOPBACK if ranks.are_on_one_host else own_address(ranks.master)
    own = _Arrival(version=here, run_id=new_run_id(experiment), host=host, group=group)
    records = rendezvous.meet(own.model_dump_json().encode())
    for rank, found in enumerate(_parsed(records, Versioned)):
        if found.version != here:
            raise BadInput(
                f"hearsay.join: rank {rank} has hearsay {found.version} (here {here}); install the same "
                f"release on all hosts"
            )
    arrivals = _parsed(records, _Arrival)
    groups = sorted({one.group for one in arrivals})
    if len(groups) * len(group) != len(arrivals) or len(set(map(len, groups))) > 1:
        raise BadInput(f"hearsay.join: the models have the ranks {groups}; use separate groups of equal size")
    # On the store's own host, its name may resolve to a loopback address.
    other = next((one.host for one in arrivals if not is_local(one.host)), None)
    return arrivals[0].run_id, own_address(other) if other and is_local(host) else host, groups


def _compare(rendezvous: Rendezvous, ranks: Ranks, own: Introduction) -> None:
    """Raise BadInput on every rank if any two differ in settings or model, neighbours or not."""
    with _store_errors(ranks):
        introductions = _exchange(rendezvous, "ready", own)
    for device, other in enumerate(introductions):
        if line := find_difference(own, other, device):
            raise BadInput(f"hearsay.join on device {rendezvous.members.index(rendezvous.rank)}: {line}")


def _exchange[Record: BaseModel](rendezvous: Rendezvous, step: str, own: Record) -> list[Record]:
    return _parsed(rendezvous.exchange(step, own.model_dump_json().encode()), type(own))


def _parsed[Record: BaseModel](records: Sequence[bytes], kind: type[Record]) -> list[Record]:
    try:
        return [kind.model_validate_json(record) for record in records]
    except ValidationError as error:
        raise RunError(
            "torchrun's store has a record that was not written by a rank of this release"
        ) from error


@contextmanager
def _store_errors(ranks: Ranks) -> Iterator[None]:
    try:
        yield
    except dist.DistError as error:
        reason = str(error).partition("\n")[0]
        raise RunError(
            f"rank {ranks.among.rank} has no connection to the store on {ranks.master} ({reason}); check "
            f"that rank 0 runs, and MASTER_ADDR and MASTER_PORT"
        ) from error
