"""Runs a case once; reads its event log and the resources that its processes used."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import Launcher
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.log.event_log import read_events
from coordinator.results.log.events import Died, Finished
from coordinator.results.outcome import Outcome
from coordinator.results.summary.pacing import missed_deadlines
from coordinator.run import HERE, run
from hearsay.bench.cases import MIN_ROUNDS, WARMUP_ROUNDS
from hearsay.bench.containers import run_in_containers
from hearsay.bench.period import channel_wall_s, period_of
from hearsay.bench.probe import Probe
from hearsay.bench.record import Measurement
from hearsay.bench.rounds import after_warmup, times
from hearsay.bench.traffic import Traffic, traffic_of
from hearsay.deploy.compose_input import ComposeInput
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.benchmarking import benchmarking

GRACE_WALL_S = 600.0
"""Time for a stopped script to reach its next step, and then again to end; it may be saving a large model."""


@dataclass(frozen=True)
class RunMeasurement:
    """The measurement of one run, and values that are the same in all repeats of its case."""

    measurement: Measurement
    num_parameters: int
    frame_bytes: int
    traffic: Traffic | None = None


def measure_run(
    wanted: Experiment, folder: Path, *, repeat: int, interrupt: Interrupt, launcher: Launcher = HERE
) -> RunMeasurement:
    """Run an experiment once, in a temporary run folder below folder; its first rounds are the warm-up.

    Raises Interrupted, or RunError if the run failed, lost a device or missed a frame.
    """
    probe = Probe(wanted, sees_devices=launcher.starts_devices)
    with run_folder(folder) as place, benchmarking():
        outcome = run(wanted, place, lambda: nullcontext(probe), interrupt, launcher)
        _require_valid(outcome)
        _require_no_loss(outcome, probe)
        return _read(outcome, wanted, probe, repeat, wanted.rounds - WARMUP_ROUNDS)


def measure_script(
    wanted: Experiment, script: UserScript, folder: Path, *, rounds: int, repeat: int, interrupt: Interrupt
) -> RunMeasurement:
    """Like measure_run, with copies of a script, which are stopped after the warm-up and so many rounds.

    Raises BadInput if the script ends earlier.
    """
    probe = Probe(wanted, num_rounds=WARMUP_ROUNDS + rounds)
    launcher = ScriptLauncher(script, is_one_of_many=True)
    with run_folder(folder) as place, benchmarking():
        outcome = run(wanted, place, lambda: nullcontext(probe), _Stop(interrupt, probe), launcher)
        if interrupt.count and not probe.has_all_rounds:
            raise Interrupted
        _require_all_rounds(outcome, probe, rounds)
        return _read(outcome, wanted, probe, repeat, rounds)


class _Stop(Interrupt):
    """Ends a run when the user asks for that, or when no more rounds can be measured."""

    def __init__(self, interrupt: Interrupt, probe: Probe) -> None:
        self._interrupt = interrupt
        self._probe = probe

    @property
    def count(self) -> int:  # type: ignore[override]  # no signal handler writes it
        return max(self._interrupt.count, int(self._probe.is_over))

    @property
    def grace_wall_s(self) -> float:
        return 0.0 if self._interrupt.count else GRACE_WALL_S


def _require_no_loss(outcome: Outcome, probe: Probe) -> None:
    """Raise RunError if a device was lost, even if it has returned, which the summary does not count."""
    if isinstance(end := probe.early_end, Died):
        raise RunError(
            f"device {end.device} was lost ({end.reason}), so the times are not valid; see the logs in "
            f"{outcome.folder}"
        )


def _require_all_rounds(outcome: Outcome, probe: Probe, rounds: int) -> None:
    """Raise BadInput if a script lacks measured rounds, and RunError if its times are not valid."""
    if probe.first_round:
        raise BadInput(
            f"the script continues from a checkpoint, at round {probe.first_round}; move it away, or keep "
            "checkpoints in $HEARSAY_OUT, which is a new folder for each run"
        )
    end = probe.early_end
    if isinstance(end, Finished):
        remedy = "let it train longer, or lower training.local_steps"
        if end.rounds - WARMUP_ROUNDS >= MIN_ROUNDS:
            remedy = f"use --rounds {end.rounds - WARMUP_ROUNDS}, {remedy}"
        raise BadInput(
            f"--rounds {rounds}: the script of device {end.device} ends after {end.rounds} rounds, and the "
            f"warm-up takes {WARMUP_ROUNDS}; {remedy}"
        )
    _require_no_loss(outcome, probe)
    reports = [report for device in after_warmup(outcome.history, WARMUP_ROUNDS, rounds) for report in device]
    if not probe.is_complete:
        reason = "a script has left the run early"
    elif any(report.is_out_of_step for report in reports):
        reason = "the host did not deliver all frames"
    else:
        return
    raise RunError(f"{reason}, so the times are not valid; see the logs in {outcome.folder}")


def measure_containers(
    wanted: Experiment, source: ComposeInput | None, folder: Path, *, repeat: int, interrupt: Interrupt
) -> RunMeasurement:
    """Like measure_run, in a compose cluster; source: the user's file, if the experiment has one."""
    with run_folder(folder) as place:
        outcome = run_in_containers(wanted, source, place, interrupt)
        _require_valid(outcome)
        return _read(outcome, wanted, None, repeat, wanted.rounds - WARMUP_ROUNDS)


def measure_script_in_containers(
    wanted: Experiment, source: ComposeInput, folder: Path, *, rounds: int, repeat: int, interrupt: Interrupt
) -> RunMeasurement:
    """Like measure_script, in a Compose cluster, whose log shows when the rounds are complete."""

    def replay(run_dir: Path) -> Probe:
        probe = Probe(wanted, sees_devices=False, num_rounds=WARMUP_ROUNDS + rounds)
        for event in read_events(run_dir):
            probe.show(event)
        return probe

    with run_folder(folder) as place:
        outcome = run_in_containers(wanted, source, place, interrupt, lambda run_dir: replay(run_dir).is_over)
        _require_all_rounds(outcome, replay(outcome.folder), rounds)
        return _read(outcome, wanted, None, repeat, rounds)


def cold_startup_wall_s(wanted: Experiment, folder: Path, interrupt: Interrupt) -> float:
    """Run one round of an experiment; return its start-up in seconds, which includes loading torch.

    After it the fork server of the devices has torch loaded. Raises the same errors as measure_run.
    """
    first = wanted.model_copy(update={"rounds": 1})
    with run_folder(folder) as place:
        outcome = run(first, place, lambda: nullcontext(Probe(first)), interrupt)
    return outcome.summary.startup_wall_s


@contextmanager
def run_folder(folder: Path | None) -> Iterator[Path]:
    """Create a folder in folder, or a temporary one; remove it unless a run fails, whose logs say why."""
    place = Path(tempfile.mkdtemp(dir=folder, prefix="run-"))
    try:
        yield place
    except RunError:
        raise
    except BaseException:
        shutil.rmtree(place, ignore_errors=True)
        raise
    shutil.rmtree(place)


def _require_valid(outcome: Outcome) -> None:
    summary = outcome.summary
    if summary.how == "stopped":
        raise Interrupted
    if summary.devices_lost or summary.frames_missing_wall:
        raise RunError(
            f"devices lost: {list(summary.devices_lost)}, frames that the host did not deliver: "
            f"{summary.frames_missing_wall}; its times are not valid, see the logs in {outcome.folder}"
        )
    if summary.devices_left:
        raise RunError(
            f"devices {list(summary.devices_left)} left the run, so its times are not valid; "
            f"see the reason in {outcome.folder}"
        )


def _read(
    outcome: Outcome, wanted: Experiment, probe: Probe | None, repeat: int, rounds: int
) -> RunMeasurement:
    """Return what so many rounds of a run have measured; probe: None if its processes were not watched."""
    summary = outcome.summary
    devices = after_warmup(outcome.history, WARMUP_ROUNDS, rounds)
    reports = [report for device in devices for report in device]
    # All devices send at the same time, so their duration is a mean and not a sum.
    seconds = sum(report.wall_s for report in reports) / summary.devices
    links = summary.real_traffic.links if summary.real_traffic else ()
    round_trips = [link.round_trip_wall_s for link in links if link.round_trip_wall_s]
    usage = probe.usage(WARMUP_ROUNDS) if probe else None
    sees_devices = probe is not None and probe.sees_devices
    period = period_of(outcome.history, wanted, rounds)
    measurement = Measurement(
        repeat=repeat,
        all_devices=times(reports),
        each_device=tuple(times(device) for device in devices),
        startup_wall_s=summary.startup_wall_s,
        period_wall_s=summary.wall_s / summary.rounds,
        sent_bytes_per_s=sum(report.bytes_sent for report in reports) / seconds,
        round_trip_wall_s=median(round_trips) if round_trips else None,
        real_traffic=summary.real_traffic,
        large_payload_bytes=summary.large_payload_bytes,
        device_pss_bytes=probe.devices_pss_bytes / summary.devices if probe and sees_devices else None,
        coordinator_pss_bytes=probe.coordinator_pss_bytes if probe else None,
        device_cpu_s=usage.devices_cpu_s / summary.devices if usage and sees_devices else None,
        coordinator_cpu_s=usage.coordinator_cpu_s if usage else None,
        uses_gpus=outcome.history.started.uses_gpus,
        processors=outcome.history.started.processors,
        round_period_wall_s=period.wall_s,
        evaluation_wall_s=period.evaluation_wall_s,
        local_steps=period.num_steps,
        training_wall_s=period.training_wall_s,
        channel_wall_s=channel_wall_s(outcome.history, wanted, rounds),
        lateness=missed_deadlines(outcome.history, wanted),
    )
    return RunMeasurement(
        measurement,
        summary.num_parameters,
        frame_bytes=outcome.history.started.payload_bytes,
        traffic=traffic_of(outcome.history, rounds),
    )
