"""Predicts a measured run on the link of `--link`: as it is, and with changes that would shorten it."""

from math import ceil, isfinite
from statistics import fmean

from hearsay.bench.cases import changed
from hearsay.bench.link import Link
from hearsay.bench.record import Measurement, Prediction
from hearsay.bench.traffic import Traffic
from hearsay.bench.uploads import (
    checkpoints_wall_s,
    ending_wall_s,
    evaluation_wall_s,
    hidden_evaluation_wall_s,
)
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment

OVERLAP = "aggregation.overlap_steps"
CODECS = ("int8", "rotated")
"""The codecs that are tried, if the experiment accepts them and they shorten its frames."""
WITHOUT_UPLOADS = ("training.evaluate=split", "runtime.site_files=local")
MIN_GAIN = 0.02
"""A change of a setting is suggested only if it saves this fraction of the predicted time per round."""
_WORK, _EVALUATION = "the computing of the devices", "the evaluation"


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
    step_s = fmean(one.step_wall_s for one in traffic.rounds)
    predictions: list[Prediction] = []
    # Each overlapped step costs some progress, so no more are suggested than the exchange lasts.
    num_steps = ceil(traffic.wall_s(experiment, link) / step_s) if step_s else 0
    overlap = f"{OVERLAP}={min(num_steps, ceil(measured.local_steps or 0))}"
    for override in ("", overlap, *(f"codec.kind={kind}" for kind in CODECS), *WITHOUT_UPLOADS):
        try:
            variant = changed(experiment, [override]) if override else experiment
            hidden_s = min(variant.overlap_steps, measured.local_steps or 0) * step_s
            parts_s = _parts_s(
                measured, traffic.recoded(experiment, variant), variant, link, rounds, hidden_s
            )
        except BadInput:  # the experiment refuses it, or the codec does not fit the packets or the model
            continue
        period_s = sum(parts_s.values())
        if predictions and period_s > (1 - MIN_GAIN) * predictions[0].period_wall_s:
            continue
        total_s = None
        if measured.projected_wall_s is not None and rounds is not None:
            once_s = measured.projected_wall_s - rounds * measured.usual_period_wall_s
            total_s = once_s + rounds * period_s + ending_wall_s(traffic, variant, link)
        of_devices = [_WORK, _EVALUATION]
        of_link = [name for name in parts_s if name not in of_devices]
        link_s = sum(parts_s[name] for name in of_link)
        largest = max(of_devices if link_s < period_s / 2 else of_link, key=parts_s.__getitem__)
        prediction = Prediction(
            override=override,
            link_wall_s=link_s,
            period_wall_s=period_s,
            projected_wall_s=total_s,
            limit=f"{largest} ({parts_s[largest] / period_s:.0%})",
        )
        predictions.append(prediction)
    return tuple(predictions)


def _parts_s(
    measured: Measurement,
    traffic: Traffic,
    experiment: Experiment,
    link: Link,
    rounds: int | None,
    hidden_s: float,
) -> dict[str, float]:
    """Break down the predicted seconds per round by cause; `hidden_s` of training overlap communication."""
    exchange_s = traffic.wall_s(experiment, link)
    transfer_s = traffic.wall_s(experiment, link.model_copy(update={"delay_wall_s": 0.0}))
    shown = max(0.0, 1 - hidden_s / exchange_s) if exchange_s else 0.0
    evaluation_s = (measured.evaluation_wall_s or 0.0) - hidden_evaluation_wall_s(traffic, experiment, link)
    parts_s = {
        _WORK: fmean(one.work_wall_s for one in traffic.rounds),
        _EVALUATION: max(0.0, evaluation_s),
        "the rate of the link": shown * transfer_s,
        "the delay of the link": shown * (exchange_s - transfer_s)
        + traffic.validation_wall_s(experiment, link),
    }
    uploads_s = evaluation_wall_s(traffic, experiment, link, parts_s[_WORK])
    return parts_s | {
        "the uploads for the evaluation of the averaged model": uploads_s,
        "the uploads of checkpoints": checkpoints_wall_s(
            traffic,
            experiment,
            link,
            rounds,
            period_s=sum(parts_s.values()),
            busy_s=transfer_s,
            uploads_s=uploads_s,
        ),
    }
