"""Divides a round into training, exchange and waiting, and names its bottleneck with a remedy.

A remedy must shorten the time per local step. Fewer steps or smaller batches would shorten only the round.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from statistics import median
from typing import NamedTuple

from coordinator.results.summary.evaluation_cost import EVALUATE_LESS, longest_process_wall_s
from hearsay.bench.cases import changed
from hearsay.bench.record import BenchRecord, CaseRecord, Measurement, Times, middle, step_wall_s
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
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
HEALTHY_SHARE = 1 / 2
"""A run that trains for more than this share of its time is healthy."""
BUSY_SHARE = 2 / 3
"""Share of all cores' time that the devices must use for the cores to be their bottleneck."""


class _Remedy(NamedTuple):
    """A piece of advice."""

    text: str
    override: str = ""
    """An example of it as `KEY=VALUE`, which the experiment must accept; empty if it needs no check."""


_MORE_CORES = _Remedy("more cores or hosts would shorten the steps")


class _Diagnosis(NamedTuple):
    """The bottleneck, and its remedies with the best one first."""

    finding: str
    remedies: list[_Remedy]
    is_healthy: bool = False


class Verdict(NamedTuple):
    """What takes most of the time, with any advice."""

    text: str
    is_healthy: bool
    """Whether the devices mostly train."""


def share(case: CaseRecord, stages: Sequence[str]) -> float:
    """Return the share of some stages in the total time of all rounds of a case."""
    times = [measurement.all_devices for measurement in case.measurements]
    return sum(_mean_s(one, stages) for one in times) / sum(one.round.mean for one in times)


def evaluation_share(case: CaseRecord) -> float:
    """Return the share of evaluations in the period of a case."""
    return min(1.0, middle(case, lambda m: (m.evaluation_wall_s or 0.0) / m.usual_period_wall_s))


def channel_share(case: CaseRecord) -> float:
    """Return the share of the simulated channel in the period of a case; 0 unless its clock is paced."""
    return min(1.0, middle(case, lambda m: (m.channel_wall_s or 0.0) / m.usual_period_wall_s))


def slowest(record: BenchRecord) -> CaseRecord:
    """Return the case with the longest time per step."""
    return max(record.cases, key=step_wall_s)


def _training_wall_s(measurement: Measurement) -> float:
    """Return the training time of a round, without the devices that rest in it."""
    return measurement.training_wall_s or measurement.all_devices.stages["train"].mean


def bottleneck(
    case: CaseRecord, experiment: Experiment, num_cores: int | None, *, is_built_in: bool = False
) -> Verdict:
    """Return a clause that names the bottleneck of a case, and one with the setting that addresses it.

    num_cores: the cores that the devices share; None if they run on other hosts.
    """
    finding, remedies, is_healthy = _diagnose(case, experiment, num_cores)
    for remedy in remedies:
        if not remedy.override:
            return Verdict(f"{finding}; {remedy.text}", is_healthy)
        with suppress(BadInput):
            changed(experiment, [remedy.override])
            where = "in your own experiment, " if is_built_in else ""  # built-in cases take no --set
            return Verdict(f"{finding}; {where}{remedy.text}", is_healthy)
    return Verdict(finding, is_healthy)


def _diagnose(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> _Diagnosis:
    if _mostly_evaluates(case, experiment):
        finding = f"evaluation takes {evaluation_share(case):.0%} of the time"
        return _Diagnosis(finding, [_Remedy(EVALUATE_LESS)])
    training = middle(case, lambda m: _training_wall_s(m) / m.usual_period_wall_s)
    straggler = _straggler(case)
    shares_cores = num_cores is not None and _lacks_cores(case, experiment, num_cores)
    if training > HEALTHY_SHARE and straggler is None:
        subject = "training and validation take" if experiment.validation.is_on else "training takes"
        finding = f"{subject} {min(training, 1):.0%} of the time"
        if num_cores and shares_cores:
            return _diagnose_sharing(f"{finding}, but", experiment, num_cores)._replace(is_healthy=True)
        return _Diagnosis(finding, list(_faster_training(case, experiment, num_cores)), is_healthy=True)

    largest = max(("exchange", "waiting", "checkpoints"), key=lambda part: share(case, PARTS[part]))
    takes = f"{share(case, PARTS[largest]):.0%} of a round"
    if largest == "checkpoints":
        return _Diagnosis(f"checkpoints take {takes}", [_Remedy("raise runtime.checkpoint_every")])
    if largest == "waiting" and channel_share(case) > share(case, PARTS["waiting"]) / 2:
        finding = f"the simulated channel takes {channel_share(case):.0%} of the time"
        remedies = [_less_often(experiment)]
        if experiment.codec.kind == "float32":
            remedies.insert(0, _Remedy("codec.kind = int8 sends a quarter of the bytes", "codec.kind=int8"))
        return _Diagnosis(finding, remedies)
    if largest == "waiting" and share(case, ("pace",)) > share(case, ("wait",)):
        finding = f"waiting takes {takes}, mostly for the paced clock"
        may_hurry = experiment.device.compute != "wall"
        return _Diagnosis(finding, [_Remedy("lower runtime.time_scale")] if may_hurry else [])
    if largest == "waiting" and worker_size(experiment) > 1:
        setting = (
            "transport.kind = zmq" if case.bound_by_interpreter_lock else "resources.devices_per_process = 1"
        )
        remedy = _Remedy(f"{setting} gives each its own", setting.replace(" ", ""))
        if num_cores is not None and _num_threads(experiment) >= num_cores:  # more processes would share them
            remedy = _MORE_CORES
        return _Diagnosis(f"waiting takes {takes}, since devices take turns in a process", [remedy])
    if straggler is not None:
        return _diagnose_straggler(case, straggler, experiment)
    if largest == "exchange":
        return _diagnose_exchange(f"the exchange takes {takes}", case, experiment)
    if num_cores and shares_cores:
        return _diagnose_sharing(f"waiting takes {takes}, mostly for the CPU, since", experiment, num_cores)
    remedies = [_less_often(experiment)]
    if num_cores is None and not experiment.overlap_steps:  # only a real link leaves the processor idle
        override = f"aggregation.overlap_steps={experiment.training.fewest_local_steps}"
        remedies.insert(0, _Remedy("set aggregation.overlap_steps to train meanwhile", override))
    return _Diagnosis(f"waiting takes {takes}, for other devices and their messages", remedies)


def _mostly_evaluates(case: CaseRecord, experiment: Experiment) -> bool:
    """Say whether evaluations take longer than any other part of the period, on any device."""
    return middle(case, lambda m: _evaluation_lead_s(m, experiment)) > 0


def _evaluation_lead_s(measurement: Measurement, experiment: Experiment) -> float:
    evaluation_s = measurement.evaluation_wall_s or 0.0
    parts_s = [
        longest_process_wall_s([_mean_s(one, PARTS[part]) for one in measurement.each_device], experiment)
        for part in ("training", "exchange", "checkpoints")
    ]
    # The stage `wait` includes the evaluations of other devices, so only the rest of the period counts.
    waiting_s = measurement.usual_period_wall_s - evaluation_s - sum(parts_s)
    return evaluation_s - max(*parts_s, waiting_s)


def _faster_training(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> Iterator[_Remedy]:
    if _has_gpus(case):
        if experiment.has_script:
            yield _Remedy("speed up the script's steps, for example with torch.autocast")
        elif experiment.training.precision == "float32":
            yield _Remedy("training.precision = bfloat16 is faster on GPUs", "training.precision=bfloat16")
    has_idle_cores = num_cores is not None and _num_threads(experiment) + experiment.devices <= num_cores
    if has_idle_cores and not _has_gpus(case):
        override = f"runtime.torch_threads={experiment.runtime.torch_threads + 1}"
        yield _Remedy("raise runtime.torch_threads to use the idle cores", override)


def _diagnose_exchange(finding: str, case: CaseRecord, experiment: Experiment) -> _Diagnosis:
    half = share(case, PARTS["exchange"]) / 2
    if share(case, ("air",)) > half:
        remedy = _Remedy("radio.kind = ideal skips that", "radio.kind=ideal")
        return _Diagnosis(f"{finding}, mostly to simulate the radio", [remedy, _less_often(experiment)])
    if experiment.codec.kind != "float32" and share(case, ("encode", "decode")) > half:
        remedy = _Remedy("codec.kind = float32 computes less, but sends more bytes", "codec.kind=float32")
        return _Diagnosis(f"{finding}, mostly in the codec", [remedy, _less_often(experiment)])
    return _Diagnosis(finding, [_less_often(experiment)])


def _diagnose_straggler(case: CaseRecord, device: int, experiment: Experiment) -> _Diagnosis:
    finding = f"the other devices wait for device {device}, which"
    times = [measurement.each_device[device] for measurement in case.measurements]
    if sum(_mean_s(one, PARTS["exchange"]) - _mean_s(one, PARTS["training"]) for one in times) > 0:
        return _Diagnosis(f"{finding} takes longest for its exchanges", [_less_often(experiment)])
    remedies = [_Remedy("give it a faster processor")]
    if experiment.aggregation.kind == "gossip" and not experiment.transport.in_step:
        key = "runtime.round_deadline_wall_s"
        remedies.insert(0, _Remedy(f"{key} limits that wait", f"{key}=1"))
    return _Diagnosis(f"{finding} trains longest", remedies)


def _diagnose_sharing(finding: str, experiment: Experiment, num_cores: int) -> _Diagnosis:
    cores = f"{num_cores} cores" if num_cores > 1 else "one core"
    if experiment.runtime.torch_threads > 1:
        remedy = _Remedy("lower runtime.torch_threads", "runtime.torch_threads=1")
        return _Diagnosis(f"{finding} {_num_threads(experiment)} threads share {cores}", [remedy])
    return _Diagnosis(f"{finding} {experiment.devices} devices share {cores}", [_MORE_CORES])


def _less_often(experiment: Experiment) -> _Remedy:
    key, number = _local_work(experiment)
    # The loop of a script fixes its steps; with the built-in trainer, the same rounds would take longer.
    same_steps = "" if experiment.has_script else " and lower rounds"
    return _Remedy(f"raise {key}{same_steps} to exchange less often", f"{key}={number + 1}")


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
    if _num_threads(experiment) <= num_cores or _has_gpus(case):
        return False
    busy_cores = experiment.devices * middle(case, lambda m: (m.device_cpu_s or 0) / m.all_devices.round.mean)
    return busy_cores >= BUSY_SHARE * num_cores


def _num_threads(experiment: Experiment) -> int:
    """Return how many threads of all devices can compute at a time."""
    num_processes = -(-experiment.devices // worker_size(experiment))
    return num_processes * experiment.runtime.torch_threads


def _has_gpus(case: CaseRecord) -> bool:
    return case.case.needs_gpus or any(measurement.uses_gpus for measurement in case.measurements)


def _mean_s(times: Times, stages: Sequence[str]) -> float:
    return sum(times.stages[stage].mean for stage in stages)
