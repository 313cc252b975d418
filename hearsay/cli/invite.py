"""`hearsay invite`: writes an invitation for each device, and revokes or replaces one."""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from hearsay.cli.exits import report_errors
from hearsay.cli.options import File, Overrides
from protocol.errors import BadInput

if TYPE_CHECKING:
    from protocol.experiment.experiment import Experiment

SHORT_JOIN_WALL_S = 600.0
"""People who start sites by hand seldom manage that in less."""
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
        from coordinator.launch.launcher import require_zmq
        from hearsay.fleet.issuing import RELAY_KEY, update_invitations
        from protocol.experiment.files.toml_file import load
        from protocol.host.network.invitations import invitations_of
        from protocol.host.network.peer_invitations import REVOCATIONS

        folder = out or invitations_of(file)
        if no_coordinator or (folder / REVOCATIONS).exists():
            for option, given in {"--address": address, "--replace": replace}.items():
                if given:
                    raise BadInput(f"{option}: {_NEEDS_COORDINATOR[option]}")
            if revoke and (peer or relay):
                raise BadInput("--revoke: cannot be combined with --peer or --relay; leave them out")
            if revoke:
                _revoke_peers(folder, revoke)
            else:
                _invite_peers(folder, file, overrides or [], peer or [], relay)
            return
        if peer:
            raise BadInput("--peer: a coordinator finds the sites' addresses itself; add --no-coordinator")
        # A revocation must not depend on a valid experiment.
        experiment = None if revoke or replace else load(file, overrides or ())
        if experiment:
            require_zmq(experiment, "other sites")
        found, written = update_invitations(
            folder,
            experiment.devices if experiment else 0,
            address=address,
            relay=relay,
            revoke=revoke or (),
            replace=replace or (),
        )
        for device in (*(revoke or ()), *(replace or ())):
            typer.echo(f"revoked the invitation of device {device}; a running coordinator disconnects it")
        _say_written(written, has_script=bool(experiment and experiment.has_script))
        if experiment is None:
            return
        if 0 < len(new := [one for one in written if one.name != RELAY_KEY]) < experiment.devices:
            _explain_growth(folder, new)
        typer.echo(
            f"{len(found.admitted)} invitations are valid, and {len(found.revoked)} revoked; sites "
            f"connect to {found.url}" + (f", and the relay at {found.relay}" if found.relay else "")
        )
        _warn_of_short_wait(experiment)
        words = [str(file), *(word for one in overrides or () for word in ("--set", one))]
        typer.echo(f"next: hearsay run {shlex.join(words + (['--invitations', str(out)] if out else []))}")


def _explain_growth(folder: Path, new: list[Path]) -> None:
    """Say when further sites can join: a run starts only once all its devices have invitations."""
    from protocol.host.network.own_runs import own_runs

    is_running = any(
        run.invitations and run.invitations.parent.resolve() == folder.resolve() for run in own_runs()
    )
    which = "the run in progress" if is_running else "a run that has already started"
    typer.echo(
        f"{', '.join(file.stem.replace('-', ' ') for file in new)} can only join the next run, since {which} "
        "keeps its number of devices; runtime.start_devices reserves places (`hearsay docs fleet`)"
    )


def _invite_peers(folder: Path, file: Path, overrides: list[str], peers: list[str], relay: str) -> None:
    from hearsay.fleet.issuing_peers import invite_peers
    from protocol.experiment.files.toml_file import files_copied, files_imported, load, paths_as_written

    experiment = load(file, overrides)
    paths = paths_as_written(experiment, file, overrides)
    _say_written(invite_peers(folder, experiment, peers, relay, paths), has_script=experiment.has_script)
    needed = {file.name for key, file in files_copied(experiment).items() if key != "data.schema_from"}
    if needed := needed | set(files_imported(experiment)):
        typer.echo(f"each site also needs a copy of {', '.join(sorted(needed))}")
    _warn_of_short_wait(experiment)


def _revoke_peers(folder: Path, devices: list[int]) -> None:
    from hearsay.fleet.issuing_peers import revoke_peers

    file = revoke_peers(folder, devices)
    typer.echo(
        f"wrote {file}; copy it next to the invitation of each site, which then disconnects from device "
        f"{' and '.join(map(str, devices))}"
    )


def _say_written(files: list[Path], *, has_script: bool = False) -> None:
    from hearsay.fleet.issuing import RELAY_KEY

    for file in files:
        if file.name == RELAY_KEY:
            use = f"the relay's host, and run there: hearsay relay {file.name}"
        elif has_script:
            use = f'its site, and name it in the script: hearsay.join(model, optimiser, "{file.name}")'
        else:
            use = f"its site, and run there: hearsay join {file.name}"
        typer.echo(f"wrote {file}; copy it to {use}")


def _warn_of_short_wait(experiment: "Experiment") -> None:
    if (wall_s := experiment.runtime.join_wall_s) < SHORT_JOIN_WALL_S:
        typer.echo(f"the run waits only {wall_s:g} s for its sites; consider a larger runtime.join_wall_s")
