"""What a site keeps from the coordinator in a run with `aggregation.secure`."""

from protocol.wire.messages.from_device import Report
from protocol.wire.messages.validation import VALIDATION_LOSS
from protocol.wire.training_metrics import split_metrics


def without_own_losses(report: Report) -> Report:
    """Return a report without what describes the site's own update: its losses, and a hash of its result."""
    metrics, _ = split_metrics(report.metrics)
    metrics.pop(VALIDATION_LOSS, None)
    changes = {"loss": None, "metrics": metrics, "steps_hash": "", "finite": not report.diverged}
    return report.model_copy(update=changes)
