"""V3: loss spikes in pre-training under packet loss."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, packet_success
from hearsay.papers.comparisons.links import snr_db_for
from hearsay.papers.curves import Floats, dress, panels
from hearsay.papers.verdicts import judge_count
from hearsay.settings import Settings

IDEAL, CONTROL = "ideal radio", "control: bit errors accepted"
SPIKE_BITS = 0.1
"""Rise of a device's test loss above its lowest so far, in bits per byte, beyond which it is a spike."""
CONTROL_LOSS = 0.1
"""Share of packets that the control would lose, if it did not accept them."""


class Spikes(NamedTuple):
    """The loss spikes of all devices of a run."""

    number: int
    irrecoverable: int
    """Those that last until the run ends."""
    largest_rise: float


def count_spikes(losses: Floats) -> Spikes:
    """Count spikes in losses of shape (rounds, devices); a loss that is not finite is part of one."""
    lowest = np.fmin.accumulate(np.where(np.isfinite(losses), losses, np.nan))
    rises = np.where(np.isfinite(losses), losses - lowest, np.inf)
    is_high = rises > SPIKE_BITS
    begins = np.diff(is_high.astype(int), axis=0, prepend=0) > 0
    return Spikes(int(begins.sum()), int(is_high[-1].sum()), float(rises.max()))


def stability(
    file: Path, settings: Settings, *, packet_losses: Sequence[float], seeds: Sequence[int]
) -> Comparison:
    """Compare lossy radios with an ideal one, and with a control that is expected to have spikes."""
    # A diverged run is a result here.
    common = {**settings, "training.evaluate_every": 1, "training.allow_divergence": True}
    base = hearsay.load_experiment(file, common)

    def radio(loss: float) -> Settings:
        return {**common, "radio.snr": "given", "radio.snr_db": snr_db_for(base, 1 - loss)}

    lossy = [Arm(f"{100 * loss:g} % packet loss", radio(loss)) for loss in packet_losses]
    return Comparison(
        name="stability",
        title="Loss spikes under packet loss",
        text=f"{base.devices} devices pre-train for {base.rounds} rounds of {base.training.local_steps} "
        "steps, and are tested after each round. A spike lasts while a device's test loss is not finite, or "
        f"more than {SPIKE_BITS:g} bits per byte above its lowest so far. It is irrecoverable if it lasts "
        "until the run ends. The control mixes corrupted packets into the model instead of dropping them.",
        file=file,
        arms=(
            Arm(IDEAL, {**common, "radio.kind": "ideal"}),
            *lossy,
            Arm(CONTROL, {**radio(CONTROL_LOSS), "radio.bad_packets": "accept"}),
        ),
        seeds=tuple(seeds),
        show=partial(_show, [arm.name for arm in lossy]),
    )


def _show(lossy: Sequence[str], measured: Measured) -> Shown:
    figure, [left, right] = panels(2, height=3.4)
    for axes, title, arms in (
        (left, "corrupted packets dropped", (IDEAL, *lossy)),
        (right, CONTROL, [CONTROL]),
    ):
        dress(axes, title, "round", "test loss [bits per byte]")
        for number, arm in enumerate(arms):
            for run in list(measured.of(arm).values())[:1]:
                lines = axes.plot(_losses(run), color=f"C{number}", linewidth=1)
                lines[0].set_label(arm)
    left.legend()
    columns: dict[str, Quantity] = {
        "packets arrived": packet_success,
        "spikes": lambda run: _spikes(run).number,
        "irrecoverable": lambda run: _spikes(run).irrecoverable,
        "largest rise [bits per byte]": lambda run: _spikes(run).largest_rise,
        "bits per byte": lambda run: run.summary.score_mean,
    }
    found = [_spikes(run) for run in measured.runs if run.arm in lossy]
    return Shown(
        figure=figure,
        caption="Each device of the first seed.",
        table=measured.table((IDEAL, *lossy, CONTROL), columns),
        verdicts=(
            judge_count(
                "Training under packet loss has no irrecoverable loss spike",
                [one.irrecoverable for one in found],
                noun="irrecoverable spike",
            ),
            judge_count("It has no loss spike at all", [one.number for one in found], noun="spike"),
            judge_count(
                "Every run of the control has a spike",
                [not _spikes(run).number for run in measured.of(CONTROL).values()],
                noun="exception",
            ),
        ),
    )


def _losses(run: Run) -> Floats:
    """Return the test loss of each round and device; nan where a device has not reported."""
    losses = np.full((run.experiment.rounds, run.experiment.devices), np.nan)
    losses[run.rounds["round"], run.rounds["device"]] = run.rounds["bits_per_byte"]
    return losses


def _spikes(run: Run) -> Spikes:
    return count_spikes(_losses(run))
