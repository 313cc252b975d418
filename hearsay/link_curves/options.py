"""Parses the options of `hearsay link`: a link to simulate for each point of each curve."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import product
from math import inf
from pathlib import Path
from typing import NamedTuple

from coordinator.network.custom_components import custom_components_of
from hearsay.link_curves.bench import MAX_FRAME_BYTES, SENDER, Bench
from hearsay.link_curves.point import fading_text, modulation_text
from hearsay.link_curves.sweep import LinkCurve, Number, Sweep
from hearsay.sweeps.points.ranges import parse_range
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.inactive import Settings, flat, inactive, nested, value_of
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.profiles.catalogue import KEY as PROFILE
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import load, with_values
from protocol.experiment.files.toml_text import key_of
from protocol.radio.hardware import hardware
from protocol.radio.link_budget import mean_snr_db

PACKETS, SWEEP_PACKETS = 20_000, 2_000
"""Default number of packets: of a single point, and of each point of a sweep."""
PACKET_BYTES = 256
MAX_PACKETS = 10**9
MAX_POINTS = 1000
"""Most points of one curve."""
MAX_CURVES = 10
SHAPES = {"rician": "radio.rician_k", "nakagami": "radio.nakagami_m"}
"""The setting of the shape parameter, for kinds of fading that have one."""
_DEVICE_KEYS = ("tx_circuit_power_w", "amplifier_efficiency", "rx_power_w", "idle_power_w")
_KEPT = ("folder", "codec", "radio", *(f"device.{name}" for name in _DEVICE_KEYS))
"""The settings and sections of an experiment that concern a link."""
_ALONE: Settings = {
    "devices": 2,
    "training.local_steps": 0,
    "radio.snr": "given",
    "radio.snr_file": "",
    "radio.shadowing_std_db": 0.0,
    "radio.bad_packets": "erase",
    "radio.rate": "fixed",
    "radio.access": "parallel",
    "radio.shared_bandwidth": False,
    "radio.cast": "unicast",
    "radio.duty_cycle": 1.0,
}
"""The settings of a link that is alone: it has no slots, and the whole bandwidth."""


class NumberOption(NamedTuple):
    """A numeric option; key is the setting for which it stands, and empty if there is none."""

    key: str
    label: str
    unit: str = ""
    whole: bool = False


SETTINGS: dict[str, NumberOption] = {
    "snr-db": NumberOption("radio.snr_db", "mean Es/N0", "dB"),
    "distance-m": NumberOption("", "distance", "m"),
    "packet-bytes": NumberOption("codec.packet_bytes", "packet", "bytes", whole=True),
    "packets": NumberOption("", "packets", whole=True),
    "coherence-packets": NumberOption("radio.coherence_packets", "packets per fade", whole=True),
    "max-attempts": NumberOption("radio.max_attempts", "maximum attempts", whole=True),
    "tx-power-dbm": NumberOption("radio.tx_power_dbm", "transmit power", "dBm"),
    "bandwidth-hz": NumberOption("radio.bandwidth_hz", "bandwidth", "Hz"),
    "seed": NumberOption("seed", "seed", whole=True),
}
"""All numeric options. Each of them can be swept."""


@dataclass(frozen=True)
class LinkOptions:
    """Options as typed; numbers by the name of their option."""

    file: Path | None = None
    overrides: tuple[str, ...] = ()
    modulation: str = ""
    fading: str = ""
    arq: str = ""
    numbers: Mapping[str, Number] = field(default_factory=dict)
    sweep: str = ""


def set_up(options: LinkOptions) -> Sweep:
    """Check all options, and return a link to simulate for every point of every curve; raises BadInput."""
    base = _load(options.file, options.overrides)
    swept, values = _swept(options.sweep)
    _refuse_conflicts(options, base, swept)
    modulations = _list("--modulation", options.modulation, swept) or [base.radio.modulation]
    fadings = [_fading(text) for text in _list("--fading", options.fading, swept)] or [{}]
    if (num_curves := len(modulations) * len(fadings)) > MAX_CURVES:
        raise BadInput(f"--modulation, --fading: make {num_curves} curves; use at most {MAX_CURVES}")
    usual = {"packets": SWEEP_PACKETS if swept else PACKETS, "seed": base.seed, **options.numbers}
    # Every point has its own seed; otherwise an unusual fade would affect all of them.
    points = [usual | {"seed": usual["seed"] + k, swept: value} for k, value in enumerate(values)]
    common = _common_settings(options, base)
    curves = []
    with custom_components_of(base, "radio"):
        for modulation, fading in product(modulations, fadings):
            settings = {**common, **fading, "radio.modulation": modulation}
            benches = tuple(_bench(settings, point) for point in points)
            radio = benches[0].experiment.radio
            curves.append(LinkCurve(modulation_text(radio), fading_text(radio.fade), benches))
    _refuse_inactive(options, base, [curve.benches[0] for curve in curves])
    return Sweep(swept, values if swept else (), tuple(curves))


def _common_settings(options: LinkOptions, base: Experiment) -> Settings:
    """Return the settings that all curves share."""
    settings = {key: value for key, value in flat(base).items() if names_key(_KEPT, key)}
    if base.codec.compresses:  # a memory belongs to gossip; the link sees only packets of a size
        settings["codec.kind"] = "float32"
    if "radio.coherence_packets" not in map(key_of, options.overrides):
        settings["radio.coherence_packets"] = base.radio.coherence_packets or 1
    return {**settings, **_ALONE, "radio.arq": options.arq or base.radio.arq}


def _refuse_inactive(options: LinkOptions, base: Experiment, benches: Collection[Bench]) -> None:
    """Refuse overrides without effect on any bench, which has a single link."""
    for name in map(key_of, options.overrides):
        keys = [key for key in flat(base) if names_key([name], key)]
        if name != PROFILE and all(_is_inactive(key, base, bench) for key in keys for bench in benches):
            raise BadInput(f"--set {name}: has no effect on a single link as it is set up here; leave it out")


def _is_inactive(key: str, base: Experiment, bench: Bench) -> bool:
    experiment = bench.experiment
    if bench.distance_m is not None:  # its mean SNR comes from a link budget
        experiment = with_values(experiment, {"radio.snr": "geometry"})
    return value_of(experiment, key) != value_of(base, key) or inactive(experiment, key) is not None


def _load(file: Path | None, overrides: tuple[str, ...]) -> Experiment:
    """Load the experiment; without a file, apply the overrides to the defaults of `hearsay link`."""
    if file is not None:
        return load(file, overrides)
    table: Table = {} if PROFILE in map(key_of, overrides) else {"codec": {"packet_bytes": PACKET_BYTES}}
    return with_overrides(table, overrides, source="--set")


def _swept(sweep: str) -> tuple[str, tuple[Number, ...]]:
    """Parse NAME=FIRST:LAST:STEP; without a sweep, return an empty name and a single point."""
    if not sweep:
        return "", (0,)
    name, equals, text = sweep.partition("=")
    name = name.strip().removeprefix("--").replace("_", "-")
    where = f"--sweep {sweep}"
    if not equals or ":" not in text:
        raise BadInput(f"{where}: expected NAME=FIRST:LAST:STEP, as in snr-db=-5:30:1")
    if name not in SETTINGS:
        raise BadInput(f"{where}: no numeric option {name!r}; {nearest(name, SETTINGS)}")
    values = parse_range(text, where=where, max_values=MAX_POINTS)
    if not SETTINGS[name].whole:
        return name, tuple(map(float, values))
    if any(value != int(value) for value in values):
        raise BadInput(f"{where}: expected whole numbers")
    return name, tuple(map(int, values))


def _refuse_conflicts(options: LinkOptions, base: Experiment, swept: str) -> None:
    """Refuse radios that have no single link with an SNR, and options that contradict each other."""
    if base.radio.kind != "digital":
        raise BadInput(
            f"radio.kind = {base.radio.kind}: hearsay link simulates digital radios only; "
            f"use --set radio.kind=digital"
        )
    if base.radio.has_custom_channel:
        raise BadInput("radio.channel: hearsay link measures one link of the built-in channel; leave it out")
    if base.radio.snr == "none":
        raise BadInput("radio.packet_loss, radio.ber: hearsay link derives these from an SNR; leave them out")
    named = {*options.numbers, swept}
    if swept in options.numbers:
        raise BadInput(f"--{swept}: is also set by --sweep; leave one of them out")
    if {"snr-db", "distance-m"} <= named:
        raise BadInput("--distance-m: sets the mean SNR by path loss; leave out --snr-db")
    if "max-attempts" in named and (options.arq or base.radio.arq) == "none":
        raise BadInput("--max-attempts: has no effect without --arq selective_repeat")
    if options.modulation and not base.radio.has_constellation:
        raise BadInput(f"--modulation: radio.phy.kind = {base.radio.phy.kind} has its own; leave it out")
    if base.radio.rate == "adaptive" and not options.modulation:
        raise BadInput("radio.rate = adaptive: hearsay link needs a fixed modulation; add --modulation")
    if not isinstance(base.radio.tx_power_dbm, float) and "tx-power-dbm" not in named:
        raise BadInput(
            "radio.tx_power_dbm: differs between devices, but both ends of the link need the same; "
            "add --tx-power-dbm"
        )


def _list(option: str, text: str, swept: str) -> list[str]:
    """Split a list separated by commas; several values are allowed only in a sweep, one for each curve."""
    names = [name.strip() for name in text.split(",")] if text else []
    if len(names) > 1 and not swept:
        raise BadInput(f"{option} {text}: several values need a sweep; add --sweep, as in snr-db=-5:30:1")
    if len(set(names)) < len(names):
        raise BadInput(f"{option} {text}: a value occurs twice; list each only once")
    return names


def _fading(text: str) -> Settings:
    """Return the settings for a value of `--fading`; they define the ranges of K and M."""
    kind, _, shape = text.partition(":")
    if text in ("none", "rayleigh"):
        return {"radio.fading": text}
    with suppress(KeyError, ValueError):
        return {"radio.fading": kind, SHAPES[kind]: float(shape)}
    raise BadInput(f"--fading {text}: expected none, rayleigh, rician:K or nakagami:M, as in rician:6")


def _bench(of_curve: Settings, numbers: Mapping[str, Number]) -> Bench:
    """Return the link for one point of a curve; numbers: the numeric options at this point."""
    packets, distance_m = numbers["packets"], numbers.get("distance-m")
    if not 1 <= packets <= MAX_PACKETS:
        raise BadInput(f"--packets {packets}: must be >= 1 and <= {MAX_PACKETS:,}")
    settings = dict(of_curve)
    settings |= {one.key: numbers[name] for name, one in SETTINGS.items() if one.key and name in numbers}
    if settings["radio.coherence_packets"]:
        settings["radio.coherence_rounds"] = 1
    experiment = parse(nested(settings), source="hearsay link")
    if distance_m is not None:
        if not 0 < distance_m < inf:
            raise BadInput(f"--distance-m {distance_m:g}: must be > 0 metres, and finite")
        radio, power_dbm = experiment.radio, hardware(experiment, SENDER).tx_power_dbm
        settings["radio.snr_db"] = mean_snr_db(distance_m, radio, radio.bandwidth_hz, tx_power_dbm=power_dbm)
        experiment = parse(nested(settings), source=f"hearsay link at {distance_m:g} m")
    bench = Bench(experiment, int(packets), distance_m)
    num_bytes = bench.frame_packets * experiment.codec.packet_bytes
    if num_bytes > MAX_FRAME_BYTES:
        raise BadInput(
            f"--coherence-packets {experiment.radio.coherence_packets}: a fade has {num_bytes:,} bytes, "
            f"at most {MAX_FRAME_BYTES:,} fit into a frame"
        )
    return bench
