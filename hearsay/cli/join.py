"""`hearsay join`: runs the device of an invitation in the foreground."""

import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Annotated, NoReturn, TypeAlias

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import Metrics
from protocol.errors import EXIT_SIGNAL, BadInput
from protocol.host.network.addresses import MAX_PORT, is_host

CONNECT_WALL_S = 300
"""How long the device waits for a coordinator that has just answered."""

InvitationFile: TypeAlias = Annotated[
    Path, typer.Argument(metavar="INVITATION", help="This site's invitation, written by `hearsay invite`.")
]
Coordinator: TypeAlias = Annotated[
    str,
    typer.Option(metavar="HOST:PORT", help="Connect to this address instead of the invitation's."),
]
DevicePort: TypeAlias = Annotated[
    int,
    typer.Option(
        metavar="N",
        min=0,
        max=MAX_PORT - 1,
        help="Listen for neighbours on ports N and N + 1; 0 picks any free ports.",
    ),
]
Advertise: TypeAlias = Annotated[
    str,
    typer.Option(metavar="HOST", help="Name or address at which other sites can reach this host."),
]
SiteFolder: TypeAlias = Annotated[
    Path | None, typer.Option(metavar="DIR", help="Folder for this site's checkpoints and model.")
]
Keepalive: TypeAlias = Annotated[
    int,
    typer.Option(
        metavar="S",
        min=0,
        max=3600,
        help="For metered links: runtime.keepalive_wall_s of a relay, or of a site that waits for its "
        "coordinator. See `hearsay docs networks`.",
    ),
]
SitePolicyFile: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="Refuse experiments that break the rules in this file. The site folder remembers it. See "
        "`hearsay docs site-policy`.",
    ),
]


def join(
    invitation: InvitationFile,
    coordinator: Coordinator = "",
    port: DevicePort = 0,
    advertise: Advertise = "",
    folder: SiteFolder = None,
    wait_wall_s: Annotated[
        float | None,
        typer.Option(
            metavar="S",
            min=0,
            help="Seconds to wait for the coordinator (default: no limit) or, without one, for the other "
            "sites (default: runtime.join_wall_s).",
        ),
    ] = None,
    keepalive_wall_s: Keepalive = 0,
    metrics: Metrics = "",
    site_policy: SitePolicyFile = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print what the experiment would disclose, and do not join.")
    ] = False,
    write_policy: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="With --dry-run: write a site policy that fits the experiment."),
    ] = None,
) -> None:
    """Join a run as one site, with the data in the current folder.

    Waits for the coordinator, then runs the invited device in the foreground. See `hearsay docs fleet`.

    Example: hearsay join device-0.invitation --folder site
    """
    with report_errors(result_on_stdout=False):
        from hearsay.waiting import wait_for_coordinator
        from protocol.host.extras import require_torch
        from protocol.host.network.invitations import parse_address
        from protocol.host.network.peer_invitations import PeerInvitation, read_invitation
        from protocol.host.notes import name_program
        from protocol.host.status import keeping_status
        from protocol.metrics import serving_metrics
        from protocol.stored.remembered_policy import open_site_policy, remembered_policy
        from protocol.stored.site import status_folder
        from protocol.stored.site_models import adopt_model

        name_program("hearsay")
        found, options = read_invitation(invitation), device_options(port, advertise, folder, site_policy)
        if write_policy and not dry_run:
            raise BadInput(f"--write-policy {write_policy}: needs --dry-run; add it")
        if dry_run:
            if isinstance(found, PeerInvitation):
                refuse_addresses(invitation, coordinator, advertise)
            require_torch()
            given = {
                "--coordinator": coordinator,
                "--wait-wall-s": wait_wall_s,
                "--write-policy": write_policy,
            }
            options = device_options(0, "", folder, site_policy)
            options += [f"{option}={value}" for option, value in given.items() if value is not None]
            _become("hearsay.dry_run", [*options, "--", str(invitation)])
        if open_site_policy(site_policy, folder) and folder and not site_policy:
            options.append(f"--site-policy={remembered_policy(folder)}")  # so that it is announced only once
        options += [f"--metrics={metrics}"] * bool(metrics)
        if folder:  # early, so that no prediction still reads the files that a run moves aside
            with suppress(OSError):
                adopt_model(folder)
        if isinstance(found, PeerInvitation):
            refuse_addresses(invitation, coordinator, advertise)
            require_torch()
            options += [] if wait_wall_s is None else [f"--wait-wall-s={wait_wall_s}"]
            _become("hearsay.standalone", [*options, "--", str(invitation)])
        url = parse_address(coordinator, "--coordinator") if coordinator else found.coordinator
        require_torch()
        try:
            with (
                _stopping_on_sigterm(),
                serving_metrics(metrics),
                keeping_status(status_folder(folder), device=found.device),
            ):
                if port:
                    _require_free_ports(port)  # later, the failure of one device would refuse the whole run
                wait_wall_s = inf if wait_wall_s is None else wait_wall_s
                has_joined = _has_joined(invitation, folder)
                wait_for_coordinator(url, found.key, wait_wall_s, keepalive_wall_s, has_joined=has_joined)
        except _Terminated:
            raise typer.Exit(EXIT_SIGNAL + signal.SIGTERM) from None
        except KeyboardInterrupt:
            raise typer.Exit(EXIT_SIGNAL + signal.SIGINT) from None
        if invitation.stat().st_mode & 0o077:
            sys.stderr.write(f"hearsay: {invitation}: other users can read it; protect it with chmod 600\n")
        sys.stderr.write(f"hearsay: {url} admits device {found.device}; loading\n")
        sys.stderr.flush()
        options += [f"--coordinator={url}", f"--invitation={invitation}", f"--parts={Path.cwd()}"]
        options += [f"--connect-wall-s={CONNECT_WALL_S}"]
        _become("node", options)


class _Terminated(KeyboardInterrupt):
    """The process has received SIGTERM, as from a service manager."""


@contextmanager
def _stopping_on_sigterm() -> Iterator[None]:
    """Turn SIGTERM into an exception, so that the status says `stopped` rather than `dead`."""

    def stop(_number: int, _frame: object) -> None:
        raise _Terminated("terminated")

    before = signal.signal(signal.SIGTERM, stop)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def _has_joined(invitation: Path, folder: Path | None) -> bool:
    """Return whether the site has joined a run since it got this invitation."""
    from protocol.stored.site import SITE

    try:
        return folder is not None and invitation.stat().st_mtime <= (folder / SITE).stat().st_mtime
    except OSError:
        return False


def _become(module: str, arguments: list[str]) -> NoReturn:
    os.execv(sys.executable, [sys.executable, "-P", "-m", module, *arguments])  # noqa: S606


def refuse_addresses(invitation: Path, coordinator: str, advertise: str) -> None:
    """Raise BadInput for the options that an invitation without a coordinator rules out."""
    if coordinator:
        raise BadInput(f"--coordinator {coordinator}: the run of {invitation} has none; leave it out")
    if advertise:
        raise BadInput(f"--advertise {advertise}: sites use the addresses in their invitations; leave it out")


def device_options(
    port: int, advertise: str, folder: Path | None, site_policy: Path | None = None
) -> list[str]:
    """Return the options that `hearsay join` and `python -m node` share; raises BadInput."""
    if advertise and not is_host(advertise):
        raise BadInput(f"--advertise {advertise!r}: not a host; use a name or an address, without a port")
    if site_policy:  # now, since the wait for a coordinator may take days
        from protocol.experiment.site_policy.policy import read_site_policy

        read_site_policy(site_policy)
        site_policy = site_policy.absolute()
    given = {"--port": port, "--advertise": advertise, "--folder": folder, "--site-policy": site_policy}
    return [f"{option}={value}" for option, value in given.items() if value]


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
