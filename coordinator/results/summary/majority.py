"""Compares a classifier with the baseline that always predicts the most frequent class."""

from collections.abc import Iterator

from coordinator.results.history.history import History
from coordinator.results.history.means import mean_over_devices, pooled_counts, with_pooled
from coordinator.results.summary.analog_costs import NOISY, noise_nmse
from coordinator.results.summary.fields import SummaryFields
from coordinator.results.summary.reach import reach_warnings
from protocol.experiment.experiment import Experiment
from protocol.link.quality import remedy_for_noise
from protocol.wire.class_counts import (
    BALANCED_ACCURACY,
    USEFUL_BALANCED_ACCURACY,
    beats_majority,
    majority_accuracy,
)

NO_BETTER = "is no better than always predicting the most frequent class"
HARMFUL_NMSE = 0.01
"""From this aggregation error on, it is a likelier cause of a poor score than the settings of training."""


def majority_baseline(run: History) -> float | None:
    """Return the baseline's accuracy on the common or pooled test set; None if it is unknown."""
    reports = run.last_classes().values()
    if (counts := pooled_counts(reports)) is None:
        return next((report.majority_accuracy for report in reports), None)
    return majority_accuracy(counts) if counts else None


def majority_warnings(run: History, experiment: Experiment) -> Iterator[str]:
    """Warn if the devices or their averaged model do not beat the baseline, unless training broke down."""
    baseline, values = majority_baseline(run), run.last_values("accuracy")
    if not baseline or not values or run.honest(run.diverged) or run.ended.how == "failed":
        return
    devices = (
        "the isolated devices"
        if experiment.aggregation.kind == "none" and run.num_devices > 1
        else "the devices"
    )
    scores = {devices: mean_over_devices(values, run.started.num_test)}
    if counts := pooled_counts(run.last_classes().values()):  # weights tokens as the baseline does
        scores[devices] = sum(row[3] for row in counts) / sum(row[1] for row in counts)
    recalls = run.last_values(BALANCED_ACCURACY)
    means = {BALANCED_ACCURACY: mean_over_devices(recalls, run.started.num_test)} if recalls else {}
    metrics = {devices: with_pooled(means, run.last_classes().values())}
    if run.mean_model and run.mean_model.round + 1 >= run.num_rounds:
        scores["the averaged model"] = run.mean_model.metrics["accuracy"]
        metrics["the averaged model"] = run.mean_model.metrics
    has_weights = experiment.task.favours_rare_classes  # `majority_notes` states the trade
    poor = [
        f"{name} ({score:.4f})"
        for name, score in scores.items()
        if not beats_majority(score, baseline, metrics[name].get(BALANCED_ACCURACY) if has_weights else None)
    ]
    if poor:
        yield (
            f"the accuracy of {' and of '.join(poor)} {NO_BETTER} ({baseline:.4f}); "
            f"{_remedy(baseline, run, experiment)}"
        )


def majority_notes(summary: SummaryFields) -> Iterator[str]:
    """Explain the low accuracy of a model whose class weights have worked."""
    baseline = summary.majority_accuracy
    if not baseline or summary.devices_diverged or any(NO_BETTER in line for line in summary.warnings):
        return
    for metrics in filter(_is_useful, (summary.mean_model_metrics, summary.metrics_mean)):
        if not beats_majority(metrics["accuracy"], baseline):
            yield (
                f"note: judge this run by its balanced accuracy ({metrics[BALANCED_ACCURACY]:.4f}); as is "
                f"usual when rare classes are favoured, plain accuracy ({metrics['accuracy']:.4f}) "
                f"{NO_BETTER} ({baseline:.4f})"
            )
            return


def _is_useful(metrics: dict[str, float]) -> bool:
    return metrics.get(BALANCED_ACCURACY, 0) >= USEFUL_BALANCED_ACCURACY


def _remedy(baseline: float, run: History, experiment: Experiment) -> str:
    if baseline == 1:
        return "the test set has only this class, so add samples of the others"
    if (nmse := noise_nmse(run)) >= HARMFUL_NMSE:
        return f"{NOISY} (NMSE {nmse:.3g}) may be the cause; {remedy_for_noise(experiment.radio)}"
    if reach_warnings(run, experiment):
        return "the devices did not learn together, so follow the warning about that first"
    if experiment.task.class_weights != "none":
        return "class weights trade accuracy for the recall of rare classes, so judge by balanced accuracy"
    if experiment.task.balances_decisions:
        return "task.decision_rule favours rare classes, so judge by balanced accuracy"
    if experiment.validation.is_on:
        return "the features may say too little; check the learning rate, or set task.decision_rule"
    return "train longer, check the learning rate, or set task.class_weights if some classes are rare"
