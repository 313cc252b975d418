"""Gathers the facts about this machine, without a verdict.

Limits are read from the kernel. Other programs run in parallel, among them a device (`python -m node
--survey`). If it answers, a trial run follows.
"""

import json
import os
import re
import resource
import shutil
import socket
import sys
from collections.abc import Mapping
from dataclasses import replace
from importlib.metadata import PackageNotFoundError, requires, version
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.requirements import Requirement
from pydantic import ValidationError

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import QUERY, parse_gpus, tried
from coordinator.launch.resources.host_share import usable_cores
from coordinator.launch.resources.programs import Answer, Command, Commands
from hearsay.doctor import clusters
from hearsay.doctor.facts import Cluster, Docker, Facts, Folder, Machine, Package, Software
from hearsay.doctor.launchers import Launcher
from hearsay.doctor.trial import run_trial
from protocol.errors import EXIT_BAD_INPUT, BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump
from protocol.host import cgroup
from protocol.host.system import (
    can_share_memory,
    raise_descriptor_limit,
    received_bytes,
)
from protocol.wire.node_calls import Survey

COMMAND_WALL_S = 5.0
SURVEY_WALL_S = 30.0
COMPOSE_PORT, TORCHRUN_PORT = 5555, 29500
"""Default ports of a coordinator for containers, and of torchrun for its ranks."""
COMMANDS = {
    "engine": Command(("docker", "info", "--format", "{{json .}}"), COMMAND_WALL_S),
    "compose": Command(("docker", "compose", "version", "--short"), COMMAND_WALL_S),
    "gpus": QUERY,
}


def probe(
    experiment: Experiment, out: Path | None, interrupt: Interrupt, launcher: Launcher = "local"
) -> Facts:
    """Gather all facts about this machine, and about the cluster of a launcher; out: the run folder.

    Raises BadInput for an experiment that every machine would refuse, Interrupted after a signal.
    """
    cluster = {"cluster": clusters.COMMANDS[launcher]} if launcher in clusters.COMMANDS else {}
    answers = ask_with_survey(experiment, COMMANDS | cluster, interrupt)
    survey, fault = read_survey(answers)
    seen = parse_gpus(answers.get("gpus"), os.environ)
    if survey and experiment.may_use_gpus:
        seen = tried(experiment, seen, survey, interrupt)
    return Facts(
        machine=probe_machine(),
        software=probe_software(),
        run_folder=probe_run_folder(out),
        data_folder=probe_folder(Path(survey.data_folder)) if survey and survey.data_folder else None,
        docker=read_docker(answers),
        cluster=clusters.read_cluster(launcher, answers.get("cluster")) if cluster else Cluster(),
        graphics=seen,
        survey=survey,
        survey_fault=fault,
        trial_fault=run_trial(experiment, interrupt) if survey and launcher != "kubernetes" else None,
    )


def ask_with_survey(
    experiment: Experiment, others: dict[str, Command], interrupt: Interrupt
) -> dict[str, Answer]:
    """Run the survey of a device beside other commands; raises Interrupted after a signal."""
    with TemporaryDirectory() as folder:
        file = Path(folder) / "experiment.toml"
        file.write_text(dump(experiment), encoding="utf-8")
        device = Command((sys.executable, "-m", "node", "--survey", str(file)), SURVEY_WALL_S)
        with Commands.started(others | {"device": device}) as commands:
            return commands.answers(interrupt)


def read_survey(answers: Mapping[str, Answer]) -> tuple[Survey | None, str]:
    """Return the survey that a device printed, or the reason why there is none.

    Raises BadInput if the device refused the experiment.
    """
    answer = answers.get("device", Answer(1, "", "no process can be started"))
    fault = answer.fault.removeprefix("node: ")
    if answer.code == EXIT_BAD_INPUT:
        raise BadInput(fault)
    if fault:
        return None, fault
    try:
        return Survey.model_validate_json(answer.stdout), ""
    except ValidationError:
        return None, "python -m node has another version"


def probe_machine() -> Machine:
    """Return the resources and limits, as a run reads them."""
    processes, _ = resource.getrlimit(resource.RLIMIT_NPROC)
    limited = processes != resource.RLIM_INFINITY and os.geteuid() != 0  # no limit for root
    threads = [n for n in (cgroup.threads_left(Path("/")), processes if limited else None) if n is not None]
    shm = Path("/dev/shm")  # noqa: S108
    return Machine(
        memory_bytes=cgroup.free_memory_bytes(),
        cores=usable_cores(),
        threads=min(threads, default=None),
        descriptors=raise_descriptor_limit(),
        shm_bytes=shutil.disk_usage(shm).total if shm.is_dir() else 0,
        loopback=_is_free("127.0.0.1", 0),
        busy_ports=tuple(port for port in (COMPOSE_PORT, TORCHRUN_PORT) if not _is_free("", port)),
        shares_memory=can_share_memory(),
        has_tcp_statistics=_has_tcp_statistics(),
    )


def probe_folder(path: Path) -> Folder:
    """Return the facts about a folder to write to."""
    there = path = path.absolute()
    while not os.access(there, os.F_OK):  # missing, or in a folder that this user may not enter
        there = there.parent
    writable = there.is_dir() and os.access(there, os.W_OK | os.X_OK)
    taken = there == path and path.is_dir() and os.access(path, os.R_OK) and any(path.iterdir())
    return Folder(path, there, shutil.disk_usage(there).free, writable, taken)


def probe_run_folder(out: Path | None) -> Folder:
    """Return the facts about the run folder: out, or else a new one in `runs`."""
    return probe_folder(out) if out else replace(probe_folder(Path("runs")), taken=False)


def probe_software() -> Software:
    """Compare the installed packages with the requirements in pyproject.toml."""
    beside = Path(sys.executable).with_name("torchrun")
    return Software(
        packages=tuple(
            _package(requirement, extra)
            for requirement in map(Requirement, requires("hearsay") or ())
            if (extra := _extra(requirement)) != "dev"
        ),
        torchrun=str(beside) if beside.exists() else shutil.which("torchrun") or "",
    )


def read_docker(answers: Mapping[str, Answer]) -> Docker:
    """Parse the output of `docker info` and `docker compose version`."""
    if "engine" not in answers or "compose" not in answers:
        return Docker()
    engine, compose = answers["engine"], answers["compose"]
    try:
        info = json.loads(engine.stdout or "{}")
    except ValueError:
        info = {}
    answer = info if isinstance(info, dict) else {}
    found, memory = answer.get("ServerVersion"), answer.get("MemTotal")
    said = re.search(r"\d+\.\d+\S*", compose.stdout) if not compose.fault else None
    return Docker(
        cli=True,
        engine=found if isinstance(found, str) else "",
        engine_fault=engine.fault or "no version in its output",
        compose=said[0] if said else "",
        compose_fault=compose.fault or "no version in its output",
        memory_bytes=memory if isinstance(memory, int) else 0,
    )


def _has_tcp_statistics() -> bool:
    with socket.socket() as stream:
        return received_bytes(stream) is not None


def _is_free(host: str, port: int) -> bool:
    """Return whether a process could listen on a port; host "": on all interfaces."""
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore closed connections
        try:
            listener.bind((host, port))
        except OSError:
            return False
    return True


def _package(requirement: Requirement, extra: str) -> Package:
    try:
        found = version(requirement.name)
    except PackageNotFoundError:
        return Package(requirement.name, str(requirement.specifier), "", extra, suits=False)
    suits = requirement.specifier.contains(found, prereleases=True)
    return Package(requirement.name, str(requirement.specifier), found, extra, suits)


def _extra(requirement: Requirement) -> str:
    """Return the extra that a requirement belongs to, as in `torch>=2.6; extra == 'node'`."""
    named = re.search(r"extra == [\"'](\w+)[\"']", str(requirement.marker or ""))
    return named[1] if named else ""
