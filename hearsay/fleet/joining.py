"""Turns this process into the device of an invitation, once its coordinator has answered."""

import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import NoReturn

from hearsay.waiting import wait_for_coordinator
from protocol.errors import BadInput
from protocol.host.extras import require_torch
from protocol.host.network.addresses import is_host
from protocol.host.network.invitations import parse_address
from protocol.host.network.peer_invitations import PeerInvitation, has_no_coordinator, read_invitation
from protocol.host.notes import name_program
from protocol.host.status import keeping_status
from protocol.metrics import serving_metrics
from protocol.stored.remembered_policy import open_site_policy, remembered_policy
from protocol.stored.site import SITE, status_folder
from protocol.stored.site_models import adopt_model

CONNECT_WALL_S = 300
"""How long the device waits for a coordinator that has just answered."""


class Terminated(KeyboardInterrupt):
    """The process has received SIGTERM, as from a service manager."""


@dataclass(frozen=True)
class SiteOptions:
    """The options that `hearsay join` and `hearsay render systemd` share."""

    invitation: Path
    coordinator: str
    port: int
    advertise: str
    folder: Path | None
    site_policy: Path | None
    keepalive_wall_s: int
    metrics: str

    def of_device(self) -> list[str]:
        """Check the options, and return those that `python -m node` takes as well; raises BadInput."""
        if has_no_coordinator(self.invitation):
            if self.coordinator:
                raise BadInput(
                    f"--coordinator {self.coordinator}: the run of {self.invitation} has none; leave it out"
                )
            if self.advertise:
                raise BadInput(
                    f"--advertise {self.advertise}: the invitations have the sites' addresses; leave it out"
                )
        if self.advertise and not is_host(self.advertise):
            raise BadInput(
                f"--advertise {self.advertise!r}: not a host; use a name or an address, without a port"
            )
        if self.site_policy:  # now, since the wait for a coordinator may take days
            from protocol.experiment.site_policy.policy import read_site_policy

            read_site_policy(self.site_policy)
        policy = self.site_policy and self.site_policy.absolute()
        given = {
            "--port": self.port,
            "--advertise": self.advertise,
            "--folder": self.folder,
            "--site-policy": policy,
        }
        return [f"{option}={value}" for option, value in given.items() if value]


def preview_run(site: SiteOptions, wait_wall_s: float | None, write_policy: Path | None) -> NoReturn:
    """Become the program that prints what a run would disclose; raises BadInput."""
    read_invitation(site.invitation)
    options = [one for one in site.of_device() if one.startswith(("--folder", "--site-policy"))]
    require_torch()
    given = {"--coordinator": site.coordinator, "--wait-wall-s": wait_wall_s, "--write-policy": write_policy}
    options += [f"{option}={value}" for option, value in given.items() if value is not None]
    _become("hearsay.dry_run", [*options, "--", str(site.invitation)])


def join_run(site: SiteOptions, wait_wall_s: float | None) -> NoReturn:
    """Become the invited device; raises BadInput, or KeyboardInterrupt after a signal."""
    name_program("hearsay")
    invitation, folder = site.invitation, site.folder
    found, options = read_invitation(invitation), site.of_device()
    if open_site_policy(site.site_policy, folder) and folder and not site.site_policy:
        options.append(f"--site-policy={remembered_policy(folder)}")  # so that it is announced only once
    options += [f"--metrics={site.metrics}"] * bool(site.metrics)
    if folder:  # early, so that no prediction still reads the files that a run moves aside
        with suppress(OSError):
            adopt_model(folder)
    require_torch()
    if isinstance(found, PeerInvitation):
        options += [] if wait_wall_s is None else [f"--wait-wall-s={wait_wall_s}"]
        _become("hearsay.standalone", [*options, "--", str(invitation)])
    url = parse_address(site.coordinator, "--coordinator") if site.coordinator else found.coordinator
    with (
        _stopping_on_sigterm(),
        serving_metrics(site.metrics),
        keeping_status(status_folder(folder), device=found.device),
    ):
        if site.port:
            _require_free_ports(site.port)  # later, the failure of one device would refuse the whole run
        wait_wall_s = inf if wait_wall_s is None else wait_wall_s
        has_joined = _has_joined(invitation, folder)
        wait_for_coordinator(url, found.key, wait_wall_s, site.keepalive_wall_s, has_joined=has_joined)
    if invitation.stat().st_mode & 0o077:
        sys.stderr.write(f"hearsay: {invitation}: other users can read it; protect it with chmod 600\n")
    sys.stderr.write(f"hearsay: {url} admits device {found.device}; loading\n")
    sys.stderr.flush()
    options += [f"--coordinator={url}", f"--invitation={invitation}", f"--parts={Path.cwd()}"]
    _become("node", [*options, f"--connect-wall-s={CONNECT_WALL_S}"])


@contextmanager
def _stopping_on_sigterm() -> Iterator[None]:
    """Turn SIGTERM into an exception, so that the status says `stopped` rather than `dead`."""

    def stop(_number: int, _frame: object) -> None:
        raise Terminated("terminated")

    before = signal.signal(signal.SIGTERM, stop)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def _has_joined(invitation: Path, folder: Path | None) -> bool:
    """Return whether the site has joined a run since it got this invitation."""
    try:
        return folder is not None and invitation.stat().st_mtime <= (folder / SITE).stat().st_mtime
    except OSError:
        return False


def _become(module: str, arguments: list[str]) -> NoReturn:
    os.execv(sys.executable, [sys.executable, "-P", "-m", module, *arguments])  # noqa: S606


def _require_free_ports(port: int) -> None:
    for number in (port, port + 1):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("", number))
            except OSError as error:
                raise BadInput(
                    f"--port {port}: cannot listen at port {number} ({error.strerror}); stop the program "
                    "that uses it, or choose another port"
                ) from error
