"""Checks of capacity: memory, cores, open files, threads, /dev/shm, disk, ports."""

from coordinator.launch.resources.footprint import Footprint
from coordinator.launch.resources.workers import COORDINATOR_DESCRIPTORS, IN_WORKERS, on_this_host
from hearsay.doctor.facts import Folder, Machine
from hearsay.doctor.finding import MIB, UNKNOWN, Finding, green, red, size, yellow
from hearsay.doctor.launchers import HERE, ON_THIS_MACHINE
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import num_workers
from protocol.host.memory import TOLERANCE

DEVICES_PER_CORE = 32
"""Most devices per core that have been tested."""
ESTIMATE_TOLERANCE = 2
"""The estimates of memory and disk are accurate to this factor, as a test checks."""
OTHER_THREADS = 32
"""Threads of the coordinator, of the fork server, and of libraries."""
NCCL_SHM_BYTES = 64 * MIB
"""Default size of /dev/shm in a container. NCCL needs more with several GPUs."""


def system(machine: Machine) -> Finding:
    """Name the optional features that the system lacks, with what their fallbacks cost."""
    lacks = []
    if not machine.shares_memory:
        lacks.append("no shared memory: rounds of large models take longer")
    if not machine.has_tcp_statistics:
        lacks.append("no TCP statistics: a peer can fill the memory with an endless message")
    if lacks:
        remedy = "runs work without them; Linux with /proc has both features (`hearsay docs install`)"
        return yellow("system", "; ".join(lacks), remedy)
    return green("system", "shared memory, TCP statistics")


def memory(machine: Machine, run: Footprint) -> Finding:
    """Compare the peak memory of a run with the available memory."""
    if run.device_bytes is None:
        return yellow("memory", UNKNOWN)
    need, there = run.memory_bytes, machine.memory_bytes
    fits = max(0, int((there - run.shared_bytes) / run.mean_device_bytes))
    found = (
        f"{run.devices} devices need about {size(need)}, {size(run.shared_bytes)} of it shared; "
        f"{size(there)} are free, enough for {fits}; "
        f"a device in a process of its own peaks at about {size(run.peak_bytes)}"
    )
    more = "close other programs or raise the container's limit"
    fewer = f", or use at most {fits} devices" if fits else ""
    if run.worker_size == 1 and 2 * run.devices * run.forked_bytes > need:
        more = f"set {IN_WORKERS}, {more}"
    if need > TOLERANCE * there:  # as in `hearsay run`, which only warns below that
        return red("memory", found, more + fewer, HERE, fits)
    if need * ESTIMATE_TOLERANCE > there:
        remedy = f"the estimate may be wrong by a factor of {ESTIMATE_TOLERANCE}; {more}"
        return yellow("memory", found, remedy, fits)
    return green("memory", found, fits)


def cores(machine: Machine, experiment: Experiment) -> Finding:
    """Compare the threads of devices with the cores: only a virtual clock allows shared cores."""
    per_core = num_workers(on_this_host(experiment)) * experiment.runtime.torch_threads / machine.cores
    found = f"{machine.cores:g} cores, {per_core:.3g} device threads on each"
    if per_core > 1 and experiment.runtime.clock != "virtual":
        remedy = (
            f"runtime.clock = {experiment.runtime.clock}: needs a core per device thread; "
            f"use virtual, or fewer devices"
        )
        return yellow("cores", found, remedy)
    if per_core > DEVICES_PER_CORE:
        remedy = (
            f"rounds will be slow: set {IN_WORKERS}, or raise runtime.liveness_wall_s and runtime.join_wall_s"
        )
        return yellow("cores", found, remedy)
    return green("cores", found)


def descriptors(machine: Machine, run: Footprint) -> Finding:
    """Compare the open files of a process with the hard limit; a run raises the soft limit itself."""
    need = run.descriptors
    each = (need - COORDINATOR_DESCRIPTORS) / run.devices
    fits = max(0, int((machine.descriptors - COORDINATOR_DESCRIPTORS) / each))
    found = f"a process opens about {need} of at most {machine.descriptors}, enough for {fits} devices"
    if need > machine.descriptors:
        remedy = f"raise the hard limit to {need}: ulimit -Hn, LimitNOFILE= or docker run --ulimit nofile="
        return red("descriptors", found, remedy, HERE, fits)
    return green("descriptors", found, fits)


def processes(machine: Machine, run: Footprint) -> Finding:
    """Compare the threads of all processes with the limit."""
    need = OTHER_THREADS + run.num_processes * run.threads_per_process
    if machine.threads is None:
        return green("processes", f"{need} threads needed, no limit")
    each = run.threads_per_process * run.num_processes / run.devices
    fits = max(0, int((machine.threads - OTHER_THREADS) / each))
    found = f"about {need} threads of at most {machine.threads}, enough for {fits} devices"
    if need > machine.threads:
        remedy = f"raise the limit to {need}: ulimit -u, TasksMax= or docker run --pids-limit"
        return red("processes", found, remedy, HERE, fits)
    return green("processes", found, fits)


def shared_memory(machine: Machine, num_gpus: int) -> Finding:
    """Check the size of /dev/shm, which only NCCL uses."""
    found = f"{size(machine.shm_bytes)} in /dev/shm" if machine.shm_bytes else "no /dev/shm"
    if num_gpus < 2:
        found += "; only used with several GPUs"
    elif machine.shm_bytes <= NCCL_SHM_BYTES:
        remedy = "NCCL needs more with several GPUs: docker run --shm-size 1g, or shm_size: in a compose file"
        return yellow("shm", found, remedy)
    return green("shm", found)


def disk(folder: Folder, run: Footprint) -> Finding:
    """Compare the size of the run folder with the free space on its disk."""
    if not folder.writable:
        remedy = "name a writable folder with --out DIR, or change to one"
        return red("disk", f"{folder.there} is not writable", remedy, ON_THIS_MACHINE)
    if folder.taken:
        return red("disk", f"{folder.path} is not empty", "name a new folder with --out DIR", ON_THIS_MACHINE)
    found = f"{size(folder.free_bytes)} free in {folder.there}"
    if run.disk_bytes is None:
        return yellow("disk", f"{found}; size of the run {UNKNOWN}")
    found += f", a run needs about {size(run.disk_bytes)}"
    remedy = "free some space there, or name another folder with --out DIR"
    if run.disk_bytes > folder.free_bytes:
        return red("disk", found, remedy, ON_THIS_MACHINE)
    if run.disk_bytes * ESTIMATE_TOLERANCE > folder.free_bytes:
        return yellow("disk", found, remedy)
    return green("disk", found)


def ports(machine: Machine) -> Finding:
    """Check that devices can listen on ports, and that the default ports of launchers are free."""
    if not machine.loopback:
        remedy = "bring the loopback interface up: ip link set lo up"
        return red("ports", "no process can listen on 127.0.0.1", remedy, HERE)
    if machine.busy_ports:
        remedy = "choose another port for a published coordinator (5555) or for torchrun (29500)"
        return yellow("ports", f"in use: {', '.join(map(str, machine.busy_ports))}", remedy)
    return green("ports", "processes can listen on 127.0.0.1")
