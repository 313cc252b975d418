"""Runs an experiment file: with its stages and baselines, on built-in devices or as a user's script."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from coordinator.launch.launcher import ExternalLauncher, Launcher
from coordinator.launch.replicas import count_addresses
from coordinator.results.summary.summary import Summary
from coordinator.run import CONDITIONS, run_and_compare
from coordinator.stages import run_stages
from hearsay.running.foreground import Foreground
from hearsay.running.request import RunRequest
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.toml_file import load
from protocol.experiment.workers import full_worker_size
from protocol.host.notes import note

if TYPE_CHECKING:
    from hearsay.running.in_compose import ComposeRun  # other runs do not load its modules


def start_run(
    shown: Foreground,
    request: RunRequest,
    launcher: Launcher,
    as_many_as: str,
    in_compose: "ComposeRun | None",
) -> None:
    """Do the work of `hearsay run`; raises BadInput or RunError."""
    if shown.figure:
        with suppress(OSError, ValueError):  # it is reported after the run
            import_module("coordinator.results.figures.report")
    _refuse_methods(request)
    out, experiment = request.out, request.experiment
    with shown.serving(out):
        if as_many_as:
            experiment = _for_replicas(shown, request, as_many_as, in_compose)
        if in_compose and isinstance(launcher, ExternalLauncher):
            launcher = in_compose.launcher(launcher, experiment, out if request.resumes else None, as_many_as)
        run_one = partial(_run, shown, request, launcher)
        if request.stages:
            earlier = run_stages(request.stages, out, run_one, resumes=request.resumes, draws=shown.figure)
            summary = earlier.popitem()[1] if earlier else None
            for name, one in earlier.items():
                score = f"{one.score.name} {one.score_mean:.4g}" if one.score_mean is not None else "no score"
                costs = f"{one.air_s:.4g} s and {one.joules:.4g} J that the table leaves out"
                shown.console.print(f"stage {name}: {score}, for {costs}, in {one.run_dir}", soft_wrap=True)
        else:
            summary = run_one(experiment, out)
    shown.conclude(summary, out, launcher)
    if in_compose and not shown.interrupt.count:
        in_compose.require_success(summary)


def launch_script(shown: Foreground, request: RunRequest, command: Sequence[str], *, insecure: bool) -> None:
    """Do the work of `hearsay launch`; raises BadInput or RunError."""
    _refuse_methods(request, "--", *command)
    launcher = shown.script_launcher(command, insecure=insecure)
    with shown.serving(request.out):
        summary = _run(shown, request, launcher, request.experiment, request.out)
    shown.conclude(summary, request.out or launcher.reserved, launcher)


def _run(
    shown: Foreground, request: RunRequest, launcher: Launcher, experiment: Experiment, out: Path | None
) -> Summary | None:
    return run_and_compare(
        experiment,
        out,
        [name for name in request.compare.split(",") if name],
        watch=shown.watch,
        interrupt=shown.interrupt,
        launcher=launcher,
        resumes=request.resumes,
        draws=shown.figure,
    )


def _for_replicas(
    shown: Foreground, request: RunRequest, host: str, in_compose: "ComposeRun | None"
) -> Experiment:
    """Return the experiment with a process for each address of a host name, unless its file decides."""
    experiment, interrupt = request.experiment, shown.interrupt
    number = count_addresses(host, experiment.runtime.join_wall_s, interrupt, are_started=bool(in_compose))
    devices = number * full_worker_size(experiment)
    if in_compose and in_compose.file_decides and not interrupt.count:
        in_compose.require_containers(experiment, number)
    elif devices != experiment.devices and not interrupt.count:
        note(
            f"note: devices = {experiment.devices} is replaced by {devices}, since {host} has {number} "
            "running; with Docker Compose, NODES sets that number"
        )
        return load(request.toml, [*request.overrides, f"devices={devices}"])
    return experiment


def _refuse_methods(request: RunRequest, *script: str) -> None:
    """Raise BadInput if --compare names methods, which a sweep compares."""
    methods = [one for one in request.compare.lower().split(",") if one in METHODS and one not in CONDITIONS]
    if len(methods) == 1:
        methods.insert(0, "fedavg" if methods == ["dpsgd"] else "dpsgd")
    if methods:
        settings = [word for override in request.overrides for word in ("--set", override)]
        sweep = shlex.join([str(request.file), f"method={','.join(methods)}", *settings, *script])
        raise BadInput(
            f"--compare {request.compare}: takes baselines such as isolated; to compare methods, use hearsay "
            f"sweep {sweep}"
        )
