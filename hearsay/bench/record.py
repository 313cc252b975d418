"""`bench.json`: the measurements and their machine. `hearsay bench compare` reads it."""

from collections.abc import Callable, Sequence
from math import nan
from pathlib import Path
from statistics import median
from typing import Final, Literal

from pydantic import Field

from coordinator.results.folder.run_folder import write_whole
from coordinator.results.history.real_traffic import RealTraffic
from coordinator.results.models import Strict
from hearsay.bench.cases import Case, Refused, Size
from hearsay.bench.link import Link
from protocol.errors import BadInput
from protocol.stored.reading import stored_bench
from protocol.wire.messages.from_device import Stages, Way
from protocol.wording import count

MAX_BASELINE_SPREAD = 0.2
"""Largest share by which the baseline's longest repeat may exceed its shortest. The baseline is always the
same program, so its variation is that of the machine; and a comparison should find differences of 20 %."""
MAX_BUSY_SHARE = 0.4
"""Largest share of the cores that other programs may use; one busy program on two cores exceeds it."""

STAGES = tuple(Stages.model_fields)
RECORD = "bench.json"
VERSION: Final = 2
"""Version of the file format."""


class Environment(Strict):
    """Machine and software of a measurement."""

    machine: str
    """Processor, cores, operating system."""
    versions: str
    """Versions of hearsay (with its git revision), Python, torch, numpy and pyzmq."""
    num_cores: int
    """Cores that devices may use."""
    memory_bytes: int
    torch_threads: int
    """Threads of each device and of the baseline."""
    load_before: float
    """Load average of the minute before the measurement, caused by other processes."""
    busy_cores: float | None = None
    """Cores that other programs used just before the first run; None for external devices, and up to 0.9."""

    @property
    def is_busy(self) -> bool:
        """Whether other programs took enough of the cores to distort the times."""
        return (self.busy_cores or 0.0) > MAX_BUSY_SHARE * self.num_cores


class Quantiles(Strict):
    """Quantiles and mean over the rounds after the warm-up, host seconds."""

    p50: float
    p95: float
    p99: float
    mean: float


class Times(Strict):
    """Durations of the rounds and of their stages.

    A round is the sum of its stages, but its quantiles are not the sums of theirs.
    """

    round: Quantiles
    stages: dict[str, Quantiles]


class Prediction(Strict):
    """A run on the link of `--link`; it is computed, not measured."""

    override: str
    """A changed setting as `KEY=VALUE`; empty for the unchanged experiment."""
    link_wall_s: float
    """What the link adds to a round, as far as training does not hide it."""
    period_wall_s: float
    projected_wall_s: float | None
    limit: str = ""
    """What limits the period most, with its share of it; missing up to release 0.11."""


class Measurement(Strict):
    """One run of a case."""

    repeat: int
    all_devices: Times
    """Over the rounds of all devices together."""
    each_device: tuple[Times, ...]
    startup_wall_s: float
    """From the first fork until every device was ready, with torch already loaded."""
    period_wall_s: float
    """Duration of the whole run divided by its rounds; includes connecting, warm-up, reports and shutdown."""
    sent_bytes_per_s: float
    """Bytes that all devices passed to sockets, divided by the duration of their rounds."""
    round_trip_wall_s: float | None = None
    """Round trip between neighbours on different hosts, median over links."""
    real_traffic: RealTraffic | None = None
    """Of the whole run, as in its summary; None on one host."""
    large_payload_bytes: dict[Way, int] | None = None
    """Bytes of large payloads in the whole run by the way that they took, as in its summary."""
    device_pss_bytes: float | None
    """Memory of a device at the end, mean over devices: proportional set size, in which shared pages are
    divided among the processes that share them. None for other hosts and containers."""
    coordinator_pss_bytes: float | None
    device_cpu_s: float | None
    """CPU seconds of a round: all threads of a device, mean over devices. None likewise."""
    coordinator_cpu_s: float | None
    uses_gpus: bool | None = None
    """Whether any model was on a GPU. Up to release 0.9: whether the devices were given GPUs, or None."""
    processors: tuple[str, ...] = ()
    """Where the model of each device was: `cpu`, or its GPUs; missing up to release 0.9."""
    round_period_wall_s: float | None = None
    """From the end of one round to the end of the next, with evaluations and checkpoints, after the warm-up.
    This and the next fields are missing in records of release 0.6 and earlier."""
    evaluation_wall_s: float | None = None
    """The evaluations in that period, in the process that has the longest."""
    local_steps: float | None = None
    """Steps in a round, mean over the devices that train."""
    training_wall_s: float | None = None
    """The stage `train` of a round, mean over the same devices."""
    projected_wall_s: float | None = None
    """The whole run with its start-up; None unless its rounds are known."""
    predictions: tuple[Prediction, ...] = ()
    channel_wall_s: float | None = None
    """With the paced clock: the part of the period that the simulated channel adds."""
    lateness: str = ""
    """Why the host has not kept up with the paced clock; empty if it has."""
    score: float | None = None
    """The score at the end of the measured run, if it has one."""

    @property
    def usual_period_wall_s(self) -> float:
        """The period of a round; in a record that lacks it, the mean round."""
        return self.round_period_wall_s or self.all_devices.round.mean


class Limits(Strict):
    """Lower limits for the duration of a round, host seconds, measured between the cases."""

    repeat: int
    baseline_wall_s: float
    """Median round of the baseline (`node.bench.baseline`)."""
    zmq_wall_s: float
    """Exchange alone: the bytes of a round over ZeroMQ, in the processes of the baseline."""
    gloo_wall_s: float
    """The same bytes over gloo."""
    copy_wall_s: float
    """The same bytes copied in memory."""


class CaseRecord(Strict):
    """A case and its measurements, one for each repeat."""

    case: Case
    bound_by_interpreter_lock: bool
    """Whether all devices are threads of one process. Its times then say more about the shared interpreter
    lock than about the devices."""
    num_parameters: int
    frame_bytes: int
    """Bytes of one frame without its header."""
    has_correction: bool | None = None
    """Whether a correction, such as an outer step, follows the mixing. None in records of release 0.5 and
    earlier, whose times leave it out."""
    measurements: tuple[Measurement, ...]
    rounds_to_target: int | None = None
    """The rounds until a whole run first reached the score of `--target`; None if it did not."""
    has_uncounted_sharing: bool = Field(default=False, exclude=True)
    """Whether release 0.2 used shared memory, which its measurements do not count."""

    @property
    def labelled(self) -> Case:
        """The case as tables name it: with the measured path of its parameters in place of the transport."""
        case = self.case
        ways = {way for one in self.measurements for way in one.large_payload_bytes or ()}
        if "shared_memory" not in ways and not self.has_uncounted_sharing:
            path = "zmq over TCP" if case.transport == "tcp" else case.transport
        elif case.launcher == "local" and any(one.real_traffic for one in self.measurements):
            path = "shared memory and TCP"
        else:
            path = "shared memory" if case.transport == "zmq" else f"shared memory ({case.transport})"
        return case.model_copy(update={"transport": path})

    @property
    def processor(self) -> str:
        """Where the models were: `cpu`, `gpu`, or `cpu+gpu`; in a record that lacks it, the requested one."""
        found = {
            "cpu" if name == "cpu" else "gpu" for one in self.measurements for name in one.processors if name
        }
        return "+".join(sorted(found)) or self.case.processor

    @property
    def spread(self) -> float:
        """Share by which the longest median round of a repeat exceeds the shortest."""
        return spread([measurement.all_devices.round.p50 for measurement in self.measurements])


class SizeRecord(Strict):
    """A size and its limits in each repeat."""

    size: Size
    limits: tuple[Limits, ...]

    @property
    def spread(self) -> float:
        """Share by which the baseline's longest repeat exceeds its shortest."""
        return spread([limits.baseline_wall_s for limits in self.limits])


class BenchRecord(Strict):
    """The object that `hearsay bench latency --json` prints and `bench.json` holds."""

    version: Literal[2] = VERSION
    """Version of the file format."""
    began: str
    """Start of the measurement, ISO 8601, UTC."""
    environment: Environment
    file: str = ""
    """The user's experiment file; empty without one."""
    command: tuple[str, ...] = ()
    """The command of the user's script; empty without one."""
    overrides: tuple[str, ...] = ()
    """Settings that were changed in all cases, by the user and by the measurement."""
    rounds: int
    """Measured rounds of each run."""
    warmup_rounds: int
    """Rounds before them that are not counted: sockets connect, torch sets up its caches, buffers are new."""
    repeats: int
    """Requested repeats; an interrupted measurement has fewer."""
    cold_startup_wall_s: float | None
    """Start-up of a run that had to load torch first; None if that run was interrupted."""
    planned_rounds: int | None = None
    """Rounds of the user's experiment; None for scripts and built-in cases."""
    link: Link | None = None
    """The link of the predictions."""
    base_image: str = ""
    """The value of `--base-image`."""
    sizes: tuple[SizeRecord, ...] = ()
    cases: tuple[CaseRecord, ...] = ()
    refused: tuple[Refused, ...] = ()
    target: float | None = None
    """The value of `--target`."""

    @property
    def is_built_in(self) -> bool:
        """Whether the cases are built-in ones, which alone have a baseline."""
        return not (self.file or self.command)

    def limits_of(self, case: Case) -> dict[int, Limits]:
        """Return the limits for the size of a case, by repeat."""
        return {
            limits.repeat: limits
            for record in self.sizes
            if record.size == case.size
            for limits in record.limits
        }

    @property
    def noisy_cases(self) -> list[CaseRecord]:
        """The cases without a baseline whose median round varied too much between repeats."""
        return [] if self.is_built_in else [case for case in self.cases if case.spread > MAX_BASELINE_SPREAD]

    @property
    def noise_warnings(self) -> list[str]:
        """Warnings about a busy host, and about times that varied too much between repeats."""
        said = []
        if (host := self.environment).is_busy:
            said.append(
                f"BUSY: other programs were using {host.busy_cores:.1f} of {count(host.num_cores, 'core')}, "
                "so the times are too long and the bottleneck may be wrong; measure again on an idle host"
            )
        if noisy := [record for record in self.sizes if record.spread > MAX_BASELINE_SPREAD]:
            worst = max(noisy, key=lambda record: record.spread)
            said.append(
                f"NOISY: the baseline, always the same program, varied by up to {worst.spread:.0%} between "
                f"repeats ({worst.size}); above {MAX_BASELINE_SPREAD:.0%} the machine has other load, and "
                f"differences of that size mean nothing"
            )
        said += [
            f"NOISY: the median round varied by {case.spread:.0%} between repeats ({case.labelled}); "
            f"differences of that size mean nothing"
            for case in self.noisy_cases
        ]
        return said

    @property
    def warnings(self) -> list[str]:
        """Reasons not to trust the record."""
        said = self.noise_warnings
        for case in self.cases:
            late = [one.lateness for one in case.measurements if one.lateness]
            said += [f"LATE ({case.labelled}): {reason}" for reason in late[:1]]
        own = () if self.is_built_in else self.cases
        num_repeats = [len(size.limits) for size in self.sizes] + [len(case.measurements) for case in own]
        if 1 in num_repeats:
            said.append("one repeat does not show how noisy the machine is; use --repeats 3")
        return said


def middle(case: CaseRecord, number: Callable[[Measurement], float | None]) -> float:
    """Return the median of a quantity over the repeats of a case; NaN if it was not measured."""
    return median(nan if (one := number(measurement)) is None else one for measurement in case.measurements)


def period_wall_s(case: CaseRecord) -> float:
    """Return a case's seconds per round: predicted if `--link` was given, otherwise measured."""
    return middle(case, lambda m: m.predictions[0].period_wall_s if m.predictions else m.usual_period_wall_s)


def step_wall_s(case: CaseRecord) -> float:
    """Return a case's seconds per local step: predicted if `--link` was given, otherwise measured."""
    return period_wall_s(case) / middle(case, lambda m: m.local_steps or 1)


def over_limit(record: BenchRecord, case: CaseRecord, limit: str) -> float | None:
    """Return a case's median round / a limit of the same repeat, median over repeats; None without limits."""
    beside = record.limits_of(case.case)
    ratios = [
        m.all_devices.round.p50 / getattr(beside[m.repeat], limit)
        for m in case.measurements
        if m.repeat in beside
    ]
    return median(ratios) if ratios else None


def over_local(record: BenchRecord, case: CaseRecord) -> float | None:
    """Return the median round in containers / that of the local run of the same repeat, median over repeats.

    None for a local case, and without such a pair.
    """
    local_s = {
        m.repeat: m.all_devices.round.p50
        for other in record.cases
        if other.case == case.case.local != case.case
        for m in other.measurements
    }
    ratios = [m.all_devices.round.p50 / local_s[m.repeat] for m in case.measurements if m.repeat in local_s]
    return median(ratios) if ratios else None


def shown_stages(cases: Sequence[CaseRecord]) -> tuple[str, ...]:
    """Return the stages to show of some cases; `pace` only if it is more than a hundredth of a round."""
    measured = [measurement.all_devices for case in cases for measurement in case.measurements]
    is_paced = any(one.stages["pace"].mean > 0.01 * one.round.mean for one in measured)
    return tuple(stage for stage in STAGES if is_paced or stage != "pace")


def spread(values: Sequence[float]) -> float:
    """Return the share by which the largest value exceeds the smallest."""
    return max(values) / min(values) - 1


def write(record: BenchRecord, file: Path) -> None:
    """Write a record; the file is replaced atomically."""
    write_whole(file, record.model_dump_json(indent=2) + "\n")


def read(file: Path) -> BenchRecord:
    """Read a record from its file or folder; raises BadInput if there is none, or one of a newer version."""
    try:
        return BenchRecord.model_validate(
            stored_bench(file / RECORD if file.is_dir() else file, newest=VERSION)
        )
    except OSError as error:
        raise BadInput(f"{file}: cannot be read ({error.strerror}); expected a bench.json") from error
    except ValueError as error:
        raise BadInput(f"{file}: not a bench.json; measure again with hearsay bench latency") from error
