"""Predicts a measured run on the link of `--link`: as it is, with overlap, and with compression."""

from math import ceil, isfinite

from hearsay.bench.cases import changed
from hearsay.bench.link import Link
from hearsay.bench.record import Measurement, Prediction
from hearsay.bench.traffic import Traffic
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

OVERLAP = "aggregation.overlap_steps"
CODECS = ("int8", "rotated")
"""The codecs that are tried, if the experiment accepts them and they shorten its frames."""


def require_predictable(experiment: Experiment) -> None:
    """Raise BadInput unless all devices wait for one whole exchange in each round."""
    aggregation = experiment.aggregation
    runtime = experiment.runtime
    unsupported = {
        "aggregation.staleness_rounds": aggregation.staleness_rounds > 0,
        "aggregation.secure": aggregation.is_secure,
        "aggregation.clusters": aggregation.kind == "server" and aggregation.clusters > 1,
        "runtime.round_deadline_wall_s": isfinite(runtime.round_deadline_wall_s),
        "runtime.clock = paced": runtime.clock == "paced",
    }
    for setting, is_used in unsupported.items():
        if is_used:
            raise BadInput(
                f"--link: cannot predict a run with {setting}; measure it without that setting, or on real "
                "hosts with --listen"
            )


def predict(
    measured: Measurement, traffic: Traffic, experiment: Experiment, link: Link, rounds: int | None
) -> tuple[Prediction, ...]:
    """Return the prediction for an experiment, and then those for changes that would shorten its rounds.

    rounds: those of the whole run, if they are known.
    """
    local_s = measured.usual_period_wall_s
    step_s = _step_wall_s(measured)
    predictions: list[Prediction] = []
    # Each overlapped step costs some progress, so no more are suggested than the exchange lasts.
    num_steps = ceil(traffic.wall_s(experiment, link) / step_s) if step_s else 0
    overlap = f"{OVERLAP}={min(num_steps, ceil(measured.local_steps or 0))}"
    for override in ("", overlap, *(f"codec.kind={kind}" for kind in CODECS)):
        try:
            variant = changed(experiment, [override]) if override else experiment
            exchange_s = traffic.recoded(experiment, variant).wall_s(variant, link)
        except BadInput:  # the experiment refuses it, or the codec does not fit the packets or the model
            continue
        hidden_s = min(variant.overlap_steps, measured.local_steps or 0) * step_s
        added_s = max(0.0, exchange_s - hidden_s) + traffic.validation_wall_s(experiment, link)
        if predictions and added_s >= predictions[0].link_wall_s:
            continue
        total_s = measured.projected_wall_s
        prediction = Prediction(
            override=override,
            link_wall_s=added_s,
            period_wall_s=local_s + added_s,
            projected_wall_s=None if total_s is None or rounds is None else total_s + rounds * added_s,
        )
        predictions.append(prediction)
    return tuple(predictions)


def _step_wall_s(measured: Measurement) -> float:
    """Return the training time of one local step on the slowest device."""
    train_s = max(device.stages["train"].mean for device in measured.each_device)
    return train_s / measured.local_steps if measured.local_steps else 0.0
