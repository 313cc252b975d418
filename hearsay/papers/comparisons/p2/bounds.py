"""P2: the mean squared gradient norm of a run against bounds B2 (digital) and B3 (analog)."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Shown
from hearsay.papers.comparisons.links import P_AXIS, arm_name, equal_weights, with_success
from hearsay.papers.comparisons.p2.complexity import (
    CONSTANTS,
    GRADIENT_AXIS,
    mean_gradient,
    promised_settings,
    training_of,
)
from hearsay.papers.curves import RED, Curve, draw_curves, dress, panels, ticks_at
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.theory.bounds import analog_bound, gossip_bound
from protocol.theory.gossip.contraction import consensus_rate, contraction

_ANALOG: Settings = {"radio.kind": "analog", "radio.analog.payload": "models"}


class _Panel(NamedTuple):
    """The arms that test one bound, each with its value of p or of the SNR."""

    bound: str
    claim: str
    x_label: str
    arms: Mapping[str, float]


def gradients_against_bounds(
    file: Path,
    *,
    successes: Sequence[float],
    snrs_db: Sequence[float],
    promised_at: float,
    seeds: Sequence[int],
) -> Comparison:
    """Compare gradients with B2 over p and with B3 over the SNR, in the rounds of (20) at p = promised_at.

    successes: values of p, at all of which B2 holds.
    """
    settings = promised_settings(hearsay.load_experiment(file), "complete", promised_at)
    base = hearsay.load_experiment(file, settings)
    digital = {arm_name("digital", p): p for p in successes}
    analog = {f"analog, {snr_db:g} dB": snr_db for snr_db in snrs_db}
    bounds = {arm: _b2(base, p) for arm, p in digital.items()}
    bounds |= {arm: _b3(base, snr_db) for arm, snr_db in analog.items()}
    shown = (
        _Panel("B2", "Digital: B2 holds at each p", P_AXIS, digital),
        _Panel("B3", "Analog: B3 holds at each SNR", "SNR of every link [dB]", analog),
    )
    return Comparison(
        name="bounds",
        title="Measured gradients against bounds B2 and B3",
        text=f"{base.devices} devices in a complete graph have quadratic losses with different minima, and "
        f"exact gradients. They take {base.rounds} rounds at the learning rate "
        f"{base.training.learning_rate:.3g}, at which the bounds hold. These limit the squared norm of the "
        "gradient of the mean loss, averaged over all rounds. B2 is computed from constants, rounds and p "
        "alone. B3 adds the noise for models of norm 1, as at the start; they shrink from there. Nothing is "
        "fitted. Devices that do not learn or do not mix exceed both bounds.",
        file=file,
        arms=(
            *(Arm(arm, {**settings, **with_success(base, p)}) for arm, p in digital.items()),
            *(Arm(arm, {**settings, **_ANALOG, "radio.snr_db": snr_db}) for arm, snr_db in analog.items()),
        ),
        seeds=tuple(seeds),
        show=partial(_show, shown, bounds),
    )


def _b2(base: hearsay.Experiment, p: float) -> float:
    rate = consensus_rate(contraction(equal_weights(base.devices), p))
    return gossip_bound(CONSTANTS, training_of(base), consensus_rate=rate)


def _b3(base: hearsay.Experiment, snr_db: float) -> float:
    """Return B3 for a complete graph without fading, with (23) for models of norm 1."""
    noise_power = (1 / base.devices) ** 2 / 10 ** (snr_db / 10)
    return analog_bound(CONSTANTS, training_of(base), consensus_rate=1.0, noise_power=noise_power)


def _show(shown: Sequence[_Panel], bounds: Mapping[str, float], measured: Measured) -> Shown:
    figure, all_axes = panels(len(shown))
    verdicts = []
    for axes, (bound, claim, x_label, arms) in zip(all_axes, shown, strict=True):
        x = list(arms.values())
        dress(axes, f"gradients and {bound}", x_label, GRADIENT_AXIS, aside="mean and 95 % interval")
        axes.plot(x, [bounds[arm] for arm in arms], color=RED, label=f"bound {bound}")
        draw_curves(axes, [Curve("measured", x, measured.estimates(arms, mean_gradient))])
        axes.set_ylim(bottom=0)
        ticks_at(axes, x)
        axes.legend()
        cases = [Case(arm, measured.values(arm, mean_gradient), high=bounds[arm]) for arm in arms]
        verdicts.append(judge(claim, cases))
    columns: dict[str, Quantity] = {
        "measured": mean_gradient,
        "bound": lambda run: bounds[run.arm],
        "measured / bound": lambda run: mean_gradient(run) / bounds[run.arm],
    }
    return Shown(
        figure=figure,
        caption="The gap shows how loose the bounds are: they rank choices, and do not predict losses.",
        table=measured.table(bounds, columns),
        verdicts=tuple(verdicts),
        notes=(
            "The bounds are stated for the mean model, which here meets them even without links. Gradients "
            "are therefore measured at the devices' own models, which is stricter.",
        ),
    )
