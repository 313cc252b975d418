"""P2: the mean squared gradient norm of a run against bounds B2 (digital) and B3 (analog).

Every round is a calibration round: each device reports a sketch of the gradient at its own model. The sketch
of the mean gradient has the norm that the bounds limit, apart from the distance between the models.
"""

from collections.abc import Sequence
from functools import partial
from math import fsum
from pathlib import Path
from statistics import fmean

import numpy as np
from safetensors import SafetensorError
from safetensors.numpy import load_file

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, Table, written
from hearsay.papers.comparisons.links import equal_weights, with_success
from hearsay.papers.comparisons.p2.success import P_AXIS, training_of
from hearsay.papers.curves import (
    PALE,
    RED,
    Curve,
    draw_curves,
    dress,
    legend,
    log_scale,
    panels,
    ticks_at,
)
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.radio.analog import mean_noise_energy
from protocol.theory.bounds import analog_bound, gossip_bound
from protocol.theory.constants import Constants
from protocol.theory.gossip.contraction import consensus_rate, contraction

_GRADIENT = r"mean of $\|\nabla F\|^2$ over all rounds"


def gradients_against_bounds(
    file: Path, *, successes: Sequence[float], snrs_db: Sequence[float], seeds: Sequence[int]
) -> Comparison:
    """Compare measured gradients with B2 over p and with B3 over the SNR.

    successes: values of p, at all of which B2 holds.
    """
    base = hearsay.load_experiment(file)
    constants = base.theory.constants
    assert constants is not None, "the bounds need a task with known constants"
    calibrate: Settings = {"training.calibration_rounds": base.rounds}
    digital = [Arm(_digital(p), {**calibrate, **with_success(base, p)}) for p in successes]
    analog = [
        Arm(
            _analog(snr_db),
            {
                **calibrate,
                "radio.kind": "analog",
                "radio.analog.payload": "models",
                "radio.snr_db": snr_db,
            },
        )
        for snr_db in snrs_db
    ]
    return Comparison(
        name="bounds",
        title="Measured gradients against bounds B2 and B3",
        text=f"The same softmax regression, {base.devices} devices in a complete graph, {base.rounds} rounds "
        f"of one local step at the learning rate {base.training.learning_rate:g}, at which the bounds hold. "
        "They limit the squared norm of the gradient of the mean loss, averaged over all rounds. It is "
        "measured in every round from sketches of the devices' gradients, without the noise of minibatches. "
        "B2 is computed from constants, rounds and p alone, B3 also from the noise power, which depends on "
        "the norm of the models and the SNR. Nothing is fitted.",
        file=file,
        arms=(*digital, *analog),
        seeds=tuple(seeds),
        show=partial(_show, base, constants, tuple(successes), tuple(snrs_db)),
    )


def _show(
    base: hearsay.Experiment,
    constants: Constants,
    successes: Sequence[float],
    snrs_db: Sequence[float],
    measured: Measured,
) -> Shown:
    b2 = {p: _gossip_bound(base, constants, p) for p in successes}
    b3 = partial(_analog_bound, constants)
    figure, [left, right] = panels(2)
    dress(left, "gradients over digital links", P_AXIS, _GRADIENT)
    dress(
        right,
        "gradients over analog links",
        "SNR of every link [dB]",
        _GRADIENT,
        aside="mean and 95 % interval",
    )
    left.plot(successes, [b2[p] for p in successes], color=RED, label="bound B2")
    draw_curves(left, [Curve("measured", successes, measured.estimates(map(_digital, successes), gradient))])
    at_most = measured.estimates(map(_analog, snrs_db), b3)
    right.plot(snrs_db, [one.mean if one else np.nan for one in at_most], color=RED, label="bound B3")
    right.axhline(
        _gossip_bound(base, constants, 1.0),
        color=PALE,
        linewidth=1,
        linestyle=(0, (2, 2)),
        label="B2, without noise",
    )
    draw_curves(right, [Curve("measured", snrs_db, measured.estimates(map(_analog, snrs_db), gradient))])
    drawn = [*b2.values(), *(value for run in measured.runs for value in (gradient(run), b3(run)) if value)]
    log_scale((left, right), low=min(drawn) / 2, high=2 * max(drawn))
    for axes, x in ((left, successes), (right, snrs_db)):
        ticks_at(axes, x)
        legend(axes, place="upper right")
    return Shown(
        figure=figure,
        caption="Both panels have the same logarithmic axis. The gap shows how loose the bounds are: they "
        "rank choices, and do not predict losses.",
        table=Table(
            head=("links", "measured", "bound", "bound / measured", "seeds"),
            rows=[
                *(_row(measured, _digital(p), _constant(b2[p])) for p in successes),
                *(_row(measured, _analog(snr_db), b3) for snr_db in snrs_db),
            ],
        ),
        verdicts=(
            judge(
                "Digital: B2 holds at each p",
                [Case(f"p = {p:g}", measured.values(_digital(p), gradient), high=b2[p]) for p in successes],
            ),
            judge(
                "Analog: B3 holds at each SNR",
                [
                    Case(f"{snr_db:g} dB, measured / B3", _shares(measured, _analog(snr_db), b3), high=1.0)
                    for snr_db in snrs_db
                ],
            ),
        ),
        notes=(
            "Each device measures the gradient at its own model. If the models are at a distance d, the root "
            "of the mean is off by at most L d. B3 uses the norm of the final models.",
        ),
    )


def gradient(run: Run) -> float | None:
    """Return the squared norm of the gradient of the mean loss, mean over all rounds.

    Each of the N devices reports a sketch of g_i, its mean gradient over two minibatches, and the squared
    norm d_i of their difference. ||mean_i g_i||^2 - sum_i d_i / (4 N^2) has no noise of minibatches in the
    mean.
    """
    by_round = dict[int, list[tuple[Sequence[float], float]]]()
    for report in run.history.reports:
        if found := report.calibration:
            by_round.setdefault(report.round, []).append((found.sketch, found.difference_norm_sq))
    norms_sq = []
    for of_round in by_round.values():
        sketches, differences = zip(*of_round, strict=True)
        norm_sq = np.square(np.mean(sketches, axis=0)).sum()
        norms_sq.append(float(norm_sq) - fsum(differences) / (4 * len(differences) ** 2))
    return max(0.0, fmean(norms_sq)) if norms_sq else None


def _gossip_bound(base: hearsay.Experiment, constants: Constants, p: float) -> float:
    rate = consensus_rate(contraction(equal_weights(base.devices), p))
    return gossip_bound(constants, training_of(base), consensus_rate=rate)


def _analog_bound(constants: Constants, run: Run) -> float | None:
    """Return B3 with the noise power for models of this norm at the mean SNR; None without saved models."""
    try:
        models = [load_file(file) for file in run.folder.glob("device-*.safetensors")]
    except (OSError, SafetensorError):
        return None
    if not models:
        return None
    radio, weights = run.experiment.radio, equal_weights(run.experiment.devices)
    norm_sq = fsum(float(np.square(x, dtype=np.float64).sum()) for model in models for x in model.values())
    needs = weights[0, 1:] ** 2 * norm_sq / len(models) / 10 ** (radio.snr_db / 10)
    return analog_bound(
        constants,
        training_of(run.experiment),
        consensus_rate=consensus_rate(contraction(weights, 1.0)),
        noise_power=mean_noise_energy(needs, radio.fade, gain_threshold=radio.analog.gain_threshold),
    )


def _row(measured: Measured, arm: str, bound: Quantity) -> tuple[str, ...]:
    looseness = [1 / share for share in _shares(measured, arm, bound) if share > 0]
    return (
        arm,
        written(measured.estimate(arm, gradient)),
        written(measured.estimate(arm, bound)),
        written(hearsay.estimate(looseness)),
        f"{len(measured.of(arm))}",
    )


def _shares(measured: Measured, arm: str, bound: Quantity) -> list[float]:
    """Return the measured gradient divided by the bound, for each seed."""
    runs = measured.of(arm).values()
    pairs = [(gradient(run), bound(run)) for run in runs]
    return [found / most for found, most in pairs if found is not None and most is not None]


def _constant(value: float) -> Quantity:
    return lambda _run: value


def _digital(p: float) -> str:
    return f"digital, p = {p:g}"


def _analog(snr_db: float) -> str:
    return f"analog, {snr_db:g} dB"
