"""The summary of a run: numbers from its event log and its parameter files."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from math import fsum, isfinite, sqrt
from pathlib import Path
from statistics import fmean

import numpy as np

from coordinator.results.history.consensus import exact_distance
from coordinator.results.history.energy_totals import by_device, by_link
from coordinator.results.history.history import LOSS, History
from coordinator.results.history.means import mean_over_devices, with_pooled
from coordinator.results.history.real_traffic import real_traffic
from coordinator.results.log.totals import total_bytes
from coordinator.results.summary.accidents import accident_warnings
from coordinator.results.summary.choices import run_choices
from coordinator.results.summary.fields import SimulatedCosts, SummaryFields
from coordinator.results.summary.majority import majority_baseline
from coordinator.results.summary.notebook import as_html
from coordinator.results.summary.policy import policy_summary
from coordinator.results.summary.reach import reach_of
from coordinator.results.summary.stragglers import stragglers_of, waiting_of
from coordinator.results.summary.table import summary_parts
from coordinator.results.summary.table_parts import number_text
from coordinator.results.summary.unused_updates import num_used_updates
from coordinator.results.summary.validity import (
    caveats_of_run,
    invalid_reasons,
    late_warnings,
    privacy_spent,
    spent_budgets,
)
from protocol.experiment.experiment import Experiment
from protocol.radio.analog_values import ACTIVE_NMSE, MSE, NMSE
from protocol.radio.simulated_costs import shows_simulated_costs
from protocol.wire.class_counts import ROC_AUC
from protocol.wire.link_counts import LINK_COUNTS
from protocol.wire.messages.validation import SiteVerdict


class Summary(SummaryFields):
    """The object that `hearsay run --json` prints and `summary.json` holds; units are in the names."""

    def __repr__(self) -> str:
        """Return one line; `model_dump` has all fields."""
        return f"<Summary of {self.headline()}>"

    def _repr_html_(self) -> str:
        return as_html(summary_parts(self))

    def headline(self) -> str:
        """Return how the run ended and its score, in one line."""
        score = (
            "" if self.score_mean is None else f", {self.score.name} {number_text(self.score_mean, '.3f')}"
        )
        if self.mean_model_score is not None:
            score += f", averaged model {number_text(self.mean_model_score, '.3f')}"
        return f"{self.run_id}: {self.how} after {self.rounds} rounds{score}" + ", INVALID" * (not self.valid)

    @property
    def learned_apart(self) -> bool:
        """Whether devices that should have learned together did not; false for an isolated baseline."""
        return bool(self.reach and self.reach.warnings)

    @property
    def is_sound(self) -> bool:
        """Whether the results are valid, no device was lost, and the host delivered every frame."""
        return self.valid and not self.devices_lost and not self.frames_missing_wall

    def all_invalid_reasons(self) -> str:
        """Return why this run, or a run that it is compared with, is not valid; empty if all are valid."""
        others = {f"{name}: ": other.invalid_reason for name, other in self.compare.items()}
        return "; ".join(name + why for name, why in ({"": self.invalid_reason} | others).items() if why)


def summarise(run: History, experiment: Experiment, parameters: list[Path], run_dir: Path) -> Summary:
    """Return the summary of a run; parameters: files for the exact consensus distance."""
    score, loss = run.started.score, run.last_values(LOSS)
    metrics = {name: values for name in sorted(run.metrics) if (values := run.last_values(name))}
    means = {name: mean_over_devices(values, run.started.num_test) for name, values in metrics.items()}
    if experiment.is_evaluation and "rmse" in metrics:  # of all test rows together
        squares = {device: rmse * rmse for device, rmse in metrics["rmse"].items()}
        means["rmse"] = sqrt(mean_over_devices(squares, run.started.num_test))
    mean, worst, p10 = _scores(run, means.get(score.name))
    pooled = next((run.pooled[device] for device in run.stayed if device in run.pooled), {})
    if len({run.devices[device].last_round for device in run.survivors}) > 1:
        pooled = {}  # a device that has left earlier has another model
    aucs = {device: auc for device, auc in metrics.get(ROC_AUC, {}).items() if isfinite(auc)}
    round_wall_s = run.round_wall_s.values
    links = run.links.values()
    missing = sum((link.missing for link in links), Counter[str]())
    stayed = set(run.stayed)
    reasons = invalid_reasons(run, experiment)
    final = [path for path in parameters if int(path.stem.rpartition("-")[2]) in stayed]
    if experiment.runtime.site_files == "local" and len(final) < len(stayed):
        final = []  # the distance of the few devices that share this folder is not that of the run
    spent = privacy_spent(run_dir, experiment)
    rounds = min((run.ended.rounds[device] for device in run.stayed), default=0)
    of_mean = _mean_model_metrics(run, rounds)
    verdicts = {device: one.verdict for device, one in sorted(run.validated.items()) if one.verdict}
    accidents = accident_warnings(run, experiment)
    waiting = waiting_of(run, experiment)
    return Summary(
        run_id=run.started.run_id,
        run_dir=str(run_dir),
        how=run.ended.how,
        valid=not reasons,
        invalid_reason="; ".join(reasons),
        warnings=(
            *run.started.warnings,
            *run.data_warnings,
            *run.device_warnings.lines(),
            *late_warnings(run, experiment),
            *spent_budgets(spent, experiment),
            *accidents,
        ),
        accidents=accidents,
        graph_repair=run.started.graph_repair,
        reach=reach_of(run, experiment),
        choices=run_choices(run, experiment),
        transport=experiment.transport.kind,
        radio=experiment.radio.kind,
        devices=experiment.devices,
        clients=run.started.clients,
        base_stations=experiment.aggregation.num_base_stations,
        devices_lost=tuple(sorted(e.device for e in run.died)),
        devices_left=tuple(sorted(e.device for e in run.left_early)),
        devices_absent=tuple(sorted(run.absent)),
        devices_without_model=run.ended.without_model,
        devices_diverged=dict(sorted(run.diverged.items())),
        attackers=run.started.attackers,
        faults_met=tuple(sum(k in one.faults for one in run.devices) for k in range(len(experiment.fault))),
        rounds=rounds,
        rounds_of_scripts=run.ended.rounds if run.started.has_script else (),
        epochs=run.epochs,
        num_parameters=run.started.num_parameters,
        score=score,
        score_mean=mean,
        score_worst=worst,
        score_p10=p10,
        scored_model=_scored_model(run, experiment),
        metrics_mean=with_pooled(means, run.last_classes().values()) | pooled,
        majority_accuracy=majority_baseline(run),
        roc_auc_mean=pooled.get(ROC_AUC, mean_over_devices(aucs, run.started.num_test) if aucs else None),
        roc_auc_per_device=tuple(map(aucs.get, range(run.num_devices))) if aucs else (),
        metrics_per_device=tuple(one.metrics for one in run.devices) if experiment.is_evaluation else (),
        num_test_per_device=run.started.num_test if experiment.is_evaluation else (),
        has_local_tests=experiment.data.has_own_test_files or bool(run.clients or run.started.client_names),
        best_round=max((one.best_round for one in run.validated.values()), default=None),
        final_rounds=max((one.final_rounds for one in run.validated.values()), default=0),
        verdicts=verdicts,
        models_in_use={device: one.in_use for device, one in verdicts.items()},
        metrics_in_use=_metrics_in_use(verdicts.values()),
        mean_model_score=of_mean.get(score.name),
        mean_model_metrics=of_mean,
        accuracy_mean=mean if score.name == "accuracy" else None,
        accuracy_min=worst if score.name == "accuracy" else None,
        first_loss_mean=mean_over_devices(run.first_losses) if loss and experiment.has_script else None,
        loss_mean=mean_over_devices(loss) if loss else None,
        consensus_distance=exact_distance(final),
        wall_s=run.ended.wall_s,
        startup_wall_s=run.started.startup_wall_s,
        round_wall_s_p50=float(np.percentile(round_wall_s, 50)) if round_wall_s else None,
        round_wall_s_p95=float(np.percentile(round_wall_s, 95)) if round_wall_s else None,
        waiting=waiting,
        stragglers=stragglers_of(run, experiment, waiting),
        shows_simulated_costs=shows_simulated_costs(experiment, at_sites=run.started.at_sites),
        bytes_sent=sum(device.bytes_sent for device in run.devices),
        tx_bytes=total_bytes(device.tx_bytes for device in run.devices),
        large_payload_bytes=run.ended.large_payload_bytes,
        real_traffic=real_traffic(run),
        **{name: sum(getattr(link, name) for link in links) for name in LINK_COUNTS},
        values_out_of_range=sum(device.values_out_of_range for device in run.devices),
        frames_missing_air=missing["air"],
        frames_missing_wall=missing["wall"],
        frames_missing_dead=missing["dead"],
        frames_dropped=sum(device.frames_dropped for device in run.devices),
        stale_rounds_mean=_mean_stale_rounds(run, experiment),
        aggregation_mse=run.mean_error(MSE),
        aggregation_nmse=run.mean_error(NMSE),
        aggregation_nmse_active=run.mean_error(ACTIVE_NMSE),
        policy=policy_summary(run.devices, experiment),
        **_simulated(run, experiment).model_dump(),
        epsilon=max((one.epsilon for one in spent), default=None),
        epsilon_caveats=caveats_of_run(run, experiment, run_dir),
        epsilon_per_device=tuple(one.epsilon for one in spent),
        private_steps_per_device=tuple(one.steps for one in spent),
        pids=run.started.pids,
        devices_per_process=run.started.devices_per_process,
    )


def _scores(run: History, of_devices: float | None) -> tuple[float | None, float | None, float | None]:
    """Return the mean score, the worst one, and the bound of the worst tenth; of_devices: their mean."""
    score, mean = run.started.score, of_devices
    values = list(run.last_values(score.name).values())
    if clients := [one for one in run.clients.values() if score.name in one.metrics]:
        values = [one.metrics[score.name] for one in clients]
        mean = fmean(values, [one.num_test for one in clients])
    if not values or any(one.is_part for one in run.last_classes().values()):
        return mean, None, None
    with np.errstate(invalid="ignore"):  # of a diverged model
        return mean, score.worst(values), float(np.percentile(values, 10 if score.higher_is_better else 90))


def _scored_model(run: History, experiment: Experiment) -> str:
    """Describe which model the reported score belongs to; return an empty string for the saved model."""
    name = run.started.score.name
    scored = run.last_values(name).keys() & run.stayed
    steps = (run.scored_after.get(device, {}).get(name) for device in scored)
    if found := {step for step in steps if step is not None}:
        return f"that of step {min(found)}{f' to {max(found)}' * (len(found) > 1)}, not the saved one"
    if run.has_ended and run.ended.how == "stopped":
        ended = {*run.stop_scores, *run.finished, *(event.device for event in run.left)}
        if any(experiment.has_script or run.ended.rounds[one] < experiment.rounds for one in scored - ended):
            return "one from before the stop, which may not be the saved one"
    return ""


def _metrics_in_use(verdicts: Iterable[SiteVerdict]) -> dict[str, float]:
    scores = defaultdict[str, list[float]](list)
    weights = defaultdict[str, list[int]](list)
    for verdict in verdicts:
        for name, score in verdict.scores_in_use.items():
            scores[name].append(score)
            weights[name].append(max(verdict.num_test, 1))
    return {name: fmean(scores[name], weights[name]) for name in scores}


def _mean_model_metrics(run: History, rounds: int) -> dict[str, float]:
    """Return the averaged model's last metrics, or an empty dict if they predate the saved models."""
    last = run.mean_model
    if run.ended.how == "finished":
        is_current = last is not None and last.round + 1 >= rounds
    else:
        is_current = not (run.has_ended and run.stop_scores)
    return dict(sorted(last.metrics.items())) if last and is_current else {}


def _simulated(run: History, experiment: Experiment) -> SimulatedCosts:
    """Return the simulated time and energy of a run."""
    clock = experiment.runtime.clock
    kept = clock != "wall"
    devices = by_device(run.devices) if kept else []
    links = by_link(run.devices) if kept else {}

    def total(amounts: Iterable[float]) -> float | None:
        return fsum(amounts) if kept else None

    def mean(seconds: Iterable[float]) -> float | None:
        return fsum(seconds) / run.num_devices if kept else None

    return SimulatedCosts(
        clock=clock,
        deadlines_missed=run.deadlines_missed,
        air_s=max((run.devices[device].air_s for device in run.survivors), default=0.0) if kept else None,
        compute_air_s=mean(device.compute_air_s for device in run.devices),
        tx_air_s=total(link.tx_air_s for link in run.links.values()),
        slot_wait_air_s=mean(device.slot_wait_air_s for device in run.devices),
        joules=total(j.total for j in devices),
        joules_compute=total(j.compute for j in devices),
        joules_tx=total(j.tx for j in devices),
        joules_rx=total(j.rx for j in devices),
        joules_idle=total(j.idle for j in devices),
        joules_extra=total(j.extra for j in devices),
        extra_air_s=mean(device.extra_air_s for device in run.devices),
        joules_per_device=tuple(j.total for j in devices),
        joules_per_link={f"{a}-{b}": joules for (a, b), joules in links.items()},
    )


def _mean_stale_rounds(run: History, experiment: Experiment) -> float | None:
    """Return the mean age of mixed frames in rounds; a frame counts each time that it is mixed."""
    if not experiment.aggregation.staleness_rounds:
        return None
    links = run.links.values()
    if experiment.aggregation.has_buffer:
        mixed = sum(num_used_updates(run.devices, experiment).values())
    else:  # on a changing graph a link is also reported in a round that only sends over it
        mixed = sum(link.rounds_received if experiment.links_change else link.missing[""] for link in links)
    return sum(link.stale_rounds for link in links) / mixed if mixed else None
