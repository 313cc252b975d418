"""Divides a round into training, exchange and waiting, and names its bottleneck with a remedy."""

from collections.abc import Sequence
from statistics import median

from hearsay.cli.bench.record import BenchRecord, CaseRecord, Measurement, Times, middle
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
"""Share of a round by which a straggler works longer than the median of the other devices."""
_LESS_OFTEN = "raise training.local_steps to exchange less often"


def share(case: CaseRecord, stages: Sequence[str]) -> float:
    """Return the share of some stages in the total time of all rounds of a case."""
    times = [measurement.all_devices for measurement in case.measurements]
    return sum(_mean_s(one, stages) for one in times) / sum(one.round.mean for one in times)


def slowest(record: BenchRecord) -> CaseRecord:
    """Return the case with the longest median round."""
    return max(record.cases, key=lambda case: middle(case, lambda m: m.all_devices.round.p50))


def bottleneck(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> str:
    """Return a clause that names the bottleneck of a case, and one with the setting that addresses it.

    num_cores: the cores that the devices share; None if they run on other hosts.
    """
    largest = max(PARTS, key=lambda part: share(case, PARTS[part]))
    takes = f"{share(case, PARTS[largest]):.0%} of a round"
    if largest == "checkpoints":
        return f"checkpoints take {takes}; raise runtime.checkpoint_every"
    if largest == "waiting" and share(case, ("pace",)) > share(case, ("wait",)):
        return f"waiting takes {takes}, mostly for the paced clock; lower runtime.time_scale"
    if largest == "waiting" and worker_size(experiment) > 1:
        setting = (
            "transport.kind = zmq" if case.bound_by_interpreter_lock else "resources.devices_per_process = 1"
        )
        return f"waiting takes {takes}, since devices take turns in a process; {setting} gives each its own"
    if (device := _straggler(case)) is not None:
        return (
            f"the other devices wait for device {device}, which {_advise_straggler(case, device, experiment)}"
        )
    if largest == "training":
        return f"training takes {takes}{_advise_training(case, experiment, num_cores)}"
    if largest == "exchange":
        return f"the exchange takes {takes}{_advise_exchange(case, experiment)}"
    return f"waiting takes {takes}{_advise_waiting(case, experiment, num_cores)}"


def _advise_training(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> str:
    if _uses_gpus(case):
        if experiment.has_script:
            return "; speed up the script's steps, for example with torch.autocast"
        if experiment.training.precision == "float32":
            return "; training.precision = bfloat16 is faster on GPUs"
    elif num_cores is not None and _num_threads(experiment) > num_cores:
        return f", and {_sharing(experiment, num_cores)}"
    elif num_cores is not None and _num_threads(experiment) + experiment.devices <= num_cores:
        return "; raise runtime.torch_threads to use the idle cores"
    if experiment.training.nominal_local_steps > 1:
        return "; lower training.local_steps for shorter rounds"
    return "; use smaller batches in the script" if experiment.has_script else "; lower training.batch_size"


def _advise_exchange(case: CaseRecord, experiment: Experiment) -> str:
    half = share(case, PARTS["exchange"]) / 2
    if share(case, ("air",)) > half:
        return ", mostly to simulate the radio; radio.kind = ideal skips that"
    if experiment.codec.kind != "float32" and share(case, ("encode", "decode")) > half:
        return ", mostly in the codec; codec.kind = float32 computes less, but sends more bytes"
    return f"; {_LESS_OFTEN}"


def _advise_waiting(case: CaseRecord, experiment: Experiment, num_cores: int | None) -> str:
    if num_cores is not None and _num_threads(experiment) > num_cores and not _uses_gpus(case):
        return f", mostly for the CPU, since {_sharing(experiment, num_cores)}"
    return f", for other devices and their messages; {_LESS_OFTEN}"


def _advise_straggler(case: CaseRecord, device: int, experiment: Experiment) -> str:
    times = [measurement.each_device[device] for measurement in case.measurements]
    if sum(_mean_s(one, PARTS["exchange"]) - _mean_s(one, PARTS["training"]) for one in times) > 0:
        return f"takes longest for its exchanges; {_LESS_OFTEN}"
    if experiment.aggregation.kind == "gossip" and not experiment.transport.in_step:
        return "trains longest; runtime.round_deadline_wall_s limits that wait"
    return "trains longest; give it a faster processor, or lower training.local_steps"


def _straggler(case: CaseRecord) -> int | None:
    """Return the device that is a straggler in every repeat, if there is one."""
    found = {_straggler_of_run(measurement) for measurement in case.measurements}
    return found.pop() if len(found) == 1 else None


def _straggler_of_run(measurement: Measurement) -> int | None:
    work_s = [one.round.mean - _mean_s(one, PARTS["waiting"]) for one in measurement.each_device]
    *others_s, longest_s = sorted(work_s)
    if others_s and longest_s - median(others_s) >= STRAGGLER_SHARE * measurement.all_devices.round.mean:
        return work_s.index(longest_s)
    return None


def _sharing(experiment: Experiment, num_cores: int) -> str:
    cores = f"{num_cores} cores" if num_cores > 1 else "one core"
    threads = experiment.runtime.torch_threads
    if threads > 1:
        return f"{_num_threads(experiment)} threads share {cores}; lower runtime.torch_threads"
    return f"{experiment.devices} devices share {cores}; put fewer devices on a host (--devices)"


def _num_threads(experiment: Experiment) -> int:
    """Return how many threads of all devices can compute at a time."""
    num_processes = -(-experiment.devices // worker_size(experiment))
    return num_processes * experiment.runtime.torch_threads


def _uses_gpus(case: CaseRecord) -> bool:
    return case.case.needs_gpus or any(measurement.uses_gpus for measurement in case.measurements)


def _mean_s(times: Times, stages: Sequence[str]) -> float:
    return sum(times.stages[stage].mean for stage in stages)
