"""The launcher of a run whose devices join with invitations."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from coordinator.control.admission import RECORD, InvitedKeys, Record
from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import ExternalLauncher, ExternalProcesses, Launcher, Prepared, require_zmq
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import with_worker_size
from protocol.host.network.addresses import MAX_PORT, is_local, tcp_url
from protocol.host.network.invitations import CoordinatorKey
from protocol.host.network.keys import JoinKey
from protocol.host.network.peer_invitations import REVOCATIONS
from protocol.host.system import raise_descriptor_limit

COORDINATOR_KEY = "coordinator.key"


def listening_address(url: str) -> tuple[str, int]:
    """Return host and port at which to listen for peers that dial a URL, perhaps through a router."""
    parts = urlsplit(url)
    host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname or ""
    everywhere = "::" if ":" in host else "0.0.0.0"  # noqa: S104
    return host if is_local(host) else everywhere, parts.port or 0


@dataclass(frozen=True)
class InvitedLauncher(ExternalLauncher):
    """Waits for devices that `hearsay join` starts; it has no key that they share."""

    file: Path = Path()
    """The coordinator's key file."""
    written_paths: dict[str, str] = field(default_factory=dict)
    """The paths of a new run as its user wrote them, by setting."""

    @classmethod
    def of(cls, file: Path, bind: str = "", relay_port: int | None = None) -> "InvitedLauncher":
        """Return the launcher for a coordinator's key file; raises BadInput.

        bind: empty: the port of the invitations. relay_port: None: the port after that one.
        """
        if not file.exists() and file.with_name(REVOCATIONS).exists():
            raise BadInput(
                f"{file.parent}: these invitations need no coordinator; run hearsay join at each site, or "
                f"add --no-invitations for a trial on this host"
            )
        found = CoordinatorKey.read(file)
        if found.relay and relay_port:
            raise BadInput(f"--relay-port {relay_port}: has no effect, since the relay is at {found.relay}")
        host, port = listening_address(found.url)
        relay = found.relay or tcp_url("", relay_port or (port + 1) % (MAX_PORT + 1))
        return cls(bind or tcp_url(host, port), relay=relay, file=file)

    def keys(self) -> tuple[InvitedKeys, None]:
        """Return the keys in the file; raises BadInput."""
        return InvitedKeys.read(self.file), None

    def prepare(self, experiment: Experiment, interrupt: Interrupt) -> Prepared:
        """Check that each device was invited, and prepare as for other external devices."""
        require_zmq(experiment, "other sites")
        found = CoordinatorKey.read(self.file)
        if missing := set(range(experiment.devices)) - {*found.admitted, *found.revoked}:
            raise BadInput(
                f"devices = {experiment.devices}: device {min(missing)} has no invitation in "
                f"{self.file.parent}; run hearsay invite again, which adds the missing ones"
            )
        if (size := experiment.resources.devices_per_process) not in (1, "auto"):
            raise BadInput(
                f"resources.devices_per_process = {size}: an invitation admits one device; set it to 1"
            )
        return super().prepare(with_worker_size(experiment, 1), interrupt)

    @contextmanager
    def launch(
        self, experiment: Experiment, url: str, key: JoinKey | None, logs: Path
    ) -> Iterator[ExternalProcesses]:
        """Say whom the run waits for."""
        raise_descriptor_limit()
        found = CoordinatorKey.read(self.file)
        how = "start the script, whose hearsay.join names" if experiment.has_script else "run hearsay join"
        sys.stderr.write(
            f"hearsay: waiting at {found.url} for the sites of {self.file.parent}; at each, {how} "
            f"device-N.invitation\n"
        )
        for device in (device for device in found.revoked if device < experiment.devices):
            sys.stderr.write(
                f"hearsay: device {device} is revoked; hearsay invite --replace {device} invites a new one\n"
            )
        yield ExternalProcesses()


def launcher_files(launcher: Launcher) -> dict[str, str]:
    """Return name and text of the files that `launcher_to_resume` needs in a new run folder."""
    if not isinstance(launcher, InvitedLauncher):
        return {}
    record = Record(
        file=launcher.file.absolute(),
        admitted=CoordinatorKey.read(launcher.file).admitted,
        written_paths=launcher.written_paths,
    )
    return {RECORD: record.model_dump_json(indent=2)}


def launcher_to_resume(folder: Path, launcher: Launcher) -> Launcher:
    """Return the launcher that continues a run: one with invitations keeps them. Raises BadInput."""
    record = Record.of(folder)
    if record is None or isinstance(launcher, InvitedLauncher):
        return launcher
    if isinstance(launcher, ExternalLauncher):
        raise BadInput(f"{folder}: admits only its invitations; continue with hearsay resume {folder}")
    return InvitedLauncher.of(record.file)
