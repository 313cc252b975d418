"""The cases of a benchmark: their sizes, their experiments and the order of measurement."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import Literal, TypeAlias, get_args

from pydantic import BaseModel, ConfigDict

from coordinator.launch.scripts.user_script import UserScript
from hearsay.bench.link import Link
from hearsay.bench.models import NUM_FEATURES, QUICKSTART, hidden_layers, parse_params
from hearsay.deploy.compose_input import ComposeInput
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump
from protocol.experiment.files.toml_text import parse_toml
from protocol.experiment.sections.radio import Radio

WARMUP_ROUNDS = 5
"""Rounds at the start of a run that are not counted. In the first one sockets connect and torch sets up its
caches; in the next ones buffers are touched for the first time."""
MIN_DEVICES, MAX_DEVICES = 3, 1024
"""A ring has at least three devices, and each device of the baseline needs two different neighbours."""
MIN_ROUNDS = 2
MAX_ROUNDS, MAX_REPEATS = 100_000, 1000
PATIENCE_WALL_S = 600.0
"""Timeout of devices that wait for each other. It is long, because a slow device on a busy host is a result
and not a fault."""
SNR_DB = 13.2
"""SNR at which QPSK loses 1 % of packets of 512 bytes."""
_TRANSPORTS: dict[str, Table] = {
    "zmq": {"kind": "zmq", "shared_memory": True},
    "memory": {"kind": "memory"},
    "gloo": {"kind": "gloo", "shared_memory": False},
    "nccl": {"kind": "nccl"},
    "tcp": {"kind": "zmq", "shared_memory": False},
}
"""The settings for each value of `--transport`. With shared memory, gloo would carry only headers."""
TRANSPORTS = tuple(_TRANSPORTS)
RADIOS: tuple[str, ...] = get_args(Radio.model_fields["kind"].annotation)
_GPUS = {"cpu": "none", "gpu": "all"}
"""The value of `resources.gpus` for each value of `--processor`."""
Launch: TypeAlias = Literal["local", "compose"]


class Size(BaseModel):
    """What the baseline depends on: the number of devices on a ring, and the size of their model."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    devices: int
    params: str
    """A value of `--params`, or the name of the user's script or experiment file."""

    def __str__(self) -> str:
        return f"{self.devices} devices, {self.params}"


class Case(Size):
    """A configuration to measure: size, transport and radio, and what starts the devices."""

    transport: str
    radio: str
    launcher: Launch = "local"
    """`local`: no containers are started; also with external devices."""
    method: str = ""
    """A value of `--method`; empty without that option."""
    processor: str = ""
    """A value of `--processor`; empty without that option."""

    @property
    def needs_gpus(self) -> bool:
        """Whether the case cannot run on CPUs."""
        return self.processor == "gpu" or self.transport == "nccl"

    @property
    def way(self) -> str:
        """The transport, with the processor if that was chosen, and the launcher if that is compose."""
        way = f"{self.transport} on {self.processor}" if self.processor else self.transport
        return f"{way} in compose" if self.launcher == "compose" else way

    @property
    def local(self) -> "Case":
        """The same case without containers."""
        return self.model_copy(update={"launcher": "local"})

    @property
    def size(self) -> Size:
        """The size, which this case shares with its baseline."""
        return Size(devices=self.devices, params=self.params)

    def __str__(self) -> str:
        return ", ".join(filter(None, (str(self.size), self.method, self.way, self.radio)))


@dataclass(frozen=True)
class Options:
    """Options as typed. Each has one or several values separated by commas; rounds and repeats have one."""

    devices: str
    params: str
    transport: str
    radio: str
    rounds: str
    repeats: str
    compose: bool = False
    method: str = ""
    processor: str = ""
    base_image: str = ""
    mounts: tuple[str, ...] = ()


@dataclass(frozen=True)
class Choice:
    """One value of each option that applies to any experiment; empty if the option was not given."""

    devices: str
    method: str
    processor: str
    transport: str
    radio: str

    @property
    def flags(self) -> str:
        """The options that choose only this combination."""
        return " ".join(f"--{option} {value}" for option, value in vars(self).items() if value)

    @property
    def overrides(self) -> tuple[str, ...]:
        """The settings for which the options stand, as `KEY=VALUE`."""
        transport = _TRANSPORTS.get(self.transport, {})
        values = {
            "devices": self.devices,
            "method": self.method,
            "resources.gpus": _GPUS.get(self.processor),
            **{f"transport.{key}": str(value).lower() for key, value in transport.items()},
            "radio.kind": self.radio,
        }
        return tuple(f"{key}={value}" for key, value in values.items() if value)


@dataclass(frozen=True)
class Request:
    """The cases to measure, with the number of rounds and repeats."""

    experiments: Mapping[Case, Experiment]
    """The experiment of each case, with the rounds of the warm-up."""
    rounds: int
    repeats: int
    file: Path | None = None
    """The user's experiment file."""
    script: UserScript | None = None
    overrides: tuple[str, ...] = ()
    """Settings that the user and the measurement have changed in all cases."""
    sources: Mapping[Case, ComposeInput] = field(default_factory=dict)
    """That file with all overrides of each case, from which containers read the experiment."""
    planned_rounds: int | None = None
    """The rounds of that file, unless a script's loop decides them."""
    link: Link | None = None
    """The link for which the cases are predicted."""

    @property
    def is_built_in(self) -> bool:
        """Whether the cases are built-in ones, which alone have a baseline."""
        return self.file is None and self.script is None

    @property
    def cases(self) -> tuple[Case, ...]:
        """The cases, in the order of the first repeat."""
        return tuple(self.experiments)

    @property
    def sizes(self) -> list[Size]:
        """The sizes of all cases, each once, in the order of the cases."""
        return list(dict.fromkeys(case.size for case in self.cases))


@dataclass(frozen=True)
class Step:
    """A single measurement: of a case, or of the baseline and the limits of a size."""

    repeat: int
    what: Case | Size


def parse_request(options: Options) -> Request:
    """Return the request for built-in cases; raises BadInput."""
    for option in ("devices", "radio"):
        _several(option, getattr(options, option))  # they have no file to fall back on
    sizes = [parse_params(text) for text in _several("params", options.params)]
    if len(set(sizes)) < len(sizes):
        raise BadInput(f"--params {options.params}: list each size only once")
    cases = tuple(
        Case(
            devices=int(choice.devices),
            params=params,
            transport=choice.transport,
            radio=choice.radio,
            launcher=launcher,
            method=choice.method,
            processor=choice.processor,
        )
        for params in sizes
        for choice in choices(options, min_devices=MIN_DEVICES)
        for launcher in launchers(compose=options.compose)
    )
    rounds, repeats = parse_counts(options.rounds, options.repeats)
    return Request({case: experiment(case, WARMUP_ROUNDS + rounds) for case in cases}, rounds, repeats)


def choices(options: Options, *, min_devices: int) -> list[Choice]:
    """Return all combinations of the options, except for nccl on CPUs; raises BadInput."""
    devices = [""]
    if options.devices:
        texts = _several("devices", options.devices)
        hint = " for the built-in ring; for fewer, name an experiment file or a script"
        devices = [str(_whole("devices", text, min_devices, MAX_DEVICES, if_few=hint)) for text in texts]
    if len(set(devices)) < len(devices):
        raise BadInput(f"--devices {options.devices}: list each number only once")
    transports = _chosen("transport", options.transport, TRANSPORTS)
    processors = _chosen("processor", options.processor, tuple(_GPUS))
    if "nccl" in transports and processors == ["cpu"]:
        raise BadInput("--transport nccl: needs GPUs; use --processor gpu, or another transport")
    combinations = product(
        devices,
        _chosen("method", options.method, tuple(METHODS)),
        processors,
        transports,
        _chosen("radio", options.radio, RADIOS),
    )
    found = [Choice(*values) for values in combinations]
    return [choice for choice in found if (choice.transport, choice.processor) != ("nccl", "cpu")]


def parse_counts(rounds: str, repeats: str) -> tuple[int, int]:
    """Parse `--rounds` and `--repeats`; raises BadInput."""
    return _whole("rounds", rounds, MIN_ROUNDS, MAX_ROUNDS), _whole("repeats", repeats, 1, MAX_REPEATS)


def launchers(*, compose: bool) -> tuple[Launch, ...]:
    """Return the launchers of each case: containers are measured beside a local run."""
    return ("local", "compose") if compose else ("local",)


def order(request: Request) -> list[Step]:
    """Return all steps of all repeats: each baseline just before its cases, every other repeat in reverse.

    The reversal makes a steady slowdown of the machine affect all cases equally on average.
    """
    forwards: list[Case | Size] = []
    for size in request.sizes:
        forwards += [size] if request.is_built_in else []
        forwards += [case for case in request.cases if case.size == size]
    return [
        Step(repeat, what)
        for repeat in range(request.repeats)
        for what in (forwards if repeat % 2 == 0 else reversed(forwards))
    ]


def experiment(case: Case, rounds: int) -> Experiment:
    """Return the experiment of a case; raises BadInput."""
    source = f"hearsay bench: {case}"
    plain = parse(settings(case, rounds), source=source)
    if not case.method:
        return plain
    table = parse_toml(dump(plain))  # without settings that have no effect, which a file may not have
    overrides = [f"method={case.method}", f"radio.kind={case.radio}"]  # the radio outranks a method's own
    return with_overrides(table, overrides, source=source, tell=lambda _: None)


def settings(case: Case, rounds: int) -> Table:
    """Return the settings of a case: one local step a round, a ring, one test sample at the end.

    Links do not fade and have the same SNR, so that percentiles describe the host. A round in a deep fade
    takes long, since every flipped bit is drawn, and the number of such rounds would depend on the seed.
    """
    image = case.params == QUICKSTART
    synthetic: Table = {
        "kind": "synthetic",
        "num_features": NUM_FEATURES,
        "num_samples": max(2000, 64 * case.devices),
    }
    digits: Table = {"kind": "digits"}
    model: Table = {"kind": "cnn"}
    if not image:
        model = {"kind": "mlp", "norm": "none", "hidden": list(hidden_layers(case.params))}
    radio: Table = {"kind": case.radio}
    if case.radio != "ideal":  # a file may not have settings without effect
        radio |= {"fading": "none", "snr": "given", "snr_db": SNR_DB}
    return {
        "name": "bench",
        "devices": case.devices,
        "rounds": rounds,
        "data": (digits if image else synthetic) | {"max_test_samples": 1},
        "model": model,
        # 128 devices have 11 digits each: a batch of 8 is one that every device can fill.
        "training": {"local_steps": 1, "evaluate_every": 0, "batch_size": 8 if image else 32},
        "aggregation": {"correction": "none"},  # as the baseline
        "graph": {"kind": "ring"},
        "radio": radio,
        "transport": _TRANSPORTS[case.transport],
        "resources": {"gpus": "all" if case.needs_gpus else "none"},
        "runtime": {
            "liveness_wall_s": PATIENCE_WALL_S,
            "join_wall_s": PATIENCE_WALL_S,
            "checkpoint_every": 0,
        },
    }


def _several(option: str, text: str) -> list[str]:
    words = [word.strip() for word in text.split(",")]
    if not all(words):
        raise BadInput(f"--{option} {text}: expected values separated by commas")
    return words


def _chosen(option: str, text: str, known: Sequence[str]) -> list[str]:
    if not text:
        return [""]
    words = _several(option, text)
    for word in words:
        if word not in known:
            meant = "gpu" if word == "cuda" else word  # by its letters, cpu would be nearer
            raise BadInput(f"--{option} {word}: unknown value; {nearest(meant, known)}")
    if len(set(words)) < len(words):
        raise BadInput(f"--{option} {text}: list each value only once")
    return words


def _whole(option: str, text: str, least: int, most: int, *, if_few: str = "") -> int:
    """Parse a whole number in a range; if_few: the end of the message for a positive number below it."""
    try:
        number = int(text)
    except ValueError:
        number = -1
    if not least <= number <= most:
        hint = if_few if 0 < number < least else ""
        raise BadInput(f"--{option} {text}: expected a whole number from {least} to {most:,}{hint}")
    return number
