"""P2: the error that analog noise accumulates, against the scaling of B3 with noise, fading and graph."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, written
from hearsay.papers.comparisons.links import mixing_weights
from hearsay.papers.comparisons.p2.complexity import training_of
from hearsay.papers.comparisons.p2.scaling import SCORE, SLACK, proportional
from hearsay.papers.curves import dots, dress, panels
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.radio.analog import mean_noise_energy
from protocol.theory.bounds import noise_gain
from protocol.theory.constants import Constants
from protocol.theory.fading_distributions import equally_likely_gains
from protocol.theory.gossip.contraction import consensus_rate, contraction

CONSTANTS = Constants(smoothness=1.5, gradient_variance=0.0, heterogeneity=0.0, initial_gap=0.0)
AT_THE_MINIMUM: Settings = {
    "data.spread": 0.0,
    "data.gap": 0.0,
    "training.learning_rate": 0.0125,  # B3 holds in every arm
    "training.evaluate_every": 5,
    "radio.kind": "analog",
    "radio.analog.payload": "models",
    "radio.snr_db": 25,
}
PLAIN, COMPLETE = "ring, 25 dB", "complete, 25 dB"
SNRS_DB: Mapping[str, float] = {"ring, 15 dB": 15, PLAIN: 25, "ring, 35 dB": 35}
THRESHOLDS: Mapping[str, float] = {f"Rayleigh, threshold {one:g}": one for one in (0.03, 0.3)}


def accumulation(file: Path, *, rounds: int, seeds: Sequence[int]) -> Comparison:
    """Compare the error from analog noise with (23) to (25) of docs/theory.md."""
    base = hearsay.load_experiment(file)
    fading: Settings = {"radio.fading": "rayleigh", "radio.coherence_packets": 1}
    arms: dict[str, Settings] = {
        **{arm: {"radio.snr_db": snr_db} for arm, snr_db in SNRS_DB.items()},
        **{arm: {**fading, "radio.analog.gain_threshold": one} for arm, one in THRESHOLDS.items()},
        COMPLETE: {"graph.kind": "complete"},
    }
    return Comparison(
        name="accumulation",
        title="Accumulated error of analog gossip against noise, fading and graph",
        text=f"{base.devices} devices share one quadratic loss, start at its minimum, and send their models "
        f"over the air for {rounds} rounds. All error then comes from the channel, and B2 is 0. The error is "
        "the squared gradient norm at the devices' own models, averaged over the second half of the run. "
        "By (24) and (25) of `hearsay docs theory` it is proportional to the noise power, so the largest "
        "tolerable sum of noise is proportional to the target. The arms with fading use the ring at 25 dB, "
        "and truncated channel inversion with the given threshold.",
        file=file,
        arms=tuple(Arm(arm, {**AT_THE_MINIMUM, "rounds": rounds, **one}) for arm, one in arms.items()),
        seeds=tuple(seeds),
        show=_show,
    )


def _show(measured: Measured) -> Shown:
    def as_predicted(label: str, arm: str, quantity: Quantity) -> Case:
        return Case(label, measured.ratios(arm, PLAIN, quantity), 1 - SLACK, 1 + SLACK)

    arms = [*SNRS_DB, *THRESHOLDS, COMPLETE]
    by_graph = hearsay.estimate(measured.ratios(COMPLETE, PLAIN, _tolerance))
    figure, [left, right] = panels(2)
    dress(left, "error", "squared gradient norm, mean and 95 % interval", "")
    dress(right, "tolerable noise", "measured / predicted", "")
    series: dict[str, Quantity] = {"measured": error, "B3": _bound}
    dots(left, arms, {name: measured.estimates(arms, one) for name, one in series.items()})
    dots(right, arms, {"": measured.estimates(arms, _tolerance)})
    left.set_xscale("log")
    right.set_xlim(left=0)
    noise = {arm: 10 ** (-snr_db / 10) for arm, snr_db in SNRS_DB.items()}
    within = f"within {100 * SLACK:g} %"
    return Shown(
        figure=figure,
        caption="Right: the factor by which devices tolerate more noise than (25) allows. It would be the "
        "same in all arms if the formula predicted the scaling exactly.",
        table=measured.table(
            arms, {"noise power": _noise_power, **series, "tolerable noise, measured / predicted": _tolerance}
        ),
        notes=(
            "B3 is stated for the mean model. The error of the devices' own models also includes their "
            "distance from it, which is the source of the bound's term in delta. It is never the smaller "
            "one, so this test is stricter than the bound.",
            f"Tightness: the factor on the right is {written(by_graph)} times as large on the complete graph "
            "as on the ring. An upper bound need not be equally tight on both.",
        ),
        verdicts=(
            judge(
                f"The error is proportional to the noise power, with an exponent within {SLACK:g} of 1",
                [proportional("exponent", measured, noise, error)],
            ),
            judge(
                f"Fading raises the error by the predicted factor, {within}",
                [as_predicted(f"{arm}, predicted / measured", arm, _tolerance) for arm in THRESHOLDS],
            ),
            judge(
                "Noise within the limit (25) meets the target: the error is at most B3 in every arm",
                [Case(f"{arm}, measured / B3", measured.values(arm, _share), high=1.0) for arm in arms],
            ),
        ),
    )


def error(run: Run) -> float:
    """Return the squared gradient norm, mean over devices and over the second half of the rounds."""
    return float(run.rounds[SCORE][run.rounds["round"] >= run.experiment.rounds // 2].mean())


def _noise_power(run: Run) -> float:
    """Return nu^2 of (23) for models of norm 1, mean over the fades."""
    radio, weights = run.experiment.radio, mixing_weights(run)[0, 1:]
    needs = weights[weights > 0] ** 2 / 10 ** (radio.snr_db / 10)
    return mean_noise_energy(needs, radio.fade, gain_threshold=radio.analog.gain_threshold)


def _bound(run: Run) -> float:
    radio = run.experiment.radio
    sending = float(np.mean(equally_likely_gains(radio.fade) >= radio.analog.gain_threshold))
    rate = consensus_rate(contraction(mixing_weights(run), sending))
    return _noise_power(run) * noise_gain(CONSTANTS, training_of(run.experiment), consensus_rate=rate)


def _share(run: Run) -> float:
    return error(run) / _bound(run)


def _tolerance(run: Run) -> float:
    """Return the measured over the predicted tolerable noise, which is inverse to the error."""
    return _bound(run) / error(run)
