"""Divides a round into training, exchange and waiting, and names its bottleneck with a remedy."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple, TypeAlias

from hearsay.cli.bench.record import BenchRecord, CaseRecord, Measurement, Times, middle
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import dump
from protocol.experiment.files.toml_text import parse_toml
from protocol.experiment.workers import worker_size

PARTS = {
    "training": ("train",),
    "exchange": ("encode", "send", "air", "decode", "mix"),
    "waiting": ("wait", "pace"),
    "checkpoints": ("checkpoint",),
}
"""The parts of a round, each with its stages."""
STRAGGLER_SHARE = 1 / 3
"""Share of a round by which a straggler works longer than the median of the other devices, and they wait."""
BUSY_SHARE = 2 / 3
"""Share of all cores' time that the devices must use for the cores to be their bottleneck."""


class _Remedy(NamedTuple):
    """A piece of advice."""

    text: str
    override: str = ""
    """An example of it as `KEY=VALUE`, which the experiment must accept; empty if it needs no check."""


_Diagnosis: TypeAlias = tuple[str, list[_Remedy]]
"""The bottleneck, and its remedies with the best one first."""


def share(case: CaseRecord, stages: Sequence[str]) -> float:
    """Return the share of some stages in the total time of all rounds of a case."""
    times = [measurement.all_devices for measurement in case.measurements]
    return sum(_mean_s(one, stages) for one in times) / sum(one.round.mean for one in times)


def slowest(record: BenchRecord) -> CaseRecord:
    """Return the case with the longest median round."""
    return max(record.cases, key=lambda case: middle(case, lambda m: m.all_devices.round.p50))


def bottleneck(
    case: CaseRecord, experiment: Experiment, num_cores: int | None, *, is_built_in: bool = False
) -> str:
    """Return a clause that names the bottleneck of a case, and one with the setting that addresses it.

    num_cores: the cores that the devices share; None if they run on other hosts.
    """
    finding, remedies = _diagnose(case, experiment, num_cores)
    for remedy in remedies:
        if not remedy.override:
            return f"{finding}; {remedy.text}"
        if _accepts(experiment, remedy.override):
            where = "in your own experiment, " if is_built_in else ""  # built-in cases take no --set
            return f"{finding}; {where}{remedy.text}"
    return finding


def _accepts(experiment: Experiment, override: str) -> bool:
    """Say whether the experiment still loads with a setting."""
    table = parse_toml(dump(experiment))
    try:
        with_overrides(table, [override], source="bench", folder=Path(experiment.folder), tell=lambda _: None)
    except BadInput:
        return False
    return True


def _diagnose(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> _Diagnosis:
    largest = max(PARTS, key=lambda part: share(case, PARTS[part]))
    takes = f"{share(case, PARTS[largest]):.0%} of a round"
    if largest == "checkpoints":
        return f"checkpoints take {takes}", [_Remedy("raise runtime.checkpoint_every")]
    if largest == "waiting" and share(case, ("pace",)) > share(case, ("wait",)):
        return f"waiting takes {takes}, mostly for the paced clock", [_Remedy("lower runtime.time_scale")]
    if largest == "waiting" and worker_size(experiment) > 1:
        setting = (
            "transport.kind = zmq" if case.bound_by_interpreter_lock else "resources.devices_per_process = 1"
        )
        remedy = _Remedy(f"{setting} gives each its own", setting.replace(" ", ""))
        return f"waiting takes {takes}, since devices take turns in a process", [remedy]
    if (device := _straggler(case)) is not None:
        return _diagnose_straggler(case, device, experiment)
    if largest == "exchange":
        return _diagnose_exchange(f"the exchange takes {takes}", case, experiment)
    if num_cores is not None and _lacks_cores(case, experiment, num_cores):
        link = "and" if largest == "training" else "mostly for the CPU, since"
        return _diagnose_sharing(f"{largest} takes {takes}, {link}", experiment, num_cores)
    if largest == "training":
        return f"training takes {takes}", list(_faster_training(case, experiment, num_cores))
    return f"waiting takes {takes}, for other devices and their messages", [_less_often(experiment)]


def _faster_training(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> Iterator[_Remedy]:
    if _uses_gpus(case, experiment):
        if experiment.has_script:
            yield _Remedy("speed up the script's steps, for example with torch.autocast")
        elif experiment.training.precision == "float32":
            yield _Remedy("training.precision = bfloat16 is faster on GPUs", "training.precision=bfloat16")
    has_idle_cores = num_cores is not None and _num_threads(experiment) + experiment.devices <= num_cores
    if has_idle_cores and not _has_gpus(case):
        override = f"runtime.torch_threads={experiment.runtime.torch_threads + 1}"
        yield _Remedy("raise runtime.torch_threads to use the idle cores", override)
    key, number = _local_work(experiment)
    if number > 1:
        yield _Remedy(f"lower {key} for shorter rounds", f"{key}={number - 1}")
    if experiment.has_script:
        yield _Remedy("use smaller batches in the script")
    elif not experiment.training.local_epochs:  # smaller batches do not shorten an epoch
        override = f"training.batch_size={experiment.training.batch_size // 2}"
        yield _Remedy("lower training.batch_size", override)


def _diagnose_exchange(finding: str, case: CaseRecord, experiment: Experiment) -> _Diagnosis:
    half = share(case, PARTS["exchange"]) / 2
    if share(case, ("air",)) > half:
        remedy = _Remedy("radio.kind = ideal skips that", "radio.kind=ideal")
        return f"{finding}, mostly to simulate the radio", [remedy, _less_often(experiment)]
    if experiment.codec.kind != "float32" and share(case, ("encode", "decode")) > half:
        remedy = _Remedy("codec.kind = float32 computes less, but sends more bytes", "codec.kind=float32")
        return f"{finding}, mostly in the codec", [remedy, _less_often(experiment)]
    return finding, [_less_often(experiment)]


def _diagnose_straggler(case: CaseRecord, device: int, experiment: Experiment) -> _Diagnosis:
    finding = f"the other devices wait for device {device}, which"
    times = [measurement.each_device[device] for measurement in case.measurements]
    if sum(_mean_s(one, PARTS["exchange"]) - _mean_s(one, PARTS["training"]) for one in times) > 0:
        return f"{finding} takes longest for its exchanges", [_less_often(experiment)]
    remedies = [_Remedy("give it a faster processor")]
    if experiment.aggregation.kind == "gossip" and not experiment.transport.in_step:
        key = "runtime.round_deadline_wall_s"
        remedies.insert(0, _Remedy(f"{key} limits that wait", f"{key}=1"))
    return f"{finding} trains longest", remedies


def _diagnose_sharing(finding: str, experiment: Experiment, num_cores: int) -> _Diagnosis:
    cores = f"{num_cores} cores" if num_cores > 1 else "one core"
    if experiment.runtime.torch_threads > 1:
        remedy = _Remedy("lower runtime.torch_threads", "runtime.torch_threads=1")
        return f"{finding} {_num_threads(experiment)} threads share {cores}", [remedy]
    remedy = _Remedy("put fewer devices on a host (--devices)")
    return f"{finding} {experiment.devices} devices share {cores}", [remedy]


def _less_often(experiment: Experiment) -> _Remedy:
    key, number = _local_work(experiment)
    return _Remedy(f"raise {key} to exchange less often", f"{key}={number + 1}")


def _local_work(experiment: Experiment) -> tuple[str, int]:
    """Return the setting for the amount of training in a round, and its value."""
    training = experiment.training
    if training.local_epochs:
        return "training.local_epochs", training.local_epochs
    return "training.local_steps", training.nominal_local_steps


def _straggler(case: CaseRecord) -> int | None:
    """Return the device that is a straggler in every repeat, if there is one."""
    found = {_straggler_of_run(measurement) for measurement in case.measurements}
    return found.pop() if len(found) == 1 else None


def _straggler_of_run(measurement: Measurement) -> int | None:
    work_s = [one.round.mean - _mean_s(one, PARTS["waiting"]) for one in measurement.each_device]
    longest = work_s.index(max(work_s))
    others = [device for device in range(len(work_s)) if device != longest]
    if not others:
        return None
    excess_s = work_s[longest] - median(work_s[device] for device in others)
    waited_s = median(_mean_s(measurement.each_device[device], ("wait",)) for device in others)
    return (
        longest if min(excess_s, waited_s) >= STRAGGLER_SHARE * measurement.all_devices.round.mean else None
    )


def _lacks_cores(case: CaseRecord, experiment: Experiment, num_cores: int) -> bool:
    """Say whether more threads compute than there are cores, and keep these busy."""
    if _num_threads(experiment) <= num_cores or _uses_gpus(case, experiment):
        return False
    busy_cores = experiment.devices * middle(case, lambda m: (m.device_cpu_s or 0) / m.all_devices.round.mean)
    return busy_cores >= BUSY_SHARE * num_cores


def _num_threads(experiment: Experiment) -> int:
    """Return how many threads of all devices can compute at a time."""
    num_processes = -(-experiment.devices // worker_size(experiment))
    return num_processes * experiment.runtime.torch_threads


def _uses_gpus(case: CaseRecord, experiment: Experiment) -> bool:
    """Say whether the devices are known to compute on GPUs; a script may ignore the one that it is given."""
    return case.case.needs_gpus if experiment.has_script else _has_gpus(case)


def _has_gpus(case: CaseRecord) -> bool:
    return case.case.needs_gpus or any(measurement.uses_gpus for measurement in case.measurements)


def _mean_s(times: Times, stages: Sequence[str]) -> float:
    return sum(times.stages[stage].mean for stage in stages)
