"""Issues or revokes the invitations of an experiment file, and says what their owner must do next."""

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from coordinator.launch.launcher import require_zmq
from hearsay.fleet.issuing import RELAY_KEY, update_invitations
from hearsay.fleet.issuing_peers import invite_peers, revoke_peers
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import files_copied, files_imported, load, paths_as_written
from protocol.host.network.invitations import invitations_of

SHORT_JOIN_WALL_S = 600.0
"""People who start sites by hand seldom manage that in less."""


def invite_sites(
    folder: Path,
    file: Path,
    overrides: Sequence[str],
    address: str,
    relay: str,
    revoke: Sequence[int],
    replace: Sequence[int],
) -> Iterator[str]:
    """Apply the options of `hearsay invite` to a run with a coordinator; raises BadInput."""
    # A revocation must not depend on a valid experiment.
    experiment = None if revoke or replace else load(file, overrides)
    if experiment:
        require_zmq(experiment, "other sites")
    num_devices = experiment.devices if experiment else 0
    found, written = update_invitations(
        folder, num_devices, address=address, relay=relay, revoke=revoke, replace=replace
    )
    for device in (*revoke, *replace):
        yield f"revoked the invitation of device {device}; a running coordinator disconnects it"
    yield from _handing_out(written, has_script=bool(experiment and experiment.has_script))
    if experiment is None:
        return
    new = [one.stem.replace("-", " ") for one in written if one.name != RELAY_KEY]
    if 0 < len(new) < num_devices:
        yield (
            f"{', '.join(new)} can only join the next run, since a run that has already started keeps its "
            "number of devices; runtime.start_devices reserves places (`hearsay docs fleet`)"
        )
    yield (
        f"{len(found.admitted)} invitations are valid, and {len(found.revoked)} revoked; sites connect to "
        f"{found.url}" + (f", and the relay at {found.relay}" if found.relay else "")
    )
    yield from _short_wait(experiment)
    words = [str(file), *(word for one in overrides for word in ("--set", one))]
    words += [] if folder == invitations_of(file) else ["--invitations", str(folder)]
    yield f"next: hearsay run {shlex.join(words)}"


def invite_without_coordinator(
    folder: Path, file: Path, overrides: Sequence[str], peers: Sequence[str], relay: str
) -> Iterator[str]:
    """Write the invitations of sites that run the experiment peer to peer; raises BadInput."""
    experiment = load(file, overrides)
    written = invite_peers(folder, experiment, peers, relay, paths_as_written(experiment, file, overrides))
    yield from _handing_out(written, has_script=experiment.has_script)
    needed = {one.name for key, one in files_copied(experiment).items() if key != "data.schema_from"}
    if needed := needed | set(files_imported(experiment)):
        yield f"each site also needs a copy of {', '.join(sorted(needed))}"
    yield from _short_wait(experiment)


def revoke_without_coordinator(folder: Path, devices: Sequence[int]) -> Iterator[str]:
    """Revoke such invitations; raises BadInput."""
    yield (
        f"wrote {revoke_peers(folder, devices)}; copy it next to the invitation of each site, which then "
        f"disconnects from device {' and '.join(map(str, devices))}"
    )


def _handing_out(files: Sequence[Path], *, has_script: bool) -> Iterator[str]:
    for file in files:
        if file.name == RELAY_KEY:
            use = f"the relay's host, and run there: hearsay relay {file.name}"
        elif has_script:
            use = f'its site, and name it in the script: hearsay.join(model, optimiser, "{file.name}")'
        else:
            use = f"its site, and run there: hearsay join {file.name}"
        yield f"wrote {file}; copy it to {use}"


def _short_wait(experiment: Experiment) -> Iterator[str]:
    if (wall_s := experiment.runtime.join_wall_s) < SHORT_JOIN_WALL_S:
        yield f"the run waits only {wall_s:g} s for its sites; consider a larger runtime.join_wall_s"
