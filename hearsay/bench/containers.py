"""Runs an experiment once in the cluster that `hearsay render compose` writes for it."""

import os
import re
import shutil
import signal
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from math import inf
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from time import monotonic

import yaml

from coordinator.control.interrupt import Interrupt
from coordinator.launch.describe import fetch, survey
from coordinator.results.folder.run_folder import SUMMARY
from coordinator.results.history.history import history
from coordinator.results.log.event_log import has_log, read_events
from coordinator.results.outcome import Outcome, read_summary
from hearsay.bench.cases import Request
from hearsay.bench.program import output_of
from hearsay.bench.request import NETWORK, NETWORK_FILE
from hearsay.deploy.build_context import BuildContext
from hearsay.deploy.compose import FURTHER_ARGUMENTS, create_folders, render_compose
from hearsay.deploy.compose_input import ComposeInput, escaped
from hearsay.deploy.containers import parse_cores, refuse_in_containers, to_yaml
from hearsay.deploy.host_paths import RUNS
from hearsay.deploy.user_mounts import PROJECT
from protocol.errors import EXIT_SIGNAL, BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump
from protocol.host.benchmarking import VARIABLE
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

IMAGES = ("hearsay-coordinator", "hearsay-node")
ANSWER_WALL_S = 60.0
"""Time in which Docker must answer a question."""
CHANGE_WALL_S = 600.0
"""Time in which Docker must create, start or remove a cluster."""
BUILD_WALL_S = 7200.0
"""Time in which Docker must build an image, whose base may have tens of gigabytes."""
WATCH_WALL_S = 1.0
"""Time between two readings of a run's log."""
_REASON = re.compile(r"^(?:#\d+ )?[\d.]+ (?:hearsay: |ERROR: )(.+)", re.MULTILINE)
"""A line in the log of a build with which Hearsay or pip has ended it."""
_ERASE_LINE = "\x1b[2K"
"""Compose begins each line of a log with this, even with `--ansi never`."""


@cache  # it loads torch in another process, and is the same in every repeat
def _survey(wanted: Experiment) -> Survey:
    fetch(wanted)  # containers find data sets only in this host's cache
    return survey(wanted)


def require_containers(request: Request, interrupt: Interrupt) -> None:
    """Raise BadInput unless the request's cases can run in containers on this host; or Interrupted."""
    contained = {case: wanted for case, wanted in request.experiments.items() if case.launcher == "compose"}
    for wanted in contained.values():
        refuse_in_containers(wanted)
    if contained:
        require_docker(interrupt)
    if not all(_needs_build(request.sources.get(case)) for case in contained):
        # Compose would ask a public registry for a missing image, where anyone may own its name.
        remedy = "build the images in the sources: docker compose -f docker/compose.yaml build"
        _require(("image", "inspect", *IMAGES), remedy, interrupt)
    for case, source in request.sources.items():
        if case.launcher == "compose":
            _rendered(request.experiments[case], source, None)


def build_images(request: Request, folder: Path, interrupt: Interrupt) -> None:
    """Build the images of a script or of a base image; raises BadInput, Interrupted or RunError.

    folder: gets the build context for a while, and the log of a build that fails.
    """
    built = set[str]()
    for case, source in request.sources.items():
        if case.launcher != "compose" or not _needs_build(source):
            continue
        with TemporaryDirectory(dir=folder, prefix="build-") as place:
            wanted = request.experiments[case]
            file = _write_cluster(wanted, source, Path(place))
            build = BuildContext.of(wanted, replace(source, out=file))
            if build.image not in built:
                built.add(build.image)
                note(f"building the image {build.image}; the first build takes minutes")
                build.write()
                _build(file, folder / "build.log", interrupt)


def _build(file: Path, log: Path, interrupt: Interrupt) -> None:
    """Build the image of a Compose file; a failure leaves its log, and raises RunError."""
    script = 'exec docker compose --progress plain --file "$0" build >"$1" 2>&1'
    try:
        command = ("sh", "-c", script, str(file), str(log))
        output_of("the build of the image", command, interrupt, timeout_wall_s=BUILD_WALL_S)
    except RunError as error:
        reasons = _REASON.findall(log.read_text(encoding="utf-8", errors="replace"))
        raise RunError(f"{reasons[-1] if reasons else error}; see {log}") from error
    except Interrupted:
        log.unlink(missing_ok=True)
        raise
    log.unlink()


def require_docker(interrupt: Interrupt) -> None:
    """Raise BadInput without a Docker engine and its compose plugin; or Interrupted."""
    if shutil.which("docker") is None:
        raise BadInput("--compose: there is no docker command; install Docker Engine and its compose plugin")
    _require(("version",), "`hearsay doctor` checks Docker", interrupt)
    _require(("compose", "version"), "install the compose plugin", interrupt)


def run_in_containers(
    wanted: Experiment,
    source: ComposeInput | None,
    place: Path,
    interrupt: Interrupt,
    has_enough: Callable[[Path], bool] | None = None,
) -> Outcome:
    """Run an experiment in containers, none of which is left afterwards; raises Interrupted or RunError.

    Args:
        wanted: The experiment.
        source: The user's file or script, if the experiment has one.
        place: An empty folder for the cluster's files.
        interrupt: Ends the run at once.
        has_enough: Is asked about the run folder from time to time, and stops the run by returning True.
    """
    file = _write_cluster(wanted, source, place)
    compose = ("compose", "--project-name", f"hearsay-bench-{token_hex(4)}", "--file", str(file))
    patient = Interrupt()  # is never raised: a container that is created during the removal would stay
    try:
        _docker((*compose, "create", "--pull", "never"), patient)
        coordinator = _docker((*compose, "ps", "--all", "--quiet", "coordinator"), patient).strip()
        try:
            _docker((*compose, "up", "--detach", "--pull", "never"), interrupt)
            _await_end(coordinator, _Watch(interrupt, place / "runs", has_enough), interrupt)
        except RunError as error:
            log = place / "containers.log"
            said = _docker((*compose, "logs", "--no-color"), patient)
            log.write_text(said.replace(_ERASE_LINE, ""), encoding="utf-8")
            last = _docker((*compose, "logs", "--no-log-prefix", "--tail", "1", "coordinator"), patient)
            reason = last.replace(_ERASE_LINE, "").strip().removeprefix("hearsay: ")
            reason = reason.replace(" runs/", f" {place}/runs/")  # it is relative to the Compose file
            raise RunError(f"{error}{f' ({reason})' if reason else ''}; see {log}") from error
    finally:
        _docker((*compose, "down", "--volumes", "--timeout", "0"), patient)
    [summary] = place.glob(f"runs/*/{SUMMARY}")
    return Outcome(read_summary(summary.parent), history(read_events(summary.parent)), summary.parent, wanted)


class _Watch(Interrupt):
    """Ends the wait for a run when the user asks for that, or when the run has enough rounds."""

    def __init__(self, interrupt: Interrupt, runs: Path, has_enough: Callable[[Path], bool] | None) -> None:
        self._interrupt = interrupt
        self._runs = runs
        self._has_enough = has_enough
        self._next_look_s = 0.0
        self.is_due = False

    @property
    def count(self) -> int:  # type: ignore[override]  # no signal handler writes it
        if self._has_enough and not self.is_due and monotonic() > self._next_look_s:
            self.is_due = any(self._has_enough(one) for one in self._runs.glob("*/") if has_log(one))
            self._next_look_s = monotonic() + WATCH_WALL_S
        return max(self._interrupt.count, int(self.is_due))


def _await_end(coordinator: str, watch: _Watch, interrupt: Interrupt) -> None:
    """Wait for the coordinator's container, which has the deadlines of the run, or stop it in order."""
    try:
        code = int(_docker(("wait", coordinator), watch, wall_s=inf))
    except Interrupted:
        if interrupt.count:
            raise
        _docker(("stop", coordinator), interrupt)
        code = int(_docker(("wait", coordinator), interrupt))
    if code and not (watch.is_due and code == EXIT_SIGNAL + signal.SIGTERM):
        raise RunError(f"the coordinator's container ended with exit code {code}")


def _needs_build(source: ComposeInput | None) -> bool:
    return source is not None and bool(source.script or source.base_image)


def _write_cluster(wanted: Experiment, source: ComposeInput | None, place: Path) -> Path:
    """Write the Compose file and the folders that it names; return the file."""
    if source is None:
        source = ComposeInput(place / "experiment" / "bench.toml")
        source.file.parent.mkdir()
        source.file.write_text(dump(wanted), encoding="utf-8")
    create_folders(place)
    file = place / "compose.yaml"
    source = replace(source, out=file)
    text = _rendered(wanted, source, BuildContext.of(wanted, source) if _needs_build(source) else None)
    if source.file.name == NETWORK_FILE:  # it must not be written into the user's folder
        (place / "runs" / NETWORK_FILE).write_text(NETWORK, encoding="utf-8")
        text = text.replace(str(PROJECT / NETWORK_FILE), f"{RUNS}/{NETWORK_FILE}")
    file.write_text(text, encoding="utf-8")
    return file


def _rendered(wanted: Experiment, source: ComposeInput, build: BuildContext | None) -> str:
    """Return the Compose file without the page, which nobody opens, and which some engines refuse."""
    found = None if source.script else _survey(wanted)
    text = render_compose(wanted, found, source, cores=parse_cores("", wanted), has_page=False, build=build)
    document = yaml.safe_load(text.replace(FURTHER_ARGUMENTS, " --no-figure"))
    for service in document["services"].values():
        service["environment"] = service.get("environment", {}) | {VARIABLE: "1"}
    wheels = os.environ.get("PIP_FIND_LINKS", "")
    if build and os.path.isdir(wheels):  # noqa: PTH112  # an empty name is no folder here
        contexts = {"wheels": escaped(str(Path(wheels).resolve()))}
        document["services"]["coordinator"]["build"]["additional_contexts"] = contexts
    return to_yaml(document)


def _require(words: tuple[str, ...], remedy: str, interrupt: Interrupt) -> None:
    try:
        _docker(words, interrupt, wall_s=ANSWER_WALL_S)
    except RunError as error:
        raise BadInput(f"--compose: {error}; {remedy}") from error


def _docker(words: tuple[str, ...], interrupt: Interrupt, *, wall_s: float = CHANGE_WALL_S) -> str:
    return output_of(f"docker {words[0]}", ("docker", *words), interrupt, timeout_wall_s=wall_s)
