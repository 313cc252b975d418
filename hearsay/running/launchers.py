"""Chooses the launcher of `hearsay run`, and refuses options that rule each other out."""

from dataclasses import dataclass, replace
from pathlib import Path

from coordinator.launch.invited import COORDINATOR_KEY, InvitedLauncher
from coordinator.launch.launcher import ExternalLauncher, Launcher, LocalLauncher
from coordinator.launch.ray import RayLauncher
from hearsay.running.request import RunRequest
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import paths_as_written


@dataclass(frozen=True)
class LauncherOptions:
    """The options of `hearsay run` that say where its devices are, and how they are admitted."""

    launcher: str
    listen: str
    relay_port: int | None
    as_many_as: str
    key: Path | None
    secret: Path | None
    insecure: bool
    invitations: Path | None


def choose_launcher(given: LauncherOptions, request: RunRequest, *, in_compose: bool) -> Launcher:
    """Return the launcher that the options describe; raises BadInput."""
    if given.listen and given.launcher != "local":
        raise BadInput(f"--launcher {given.launcher}: starts all devices itself; leave out --listen")
    if given.invitations:
        return _invited(given, given.invitations, request)
    if given.listen and (request.compare or request.stages):
        what = "--compare" if request.compare else "a file with stages"
        if in_compose:
            raise BadInput(f"{what}: containers serve a single run; use hearsay run on the host")
        raise BadInput(f"{what}: cannot be combined with --listen; leave out one of them")
    _check_access(given)
    if given.listen:
        relay = f"tcp://:{given.relay_port or 0}"
        return ExternalLauncher(given.listen, given.insecure, given.key, given.secret, relay)
    if given.launcher == "ray":
        return RayLauncher(insecure=given.insecure)
    is_open = all(one.origins.leaves_placement_open for one in (request.experiment, *request.stages.values()))
    return LocalLauncher(given.insecure, is_placement_open=is_open)


def _invited(given: LauncherOptions, invitations: Path, request: RunRequest) -> Launcher:
    others = {"--key": given.key, "--secret": given.secret, "--insecure": given.insecure}
    others |= {"--as-many-as": bool(given.as_many_as), "--launcher ray": given.launcher == "ray"}
    others |= {"--compare": bool(request.compare), "[[stage]]": bool(request.stages)}
    if what := next((name for name, value in others.items() if value), ""):
        raise BadInput(
            f"{what}: cannot be combined with the invitations in {invitations}; leave it out, or use "
            "--no-invitations"
        )
    invited = InvitedLauncher.of(invitations / COORDINATOR_KEY, given.listen, given.relay_port)
    paths = paths_as_written(request.experiment, request.file, request.overrides)
    return replace(invited, written_paths=paths)


def _check_access(given: LauncherOptions) -> None:
    """Raise BadInput for options of external devices that have no effect, or that lack another."""
    if given.as_many_as and not given.listen:
        raise BadInput("--as-many-as: needs external devices; add --listen tcp://HOST:PORT")
    if given.key and given.secret:
        raise BadInput(f"--key {given.key}: has no effect with --secret")
    for option, value in {
        "--key": given.key,
        "--secret": given.secret,
        "--relay-port": given.relay_port,
    }.items():
        if value and (given.insecure or not given.listen):
            why = "with --insecure" if given.insecure else "without --listen"
            raise BadInput(f"{option} {value}: has no effect {why}")
    if given.as_many_as and given.secret:
        raise BadInput(f"--secret {given.secret}: cannot be combined with --as-many-as; use --key FILE")
    if given.as_many_as and not (given.key or given.insecure):
        raise BadInput(
            "--as-many-as: replicas must find their key; add --key FILE with a file that they can read"
        )
