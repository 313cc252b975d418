"""`hearsay invite`: writes an invitation for each device, and revokes or replaces one."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import File, Overrides
from protocol.errors import BadInput

_NEEDS_COORDINATOR = {
    "--address": "is that of a coordinator; without one, use --peer N=HOST:PORT in a new folder",
    "--replace": "only a coordinator can admit a new key during a run; use --revoke, or invite all "
    "sites again",
}


def invite(
    file: File = Path("experiment.toml"),
    overrides: Overrides = None,
    address: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="Address at which sites reach this host (default: its name, and port 7470).",
        ),
    ] = "",
    relay: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="Use a separate relay at this address, and write the key file for `hearsay relay`. `none` "
            "returns to the coordinator's relay.",
        ),
    ] = "",
    revoke: Annotated[
        list[int] | None,
        typer.Option(
            metavar="N",
            help="Revoke the invitation of device N, also during a run. Repeatable.",
            rich_help_panel="Revocation",
        ),
    ] = None,
    replace: Annotated[
        list[int] | None,
        typer.Option(
            metavar="N",
            help="Revoke the invitation of device N and write a new one. Repeatable.",
            rich_help_panel="Revocation",
        ),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help="Folder of the invitations (default: NAME.invitations next to NAME.toml)."
        ),
    ] = None,
    no_coordinator: Annotated[
        bool,
        typer.Option(
            "--no-coordinator",
            help="Let the sites run the experiment peer to peer.",
            rich_help_panel="Without a coordinator",
        ),
    ] = False,
    peer: Annotated[
        list[str] | None,
        typer.Option(
            metavar="N=HOST:PORT",
            help="With --no-coordinator: the address at which device N listens, on this port and the next "
            "two. Omit it for a site behind NAT. Repeatable.",
            rich_help_panel="Without a coordinator",
        ),
    ] = None,
) -> None:
    """Create or revoke the invitations with which sites join a run.

    Writes an invitation for each device that has none. Copy each to its site, and run `hearsay join` there.
    See `hearsay docs fleet`.

    Example: hearsay invite experiment.toml --address coordinator.example.org:7470
    """
    with report_errors(result_on_stdout=False):
        from hearsay.fleet.inviting import (
            invite_sites,
            invite_without_coordinator,
            revoke_without_coordinator,
        )
        from protocol.host.network.invitations import invitations_of
        from protocol.host.network.peer_invitations import REVOCATIONS

        folder = out or invitations_of(file)
        if not (no_coordinator or (folder / REVOCATIONS).exists()):
            if peer:
                raise BadInput(
                    "--peer: a coordinator finds the sites' addresses itself; add --no-coordinator"
                )
            lines = invite_sites(folder, file, overrides or (), address, relay, revoke or (), replace or ())
        elif address or replace:
            option = "--address" if address else "--replace"
            raise BadInput(f"{option}: {_NEEDS_COORDINATOR[option]}")
        elif revoke and (peer or relay):
            raise BadInput("--revoke: cannot be combined with --peer or --relay; leave them out")
        elif revoke:
            lines = revoke_without_coordinator(folder, revoke)
        else:
            lines = invite_without_coordinator(folder, file, overrides or (), peer or (), relay)
        typer.echo("\n".join(lines))
