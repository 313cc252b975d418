"""Finds the GPUs of this host, without loading torch into the coordinator.

Built-in devices get the GPUs that torch sees, each described by a trial in a process of its own. `nvidia-smi`
adds the driver and the compute mode. It also lists the GPUs for scripts, which bring their own torch.
"""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.programs import Answer, Command, Commands
from protocol.experiment.experiment import Experiment
from protocol.host.cgroup import free_memory_bytes
from protocol.wire.node_calls import GpuTrial, Survey

ASK_WALL_S = 20.0
"""How long `nvidia-smi` may take; without persistence mode the driver initialises the GPUs first."""
QUERY = Command(
    (
        "nvidia-smi",
        "--query-gpu=index,uuid,driver_version,memory.free,memory.total,compute_mode,mig.mode.current,name",
        "--format=csv,noheader,nounits",
    ),
    ASK_WALL_S,
)
TRIAL = Command((sys.executable, "-P", "-m", "node", "--try-gpu"), 60.0, {"CUDA_DEVICE_ORDER": "PCI_BUS_ID"})
"""Computes once on the GPU whose number is appended, counted as by `nvidia-smi`."""
MIB = 2**20
CONTEXT_BYTES = 768 * MIB
"""GPU memory of a CUDA process before it stores any data: context, kernels and cuBLAS workspaces.
Measured on an H200 with driver 580; it depends on card and driver."""
VISIBLE = "CUDA_VISIBLE_DEVICES"
_proven: set[str] = set()
"""UUIDs of the GPUs that have passed their trial, and whose free memory `nvidia-smi` can tell from then on.
A trial for each run of a sweep would take seconds, and memory from the other runs."""


@dataclass(frozen=True)
class Gpu:
    """One GPU; `index`: its number among the GPUs that a device can use, in the order of the PCI bus."""

    index: int
    uuid: str = ""
    free_bytes: int = 0
    total_bytes: int = 0
    name: str = "unknown"
    is_exclusive: bool = False
    """Whether its compute mode admits only one process."""
    shares_memory: bool = False
    """Whether it has no memory but the host's."""
    fault: str = ""
    """Why it has failed its trial."""


@dataclass(frozen=True)
class Seen:
    """The GPUs that were found on this host."""

    gpus: tuple[Gpu, ...] = ()
    why: str = ""
    """Why no GPU was found; empty if there is one."""
    broken: bool = False
    """Whether `nvidia-smi` is installed but failed."""
    driver: str = "unknown"


def query_gpus(environment: Mapping[str, str], interrupt: Interrupt) -> Seen:
    """Return the GPUs that `nvidia-smi` lists; raises Interrupted if the user asks for an end."""
    with Commands.started({"gpus": QUERY}) as commands:
        return parse_gpus(commands.answers(interrupt).get("gpus"), environment)


def tried(experiment: Experiment, listed: Seen, survey: Survey, interrupt: Interrupt) -> Seen:
    """Return the GPUs that torch sees, after a trial of those that an experiment may use; raises Interrupted.

    Each trial is a process, so a driver that crashes or hangs is a fault like any other.
    listed: the result of `query_gpus`, which is returned if torch sees no GPU.
    """
    if not survey.num_gpus:
        return listed
    wanted, known = experiment.resources.gpus, {gpu.index: gpu for gpu in listed.gpus}
    gpus = [known.get(index, Gpu(index)) for index in range(survey.num_gpus)]
    untried = [gpu.index for gpu in gpus if gpu.uuid not in _proven and not survey.why_no_gpus]
    numbers = [str(index) for index in untried if isinstance(wanted, str) or index in wanted]
    with Commands.started({one: replace(TRIAL, words=(*TRIAL.words, one)) for one in numbers}) as commands:
        answers = commands.answers(interrupt)
    for number in numbers:
        answer = answers.get(number, Answer(1, "", "no process can be started"))
        gpus[int(number)] = _after_trial(gpus[int(number)], answer)
    return Seen(tuple(gpus), driver=listed.driver)


def _after_trial(listed: Gpu, answer: Answer) -> Gpu:
    """Return a GPU with its fault, or as its trial describes it."""
    if answer.fault:
        return replace(listed, fault=answer.fault.removeprefix("node: "))
    trial = GpuTrial.model_validate_json(answer.stdout.splitlines()[-1])  # CUDA's libraries may print, too
    gpu = replace(listed, **dict(trial))
    if trial.shares_memory:  # CUDA does not count the caches that the system would release
        return replace(gpu, free_bytes=free_memory_bytes())
    free_bytes = min(trial.free_bytes + CONTEXT_BYTES, trial.total_bytes)  # the trial has ended
    if trial.uuid == listed.uuid:
        _proven.add(trial.uuid)
        free_bytes = min(free_bytes, listed.free_bytes)
    return replace(gpu, free_bytes=free_bytes)


def parse_gpus(answer: Answer | None, environment: Mapping[str, str]) -> Seen:
    """Parse the answer of `nvidia-smi`, None if it is not installed; leave out GPUs hidden from CUDA."""
    if answer is None:
        return Seen(why="no nvidia-smi")
    if answer.fault:
        return Seen(why=f"nvidia-smi: {answer.fault}", broken=True)
    rows = [[cell.strip() for cell in line.split(",", 7)] for line in answer.stdout.splitlines()]
    rows = [row for row in rows if len(row) == 8 and row[0].isdecimal()]
    found, shown = [gpu for gpu in map(_parse_row, rows) if gpu], environment.get(VISIBLE)
    gpus = visible(found, shown)
    why = f"{VISIBLE} = {shown} hides all GPUs" if found else "nvidia-smi lists no GPU with known memory"
    return Seen(gpus, "" if gpus else why, driver=rows[0][2] if rows else Seen.driver)


def _parse_row(cells: Sequence[str]) -> Gpu | None:
    """Return None for a GPU with MIG slices, whose memory only torch can tell."""
    index, uuid, _, free_mib, total_mib, mode, mig, name = cells
    gpu = Gpu(int(index), uuid, name=name, is_exclusive=mode.lower().startswith("exclusive"))
    if mig == "Enabled":
        return None
    if free_mib.isdecimal() and total_mib.isdecimal():
        return replace(gpu, free_bytes=int(free_mib) * MIB, total_bytes=int(total_mib) * MIB)
    free_bytes = free_memory_bytes()
    board = replace(gpu, free_bytes=free_bytes, total_bytes=free_bytes, shares_memory=True)
    return board if total_mib == "[N/A]" else None


def visible(gpus: Sequence[Gpu], shown: str | None) -> tuple[Gpu, ...]:
    """Return the GPUs with their CUDA numbers: all, or those in CUDA_VISIBLE_DEVICES, in its order.

    An entry of CUDA_VISIBLE_DEVICES is a number or the beginning of a UUID. CUDA stops reading at the first
    entry that does not match exactly one GPU.
    """
    if shown is None:
        return tuple(gpus)
    found: list[Gpu] = []
    for name in (part.strip() for part in shown.split(",")):
        named = [g for g in gpus if name and (str(g.index) == name or g.uuid.startswith(name))]
        if len(named) != 1:
            break
        found.append(replace(named[0], index=len(found)))
    return tuple(found)
