"""Parses the options of `hearsay link`: a link to simulate for each point of each curve."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from math import isfinite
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
from protocol.experiment.files.inactive import flat, inactive, value_of
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.profiles.catalogue import KEY as PROFILE
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.suggestions import choice_meant
from protocol.experiment.files.toml_file import load
from protocol.radio.hardware import hardware
from protocol.radio.link_budget import mean_snr_db
from protocol.theory.fading_distributions import Fading
from protocol.wire.frame import MODULATION_NUMBER

PACKETS, SWEEP_PACKETS = 20_000, 2_000
"""Default number of packets: of a single point, and of each point of a sweep."""
PACKET_BYTES = 256
MAX_PACKETS = 10**9
MAX_POINTS = 1000
"""Most points of one curve."""
MAX_CURVES = 10
SHAPES = {"rician": ("rician_k", "K", 6), "nakagami": ("nakagami_m", "M", 2)}
"""Key, symbol and example value of the shape parameter, for kinds of fading that have one."""
FADINGS = ("none", "rayleigh", "rician", "nakagami")
ARQS = ("none", "selective_repeat")


class NumberOption(NamedTuple):
    """A numeric option. section and key name its key in an experiment; key is empty if it has none."""

    section: str
    key: str
    label: str
    unit: str = ""
    whole: bool = False


SETTINGS: dict[str, NumberOption] = {
    "snr-db": NumberOption("radio", "snr_db", "mean Es/N0", "dB"),
    "distance-m": NumberOption("", "", "distance", "m"),
    "packet-bytes": NumberOption("codec", "packet_bytes", "packet", "bytes", whole=True),
    "packets": NumberOption("", "", "packets", whole=True),
    "coherence-packets": NumberOption("radio", "coherence_packets", "packets per fade", whole=True),
    "max-attempts": NumberOption("radio", "max_attempts", "maximum attempts", whole=True),
    "tx-power-dbm": NumberOption("radio", "tx_power_dbm", "transmit power", "dBm"),
    "bandwidth-hz": NumberOption("radio", "bandwidth_hz", "bandwidth", "Hz"),
    "seed": NumberOption("", "seed", "seed", whole=True),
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
    numbers: Mapping[str, str] = field(default_factory=dict)
    sweep: str = ""


def set_up(options: LinkOptions) -> Sweep:
    """Check all options, and return a link to simulate for every point of every curve; raises BadInput."""
    base = _load(options.file, options.overrides)
    if base.radio.kind != "digital":
        raise BadInput(
            f"radio.kind = {base.radio.kind}: hearsay link simulates digital radios only; "
            f"use --set radio.kind=digital"
        )
    if base.radio.has_custom_channel:
        raise BadInput("radio.channel: hearsay link measures one link of the built-in channel; leave it out")
    if base.radio.snr == "none":
        raise BadInput("radio.packet_loss, radio.ber: hearsay link derives these from an SNR; leave them out")
    numbers = {name: _number(name, text, f"--{name} {text}") for name, text in options.numbers.items()}
    swept, values = _swept(options.sweep)
    _no_contradiction(options, base, numbers, swept)
    modulations = _list("--modulation", options.modulation, swept) or [base.radio.modulation]
    fadings = _list("--fading", options.fading, swept)
    fades = [_fading(text) for text in fadings] or [base.radio.fade]
    _known("--modulation", modulations, MODULATION_NUMBER)
    if options.arq:
        _known("--arq", [options.arq], ARQS)
    if len(modulations) * len(fades) > MAX_CURVES:
        raise BadInput(
            f"--modulation, --fading: make {len(modulations) * len(fades)} curves; use at most {MAX_CURVES}"
        )
    keep_fades = any(o.partition("=")[0].strip() == "radio.coherence_packets" for o in options.overrides)
    usual: dict[str, Number] = {"packets": SWEEP_PACKETS if swept else PACKETS, "seed": base.seed}
    usual |= numbers
    # Every point has its own seed; otherwise an unusual fade would affect all of them.
    points = [usual | {"seed": usual["seed"] + k} | {swept: value} for k, value in enumerate(values)]
    curves = []
    with custom_components_of(base, "radio"):
        for modulation in modulations:
            for fade in fades:
                radio: Table = {"modulation": modulation, "fading": fade.kind, "rate": "fixed"}
                if fade.kind in SHAPES:
                    radio[SHAPES[fade.kind][0]] = fade.shape
                if options.arq:
                    radio["arq"] = options.arq
                benches = tuple(_bench(base, radio, point, keep_fades=keep_fades) for point in points)
                curves.append(
                    LinkCurve(modulation_text(benches[0].experiment.radio), fading_text(fade), benches)
                )
    _refuse_inactive(options, base, [curve.benches[0] for curve in curves])
    return Sweep(swept, values if swept else (), tuple(curves))


def _refuse_inactive(options: LinkOptions, base: Experiment, benches: Collection[Bench]) -> None:
    """Refuse overrides without effect on any bench, which has a single link."""
    for name in (override.partition("=")[0].strip() for override in options.overrides):
        keys = [key for key in flat(base) if f"{key}.".startswith(f"{name}.")]  # of a section, or the key
        if name != PROFILE and all(_is_inactive(key, base, bench) for key in keys for bench in benches):
            raise BadInput(f"--set {name}: has no effect on a single link as it is set up here; leave it out")


def _is_inactive(key: str, base: Experiment, bench: Bench) -> bool:
    experiment = bench.experiment
    if bench.distance_m is not None:  # its mean SNR comes from a link budget
        radio = experiment.radio.model_copy(update={"snr": "geometry"})
        experiment = experiment.model_copy(update={"radio": radio})
    return value_of(experiment, key) != value_of(base, key) or inactive(experiment, key) is not None


def _load(file: Path | None, overrides: tuple[str, ...]) -> Experiment:
    """Load the experiment; without a file, apply the overrides to the defaults of `hearsay link`."""
    if file is not None:
        return load(file, overrides)
    has_profile = any(override.partition("=")[0].strip() == PROFILE for override in overrides)
    table: Table = {} if has_profile else {"codec": {"packet_bytes": PACKET_BYTES}}
    return with_overrides(table, overrides, source="--set")


def _number(name: str, text: str, where: str) -> Number:
    whole = SETTINGS[name].whole
    try:
        number = int(text) if whole else float(text)
    except ValueError as error:
        raise BadInput(f"{where}: expected a {'whole ' if whole else ''}number") from error
    if not isfinite(number):
        raise BadInput(f"{where}: expected a finite number")
    return number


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
    for part in text.split(":"):
        _number(name, part, where)
    values = parse_range(text, where=where, max_values=MAX_POINTS)
    return name, tuple(int(value) if SETTINGS[name].whole else float(value) for value in values)


def _no_contradiction(
    options: LinkOptions, base: Experiment, numbers: Mapping[str, Number], swept: str
) -> None:
    named = {*numbers, swept}
    if swept in numbers:
        raise BadInput(f"--{swept} {options.numbers[swept]}: is also set by --sweep; leave one of them out")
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


def _known(option: str, names: Iterable[str], known: Iterable[str]) -> None:
    for name in names:
        if name not in known:
            raise BadInput(f"{option} {name}: unknown value; {nearest(name, known)}")


def _fading(text: str) -> Fading:
    """Parse none, rayleigh, rician:K or nakagami:M; the radio's keys define the ranges of K and M."""
    kind, colon, shape = text.partition(":")
    if kind not in FADINGS:
        hint = nearest(choice_meant("radio.fading", kind) or kind, FADINGS)
        raise BadInput(f"--fading {text}: unknown fading; {hint}")
    radio: Table = {"fading": kind}
    if kind in SHAPES:
        key, name, example = SHAPES[kind]
        try:
            radio[key] = float(shape)
        except ValueError as error:
            raise BadInput(f"--fading {text}: expected {kind}:{name}, as in {kind}:{example}") from error
    elif colon:
        raise BadInput(f"--fading {text}: {kind} fading has no shape parameter")
    return parse({"radio": radio}, source=f"--fading {text}").radio.fade


def _bench(base: Experiment, radio: Table, numbers: Mapping[str, Number], *, keep_fades: bool) -> Bench:
    """Return the link for one point: the keys of an experiment that concern a link, and the options."""
    sections: dict[str, Table] = {
        "": {"seed": base.seed, "devices": 2, "folder": base.folder, "training": {"local_steps": 0}},
        # No device trains here, so the keys of computing are left out.
        "device": base.device.model_dump(
            include={"tx_circuit_power_w", "amplifier_efficiency", "rx_power_w", "idle_power_w"}
        ),
        # A memory belongs to gossip; the link sees only packets of a size.
        "codec": base.codec.model_dump() | ({"kind": "float32"} if base.codec.compresses else {}),
        # The link is alone: it has no slots, and the whole bandwidth.
        "radio": base.radio.model_dump()
        | {"snr": "given", "snr_file": "", "shadowing_std_db": 0.0, "bad_packets": "erase"}
        | {"access": "parallel", "shared_bandwidth": False, "cast": "unicast", "duty_cycle": 1.0}
        | radio,
    }
    if not base.radio.coherence_packets and not keep_fades:
        sections["radio"]["coherence_packets"] = 1
    for name, option in SETTINGS.items():
        if name in numbers and option.key:
            sections[option.section][option.key] = numbers[name]
    if sections["radio"]["coherence_packets"]:
        sections["radio"]["coherence_rounds"] = 1
    experiment = _experiment(sections, "hearsay link")
    packets, distance_m = numbers["packets"], numbers.get("distance-m")
    if not 1 <= packets <= MAX_PACKETS:
        raise BadInput(f"--packets {packets}: must be >= 1 and <= {MAX_PACKETS:,}")
    if distance_m is not None:
        if distance_m <= 0:
            raise BadInput(f"--distance-m {distance_m:g}: must be > 0 metres")
        config = experiment.radio
        sections["radio"]["snr_db"] = mean_snr_db(
            distance_m, config, config.bandwidth_hz, tx_power_dbm=hardware(experiment, SENDER).tx_power_dbm
        )
        experiment = _experiment(sections, f"hearsay link at {distance_m:g} m")
    bench = Bench(experiment, int(packets), distance_m)
    num_bytes = bench.frame_packets * experiment.codec.packet_bytes
    if num_bytes > MAX_FRAME_BYTES:
        raise BadInput(
            f"--coherence-packets {experiment.radio.coherence_packets}: a fade has {num_bytes:,} bytes, "
            f"at most {MAX_FRAME_BYTES:,} fit into a frame"
        )
    return bench


def _experiment(sections: Mapping[str, Table], source: str) -> Experiment:
    table: Table = dict(sections[""])
    table.update({name: section for name, section in sections.items() if name})
    return parse(table, source=source)
