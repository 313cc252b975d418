"""The cases of a benchmark: their sizes, their experiments and the order of measurement."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, TypeAlias, get_args

from pydantic import BaseModel, ConfigDict

from hearsay.deploy.compose import ComposeInput
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.resolve import parse
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Transport

WARMUP_ROUNDS = 5
"""Rounds at the start of a run that are not counted. In the first one sockets connect and torch sets up its
caches; in the next ones buffers are touched for the first time."""
MIN_DEVICES, MAX_DEVICES = 3, 1024
"""A ring has at least three devices, and each device of the baseline needs two different neighbours."""
MAX_ROUNDS, MAX_REPEATS = 100_000, 1000
PATIENCE_WALL_S = 600.0
"""Timeout of devices that wait for each other. It is long, because a slow device on a busy host is a result
and not a fault."""
SNR_DB = 13.2
"""SNR at which QPSK loses 1 % of packets of 512 bytes."""
_TRANSPORTS: dict[str, Table] = {
    **{kind: {"kind": kind} for kind in get_args(Transport.model_fields["kind"].annotation)},
    "tcp": {"kind": "zmq", "shared_memory": False},
}
"""`tcp` is `zmq` as between hosts."""
TRANSPORTS = tuple(_TRANSPORTS)
RADIOS: tuple[str, ...] = get_args(Radio.model_fields["kind"].annotation)

_MLP: Table = {"kind": "mlp", "norm": "none"}
_MODELS: dict[str, Table] = {
    "100k": _MLP | {"hidden": [126]},
    "1.6M": _MLP | {"hidden": [1000, 800]},
    "quickstart": {"kind": "cnn"},
}
"""The models of `node.bench.baseline`; a test compares the two."""
PARAMS = tuple(_MODELS)
Launch: TypeAlias = Literal["local", "compose"]


class Size(BaseModel):
    """What the baseline depends on: the number of devices on a ring, and the size of their model."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    devices: int
    params: str
    """One of PARAMS, or the name of the user's experiment file."""

    def __str__(self) -> str:
        return f"{self.devices} devices, {self.params}"


class Case(Size):
    """A configuration to measure: size, transport and radio, and what starts the devices."""

    transport: str
    radio: str
    launcher: Launch = "local"
    """`local`: no containers are started; also with external devices."""

    @property
    def way(self) -> str:
        """The transport, and the launcher if that is compose."""
        return f"{self.transport} in compose" if self.launcher == "compose" else self.transport

    @property
    def local(self) -> "Case":
        """The same case without containers."""
        return self.model_copy(update={"launcher": "local"})

    @property
    def size(self) -> Size:
        """The size, which this case shares with its baseline."""
        return Size(devices=self.devices, params=self.params)

    def __str__(self) -> str:
        return f"{self.size}, {self.way}, {self.radio}"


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


@dataclass(frozen=True)
class Request:
    """The cases to measure, with the number of rounds and repeats."""

    experiments: Mapping[Case, Experiment]
    """The experiment of each case, with the rounds of the warm-up."""
    rounds: int
    repeats: int
    source: ComposeInput | None = None
    """The user's file that the cases come from; None for built-in cases, which alone have a baseline."""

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
    """Parse the options of `hearsay bench latency`; raises BadInput."""
    devices = [
        _whole("devices", text, MIN_DEVICES, MAX_DEVICES) for text in _several("devices", options.devices)
    ]
    if len(set(devices)) < len(devices):
        raise BadInput(f"--devices {options.devices}: list each number only once")
    cases = tuple(
        Case(devices=number, params=params, transport=transport, radio=radio, launcher=launcher)
        for params in _chosen("params", options.params, PARAMS)
        for number in devices
        for transport in _chosen("transport", options.transport, TRANSPORTS)
        for radio in _chosen("radio", options.radio, RADIOS)
        for launcher in launchers(compose=options.compose)
    )
    rounds, repeats = parse_counts(options.rounds, options.repeats)
    return Request({case: experiment(case, WARMUP_ROUNDS + rounds) for case in cases}, rounds, repeats)


def parse_counts(rounds: str, repeats: str) -> tuple[int, int]:
    """Parse `--rounds` and `--repeats`; raises BadInput."""
    return _whole("rounds", rounds, 2, MAX_ROUNDS), _whole("repeats", repeats, 1, MAX_REPEATS)


def launchers(*, compose: bool) -> tuple[Launch, ...]:
    """Return the launchers of each case: containers are measured beside a local run."""
    return ("local", "compose") if compose else ("local",)


def order(request: Request) -> list[Step]:
    """Return all steps of all repeats: each baseline just before its cases, every other repeat in reverse.

    The reversal makes a steady slowdown of the machine affect all cases equally on average.
    """
    forwards: list[Case | Size] = []
    for size in request.sizes:
        forwards += [] if request.source else [size]
        forwards += [case for case in request.cases if case.size == size]
    return [
        Step(repeat, what)
        for repeat in range(request.repeats)
        for what in (forwards if repeat % 2 == 0 else reversed(forwards))
    ]


def experiment(case: Case, rounds: int) -> Experiment:
    """Return the experiment of a case; raises BadInput."""
    return parse(settings(case, rounds), source=f"hearsay bench: {case}")


def settings(case: Case, rounds: int) -> Table:
    """Return the settings of a case: one local step a round, a ring, one test sample at the end.

    Links do not fade and have the same SNR, so that percentiles describe the host. A round in a deep fade
    takes long, since every flipped bit is drawn, and the number of such rounds would depend on the seed.
    """
    image = case.params == "quickstart"
    synthetic: Table = {
        "kind": "synthetic",
        "num_features": 784,
        "num_samples": max(2000, 64 * case.devices),
    }
    digits: Table = {"kind": "digits"}
    return {
        "name": "bench",
        "devices": case.devices,
        "rounds": rounds,
        "data": (digits if image else synthetic) | {"max_test_samples": 1},
        "model": _MODELS[case.params],
        # 128 devices have 11 digits each: a batch of 8 is one that every device can fill.
        "training": {"local_steps": 1, "evaluate_every": 0, "batch_size": 8 if image else 32},
        "aggregation": {"correction": "none"},  # as the baseline
        "graph": {"kind": "ring"},
        "radio": {"kind": case.radio, "fading": "none", "snr": "given", "snr_db": SNR_DB},
        "transport": _TRANSPORTS[case.transport],
        "resources": {"gpus": "auto" if case.transport == "nccl" else "none"},  # else as the baseline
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
    words = _several(option, text)
    for word in words:
        if word not in known:
            raise BadInput(f"--{option} {word}: unknown value; {nearest(word, known)}")
    if len(set(words)) < len(words):
        raise BadInput(f"--{option} {text}: list each value only once")
    return words


def _whole(option: str, text: str, least: int, most: int) -> int:
    try:
        number = int(text)
    except ValueError:
        number = least - 1
    if not least <= number <= most:
        raise BadInput(f"--{option} {text}: expected a whole number from {least} to {most:,}")
    return number
