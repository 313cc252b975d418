"""Runs all steps of a benchmark in turn, and saves the record after each."""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

from coordinator.control.interrupt import Interrupt
from coordinator.launch.fork_server import warm_up
from coordinator.launch.launcher import Launcher
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.results.folder.machine import describe_machine, describe_versions
from coordinator.run import HERE
from hearsay.bench.cases import WARMUP_ROUNDS, Case, Request, Size, Step, order
from hearsay.bench.measure import (
    RunMeasurement,
    cold_startup_wall_s,
    measure_containers,
    measure_run,
    rounds_to_target,
)
from hearsay.bench.models import PARAMS, hidden_layers
from hearsay.bench.prediction import predict
from hearsay.bench.program import output_of
from hearsay.bench.record import RECORD, BenchRecord, CaseRecord, Environment, Limits, SizeRecord, write
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_text import key_of
from protocol.host.system import busy_cores, num_cores, total_memory_bytes
from protocol.wording import name_devices

PICTURE = "bench.png"
BASELINE_TIMEOUT_WALL_S = 1800.0
MAX_BASELINE_ROUNDS = 100
"""Most rounds of the baseline. They suffice for a median, and no higher percentile is needed."""


@dataclass(frozen=True)
class Bench:
    """A measurement in progress: its request, its output folder and its interrupt."""

    request: Request
    folder: Path
    interrupt: Interrupt
    launcher: Launcher = HERE

    @property
    def record_file(self) -> Path:
        """Path of the record."""
        return self.folder / RECORD


def measure_all(bench: Bench, note: Callable[[Step], None]) -> BenchRecord:
    """Run all steps and return their record; after an interrupt, return what was measured before it.

    note is called after each step. The record is saved after each step, so a later failure loses nothing.
    Raises BadInput or RunError at the first step that fails.
    """
    request, interrupt = bench.request, bench.interrupt
    first = request.experiments[request.cases[0]]
    record = BenchRecord(
        began=datetime.now(UTC).isoformat(timespec="seconds"),
        environment=describe_environment(first.runtime.torch_threads, is_local=bench.launcher.starts_devices),
        file=str(request.file.absolute()) if request.file else "",
        command=request.script.record().command if request.script else (),
        overrides=request.overrides,
        rounds=request.rounds,
        warmup_rounds=WARMUP_ROUNDS,
        repeats=request.repeats,
        cold_startup_wall_s=None,
        planned_rounds=request.planned_rounds,
        link=request.link,
        refused=request.refused,
        target=request.target,
        base_image=next((source.base_image for source in request.sources.values()), ""),
    )
    step = Step(0, request.cases[0])
    try:
        is_local = bench.launcher.starts_devices and any(case.launcher == "local" for case in request.cases)
        if is_local and not (request.script or interrupt.count):
            warm_up(*request.experiments.values())
            cold_s = cold_startup_wall_s(first, bench.folder, interrupt)
            record = record.model_copy(update={"cold_startup_wall_s": cold_s})
        for step in order(request):
            record = _measured(bench, record, step)
            if record.cases:
                write(record, bench.record_file)
            note(step)
        for number, case in enumerate(record.cases if request.target is not None else ()):
            step = Step(0, case.case)
            cases = (*record.cases[:number], _with_target(bench, case), *record.cases[number + 1 :])
            record = record.model_copy(update={"cases": cases})
            write(record, bench.record_file)
    except Interrupted:
        pass
    except RunError as error:
        kept = f"; earlier measurements are in {bench.record_file}" if record.cases else ""
        raise RunError(f"{step.what}: {error}{kept}") from error
    except BadInput as error:
        if not record.cases:
            raise
        raise BadInput(f"{step.what}: {error}; earlier measurements are in {bench.record_file}") from error
    return record


def _measured(bench: Bench, record: BenchRecord, step: Step) -> BenchRecord:
    """Run one step; return the record with its result."""
    rounds, interrupt = bench.request.rounds, bench.interrupt
    if interrupt.count:
        raise Interrupted
    if isinstance(step.what, Case):
        measured = _measure_case(bench, step.what, step.repeat)
        on_cpu = [device for device, name in enumerate(measured.measurement.processors) if name == "cpu"]
        if on_cpu and step.what.processor == "gpu":
            raise BadInput(
                f"--processor gpu: the model of {name_devices(on_cpu)} is on the CPU; move it to a "
                "GPU before hearsay.join, or use --processor cpu"
            )
        wanted = bench.request.experiments[step.what]
        measured = _projected(measured, step.what, wanted, record)
        return record.model_copy(update={"cases": _with_case(record.cases, step.what, wanted, measured)})
    limits = measure_limits(step.what, rounds=rounds, repeat=step.repeat, interrupt=interrupt)
    return record.model_copy(update={"sizes": _with_limits(record.sizes, step.what, limits)})


def _measure_case(bench: Bench, case: Case, repeat: int) -> RunMeasurement:
    request, folder, interrupt = bench.request, bench.folder, bench.interrupt
    wanted, source, rounds = request.experiments[case], request.sources.get(case), request.rounds
    if case.launcher == "compose":
        return measure_containers(wanted, source, folder, repeat=repeat, interrupt=interrupt, rounds=rounds)
    return measure_run(
        wanted,
        folder,
        repeat=repeat,
        interrupt=interrupt,
        launcher=_launcher(bench),
        rounds=rounds,
        own_work=request.link is not None,
    )


def _launcher(bench: Bench) -> Launcher:
    script = bench.request.script
    return ScriptLauncher(script, is_one_of_many=True) if script else bench.launcher


def _with_target(bench: Bench, case: CaseRecord) -> CaseRecord:
    """Train a benchmark case in full, and return its record with the rounds needed for the target score."""
    request = bench.request
    assert request.target is not None
    wanted = request.experiments[case.case]
    whole = wanted.model_copy(update={"rounds": request.planned_rounds or wanted.rounds})
    rounds = rounds_to_target(whole, request.target, bench.folder, bench.interrupt, _launcher(bench))
    return case.model_copy(update={"rounds_to_target": rounds})


def _projected(
    measured: RunMeasurement, case: Case, wanted: Experiment, record: BenchRecord
) -> RunMeasurement:
    """Add the time of the whole run, and the predictions for a link."""
    one = measured.measurement
    if rounds := record.planned_rounds:
        # Only once: connecting, new buffers, the last evaluation and the end.
        once_s = wanted.rounds * max(0.0, one.period_wall_s - one.usual_period_wall_s)
        startup_s = max(one.startup_wall_s, record.cold_startup_wall_s or 0.0)
        total_s = startup_s + once_s + rounds * one.usual_period_wall_s
        one = one.model_copy(update={"projected_wall_s": total_s})
    if record.link and measured.traffic:
        predictions = predict(one, measured.traffic, wanted, record.link, rounds)
        swept = set(map(key_of, case.settings))  # their values are measured, with their computing
        kept = tuple(
            found for found in predictions if not found.override or key_of(found.override) not in swept
        )
        one = one.model_copy(update={"predictions": kept})
    return replace(measured, measurement=one)


def _with_case(
    cases: tuple[CaseRecord, ...], case: Case, wanted: Experiment, measured: RunMeasurement
) -> tuple[CaseRecord, ...]:
    before = {record.case: record for record in cases}
    earlier = before[case].measurements if case in before else ()
    before[case] = CaseRecord(
        case=case,
        bound_by_interpreter_lock=case.transport == "memory",
        num_parameters=measured.num_parameters,
        frame_bytes=measured.frame_bytes,
        has_correction=wanted.correction != "none",
        measurements=(*earlier, measured.measurement),
    )
    return tuple(before.values())


def _with_limits(sizes: tuple[SizeRecord, ...], size: Size, limits: Limits) -> tuple[SizeRecord, ...]:
    before = {record.size: record.limits for record in sizes}
    before[size] = (*before.get(size, ()), limits)
    return tuple(SizeRecord(size=size, limits=found) for size, found in before.items())


def describe_environment(torch_threads: int, *, is_local: bool) -> Environment:
    """Return the processor, memory, versions and load of this machine; is_local: no devices are external."""
    return Environment(
        machine=describe_machine(),
        versions=f"{describe_versions()}, pyzmq {version('pyzmq')}",
        num_cores=num_cores(),
        memory_bytes=total_memory_bytes(),
        torch_threads=torch_threads,
        load_before=os.getloadavg()[0],
        busy_cores=busy_cores() if is_local else None,  # external devices may be starting on this host
    )


def measure_limits(size: Size, *, rounds: int, repeat: int, interrupt: Interrupt) -> Limits:
    """Run the baseline once; raises Interrupted, or RunError if it fails or takes too long."""
    command = [sys.executable, "-m", "node.bench.baseline", "--raw", "--json", "--repeats=1"]
    command += [f"--devices={size.devices}", f"--rounds={min(rounds, MAX_BASELINE_ROUNDS)}"]
    if size.params in PARAMS:
        command.append(f"--params={size.params}")
    else:
        command += ["--hidden", *map(str, hidden_layers(size.params))]
    answer = output_of(f"the baseline of {size}", command, interrupt, timeout_wall_s=BASELINE_TIMEOUT_WALL_S)
    found = json.loads(answer)
    return Limits(
        repeat=repeat,
        baseline_wall_s=found["round_wall_s_p50"],
        zmq_wall_s=found["transfer_wall_s_mean"],
        gloo_wall_s=found["gloo_wall_s_mean"],
        copy_wall_s=found["copy_wall_s_mean"],
    )
