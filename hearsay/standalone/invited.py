"""The setup of a device from its invitation to a run without a coordinator."""

import json
import os
import sys
from dataclasses import dataclass, replace
from importlib.metadata import version
from pathlib import Path
from threading import Event
from urllib.parse import urlsplit

from hearsay.standalone.mesh import Contact
from hearsay.standalone.session import Setup
from node.host.addresses import needs_ipv6, own_address
from node.host.process_info import ProcessInfo
from protocol.data.schema import Schema
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_parts_in
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.host.network.addresses import is_local, tcp_url
from protocol.host.network.peer_invitations import REVOCATIONS, PeerInvitation, Revocations
from protocol.stored.formats.settings import parse_release
from protocol.stored.reading import StoredSettings


def read_setup(
    file: Path, terminated: Event, folder: Path | None = None, port: int = 0, policy: SitePolicy | None = None
) -> Setup:
    """Return the setup of an invitation; its data and other files are in the current folder.

    terminated: is set when the device should leave. folder: the site folder; None: the default. port: first
    one at which a site without an address listens; 0: any. policy: its terms. Raises BadInput.
    """
    invitation = PeerInvitation.read(file)
    if file.stat().st_mode & 0o077:
        sys.stderr.write(f"hearsay: {file}: other users can read it; protect it with chmod 600\n")
    experiment, schema = read_contents(invitation, file)
    revocations = RevocationList(file.absolute().with_name(REVOCATIONS), invitation.run_id)
    if invitation.device in revocations.read():
        raise BadInput(f"{revocations.file}: the invitation of device {invitation.device} was revoked")
    own = urlsplit(invitation.peers[invitation.device].address or "")
    if own.port and port:
        raise BadInput(
            f"--port {port}: the other sites connect to port {own.port}, as in {file}; leave it out"
        )
    port = own.port or port
    contacts = {
        device: Contact(one.address or "", one.public_key, one.control_ticket, one.frame_ticket)
        for device, one in enumerate(invitation.peers)
    }
    place = _find_place(invitation, own.hostname or "")
    return Setup(
        experiment=with_parts_in(
            experiment, Path.cwd(), invitation.device, invitation.written_paths, has_coordinator=False
        ),
        run_id=invitation.run_id,
        device=invitation.device,
        key=invitation.key,
        directory=lambda _: contacts,
        place=replace(place, parts=Path.cwd(), port=port and port + 1, folder=folder, policy=policy),
        control_port=port,
        relay=invitation.relay or "",
        schema=schema,
        revoked=revocations.poll,
        terminated=terminated,
    )


def read_contents(invitation: PeerInvitation, file: Path) -> tuple[Experiment, Schema | None]:
    """Return the experiment and the schema of an invitation; raises BadInput."""
    try:
        experiment = StoredSettings.of(invitation.experiment, parse_release(invitation.release)).restore()
        schema = invitation.encoding and Schema.model_validate_json(json.dumps(invitation.encoding))
        if experiment.devices == len(invitation.peers):
            return experiment, schema or None
    except ValueError:
        if invitation.release != version("hearsay"):
            raise BadInput(
                f"{file}: was written by hearsay {invitation.release!r} (here {version('hearsay')}); "
                f"install the same release on all hosts"
            ) from None
    raise BadInput(f"{file}: is damaged or was edited; {invitation.REMEDY}")


def _find_place(invitation: PeerInvitation, host: str) -> ProcessInfo:
    """Return the addresses of this host; host: its name in the invitations, if it has one."""
    if is_local(host):
        return ProcessInfo(host)
    if host:  # a router may forward the ports, so the device listens on all addresses
        return ProcessInfo("::" if needs_ipv6(tcp_url(host, 1)) else host, advertised=host)
    failure = None
    for url in filter(None, (*(one.address for one in invitation.peers), invitation.relay)):
        try:
            return ProcessInfo(own_address(urlsplit(url).hostname or ""))
        except RunError as error:
            failure = error
    if failure:
        raise failure
    return ProcessInfo("127.0.0.1")


@dataclass
class RevocationList:
    """The site's copy of the revocations. Within one process, a revocation is never undone."""

    file: Path
    run_id: str
    _revoked: frozenset[int] = frozenset()
    _problems: tuple[str, str] = ("", "")
    """Why the last two polls have failed."""

    def read(self) -> frozenset[int]:
        """Return the revoked devices; raises BadInput for a file that is not this run's list."""
        if os.path.lexists(self.file):
            found = Revocations.read(self.file)
            if found.run_id != self.run_id:
                raise BadInput(
                    f"{self.file}: is the list of run {found.run_id!r}, not of {self.run_id!r}; replace it, "
                    f"or delete it"
                )
            self._revoked |= set(found.revoked)
        return self._revoked

    def poll(self) -> frozenset[int]:
        """Return the revoked devices; warn of a bad file once it is no longer being copied."""
        problem = ""
        try:
            self.read()
        except BadInput as error:
            problem = str(error)
        if problem and problem == self._problems[1] != self._problems[0]:
            sys.stderr.write(f"hearsay: {problem}; until this is fixed, it revokes no device\n")
        self._problems = self._problems[1], problem
        return self._revoked
