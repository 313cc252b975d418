"""What a device gives out: a report after each round, and files at the end of the run."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from safetensors import SafetensorError

from node.aggregation.aggregator import Outcome
from node.control.run_files import RunFiles
from node.control.supervisor import ReportSink
from node.host.stopwatch import Stopwatch
from node.host.turns import once
from node.learning.class_metrics import ClassMetrics
from node.learning.model.flat_model import FlatModel
from node.learning.model.model_file import save_model
from node.learning.training import Trained, Trainer
from node.peers.inbox import Inbox
from node.peers.neighbours import Peers
from node.radio.radio import DeviceRadio
from node.radio.tally import Tally
from protocol.arrays import Float32s
from protocol.components.loader import locate_error
from protocol.experiment.experiment import Experiment
from protocol.host.notes import say, take_warnings, warn
from protocol.host.storage.run_files import LACKS_FINAL_ROUNDS, SAMPLE, parameters_file
from protocol.radio.logged_values import means_of
from protocol.random_streams import Purpose, stream
from protocol.wire.class_counts import ClassReport
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.from_device import (
    Calibration,
    Charge,
    Evaluation,
    Report,
    Scored,
    Stages,
    consensus_sample_size,
)
from protocol.wire.training_metrics import IN_TRAINING

FEW_METRICS = 100
"""So many always fit into a report."""
MAX_METRICS_BYTES = 62 * 2**10
"""The coordinator refuses a message of more than 64 KiB."""


class LocalUpdate(NamedTuple):
    """Results of the local steps of one round."""

    trained: Trained | None
    """None if the device skipped the local steps to catch up with its neighbours."""
    calibration: Calibration | None
    finite: bool
    """Whether all parameters were finite after the local steps."""
    is_withheld: bool = False
    """Whether the device takes part in the exchange without an update of its own."""
    client: int | None = None
    """The one of `data.clients` for which the device has stood in."""

    @property
    def has_steps(self) -> bool:
        """Whether the device has taken any local step."""
        return bool(self.trained and self.trained.local_steps)


class PendingReport(NamedTuple):
    """The report of a round, before its metrics are known."""

    build: Callable[[dict[str, float]], Report]
    sample: bytes
    """The consensus sample."""
    has_checkpoint: bool
    """A run resumes only from logged rounds, and may fail before a report that waits has left."""
    tally: Tally


class Reporter:
    """Collects the results of each round from the components of a device."""

    def __init__(
        self,
        welcome: Welcome,
        control: ReportSink,
        model: FlatModel,
        peers: Peers[Inbox],
        radio: DeviceRadio,
        watch: Stopwatch,
        *,
        faults_met: Callable[[], tuple[int, ...]] = tuple,
        latest: dict[str, float] | None = None,
        has_own_test: bool = False,
        has_coordinator: bool = False,
    ) -> None:
        self.has_coordinator = has_coordinator
        self.latest = {} if latest is None else latest
        """The last reported value of each metric."""
        self._welcome = welcome
        self._control = control
        self._model = model
        self._peers = peers
        self._radio = radio
        self._watch = watch
        self._faults_met = faults_met
        self._has_own_test = has_own_test
        self._has_left_out_metrics = False
        self.on_report: Callable[[Report], None] | None = None
        self._read_sample = _reader(model.x, once(consensus_sample, welcome.experiment, model.x.numel()))

    def prepare(
        self,
        round_: int,
        learned: LocalUpdate,
        outcome: Outcome,
        *,
        is_last: bool,
        if_continued: dict[str, float] | None = None,
    ) -> PendingReport:
        """Take note of the results of a round; they become a report when a batch is sent.

        if_continued: in the last round, the metrics that a longer run would report.
        """
        welcome, peers, trained = self._welcome, self._peers, learned.trained
        # Mixing finite parameters gives finite ones, unless they are about to overflow; training shows that.
        finite = learned.finite and (not is_last or self._model.is_finite)
        bytes_sent, traffic, dropped = peers.bytes_sent(), peers.traffic(), peers.dropped()
        tally, stages = self._radio.tally(), self._watch.stages()
        evaluation_wall_s, faults = self._watch.evaluation_wall_s, self._faults_met()
        choice, policy_values = self._radio.choice, self._radio.policy.logged if self._radio.policy else {}
        if choice and choice.sends and not self._radio.links.row.shares:  # it had no receiver
            choice = choice._replace(sends=False)
        sent_sizes = self._radio.counters.sent_sizes
        battery = self._radio.meter.battery
        charge = Charge(battery.level_j, battery.harvested_j) if battery else None
        analog_values = self._radio.counters.analog_values()
        channel_values = means_of(self._radio.channel.logged) if self._radio.channel else {}
        method_values = means_of(self._radio.method_log) if self._radio.method_log else {}
        sources, has_effect = self._radio.sources.take(), self._radio.sources.has_effect
        absent = {  # they have no address until they join, and no frame is expected of them
            n
            for n, counters in tally.counters.items()
            if welcome.experiment.has_late_devices
            and counters.missing == "dead"
            and not (counters.packets_sent or peers.neighbours[n].address)
        }

        continued = None
        if if_continued is not None and len(if_continued) <= FEW_METRICS:
            continued = self._evaluation(if_continued)

        def build(metrics: dict[str, float]) -> Report:
            return Report(
                run_id=welcome.run_id,
                device=welcome.device,
                round=round_,
                loss=trained.loss if trained else None,
                local_steps=trained.local_steps if trained else 0,
                counted_cycles=(trained and trained.cycles) or 0.0,
                client=learned.client,
                metrics=metrics,
                classes=self._classes(metrics, is_last=is_last),
                if_continued=continued,
                bytes_sent=bytes_sent,
                links={n: one for n, one in tally.link_reports().items() if n not in absent},
                traffic=traffic,
                round_trips_wall_s={
                    n: one.round_trip_wall_s for n, one in traffic.items() if one.round_trip_wall_s
                },
                dropped=dropped,
                cost=tally.round_cost(),
                averaged=outcome.averaged,
                sources=sources,
                mixing_has_effect=has_effect,
                finite=finite,
                values_out_of_range=tally.values_out_of_range,
                calibration=learned.calibration,
                deadlines_missed=outcome.deadlines_missed,
                wall_s=sum(stages.values()),
                stages_wall_s=Stages(**stages),
                evaluation_wall_s=evaluation_wall_s,
                faults=faults,
                choice=choice,
                policy_values=policy_values,
                analog_values=analog_values,
                channel_values=channel_values,
                method_values=method_values,
                sent_sizes=sent_sizes,
                charge=charge,
            )

        return PendingReport(
            build, self._read_sample().tobytes(), has_checkpoint=stages["checkpoint"] > 0, tally=tally
        )

    def amend(self, pending: PendingReport, *, has_new_model: bool) -> PendingReport:
        """Add a collective call that has followed a round, and whose costs are in its tally."""
        report, tally = pending.build({}), pending.tally._replace(air_s=self._radio.meter.air_s)
        changes = {
            "cost": tally.round_cost(),
            "links": {
                n: one for n, one in tally.link_reports().items() if n in report.links or not one.missing
            },
            "bytes_sent": report.bytes_sent + self._peers.bytes_sent(),
            "sources": tuple(sorted({*(report.sources or ()), *self._radio.sources.take()})),
            "mixing_has_effect": self._radio.sources.has_effect,
        }
        return pending._replace(
            build=lambda metrics: report.model_copy(update=changes | {"metrics": metrics}),
            sample=self._read_sample().tobytes() if has_new_model else pending.sample,
        )

    def send(self, pending: PendingReport, metrics: dict[str, float]) -> None:
        """Send the report of a round, with the metrics that were measured after it."""
        if self.has_coordinator and len(metrics) > FEW_METRICS:
            metrics = self._fitting(metrics)
        warnings = take_warnings()
        self.latest.update(metrics)

        def build() -> Report:
            report = pending.build(metrics)
            if self.on_report:
                self.on_report(report)
            return report.model_copy(update={"warnings": warnings}) if warnings else report

        self._control.report(build, pending.sample, is_urgent=pending.has_checkpoint or bool(warnings))

    def send_final(self, metrics: dict[str, float], *, after_stop: bool = False) -> None:
        """Send final scores that the last report has lacked."""
        self.latest.update(metrics)
        evaluation = self._evaluation(metrics, is_last=True)
        self._control.send_last(
            Scored(device=self._welcome.device, after_stop=after_stop, **dict(evaluation))
        )

    def send_common(self, scores: Scored) -> None:
        """Send scores of a model that all clients have in common."""
        self._control.send_last(scores)

    def _evaluation(self, metrics: dict[str, float], *, is_last: bool = False) -> Evaluation:
        return Evaluation(metrics=self._fitting(metrics), classes=self._classes(metrics, is_last=is_last))

    def _classes(self, metrics: dict[str, float], *, is_last: bool) -> ClassReport | None:
        if not isinstance(metrics, ClassMetrics):
            return None
        return metrics.report(has_own_test=self._has_own_test, is_last=is_last)

    def _fitting(self, metrics: dict[str, float]) -> dict[str, float]:
        """Return the metrics that fit into a report; those of evaluations and short names come first."""
        kept = {}
        room_bytes = MAX_METRICS_BYTES
        for name in sorted(metrics, key=lambda name: (name.startswith(IN_TRAINING), len(name))):
            room_bytes -= (
                len(json.dumps({name: metrics[name]}, ensure_ascii=False).encode(errors="replace")) - 2
            )
            if room_bytes < 0:
                break
            kept[name] = metrics[name]
        if len(kept) == len(metrics):
            return metrics
        if not self._has_left_out_metrics:
            self._has_left_out_metrics = True
            warn(
                f"a round has {len(metrics):,} metrics, and only {len(kept):,} fit into its report; log fewer"
            )
        return kept


def consensus_sample(experiment: Experiment, num_values: int) -> torch.Tensor:
    """Choose the indices of the parameters that every report contains; they are the same on every device."""
    rng = stream(experiment.seed, Purpose.CONSENSUS_SAMPLE)
    size = (
        consensus_sample_size(experiment.devices, num_values)
        if experiment.runtime.site_files != "local"
        else 0
    )
    chosen = rng.choice(num_values, size=size, replace=False)
    return torch.from_numpy(np.sort(chosen))


def _reader(x: torch.Tensor, indices: torch.Tensor) -> Callable[[], Float32s]:
    """Return a function that copies some of the current values of x to the host."""
    if x.is_cpu:
        chosen = indices.numpy()
        # NumPy is faster here. Its view of x is not kept, since `share_memory` would move the storage.
        return lambda: x.numpy().take(chosen)
    indices = indices.to(x.device)
    return lambda: x.index_select(0, indices).cpu().numpy()


def save_parameters(model: FlatModel, welcome: Welcome, files: RunFiles) -> str:
    """Write the final parameters and return their path in the run folder; a reader never sees a partial file.

    Returns an empty string if the file cannot be written: the other results of the run remain valid.
    """
    for to_mirror in (False, True) if files.mirror and not files.keeps_personalised else (False,):
        try:
            return write_parameters(model, welcome, files, to_mirror=to_mirror)
        except (OSError, SafetensorError) as error:
            say(f"{parameters_file(welcome.device)}: cannot be written ({error})")
    return ""


def write_parameters(model: FlatModel, welcome: Welcome, files: RunFiles, *, to_mirror: bool = False) -> str:
    """Make one attempt of `save_parameters`; raises OSError or SafetensorError."""
    name = parameters_file(welcome.device)
    writing = files.writing_to_mirror if to_mirror else files.writing
    lacking = {LACKS_FINAL_ROUNDS: "true"} if files.lacks_final_rounds else {}
    with writing(name) as draft:
        save_model(model, draft, {"run_id": welcome.run_id, "device": str(welcome.device)} | lacking)
    return str(Path(welcome.run_dir) / name)


def save_sample(trainer: Trainer, files: RunFiles) -> None:
    """Write the text that shows what the model does to the run folder, unless the task has none.

    If the task fails to make it, the text says why: the other results of the run remain valid.
    """
    try:
        text = str(trainer.sample() or "")
    except Exception as error:  # noqa: BLE001  # of a user's code, or of torch
        text = f"no sample: {locate_error(error)}\n"
    try:
        if text:
            with files.writing(SAMPLE) as draft:
                draft.write_text(text, encoding="utf-8")
    except OSError as error:
        warn(f"{SAMPLE}: cannot be written ({error})")
