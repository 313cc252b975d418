"""Checks of capacity: memory, cores, open files, threads, /dev/shm, disk, ports."""

from coordinator.launch.resources.footprint import Footprint
from coordinator.launch.resources.workers import IN_WORKERS, on_this_host
from hearsay.doctor.facts import Folder, Machine
from hearsay.doctor.finding import MIB, Finding, size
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
UNKNOWN = "unknown, since no device process could be started"


def system(machine: Machine) -> Finding:
    """Name the optional features that the system lacks, with what their fallbacks cost."""
    lacks = []
    if not machine.shares_memory:
        lacks.append("no shared memory: rounds of large models take longer")
    if not machine.has_tcp_statistics:
        lacks.append("no TCP statistics: a peer can fill the memory with an endless message")
    if lacks:
        remedy = "runs work without them; Linux with /proc has both features (`hearsay docs install`)"
        return Finding(check="system", status="yellow", found="; ".join(lacks), remedy=remedy)
    return Finding(check="system", status="green", found="shared memory, TCP statistics")


def memory(machine: Machine, run: Footprint) -> Finding:
    """Compare the peak memory of a run with the available memory."""
    if run.device_bytes is None:
        return Finding(check="memory", status="yellow", found=UNKNOWN, remedy="fix the device check first")
    need, there = run.memory_bytes, machine.memory_bytes
    fits = max(0, int((there - run.shared_bytes) / run.mean_device_bytes))
    found = (
        f"{run.devices} devices need about {size(need)}, {size(run.shared_bytes)} of it shared; "
        f"{machine.memory_by} has {size(there)} left, enough for {fits}; "
        f"a device in a process of its own peaks at about {size(run.peak_bytes)}"
    )
    more = "give the container more memory" if machine.memory_by != "the machine" else "close other programs"
    fewer = f", or use at most {fits} devices" if fits else ""
    if run.worker_size == 1 and 2 * run.devices * run.forked_bytes > need:
        more = f"set {IN_WORKERS}, {more}"
    if need > TOLERANCE * there:  # as in `hearsay run`, which only warns below that
        return Finding(check="memory", status="red", found=found, remedy=more + fewer, stops=HERE, fits=fits)
    if need * ESTIMATE_TOLERANCE > there:
        remedy = f"the estimate may be wrong by a factor of {ESTIMATE_TOLERANCE}; {more}"
        return Finding(check="memory", status="yellow", found=found, remedy=remedy, fits=fits)
    return Finding(check="memory", status="green", found=found, fits=fits)


def cores(machine: Machine, experiment: Experiment) -> Finding:
    """Compare the threads of devices with the cores: only a virtual clock allows shared cores."""
    per_core = num_workers(on_this_host(experiment)) * experiment.runtime.torch_threads / machine.cores
    found = f"{machine.cores:g} cores of {machine.cores_by}, {per_core:.3g} device threads on each"
    if per_core > 1 and experiment.runtime.clock != "virtual":
        remedy = (
            f"runtime.clock = {experiment.runtime.clock}: needs a core per device thread; "
            f"use virtual, or fewer devices"
        )
        return Finding(check="cores", status="yellow", found=found, remedy=remedy)
    if per_core > DEVICES_PER_CORE:
        remedy = (
            f"rounds will be slow: set {IN_WORKERS}, or raise runtime.liveness_wall_s and runtime.join_wall_s"
        )
        return Finding(check="cores", status="yellow", found=found, remedy=remedy)
    return Finding(check="cores", status="green", found=found)


def descriptors(machine: Machine, run: Footprint) -> Finding:
    """Compare the open files of a process with the hard limit; a run raises the soft limit itself."""
    need = max(run.neighbour_descriptors, run.descriptors + round(run.devices * run.descriptors_per_device))
    if machine.descriptors is None:
        return Finding(check="descriptors", status="green", found=f"{need} needed, no limit")
    fits = max(0, int((machine.descriptors - run.descriptors) / run.descriptors_per_device))
    found = f"a process opens about {need} of at most {machine.descriptors}, enough for {fits} devices"
    if need > machine.descriptors:
        remedy = f"raise the hard limit to {need}: ulimit -Hn, LimitNOFILE= or docker run --ulimit nofile="
        return Finding(check="descriptors", status="red", found=found, remedy=remedy, stops=HERE, fits=fits)
    return Finding(check="descriptors", status="green", found=found, fits=fits)


def processes(machine: Machine, run: Footprint) -> Finding:
    """Check that devices can be forked, and compare their threads with the limit."""
    if not machine.fork_server:
        found = "this system has no fork server"
        return Finding(check="processes", status="red", found=found, remedy="use Linux", stops=("local",))
    need = OTHER_THREADS + run.num_processes * run.threads_per_process
    if machine.threads is None:
        return Finding(check="processes", status="green", found=f"{need} threads needed, no limit")
    each = run.threads_per_process * run.num_processes / run.devices
    fits = max(0, int((machine.threads - OTHER_THREADS) / each))
    found = f"about {need} threads of at most {machine.threads}, enough for {fits} devices"
    if need > machine.threads:
        remedy = f"raise the limit to {need}: ulimit -u, TasksMax= or docker run --pids-limit"
        return Finding(check="processes", status="red", found=found, remedy=remedy, stops=HERE, fits=fits)
    return Finding(check="processes", status="green", found=found, fits=fits)


def shared_memory(machine: Machine, num_gpus: int) -> Finding:
    """Check the size of /dev/shm, which only NCCL uses."""
    found = f"{size(machine.shm_bytes)} in /dev/shm" if machine.shm_bytes else "no /dev/shm"
    if num_gpus < 2:
        found += "; only used with several GPUs"
    elif machine.shm_bytes <= NCCL_SHM_BYTES:
        remedy = "NCCL needs more with several GPUs: docker run --shm-size 1g, or shm_size: in a compose file"
        return Finding(check="shm", status="yellow", found=found, remedy=remedy)
    return Finding(check="shm", status="green", found=found)


def disk(folder: Folder, run: Footprint) -> Finding:
    """Compare the size of the run folder with the free space on its disk."""
    found = f"{size(folder.free_bytes)} free in {folder.there}"
    if not folder.writable:
        return Finding(
            check="disk",
            status="red",
            found=f"{folder.there} is not writable",
            remedy="name a writable folder with --out DIR, or change to one",
            stops=ON_THIS_MACHINE,
        )
    if folder.taken:
        return Finding(
            check="disk",
            status="red",
            found=f"{folder.path} is not empty",
            remedy="name a new folder with --out DIR",
            stops=ON_THIS_MACHINE,
        )
    if run.disk_bytes is None:
        return Finding(
            check="disk",
            status="yellow",
            found=f"{found}; size of the run {UNKNOWN}",
            remedy="fix the device check first",
        )
    found += f", a run needs about {size(run.disk_bytes)}"
    if run.disk_bytes * ESTIMATE_TOLERANCE > folder.free_bytes:
        short = run.disk_bytes > folder.free_bytes
        return Finding(
            check="disk",
            status="red" if short else "yellow",
            found=found,
            remedy="free some space there, or name another folder with --out DIR",
            stops=ON_THIS_MACHINE if short else (),
        )
    return Finding(check="disk", status="green", found=found)


def ports(machine: Machine, experiment: Experiment) -> Finding:
    """Check that devices can listen on ports, and that the default ports of launchers are free."""
    if not machine.loopback:
        found, remedy = (
            "no process can listen on 127.0.0.1",
            "bring the loopback interface up: ip link set lo up",
        )
        return Finding(check="ports", status="red", found=found, remedy=remedy, stops=HERE)
    fits = machine.num_ports - 1  # one is for the coordinator
    found = f"{machine.num_ports} ephemeral ports, each device needs one"
    if experiment.devices > fits and num_workers(on_this_host(experiment)) > 1:
        remedy = "widen net.ipv4.ip_local_port_range (sysctl)"
        return Finding(check="ports", status="red", found=found, remedy=remedy, stops=HERE, fits=fits)
    if machine.busy_ports:
        busy = ", ".join(map(str, machine.busy_ports))
        return Finding(
            check="ports",
            status="yellow",
            found=f"{found}; in use: {busy}",
            remedy="choose another port for a published coordinator (5555) or for torchrun (29500)",
            fits=fits,
        )
    return Finding(check="ports", status="green", found=found, fits=fits)
