"""Runs an experiment once in the cluster that `hearsay render compose` writes for it."""

import shutil
from dataclasses import replace
from functools import cache
from math import inf
from pathlib import Path
from secrets import token_hex

import yaml

from coordinator.control.interrupt import Interrupt
from coordinator.launch.describe import fetch, survey
from coordinator.results.folder.run_folder import SUMMARY
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from coordinator.results.outcome import Outcome, read_summary
from hearsay.cli.bench.cases import Request
from hearsay.cli.bench.program import output_of
from hearsay.deploy.compose import FURTHER_ARGUMENTS, create_folders, render_compose
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.containers import parse_cores, refuse_in_containers, to_yaml
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump
from protocol.host.benchmarking import VARIABLE
from protocol.wire.node_calls import Survey

IMAGES = ("hearsay-coordinator", "hearsay-node")
ANSWER_WALL_S = 60.0
"""Time in which Docker must answer a question."""
CHANGE_WALL_S = 600.0
"""Time in which Docker must create, start or remove a cluster."""
_ERASE_LINE = "\x1b[2K"
"""Compose begins each line of a log with this, even with `--ansi never`."""


@cache  # it loads torch in another process, and is the same in every repeat
def _survey(wanted: Experiment) -> Survey:
    fetch(wanted)  # containers find data sets only in this host's cache
    return survey(wanted)


def require_containers(request: Request, interrupt: Interrupt) -> None:
    """Raise BadInput unless the request's cases can run in containers on this host; or Interrupted."""
    contained = [wanted for case, wanted in request.experiments.items() if case.launcher == "compose"]
    for wanted in contained:
        refuse_in_containers(wanted)
    if contained:
        require_docker(interrupt)
        # Compose would ask a public registry for a missing image, where anyone may own its name.
        remedy = "build the images in the sources: docker compose -f docker/compose.yaml build"
        _require(("image", "inspect", *IMAGES), remedy, interrupt)
    for case, source in request.sources.items():
        if case.launcher == "compose":
            _rendered(request.experiments[case], source)


def require_docker(interrupt: Interrupt) -> None:
    """Raise BadInput without a Docker engine and its compose plugin; or Interrupted."""
    if shutil.which("docker") is None:
        raise BadInput("--compose: there is no docker command; install Docker Engine and its compose plugin")
    _require(("version",), "`hearsay doctor` checks Docker", interrupt)
    _require(("compose", "version"), "install the compose plugin", interrupt)


def run_in_containers(
    wanted: Experiment, source: ComposeInput | None, place: Path, interrupt: Interrupt
) -> Outcome:
    """Run an experiment in containers, none of which is left afterwards; raises Interrupted or RunError.

    source: the user's file, if the experiment has one. place: an empty folder for the cluster's files.
    """
    file = _write_cluster(wanted, source, place)
    compose = ("compose", "--project-name", f"hearsay-bench-{token_hex(4)}", "--file", str(file))
    patient = Interrupt()  # is never raised: a container that is created during the removal would stay
    try:
        _docker((*compose, "create", "--pull", "never"), patient)
        coordinator = _docker((*compose, "ps", "--all", "--quiet", "coordinator"), patient).strip()
        try:
            _docker((*compose, "up", "--detach", "--pull", "never"), interrupt)
            # The coordinator has the deadlines of the run.
            if code := int(_docker(("wait", coordinator), interrupt, wall_s=inf)):
                raise RunError(f"the coordinator's container ended with exit code {code}")
        except RunError as error:
            log = place / "containers.log"
            said = _docker((*compose, "logs", "--no-color"), patient)
            log.write_text(said.replace(_ERASE_LINE, ""), encoding="utf-8")
            raise RunError(f"{error}; see {log}") from error
    finally:
        _docker((*compose, "down", "--volumes", "--timeout", "0"), patient)
    [summary] = place.glob(f"runs/*/{SUMMARY}")
    return Outcome(read_summary(summary.parent), history(read_events(summary.parent)), summary.parent, wanted)


def _write_cluster(wanted: Experiment, source: ComposeInput | None, place: Path) -> Path:
    """Write the Compose file and the folders that it names; return the file."""
    if source is None:
        source = ComposeInput(place / "experiment" / "bench.toml")
        source.file.parent.mkdir()
        source.file.write_text(dump(wanted), encoding="utf-8")
    create_folders(place)
    file = place / "compose.yaml"
    file.write_text(_rendered(wanted, replace(source, out=file)), encoding="utf-8")
    return file


def _rendered(wanted: Experiment, source: ComposeInput) -> str:
    """Return the Compose file without the page, which nobody opens, and which some engines refuse."""
    text = render_compose(wanted, _survey(wanted), source, cores=parse_cores("", wanted), has_page=False)
    document = yaml.safe_load(text.replace(FURTHER_ARGUMENTS, " --no-figure"))
    for service in document["services"].values():
        service["environment"] = service.get("environment", {}) | {VARIABLE: "1"}
    return to_yaml(document)


def _require(words: tuple[str, ...], remedy: str, interrupt: Interrupt) -> None:
    try:
        _docker(words, interrupt, wall_s=ANSWER_WALL_S)
    except RunError as error:
        raise BadInput(f"--compose: {error}; {remedy}") from error


def _docker(words: tuple[str, ...], interrupt: Interrupt, *, wall_s: float = CHANGE_WALL_S) -> str:
    return output_of(f"docker {words[0]}", ("docker", *words), interrupt, timeout_wall_s=wall_s)
