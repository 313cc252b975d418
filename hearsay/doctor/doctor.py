"""Runs all checks of a machine for one experiment, and shows what stops each launcher."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from coordinator.control.interrupt import Interrupt
from coordinator.launch.describe import packet_error_tables
from coordinator.launch.launcher import require_zmq
from coordinator.launch.resources.footprint import Footprint, footprint
from coordinator.launch.resources.gpus import query_gpus, tried
from coordinator.launch.resources.memory import why_no_processes
from coordinator.launch.resources.placement import candidates
from coordinator.launch.resources.short_runs import is_faster_on_cpu
from coordinator.launch.resources.workers import in_workers, why_own_processes
from coordinator.network.network import lay_out
from coordinator.results.models import Frozen
from hearsay.doctor import capacity, clusters, containers, software
from hearsay.doctor.facts import Facts
from hearsay.doctor.finding import Finding, green
from hearsay.doctor.gpu_runs import check_gpus
from hearsay.doctor.launchers import INSTALLED, NAMES, ON_THIS_MACHINE, Launcher
from hearsay.doctor.probe import ask_with_survey, probe, read_survey
from hearsay.doctor.trial import trial
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.bundled import EXPERIMENTS

QUICKSTART = EXPERIMENTS / "quickstart.toml"


class Diagnosis(Frozen):
    """The object that `hearsay doctor --json` prints."""

    experiment: str
    devices: int
    starts: bool
    """Whether the run would start, with `hearsay run` or another launcher that was asked for.

    With --gpus: whether no check is red.
    """
    devices_fit: int | None = None
    """Number of such devices that fit on this machine; None if unknown."""
    fits_by: str = ""
    """The check that limits this number."""
    launchers: dict[Launcher, tuple[str, ...]]
    """Names of the red checks that stop each launcher."""
    findings: tuple[Finding, ...]


def examine(
    experiment: Experiment,
    out: Path | None,
    interrupt: Interrupt,
    launcher: Launcher = "local",
    *,
    is_placement_open: bool = False,
) -> Diagnosis:
    """Check this machine for an experiment, or the cluster of a launcher; out: the run folder.

    is_placement_open: whether a local run may choose workers.
    Raises BadInput for an experiment that every machine would refuse, Interrupted after a signal.
    """
    if launcher not in ON_THIS_MACHINE:
        require_zmq(experiment, NAMES[launcher])
        experiment = with_worker_size(experiment, worker_size(experiment))
    if experiment.radio.packet_errors != "sionna":  # that needs a simulation, which may take hours
        lay_out(experiment, packet_error_tables(experiment))
    facts = probe(experiment, out, interrupt, launcher)
    diagnosis = diagnose(experiment, facts, footprint(experiment, facts.survey), launcher)
    may_switch = is_placement_open and launcher == "local" and not why_own_processes(experiment)
    reason = _why_workers(experiment, facts) if may_switch else ""
    if not reason:
        return diagnosis
    together = in_workers(experiment)
    local = diagnose(together, facts, footprint(together, facts.survey))
    # Other launchers keep the processes, so the checks that stop them remain.
    findings = {one.check: one for one in local.findings}
    findings |= {one.check: one for one in diagnosis.findings if local.starts and set(one.stops) - {"local"}}
    found = f"{reason}, so hearsay run puts the devices into workers"
    findings["workers"] = green("workers", found)
    launchers = diagnosis.launchers | {"local": local.launchers["local"]}
    return local.model_copy(update={"launchers": launchers, "findings": tuple(findings.values())})


def _why_workers(experiment: Experiment, facts: Facts) -> str:
    """Return why a run whose placement is open chooses workers; empty if it keeps a process per device."""
    if experiment.data.clients:
        return "data.clients is set"
    with suppress(BadInput):  # the check of GPUs reports it
        gpus = candidates(experiment, facts.graphics) if experiment.may_use_gpus else ()
        if is_faster_on_cpu(experiment, facts.survey):
            gpus = ()
        return why_no_processes(experiment, facts.survey, gpus)
    return ""


def examine_gpus(interrupt: Interrupt) -> Diagnosis:
    """Train on the GPUs of this machine; raises Interrupted after a signal."""
    quickstart, seen = load(QUICKSTART), query_gpus(os.environ, interrupt)
    survey, fault = read_survey(ask_with_survey(quickstart, {}, interrupt))
    if survey:
        seen = tried(quickstart, seen, survey, interrupt)
    findings = tuple(check_gpus(seen, survey, fault, interrupt))
    starts = all(finding.status != "red" for finding in findings)
    return Diagnosis(experiment="gpus", devices=2, starts=starts, launchers={}, findings=findings)


def diagnose(experiment: Experiment, facts: Facts, run: Footprint, launcher: Launcher = "local") -> Diagnosis:
    """Run all checks on the facts about a machine, or about the cluster of a launcher."""
    is_here = launcher in ON_THIS_MACHINE
    findings = list(_of_software(experiment, facts)) if is_here or launcher in INSTALLED else []
    if is_here:
        findings += _of_machine(experiment, facts, run)
    else:
        findings.append(clusters.nodes(launcher, facts.cluster, experiment, run, facts.survey))
    launchers = {
        one: tuple(f.check for f in findings if f.status == "red" and one in f.stops)
        for one in (ON_THIS_MACHINE if is_here else (launcher,))
    }
    limits = ("memory", "descriptors", "processes", "nodes")
    fits = {f.check: f.fits for f in findings if f.check in limits and f.fits is not None}
    tightest = min(fits, key=lambda check: fits[check]) if fits.keys() & {"memory", "nodes"} else ""
    return Diagnosis(
        experiment=experiment.name,
        devices=experiment.devices,
        starts=not launchers[launcher],
        devices_fit=fits.get(tightest),
        fits_by=tightest,
        launchers=launchers,
        findings=tuple(findings),
    )


def _of_software(experiment: Experiment, facts: Facts) -> Iterator[Finding]:
    yield software.packages(facts.software, experiment)
    yield software.device(facts.survey, facts.survey_fault)
    yield trial(facts.trial_fault)
    yield software.data(experiment, facts.survey, facts.data_folder)


def _of_machine(experiment: Experiment, facts: Facts, run: Footprint) -> Iterator[Finding]:
    machine, survey = facts.machine, facts.survey
    yield capacity.system(machine)
    yield capacity.memory(machine, _on_gpus(experiment, facts) or run)
    yield capacity.cores(machine, experiment)
    yield capacity.processes(machine, run)
    yield capacity.descriptors(machine, run)
    yield capacity.ports(machine)
    yield capacity.disk(facts.run_folder, run)
    yield capacity.shared_memory(machine, len(facts.graphics.gpus))
    yield software.gpus(experiment, survey, facts.graphics)
    yield software.torchrun(facts.software)
    yield containers.docker(facts.docker)
    yield containers.compose(facts.docker)
    if (finding := containers.containers(facts.docker, run)) is not None:
        yield finding


def _on_gpus(experiment: Experiment, facts: Facts) -> Footprint | None:
    """Return the footprint of the run if `hearsay run` places it on GPUs."""
    with suppress(BadInput):  # the check of GPUs reports it
        if (placed := software.placement(experiment, facts.survey, facts.graphics)) and placed.uses_gpus:
            return footprint(with_worker_size(experiment, placed.worker_size), facts.survey, on_gpus=True)
    return None


def diagnosis_tables(diagnosis: Diagnosis) -> list[RenderableType]:
    """Return the table of launchers, how many devices fit, and the table of checks."""
    title = f"{diagnosis.experiment}, {diagnosis.devices} devices" if diagnosis.launchers else None
    checks = Table(title=title, title_justify="left")
    for name in ("check", "status", "result", "remedy"):
        checks.add_column(name, no_wrap=name in ("check", "status"), overflow="fold")
    for finding in diagnosis.findings:
        checks.add_row(
            finding.check, Text(finding.status, finding.status), Text(finding.found), Text(finding.remedy)
        )
    if not diagnosis.launchers:
        return [checks]
    launchers = Table(show_header=False, title="launchers", title_justify="left")
    for launcher, misses in diagnosis.launchers.items():
        word = Text(f"blocked by: {', '.join(misses)}", "red") if misses else Text("ready", "green")
        launchers.add_row(NAMES[launcher], word)
    if diagnosis.devices_fit is None:
        return [launchers, checks]
    where = "the cluster" if diagnosis.fits_by == "nodes" else "this machine"
    fit = f"up to {diagnosis.devices_fit} such devices fit on {where}, limited by {diagnosis.fits_by}"
    return [launchers, Text(fit), checks]
