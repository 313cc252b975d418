"""Turns the options of `hearsay bench latency` into cases: built-in ones, or those of a file or a script."""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from coordinator.launch.scripts.user_script import EXAMPLE, UserScript, with_loop
from hearsay.bench.cases import RADIOS, TRANSPORTS, WARMUP_ROUNDS, Case, Launch, Refused, Request, experiment
from hearsay.bench.link import parse_link
from hearsay.bench.models import parse_params
from hearsay.bench.prediction import require_predictable
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.user_mounts import parse_mounts
from hearsay.sweeps.analysis.target import check_target, parse_target
from hearsay.sweeps.points.axes import Axis, Texts, combinations
from hearsay.sweeps.points.ranges import parse_whole
from hearsay.sweeps.points.variant_axis import SweptVariants
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.resolve import InvalidSettings
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlText, key_of
from protocol.experiment.workers import worker_size

MIN_DEVICES, MAX_DEVICES = 3, 1024
"""A ring has at least three devices, and each device of the baseline needs two different neighbours."""
MIN_ROUNDS = 2
MAX_ROUNDS, MAX_REPEATS = 100_000, 1000
NETWORK = 'devices = 4\nradio.kind = "ideal"\nruntime.clock = "wall"\n'
"""The experiment of a script without a file."""
NETWORK_FILE = "hearsay-bench-network.toml"
"""Its name in containers."""
_OWN_LOG = ("log.keep_every=1", "log.sinks=[]")
"""The log must keep every round, and the user's dashboards should not get the runs of a measurement."""
_GPUS = {"cpu": "none", "gpu": "all"}
"""The value of `resources.gpus` for each value of `--processor`."""
_KNOWN = {"method": (*METHODS,), "processor": (*_GPUS,), "transport": (*TRANSPORTS,), "radio": RADIOS}
_BUILT_IN_AXES = ("params", "devices", "transport", "radio")
"""The options that built-in cases need, and that a file or a script has its own values for."""
_SHORT_FORMS = {"devices": "devices", "method": "method", "radio.kind": "radio"}
"""The settings that have an option of their own, with its name."""
type _Build = Callable[[Texts, tuple[str, ...]], tuple[Case, Experiment]]
"""Takes the values of the options and the settings of the axes, and returns their case; raises BadInput."""
_QUICK_CASES = {"params": "1.6M", "devices": "4", "transport": "zmq,tcp,gloo", "radio": "ideal"}


@dataclass(frozen=True)
class Options:
    """Options as typed. Those that choose cases have values separated by commas, or none."""

    devices: str
    params: str
    transport: str
    radio: str
    rounds: str
    repeats: str
    compose: bool = False
    method: str = ""
    processor: str = ""
    file: Path | None = None
    script: UserScript | None = None
    overrides: Sequence[str] = ()
    link: str | None = None
    listen: str = ""
    secret: Path | None = None
    base_image: str = ""
    mounts: Sequence[str] = ()
    axes: Sequence[Axis] = ()
    target: str | None = None

    @property
    def is_built_in(self) -> bool:
        """Whether they name neither a file nor a script."""
        return self.file is None and self.script is None

    @property
    def launchers(self) -> tuple[Launch, ...]:
        """The launchers of each case. A local run is no baseline for an image with its own packages."""
        if not self.compose:
            return ("local",)
        return ("compose",) if self.script or self.base_image else ("local", "compose")


def with_defaults(options: Options, typed: Container[str], *, quick: bool) -> Options:
    """Fill in the benchmark defaults that depend on other options; `typed` names the options the user gave.

    A swept setting (axis) that has a dedicated option is moved to that option. Raises BadInput if a swept
    setting is also given by its option or by `--set`.
    """
    of_axes = {_SHORT_FORMS[one.key]: ",".join(one.texts) for one in options.axes if one.key in _SHORT_FORMS}
    if twice := [name for name in of_axes if name in typed]:
        raise BadInput(f"--{twice[0]}: its setting is also an axis; remove one of the two")
    if both := set(map(key_of, options.overrides)) & {axis.key for axis in options.axes}:
        raise BadInput(f"--set {min(both)}: this setting is also an axis; remove one of the two")
    axes = [axis for axis in options.axes if axis.key not in _SHORT_FORMS]
    defaults = {"transport": "zmq,tcp,gloo,memory"}
    if quick:
        defaults = _QUICK_CASES | {"rounds": "15", "repeats": "2"}
    if options.listen or options.compose or any(axis.key.startswith("transport") for axis in axes):
        defaults["transport"] = "zmq"
    if options.link is not None:
        defaults["radio"] = "ideal"
    if not options.is_built_in:
        defaults |= dict.fromkeys(_BUILT_IN_AXES, "")
    if options.link is not None:
        defaults["transport"] = "tcp"
    chosen: dict[str, Any] = {name: text for name, text in defaults.items() if name not in typed}
    chosen.update(of_axes)
    return replace(options, axes=axes, **chosen)


def parse_request(options: Options) -> Request:
    """Return the cases for all combinations of the options; raises BadInput."""
    _refuse_conflicts(options)
    rounds = parse_whole("rounds", options.rounds, MIN_ROUNDS, MAX_ROUNDS)
    repeats = parse_whole("repeats", options.repeats, 1, MAX_REPEATS)
    request = (_built_in_request if options.is_built_in else _own_request)(options, rounds, repeats)
    target = parse_target(options.target)
    check_target(target, request.experiments.values())
    return replace(request, link=None if options.link is None else parse_link(options.link), target=target)


def _refuse_conflicts(options: Options) -> None:
    if bool(options.listen) != bool(options.secret):
        raise BadInput("--listen, --secret: one needs the other; devices rejoin for each run")
    networks = {"--link": options.link is not None, "--listen": options.listen, "--compose": options.compose}
    if len(chosen := [flag for flag, is_given in networks.items() if is_given]) > 1:
        raise BadInput(f"{', '.join(chosen)}: each decides where the devices run; choose one")
    if options.script and options.listen:
        raise BadInput("--listen: a script is measured on this host; leave the option out")
    if options.listen and "," in options.devices:
        raise BadInput(f"--devices {options.devices}: name only the number of devices that join at --listen")
    if (options.base_image or options.mounts) and (options.is_built_in or not options.compose):
        flag = "--mount" if options.mounts else "--base-image"
        raise BadInput(f"{flag}: needs --compose, and an experiment file or a script")
    if options.link is not None and options.transport != "tcp":
        raise BadInput(f"--transport {options.transport}: --link predicts only tcp; leave the option out")
    if "nccl" in options.transport and options.processor == "cpu":
        raise BadInput("--transport nccl: needs GPUs; use --processor gpu, or another transport")
    if options.is_built_in and options.overrides:
        raise BadInput(f"--set {options.overrides[0]}: changes a file or a script; here, leave out --set")
    if options.params and not options.is_built_in:
        own = "a script has its own model" if options.script else "with a file use --set model.kind=VALUE"
        raise BadInput(f"--params: selects built-in cases; {own}")
    fixed, swept = set(map(key_of, options.overrides)), {axis.key for axis in options.axes}
    if "rounds" in fixed | swept:
        where = "--set rounds" if "rounds" in fixed else "rounds"
        raise BadInput(f"{where}: a measurement has its own number of rounds; use --rounds")
    for key in sorted(swept):
        if options.link is not None and key.startswith(("transport", "resources.devices_per_process")):
            raise BadInput(f"{key}: --link predicts one host for each device, over TCP; remove this axis")
        if options.is_built_in and key.startswith(("model", "variant")):
            raise BadInput(f"{key}: needs an experiment file; --params chooses the model of built-in cases")
    if options.target is not None and (options.is_built_in or options.listen or options.compose):
        raise BadInput(
            "--target: trains a file or a script on this host; name one, without --listen or --compose"
        )


def _built_in_request(options: Options, rounds: int, repeats: int) -> Request:
    def build(choice: Texts, settings: tuple[str, ...]) -> tuple[Case, Experiment]:
        case = Case.model_validate(choice | {"settings": settings})
        return case, experiment(case, WARMUP_ROUNDS + rounds)

    experiments, refused = _cases(options, options.axes, build)
    return Request(experiments, rounds, repeats, refused=refused)


def _own_request(options: Options, rounds: int, repeats: int) -> Request:
    """Return the request for a file, a script, or both; empty options keep the file's settings."""
    script, source = options.script, options.file or TomlText(NETWORK)
    has_variants = any(axis.key == "variant" for axis in options.axes)
    written = load(source, options.overrides, notes=not has_variants, for_script=script is not None)
    if written.has_script and script is None:
        raise BadInput(f"{source}: its devices are scripts; add the script's command, as in {EXAMPLE}")
    if written.fault:
        raise BadInput(f"{source}: has planned faults, which make times invalid; add --set 'fault=[]'")
    common = (*options.overrides, *_OWN_LOG)
    if script is None:  # the probe stops a script
        common += (f"rounds={WARMUP_ROUNDS + rounds}",)
    # Early stopping would leave rounds unmeasured. It changes no times, so the record does not list this.
    unlisted = ["validation.patience_rounds=0"] if written.validation.is_on else []
    if options.link is not None and worker_size(written) > 1:  # each device stands for a host
        unlisted.append("resources.devices_per_process=1")
    file = options.file or Path(NETWORK_FILE)
    mounts = parse_mounts(options.mounts, file.parent.resolve())
    inputs = {}

    def build(choice: Texts, settings: tuple[str, ...]) -> tuple[Case, Experiment]:
        overrides = tuple(with_loop((*common, *unlisted, *_overrides(choice), *settings), script))
        wanted = load(source, overrides, notes=False, for_script=script is not None)
        kind = wanted.transport.kind
        case = Case(
            devices=wanted.devices,
            params=_name_of(script) if script else file.name,
            transport="tcp" if kind == "zmq" and not wanted.transport.shared_memory else kind,
            radio=wanted.radio.kind,
            method=choice.get("method", ""),
            processor=choice.get("processor", ""),
            settings=settings,
        )
        inputs[case] = ComposeInput(file, overrides, None, script, mounts, options.base_image)
        return case, wanted

    variants = SweptVariants.read(source)
    experiments, refused = _cases(options, list(map(variants.spelled_out, options.axes)), build)
    sources = {case: inputs[case.local] for case in experiments}
    planned_rounds = written.planned_rounds or None
    return Request(
        experiments, rounds, repeats, options.file, script, common, sources, planned_rounds, refused=refused
    )


def _cases(
    options: Options, axes: Sequence[Axis], build: _Build
) -> tuple[dict[Case, Experiment], tuple[Refused, ...]]:
    """Build a benchmark case for each combination of options and swept settings; also return rejected ones.

    Raises BadInput if a value is invalid, a swept setting affects no case, or all combinations are rejected.
    """
    experiments: dict[Case, Experiment] = {}
    refused: list[Refused] = []
    unused: dict[str, str] = {}
    for choice, texts in product(_choices(options), combinations(axes)):
        varied = {option: value for option, value in choice.items() if "," in getattr(options, option)}
        named = [f"--{option} {value}" for option, value in varied.items()]
        named += _settings(texts)
        try:
            case, wanted = _without_unused(build, choice, texts, unused)
            if options.link is not None:
                require_predictable(wanted)
        except BadInput as error:
            reason = "; ".join(error.errors) if isinstance(error, InvalidSettings) else str(error)
            if isinstance(error.__cause__, ValidationError):
                raise BadInput(": ".join(filter(None, (" ".join(named), reason)))) from error
            refused.append(Refused(choice=" ".join(named), reason=reason))
        else:
            experiments |= {case.model_copy(update={"launcher": one}): wanted for one in options.launchers}
    if not experiments:
        raise BadInput(": ".join(filter(None, (refused[0].choice, refused[0].reason))))
    if idle := unused.keys() - {key_of(one) for case in experiments for one in case.settings}:
        raise BadInput(unused[min(idle)])
    return experiments, tuple(refused)


def _without_unused(
    build: _Build, choice: Texts, texts: Texts, unused: dict[str, str]
) -> tuple[Case, Experiment]:
    """Build a benchmark case, dropping swept settings that have no effect; `unused` collects the reasons."""
    try:
        return build(choice, tuple(_settings(texts)))
    except InvalidSettings as error:
        if isinstance(error.__cause__, ValidationError) or not (omitted := texts.keys() & error.unused):
            raise
        unused |= dict.fromkeys(omitted, "; ".join(error.errors))
        return _without_unused(
            build, choice, {key: texts[key] for key in texts if key not in omitted}, unused
        )


def _settings(texts: Texts) -> list[str]:
    return [f"{key}={text}" for key, text in texts.items()]


def _choices(options: Options) -> list[Texts]:
    """Return all combinations of the options that choose cases, except for nccl on CPUs."""
    axes = []
    for name in ("params", "devices", *_KNOWN):
        if (text := getattr(options, name)) or (options.is_built_in and name in _BUILT_IN_AXES):
            axes.append(Axis(name, tuple(_value(name, word.strip(), options) for word in text.split(","))))
    found = combinations(axes)
    return [one for one in found if (one.get("transport"), one.get("processor")) != ("nccl", "cpu")]


def _value(option: str, word: str, options: Options) -> str:
    """Return one value of an option in its usual spelling; raises BadInput."""
    if option == "params":
        return parse_params(word)
    if option == "devices":
        hint = " for the built-in ring; for fewer, name an experiment file or a script"
        least = MIN_DEVICES if options.is_built_in else 1
        return str(parse_whole(option, word, least, MAX_DEVICES, if_few=hint))
    if word not in _KNOWN[option]:
        meant = "gpu" if word == "cuda" else word  # by its letters, cpu would be nearer
        raise BadInput(f"--{option} {word}: unknown value; {nearest(meant, _KNOWN[option])}")
    return word


def _overrides(choice: Texts) -> list[str]:
    """Return the settings for which one combination of options stands, as `KEY=VALUE`."""
    transport = TRANSPORTS.get(choice.get("transport", ""), {})
    values = {
        "devices": choice.get("devices"),
        "method": choice.get("method"),
        "resources.gpus": _GPUS.get(choice.get("processor", "")),
        **{f"transport.{key}": str(value).lower() for key, value in transport.items()},
        "radio.kind": choice.get("radio"),
    }
    return [f"{key}={value}" for key, value in values.items() if value]


def _name_of(script: UserScript) -> str:
    """Return a short name for a command: that of its Python file or module, or else of its program."""
    words = script.words
    for before, word in zip(("", *words), words, strict=False):
        if before == "-m" or word.endswith(".py"):
            return Path(word).name
    return Path(words[0]).name
