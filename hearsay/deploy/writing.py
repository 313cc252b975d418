"""Writes rendered files: completely or not at all, and over an existing file only with --force."""

import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.describe import fetch, survey
from coordinator.launch.launcher import refuse_objects
from coordinator.results.folder.run_folder import write_whole
from hearsay.deploy.build_context import BuildContext
from hearsay.deploy.compose import create_folders, render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.containers import parse_cores
from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from hearsay.deploy.slurm import render_slurm
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.host.notes import note

COMPOSE_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""The files that Compose finds without an option."""


def write_compose(source: ComposeInput, cores: str, *, fetches: bool, builds: bool) -> None:
    """Write a Compose file, and the folders that it mounts and builds from; raises BadInput."""
    experiment = _load(source.file, source.overrides)
    given = parse_cores(cores, experiment)
    if fetches:
        fetch(experiment)
    found = None if experiment.has_script else survey(experiment)
    build = BuildContext.of(experiment, source) if builds else None
    text = render_compose(experiment, found, source, cores=given, build=build)
    create_folders(source.base)
    if build:
        build.write()
    write_output(text, source.out)
    if out := source.out:
        is_default = out.name in COMPOSE_NAMES and out.parent.resolve() == Path.cwd()
        option = "" if is_default else f" --file {shlex.quote(str(out))}"
        note(f"wrote {out}; start it with: docker compose{option} up")


def write_slurm(file: Path, overrides: Sequence[str], out: Path | None) -> None:
    """Write the job script of one run; raises BadInput."""
    experiment = _load(file, overrides)
    write_output(render_slurm(experiment, survey(experiment), file, overrides), out)


def write_kubernetes(
    file: Path, overrides: Sequence[str], cluster: Cluster, cores: str, out: Path | None
) -> None:
    """Write the objects of a run; raises BadInput."""
    experiment = _load(file, overrides)
    given = parse_cores(cores, experiment)
    write_output(render_kubernetes(experiment, survey(experiment), cluster, cores=given), out)


def _load(file: Path, overrides: Sequence[str]) -> Experiment:
    experiment = load(file, overrides)
    refuse_objects(experiment)
    return experiment


def refuse_output(out: Path | None, *, force: bool) -> None:
    """Raise BadInput if a file cannot or must not be written there; None: stdout."""
    if out is None:
        return
    if out.is_dir():
        raise BadInput(f"--out {out}: is a folder; name a file in it")
    if not out.parent.is_dir():
        raise BadInput(f"--out {out}: there is no folder {out.parent}; create it")
    if out.exists() and not force:
        raise BadInput(f"--out {out}: exists already; --force replaces it")


def write_output(text: str, out: Path | None) -> None:
    """Write a file so that a reader never sees half of it; raises BadInput if it cannot be written.

    out: None: stdout.
    """
    if out is None:
        sys.stdout.write(text)
        return
    try:
        write_whole(out, text)
    except RunError as error:
        raise BadInput(f"--out {error}") from error
