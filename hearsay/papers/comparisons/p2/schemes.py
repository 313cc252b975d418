"""P2: digital against analog transmission on several channels, at equal bandwidth, time and energy."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from math import log2
from pathlib import Path
from typing import NamedTuple, cast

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
from hearsay.papers.curves import INK, PALE, dots, dress, panels
from hearsay.papers.verdicts import Case, judge, judge_count
from hearsay.settings import Settings
from protocol.link.channel import frame_layout

DIGITAL, ANALOG = "digital", "analog"
REFERENCES: Mapping[str, Settings] = {
    "ideal links": {"radio.kind": "ideal"},
    "isolated": {"aggregation.kind": "none"},
}
COMMON: Settings = {
    "radio.bandwidth_hz": 1e5,  # so slow that the radio, not computing, takes most of the time and energy
    "radio.grid": "fitted",
    "device.rx_power_w": 0,
}
RADIOS: Mapping[str, Settings] = {
    DIGITAL: {"radio.modulation": "shannon", "codec.kind": "rotated"},
    ANALOG: {"radio.kind": "analog"},
}
POWER_DBM = 20.0
BACK_OFF_DB = {"rayleigh": 1.2, "none": 2.6}
"""In a ring, a digital broadcast has one turn, and an analog sender has two. It uses about two thirds of its
power in each with fading, and nearly all of it without. The latter is for 16,000 to 20,000 parameters."""
DIGITAL_STEPS = (1.0, 0.7)
"""The steps of mixing that are tried with each codec."""
PAYLOADS = (
    *(("models", step) for step in (0.15, 0.4, 0.6, 0.8, 1.0)),
    *(("differences", step) for step in (1.0, 0.7, 0.25)),
)
"""The analog candidates, as many as digital ones: the payload, and the step of mixing."""
RESOURCES: Mapping[str, Quantity] = {
    "time [s]": lambda run: run.summary.air_s,
    "radiated [J]": lambda run: run.summary.joules_tx,
    "energy [J]": total_j,
}
SLACK = 0.1
"""Share by which a resource may differ between the schemes; the radiated energy varies with the fades."""
HEADER_BITS, NORM_BITS = 480, 32


class Channel(NamedTuple):
    """One channel on which the schemes are compared."""

    fading: str
    snr_db: float
    codecs: tuple[tuple[int, int], ...]
    """Digital candidates: bits per parameter, and the number of analog rounds that one round replaces.
    The first four that the channel can carry are tried."""
    gain_error_variance: float = 0.0
    """The error of the analog senders' channel estimates. Digital senders use no estimate."""
    analog_step: float = 1.0
    """The step of analog mixing in a comparison without a pilot."""

    def __str__(self) -> str:
        fading = "no fading" if self.fading == "none" else "Rayleigh"
        errors = ", estimation errors" if self.gain_error_variance else ""
        return f"{fading}, {self.snr_db:g} dB{errors}"

    def arm_name(self, scheme: str) -> str:
        """Return the name of a scheme's arm. Channels that differ only in estimates share the digital one."""
        return f"{scheme}, {self if scheme == ANALOG else self._replace(gain_error_variance=0.0)}"

    def can_carry(self, candidate: Settings) -> bool:
        """Say whether any packet arrives at a candidate's rate. Without fading, none does above capacity."""
        rate = cast(float, candidate["radio.spectral_efficiency"])
        return self.fading != "none" or rate <= log2(1 + 10 ** (self.snr_db / 10))

    def radio(self, scheme: str) -> Settings:
        """Return the radio settings of a scheme on this channel."""
        less_db = BACK_OFF_DB[self.fading] if scheme == ANALOG else 0.0
        errors = {"radio.analog.gain_error_variance": self.gain_error_variance} if scheme == ANALOG else {}
        return {
            **COMMON,
            **RADIOS[scheme],
            **errors,
            "radio.fading": self.fading,
            "radio.tx_power_dbm": POWER_DBM - less_db,
            "radio.snr_db": self.snr_db - less_db,
        }


WEAK = Channel("rayleigh", 0, ((1, 8), (1, 4), (2, 6), (1, 2)), analog_step=0.6)
MEDIUM = Channel("rayleigh", 10, ((1, 2), (2, 3), (2, 2), (1, 1)))
STRONG = Channel("rayleigh", 20, ((2, 2), (1, 1), (4, 2), (2, 1)))
NO_FADING = Channel("none", 0, ((1, 3), (1, 2), (2, 4), (4, 8), (1, 4)), analog_step=0.6)
CHANNELS = (WEAK, MEDIUM, STRONG, MEDIUM._replace(gain_error_variance=0.1), NO_FADING)


def digital_against_analog(
    file: Path,
    settings: Settings,
    *,
    num_parameters: int,
    seeds: Sequence[int],
    channels: Sequence[Channel] = CHANNELS,
    num_models: int = 1,
    has_pilot: bool = True,
) -> Comparison:
    """Compare both schemes on a ring.

    num_models: the number of such comparisons on the page, for which the verdicts are corrected, too.
    """
    base = hearsay.load_experiment(file, settings)
    settings = {**settings, "transport.kind": "memory"}
    arms = {name: Arm(name, {**settings, **changes}) for name, changes in REFERENCES.items()}
    for channel in channels:
        codecs = product(channel.codecs, DIGITAL_STEPS)
        digital = [_digital(base, num_parameters, *codec, step) for codec, step in codecs]
        digital = [one for one in digital if channel.can_carry(one)][: len(PAYLOADS)]
        analog = [_analog(*one) for one in PAYLOADS]
        if not has_pilot:
            digital = [_digital(base, num_parameters, *channel.codecs[1], 1.0)]
            analog = [_analog("models", channel.analog_step)]
        for scheme, candidates in ((DIGITAL, digital), (ANALOG, analog)):
            name = channel.arm_name(scheme)
            arms[name] = Arm.tuned(name, {**settings, **channel.radio(scheme)}, candidates)
    return Comparison(
        name=f"schemes-{base.name.removeprefix('p2-')}",
        title=f"Digital against analog transmission, at equal bandwidth, time and energy ({base.name})",
        text=f"{base.devices} devices in a ring take the same local steps, and have the airtime of "
        f"{base.rounds} analog exchanges in the same band, with at most one fade per link and round. Analog "
        "devices send models or differences over the air. Digital devices broadcast quantised differences "
        "with an ideal channel code, at the lowest rate that fits into this airtime, headers and "
        "acknowledgements included. They may exchange less often, at a lower rate with fewer outages. Both "
        "may damp their mixing. An analog device sends to each neighbour separately, so its power and SNR "
        f"are {BACK_OFF_DB['rayleigh']:g} dB lower, or {BACK_OFF_DB['none']:g} dB without fading, which "
        "makes the radiated energy equal. Receiving is free for both. Only analog senders know their "
        "channel, at no cost, and exactly unless the channel has estimation errors.",
        file=file,
        arms=tuple(arms.values()),
        seeds=tuple(seeds),
        show=partial(_show, base.name.removeprefix("p2-"), tuple(channels), num_models, is_tuned=has_pilot),
        pilot=Pilot(PILOT_SEEDS, "accuracy", accuracy) if has_pilot else None,
    )


def _digital(
    base: hearsay.Experiment, num_parameters: int, bits: int, num_merged: int, step: float
) -> Settings:
    """Return a codec, and the rate at which its slot equals num_merged analog ones (docs/radio.md)."""
    coded = hearsay.load_experiment(base, {**RADIOS[DIGITAL], "codec.bits": bits})
    layout = frame_layout(coded, num_parameters)
    analog_symbols = num_parameters / 2 + 3 * (HEADER_BITS + NORM_BITS)
    side_symbols = HEADER_BITS + 2 * (HEADER_BITS + layout.num_packets)
    return {
        "codec.bits": bits,
        "radio.spectral_efficiency": round(layout.num_bits / (num_merged * analog_symbols - side_symbols), 4),
        "aggregation.step": step,
        "rounds": base.rounds // num_merged,
        "training.local_steps": base.training.nominal_local_steps * num_merged,
    }


def _analog(payload: str, step: float) -> Settings:
    no_refresh = {"radio.analog.refresh_rounds": 0} if payload == "differences" else {}  # it would be digital
    return {"radio.analog.payload": payload, **no_refresh, "aggregation.step": step}


def _show(
    task: str, channels: Sequence[Channel], num_models: int, measured: Measured, *, is_tuned: bool
) -> Shown:
    num_cells = num_models * len(channels)
    pairs = {str(one): (one.arm_name(ANALOG), one.arm_name(DIGITAL)) for one in channels}
    gains = {channel: measured.differences(*pair, accuracy) for channel, pair in pairs.items()}
    figure, [left, right] = panels(2, height=3.4)
    dress(left, f"test accuracy, {task}", "mean and 95 % interval", "")
    dress(right, "advantage of analog transmission", "analog - digital, paired by seed", "")
    for name, dashes in zip(REFERENCES, ("-", ":"), strict=True):
        if found := measured.estimate(name, accuracy):
            left.axvline(found.mean, color=PALE, linewidth=1.2, linestyle=dashes, label=name)
    arms = {scheme: [one.arm_name(scheme) for one in channels] for scheme in (DIGITAL, ANALOG)}
    dots(left, list(pairs), {scheme: measured.estimates(own, accuracy) for scheme, own in arms.items()})
    left.legend(loc="lower left", bbox_to_anchor=(0, 1.08), ncols=2)
    dots(right, [""] * len(pairs), {"": [hearsay.estimate(one) for one in gains.values()]})
    right.axvline(0, color=INK, linewidth=1)
    columns = {"accuracy": accuracy, "consensus distance": consensus_distance, "delivered": packet_success}
    on_accuracy = (
        f"The verdicts on accuracy are corrected for {num_cells} cells (Bonferroni)."
        if is_tuned
        else "Neither scheme is tuned, which can decide their order, so accuracy gets no verdict."
    )
    return Shown(
        figure=figure,
        caption="The SNR is that of the digital links. Time and energy in the table are from the ledgers of "
        "the runs; energy includes computing, compression and idling. Intervals in the figure and the "
        f"table are those of one cell. {on_accuracy}",
        table=measured.table(
            (*dict.fromkeys(arm for pair in pairs.values() for arm in pair), *REFERENCES),
            {**columns, **RESOURCES},
        ),
        verdicts=(
            judge(
                f"Both schemes spend equal time, radiated energy and total energy, within {100 * SLACK:g} %",
                [
                    Case(f"{name}, {channel}, ratio", measured.ratios(*pair, one), 1 - SLACK, 1 + SLACK)
                    for channel, pair in pairs.items()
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
                    f"Analog transmission is more accurate than digital ({channel})",
                    [Case("accuracy gained", one, low=0.0)],
                    num_claims=num_cells,
                )
                for channel, one in gains.items()
                if is_tuned
            ),
        ),
    )
