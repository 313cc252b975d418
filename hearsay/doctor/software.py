"""Checks of software: packages, a device process, data, GPUs, torchrun."""

from math import inf
from platform import python_version

from coordinator.launch.resources.gpus import Seen
from coordinator.launch.resources.placement import Placement, candidates, capacity, place_run
from coordinator.launch.resources.short_runs import FASTER_ON_CPU, is_faster_on_cpu
from hearsay.doctor.facts import Folder, Package, Software
from hearsay.doctor.finding import Finding, green, red, size, yellow
from hearsay.doctor.launchers import INSTALLED
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import with_worker_size
from protocol.host.extras import install_command
from protocol.wire.node_calls import Survey

DISK_BYTES_PER_DOWNLOADED_BYTE = 2
"""Disk space per byte to download: for the archive and for its unpacked files."""


def packages(software: Software, experiment: Experiment) -> Finding:
    """Compare packages with pyproject.toml; those of other extras only if the experiment needs them."""
    extras = {"", "node", *experiment.log.sinks}
    if experiment.radio.packet_errors == "sionna":
        extras.add("phy")
    wanted = [package for package in software.packages if package.extra in extras]
    bad = [package for package in wanted if not package.suits]
    if not bad:
        return green("packages", f"all {len(wanted)} in supported versions, for Python {python_version()}")
    missing = sorted({package.extra for package in bad} - {""})
    return red("packages", ", ".join(map(_what_is_wrong, bad)), install_command(*missing), INSTALLED)


def device(survey: Survey | None, fault: str) -> Finding:
    """Check that a device process starts and answers."""
    if survey is None:
        remedy = "fix the packages check first; for details run python -P -m node --survey FILE"
        return red("device", f"no response: {fault}", remedy, INSTALLED)
    found = f"torch {survey.torch}, {survey.num_parameters:,} parameters"
    return green("device", found)


def data(experiment: Experiment, survey: Survey | None, folder: Folder | None) -> Finding:
    """Check that the data set is complete or can be downloaded."""
    name = experiment.data.kind
    if not experiment.data.is_files:
        source = {"digits": "comes with scikit-learn", "synthetic": "generated from the seed"}.get(name, "")
        if survey is not None and not source:
            source = f"{sum(survey.num_samples):,} training samples, {survey.num_test:,} for testing"
        name = short(name) if is_custom(name) else experiment.data.file or name
        return green("data", f"{name}: {source or 'unknown'}")
    if survey is None or folder is None:
        return yellow("data", f"{name}: unknown")
    if survey.data_fault:
        remedy = "remove that file; python -P -m node --fetch FILE downloads it again"
        return red("data", survey.data_fault, remedy, INSTALLED)
    if not survey.data_missing:
        return green("data", f"{name}: {survey.data_found}, in {survey.data_folder}")
    found = f"{name}: not in {folder.path}; to be downloaded: {', '.join(survey.data_missing)}"
    need = DISK_BYTES_PER_DOWNLOADED_BYTE * survey.data_bytes
    if not folder.writable or folder.free_bytes < need:
        remedy = f"set HEARSAY_DATA to a folder with the files, or with {size(need)} of free space"
        return red("data", found, remedy, INSTALLED)
    remedy = "python -P -m node --fetch FILE downloads it now; or copy the files there (`hearsay docs data`)"
    return yellow("data", found, remedy)


def placement(experiment: Experiment, survey: Survey | None, seen: Seen) -> Placement | None:
    """Return the assignment of devices to GPUs that `hearsay run` would choose; raises BadInput.

    The result is None if the run would try no GPU, or if `survey`, a device's resource needs, is missing.
    """
    chosen = candidates(experiment, seen if experiment.may_use_gpus else Seen())
    if is_faster_on_cpu(experiment, survey):
        return None
    return place_run(experiment, chosen, survey) if chosen and survey else None


def gpus(experiment: Experiment, survey: Survey | None, seen: Seen) -> Finding:
    """Check which GPUs there are, whether torch can use them, and how many devices fit in their memory.

    If `hearsay run` would refuse the experiment for want of GPUs, the check is red with the same message.
    """
    try:
        placed = placement(experiment, survey, seen)
    except BadInput as refusal:
        found, _, remedy = str(refusal).rpartition("; ")
        return red("gpus", found, remedy, ("local",))
    if seen.broken:
        remedy = "load or update the NVIDIA driver; without it devices compute on the CPU"
        return yellow("gpus", seen.why, remedy)
    if not seen.gpus:
        return green("gpus", f"none ({seen.why}): devices compute on the CPU")
    chosen = candidates(experiment, seen)
    names = ", ".join(f"{gpu.name} ({size(gpu.free_bytes)} free)" for gpu in chosen)
    found = f"driver {seen.driver}: {names}"
    if survey is None:
        return yellow("gpus", found)
    sized = with_worker_size(experiment, placed.worker_size) if placed and placed.uses_gpus else experiment
    room = capacity(sized, chosen, survey, inf)
    fits = room.size * sum(room.need.fits(gpu) for gpu in room.devices)
    of = "of" if room.size == 1 else f"in workers of {room.size} and"
    found += f", enough for {fits} devices {of} {room.need}"
    if survey.why_no_gpus:
        remedy = survey.why_no_gpus
    elif faults := [f"GPU {gpu.index} cannot compute ({gpu.fault})" for gpu in chosen if gpu.fault]:
        found, remedy = "; ".join([found, *faults]), "install a torch that has kernels for it, or free it"
    elif placed and placed.warnings:
        remedy = placed.warnings[0]
    else:
        return green("gpus", found if placed else f"{found}; {FASTER_ON_CPU}", fits)
    return yellow("gpus", found, remedy, fits)


def torchrun(software: Software) -> Finding:
    """Check that torchrun, which comes with torch, is in PATH."""
    if not software.torchrun:
        remedy = f"{install_command('node')}, and add its scripts to PATH"
        return red("torchrun", "not in PATH", remedy, ("torchrun",))
    return green("torchrun", software.torchrun)


def _what_is_wrong(package: Package) -> str:
    have = f"{package.found} is installed" if package.found else "not installed"
    return f"{package.name}{package.wanted}: {have}"
