"""P2: analog gossip against SNR, with models or with differences from refreshed copies."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import hearsay
from hearsay.papers.comparison import (
    Arm,
    Comparison,
    Measured,
    Shown,
    Table,
    accuracy,
    consensus_distance,
    total_j,
)
from hearsay.papers.comparisons.p2.loss_threshold import accuracy_and_consensus
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings

TOLERANCE = 0.02
"""Difference in accuracy that counts as none."""
PAYLOADS: Mapping[str, Settings] = {
    "models": {"radio.analog.payload": "models"},
    "differences, refreshed": {
        "radio.analog.payload": "differences",
        "radio.analog.refresh_rounds": 5,
        "radio.modulation": "bpsk",
        "radio.arq": "selective_repeat",
        "radio.max_attempts": 8,
    },
}


def analog_over_snr(
    file: Path, settings: Settings, *, snrs_db: Sequence[float], seeds: Sequence[int]
) -> Comparison:
    """Compare both payloads over the SNR."""
    base = hearsay.load_experiment(file, settings)
    on = {
        **settings,
        "radio.kind": "analog",
        "radio.fading": "rayleigh",
        "radio.coherence_packets": 1,
    }
    return Comparison(
        name=f"analog-{base.name.removeprefix('p2-')}",
        title=f"Analog gossip against SNR: models or refreshed differences ({base.name})",
        text=f"{base.devices} devices in a {base.graph.kind} send their parameters as analog amplitudes, and "
        "the signals of neighbours add up in the air. Senders invert their fades, and are silent below a "
        "gain of 0.1. The noise is proportional to the norm of the sent vector. A model does not shrink, so "
        "sending models adds as much noise in every round. The difference from a copy that the receiver "
        "holds shrinks as training converges. Every 5 rounds digital frames replace the copies, over BPSK "
        "and in up to 8 attempts, each in a new fade. These frames cost energy and can be lost like any "
        "others; over worse links than these, hardly any would arrive.",
        file=file,
        arms=tuple(
            Arm(_name(payload, snr_db), {**on, **changes, "radio.snr_db": snr_db})
            for payload, changes in PAYLOADS.items()
            for snr_db in snrs_db
        ),
        seeds=tuple(seeds),
        show=partial(_show, tuple(snrs_db)),
    )


def _show(snrs_db: Sequence[float], measured: Measured) -> Shown:
    arms = {payload: [_name(payload, snr_db) for snr_db in snrs_db] for payload in PAYLOADS}
    figure, [left, right] = accuracy_and_consensus(measured, "mean SNR of every link [dB]", snrs_db, arms)
    left.legend()
    right.legend()
    right.set_yscale("log")
    left.set_ylim(0, 1)
    models, differences = PAYLOADS
    low = min(snrs_db)
    columns = (accuracy, consensus_distance, total_j)
    return Shown(
        figure=figure,
        caption="Rayleigh fading, truncated channel inversion, over-the-air sums, mixing without damping.",
        table=Table(
            head=("sent", "SNR [dB]", "accuracy", "consensus distance", "energy [J]", "seeds"),
            rows=[
                (payload, f"{snr_db:g}", *measured.cells(_name(payload, snr_db), *columns))
                for payload in PAYLOADS
                for snr_db in snrs_db
            ],
        ),
        verdicts=(
            judge(
                f"At {low:g} dB refreshed differences are more accurate than models",
                [Case("accuracy gained", _gains(measured, low), low=0.0)],
            ),
            judge(
                f"At {low:g} dB refreshed differences have a smaller consensus distance",
                [
                    Case(
                        "ratio of distances",
                        measured.ratios(_name(differences, low), _name(models, low), consensus_distance),
                        high=1.0,
                    )
                ],
            ),
            judge(
                f"At {max(snrs_db):g} dB models are as accurate as differences, within {TOLERANCE:g}",
                [Case("accuracy gained by differences", _gains(measured, max(snrs_db)), high=TOLERANCE)],
            ),
        ),
    )


def _gains(measured: Measured, snr_db: float) -> list[float]:
    models, differences = PAYLOADS
    return measured.differences(_name(differences, snr_db), _name(models, snr_db), accuracy)


def _name(payload: str, snr_db: float) -> str:
    return f"{payload}, {snr_db:g} dB"
