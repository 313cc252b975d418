"""Issues and revokes the invitations in a folder."""

import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from coordinator.launch.invited import COORDINATOR_KEY
from coordinator.results.folder.run_folder import has_run
from protocol.errors import BadInput
from protocol.host.network.addresses import tcp_url
from protocol.host.network.connections import new_key_pair
from protocol.host.network.invitations import CoordinatorKey, Invitation, RelayKey, parse_address
from protocol.host.network.keys import JoinKey
from protocol.host.network.relay_tickets import derive_relay_secret
from protocol.host.storage.files import lock

DEFAULT_PORT = 7470
RELAY_KEY = "relay.key"
NO_RELAY = "none"


def update_invitations(
    folder: Path,
    num_devices: int,
    *,
    address: str = "",
    relay: str = "",
    revoke: Sequence[int] = (),
    replace: Sequence[int] = (),
) -> tuple[CoordinatorKey, list[Path]]:
    """Invite the devices that never were, and apply the options of `hearsay invite`; raises BadInput.

    Returns the coordinator's key file as it is now, and the files that have to be handed out.
    """
    url = address and dialable(address, "--address")
    relay_url = dialable(relay, "--relay") if relay not in ("", NO_RELAY) else None
    file = folder / COORDINATOR_KEY
    refuse_run_folder(folder)
    if (revoke or replace) and not file.exists():
        raise BadInput(f"{folder}: has no invitations; name their experiment, or their folder with --out DIR")
    with locked(folder):
        if file.exists():
            before = CoordinatorKey.read(file)
        else:
            refuse_other_files(folder, num_devices, has_relay=bool(relay_url))
            url = url or parse_address(tcp_url(socket.gethostname(), DEFAULT_PORT), "--address")
            before = CoordinatorKey(url=url, own=new_key_pair())
        if url and url != before.url:
            raise BadInput(
                f"--address {address}: the invitations in {folder} name {before.url}; delete that folder to "
                f"invite all sites again, or let them add --coordinator {address} to hearsay join"
            )
        known = {*before.admitted, *before.revoked}
        for option, device in [*(("--revoke", d) for d in revoke), *(("--replace", d) for d in replace)]:
            if device not in known:
                raise BadInput(f"{option} {device}: {folder} has the devices 0 to {max(known, default=0)}")
        if both := set(revoke) & set(replace):
            raise BadInput(f"--revoke {min(both)}: --replace also revokes; leave out one of them")
        admitted, written = dict(before.admitted), []
        for device in sorted({*range(num_devices)} - known | {*replace}):
            pair = new_key_pair()
            written.append(invitation_file(folder, device))
            invitation = Invitation(device=device, coordinator=before.url, key=JoinKey.of(before.own, pair))
            invitation.write(written[-1])
            admitted[device] = pair.public
        if relay_url:
            written.append(folder / RELAY_KEY)
            RelayKey(url=relay_url, secret=derive_relay_secret(before.own.secret).hex()).write(written[-1])
        after = CoordinatorKey(
            url=before.url,
            own=before.own,
            relay=relay_url if relay else before.relay,
            admitted={device: key for device, key in admitted.items() if device not in revoke},
            revoked=tuple(sorted({*before.revoked, *revoke} - {*replace})),
        )
        after.write(file)  # last, so that the same command completes an interrupted one
        for device in revoke:
            invitation_file(folder, device).unlink(missing_ok=True)
    return after, written


def invitation_file(folder: Path, device: int) -> Path:
    """Return the file of a device's invitation."""
    return folder / f"device-{device}.invitation"


def refuse_other_files(folder: Path, num_devices: int, *, has_relay: bool) -> None:
    """Raise BadInput if the first invitations of a federation would replace any file."""
    files = [invitation_file(folder, device) for device in range(num_devices)]
    if has_relay:
        files.append(folder / RELAY_KEY)
    if taken := next(filter(os.path.lexists, files), None):
        raise BadInput(f"{taken}: exists, and is no part of these invitations; move it, or use --out DIR")


def refuse_run_folder(folder: Path) -> None:
    """Raise BadInput if the folder for invitations lies in that of a run."""
    if run := next((path for path in (folder.resolve(), *folder.resolve().parents) if _is_run(path)), None):
        raise BadInput(
            f"{folder}: is inside the run folder {run}, which must not contain secrets; use --out DIR"
        )


def _is_run(folder: Path) -> bool:
    return os.access(folder, os.R_OK | os.X_OK) and has_run(folder)


def dialable(address: str, option: str) -> str:
    """Return the value of an option as a URL that sites can dial; raises BadInput."""
    url = parse_address(address, option)
    if url.startswith(("tcp://0.0.0.0:", "tcp://[::]:")):
        raise BadInput(
            f"{option} {address}: sites cannot connect to that address; use a name or address of the host"
        )
    return url


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Create the folder, and keep a second command from undoing a revocation meanwhile."""
    try:
        if not folder.is_dir():
            folder.mkdir(mode=0o700, parents=True)
            (folder / ".gitignore").write_text("*\n")
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            lock(descriptor, wait=True)
            yield
        finally:
            os.close(descriptor)
    except OSError as error:
        raise BadInput(f"{folder}: cannot write there ({error.strerror}); use --out DIR") from error
