"""P2: digital against analog transmission over the SNR, at equal bandwidth, time and energy."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import hearsay
from hearsay.papers.comparison import (
    PILOT_SEEDS,
    Arm,
    Comparison,
    Measured,
    Pilot,
    Quantity,
    Shown,
    accuracy,
    consensus_distance,
    packet_success,
    total_j,
)
from hearsay.papers.curves import INK, PALE, Curve, draw_curves, dress, legend, panels, ticks_at
from hearsay.papers.verdicts import Case, judge, judge_count
from hearsay.settings import Settings
from protocol.link.channel import frame_layout

DIGITAL, ANALOG = "digital", "analog"
REFERENCES: Mapping[str, Settings] = {
    "ideal links": {"radio.kind": "ideal"},
    "isolated": {"aggregation.kind": "none"},
}
CHANNEL: Settings = {
    "radio.fading": "rayleigh",
    "radio.bandwidth_hz": 1e5,  # so slow that the radio, not computing, takes most of the time and energy
    "radio.grid": "fitted",
    "device.rx_power_w": 0,
}
RADIOS: Mapping[str, Settings] = {
    DIGITAL: {"radio.modulation": "shannon", "codec.kind": "rotated"},
    ANALOG: {"radio.kind": "analog"},
}
POWER_DBM = 20.0
BACK_OFF_DB = 1.2
"""In a ring, an analog sender has two turns at about two thirds of its power; a digital broadcast has one."""
CODECS: Mapping[float, Sequence[tuple[int, int]]] = {
    0: ((1, 8), (1, 4), (2, 6), (1, 2)),
    10: ((1, 2), (2, 3), (2, 2), (1, 1)),
    20: ((2, 2), (1, 1), (4, 2), (2, 1)),
}
"""Digital candidates by SNR: bits per parameter, and the number of analog rounds that one round replaces."""
PAYLOADS: Mapping[float, Sequence[tuple[str, float]]] = {
    0: (("differences", 0.25), ("models", 0.15), ("models", 0.4), ("models", 0.7)),
    10: (("differences", 0.7), ("models", 0.4), ("models", 0.8), ("models", 1.0)),
    20: (("differences", 0.8), ("differences", 1.0), ("models", 1.0), ("models", 0.6)),
}
"""Analog candidates by SNR: the payload, and the step of mixing."""
RESOURCES: Mapping[str, Quantity] = {
    "time [s]": lambda run: run.summary.air_s,
    "radiated [J]": lambda run: run.summary.joules_tx,
    "energy [J]": total_j,
}
SLACK = 0.1
"""Share by which a resource may differ between the schemes; the radiated energy varies with the fades."""
HEADER_BITS, NORM_BITS = 480, 32


def digital_against_analog(
    file: Path,
    settings: Settings,
    *,
    num_parameters: int,
    snrs_db: Sequence[float],
    seeds: Sequence[int],
    has_pilot: bool = True,
) -> Comparison:
    """Compare both schemes on a ring; without a pilot, each takes its third candidate."""
    base = hearsay.load_experiment(file, settings)
    tried = slice(None) if has_pilot else slice(2, 3)
    arms = [Arm(name, {**settings, **changes}) for name, changes in REFERENCES.items()]
    for snr_db in snrs_db:
        digital = [_digital(base, num_parameters, *one) for one in CODECS[snr_db][tried]]
        analog = [_analog(*one) for one in PAYLOADS[snr_db][tried]]
        for scheme, less_db, candidates in ((DIGITAL, 0.0, digital), (ANALOG, BACK_OFF_DB, analog)):
            power = {"radio.tx_power_dbm": POWER_DBM - less_db, "radio.snr_db": snr_db - less_db}
            radio = {**CHANNEL, **RADIOS[scheme], **power}
            arms.append(Arm.tuned(_name(scheme, snr_db), {**settings, **radio}, candidates))
    return Comparison(
        name=f"schemes-{base.name.removeprefix('p2-')}",
        title=f"Digital against analog transmission, at equal bandwidth, time and energy ({base.name})",
        text=f"{base.devices} devices in a ring take the same local steps, and have the airtime of "
        f"{base.rounds} analog exchanges in the same band, with one Rayleigh fade per link and round. Analog "
        "devices send models or differences over the air, and may damp their mixing. Digital devices "
        "broadcast quantised differences with an ideal channel code, at the lowest rate that fits into this "
        "airtime, headers and acknowledgements included. They may exchange less often, at a lower rate with "
        "fewer outages. An analog device sends to each neighbour separately, so its power and SNR are "
        f"{BACK_OFF_DB:g} dB lower, which makes the radiated energy equal. Receiving is free for both. "
        "Only analog senders know their channel, exactly and at no cost.",
        file=file,
        arms=tuple(arms),
        seeds=tuple(seeds),
        show=partial(_show, base.name.removeprefix("p2-"), tuple(snrs_db)),
        pilot=Pilot(PILOT_SEEDS, "accuracy", accuracy) if has_pilot else None,
    )


def _digital(base: hearsay.Experiment, num_parameters: int, bits: int, num_merged: int) -> Settings:
    """Return a codec, and the rate at which its slot equals num_merged analog ones (docs/access.md)."""
    coded = hearsay.load_experiment(base, {**RADIOS[DIGITAL], "codec.bits": bits})
    layout = frame_layout(coded, num_parameters)
    analog_symbols = num_parameters / 2 + 3 * (HEADER_BITS + NORM_BITS)
    side_symbols = HEADER_BITS + 2 * (HEADER_BITS + layout.num_packets)
    return {
        "codec.bits": bits,
        "radio.spectral_efficiency": round(layout.num_bits / (num_merged * analog_symbols - side_symbols), 4),
        "aggregation.step": 0.6 if bits == 1 else 1.0,  # as docs/compression.md recommends
        "rounds": base.rounds // num_merged,
        "training.local_steps": base.training.nominal_local_steps * num_merged,
    }


def _analog(payload: str, step: float) -> Settings:
    no_refresh = {"radio.analog.refresh_rounds": 0} if payload == "differences" else {}  # it would be digital
    return {"radio.analog.payload": payload, **no_refresh, "aggregation.step": step}


def _show(task: str, snrs_db: Sequence[float], measured: Measured) -> Shown:
    pairs = {snr_db: (_name(ANALOG, snr_db), _name(DIGITAL, snr_db)) for snr_db in snrs_db}
    gains = {snr_db: measured.differences(*pair, accuracy) for snr_db, pair in pairs.items()}
    figure, [left, right] = panels(2, height=3.4)
    dress(left, f"test accuracy, {task}", "mean SNR [dB]", "accuracy", aside="mean and 95 % interval")
    dress(right, "advantage of analog transmission", "mean SNR [dB]", "analog - digital, paired by seed")
    lines = {scheme: [_name(scheme, snr_db) for snr_db in snrs_db] for scheme in (DIGITAL, ANALOG)}
    draw_curves(
        left, [Curve(one, snrs_db, measured.estimates(arms, accuracy)) for one, arms in lines.items()]
    )
    for name, dashes in zip(REFERENCES, ("-", ":"), strict=True):
        if found := measured.estimate(name, accuracy):
            left.axhline(found.mean, color=PALE, linewidth=1.2, linestyle=dashes, label=name)
    draw_curves(right, [Curve("", snrs_db, [hearsay.estimate(one) for one in gains.values()])])
    right.axhline(0, color=INK, linewidth=1)
    legend(left)
    for axes in (left, right):
        ticks_at(axes, snrs_db)
    columns = {"accuracy": accuracy, "consensus distance": consensus_distance, "delivered": packet_success}
    return Shown(
        figure=figure,
        caption="The SNR is that of the digital links. Time and energy in the table are from the ledgers of "
        "the runs; energy includes computing, compression and idling. Each SNR has its own verdict, without "
        "a correction for their number.",
        table=measured.table(
            (*(arm for pair in pairs.values() for arm in pair), *REFERENCES), {**columns, **RESOURCES}
        ),
        verdicts=(
            judge(
                f"Both schemes spend equal time, radiated energy and total energy, within {100 * SLACK:g} %",
                [
                    Case(f"{name} at {snr_db:g} dB, ratio", measured.ratios(*pair, one), 1 - SLACK, 1 + SLACK)
                    for snr_db, pair in pairs.items()
                    for name, one in RESOURCES.items()
                ],
            ),
            judge_count(
                "No device diverges or leaves",
                [len(run.summary.devices_diverged) + len(run.summary.devices_left) for run in measured.runs],
                noun="device",
            ),
            *(
                judge(
                    f"At {snr_db:g} dB analog transmission is more accurate than digital",
                    [Case("accuracy gained", one, low=0.0)],
                )
                for snr_db, one in gains.items()
            ),
        ),
    )


def _name(scheme: str, snr_db: float) -> str:
    return f"{scheme}, {snr_db:g} dB"
