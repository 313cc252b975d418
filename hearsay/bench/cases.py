"""The cases of a benchmark: their sizes, their experiments and the order of measurement."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, TypeAlias, get_args

from coordinator.launch.scripts.user_script import UserScript
from coordinator.results.models import Strict
from hearsay.bench.link import Link
from hearsay.bench.models import IMAGE_MODELS, NUM_FEATURES, QUICKSTART, hidden_layers
from hearsay.deploy.compose_input import ComposeInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump
from protocol.experiment.files.toml_text import parse_toml
from protocol.experiment.sections.radio import Radio

WARMUP_ROUNDS = 5
"""Rounds at the start of a run that are not counted. In the first one sockets connect and torch sets up its
caches; in the next ones buffers are touched for the first time."""
PATIENCE_WALL_S = 600.0
"""Timeout of devices that wait for each other. It is long, because a slow device on a busy host is a result
and not a fault."""
SNR_DB = 13.2
"""SNR at which QPSK loses 1 % of packets of 512 bytes."""
TRANSPORTS: dict[str, Table] = {
    "zmq": {"kind": "zmq", "shared_memory": True},
    "memory": {"kind": "memory"},
    "gloo": {"kind": "gloo", "shared_memory": False},
    "nccl": {"kind": "nccl"},
    "tcp": {"kind": "zmq", "shared_memory": False},
}
"""The settings for each value of `--transport`. With shared memory, gloo would carry only headers."""
RADIOS: tuple[str, ...] = get_args(Radio.model_fields["kind"].annotation)
Launch: TypeAlias = Literal["local", "compose"]


class Size(Strict):
    """What the baseline depends on: the number of devices on a ring, and the size of their model."""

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
    settings: tuple[str, ...] = ()
    """Its values of the axes for which no option exists, as `KEY=VALUE`."""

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
    def variation(self) -> str:
        """The training method and the swept settings of this benchmark case, as a label."""
        return ", ".join(filter(None, (self.method, *self.settings)))

    @property
    def local(self) -> "Case":
        """The same case without containers."""
        return self.model_copy(update={"launcher": "local"})

    @property
    def size(self) -> Size:
        """The size, which this case shares with its baseline."""
        return Size(devices=self.devices, params=self.params)

    def __str__(self) -> str:
        return ", ".join(filter(None, (str(self.size), self.variation, self.way, self.radio)))


class Refused(Strict):
    """A combination of benchmark options and swept settings that cannot be measured, with the reason."""

    choice: str
    """Its options and settings."""
    reason: str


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
    refused: tuple[Refused, ...] = ()
    target: float | None = None
    """The score to which each case is also trained."""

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
    # The radio outranks a method's own.
    overrides = [f"method={case.method}", f"radio.kind={case.radio}"] if case.method else []
    return changed(plain, [*overrides, *case.settings], source) if case.variation else plain


def changed(wanted: Experiment, overrides: Sequence[str], source: str = "hearsay bench") -> Experiment:
    """Return an experiment with other settings, each given as `KEY=VALUE`; raises BadInput."""
    table = parse_toml(dump(wanted))  # without settings that have no effect, which a file may not have
    return with_overrides(table, overrides, source=source, folder=Path(wanted.folder), tell=lambda _: None)


def settings(case: Case, rounds: int) -> Table:
    """Return the settings of a case: one local step a round, a ring, one test sample at the end.

    Links do not fade and have the same SNR, so that percentiles describe the host. A round in a deep fade
    takes long, since every flipped bit is drawn, and the number of such rounds would depend on the seed.
    """
    has_digits = case.params == QUICKSTART
    data: Table = {"kind": "digits"}
    model: Table = {"kind": "cnn"}
    if case.params in IMAGE_MODELS:
        data = {"kind": "node.bench.images:random_images", "options": {"num_samples": 32 * case.devices}}
        model = {"kind": case.params}
    elif not has_digits:
        data = {
            "kind": "synthetic",
            "num_features": NUM_FEATURES,
            "num_samples": max(2000, 64 * case.devices),
        }
        model = {"kind": "mlp", "norm": "none", "hidden": list(hidden_layers(case.params))}
    radio: Table = {"kind": case.radio}
    if case.radio != "ideal":  # a file may not have settings without effect
        radio |= {"fading": "none", "snr": "given", "snr_db": SNR_DB}
    return {
        "name": "bench",
        "devices": case.devices,
        "rounds": rounds,
        "data": data | {"max_test_samples": 1},
        "model": model,
        # 128 devices have 11 digits each: a batch of 8 is one that every device can fill.
        "training": {"local_steps": 1, "evaluate_every": 0, "batch_size": 8 if has_digits else 32},
        "aggregation": {"correction": "none"},  # as the baseline
        "graph": {"kind": "ring"},
        "radio": radio,
        "transport": TRANSPORTS[case.transport],
        "resources": {"gpus": "all" if case.needs_gpus else "none"},
        "runtime": {
            "liveness_wall_s": PATIENCE_WALL_S,
            "join_wall_s": PATIENCE_WALL_S,
            "checkpoint_every": 0,
        },
    }
