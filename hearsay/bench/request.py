"""Turns the options of `hearsay bench latency` into cases: built-in ones, or those of a file or a script."""

from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from coordinator.launch.scripts.user_script import EXAMPLE, UserScript, with_loop
from hearsay.bench.cases import RADIOS, TRANSPORTS, WARMUP_ROUNDS, Case, Launch, Request, experiment
from hearsay.bench.link import parse_link
from hearsay.bench.models import parse_params
from hearsay.bench.prediction import require_predictable
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.user_mounts import parse_mounts
from hearsay.sweeps.points.axes import Axis, Texts, combinations
from hearsay.sweeps.points.ranges import parse_whole
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlSource, TomlText, key_of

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
    """Return the options with the defaults that depend on other options; typed: the names of those given."""
    defaults = {"transport": "zmq,tcp,gloo,memory"}
    if quick:
        defaults = _QUICK_CASES | {"rounds": "15", "repeats": "2"}
    if options.listen or options.compose:
        defaults["transport"] = "zmq"
    if options.link is not None:
        defaults["radio"] = "ideal"
    if not options.is_built_in:
        defaults |= dict.fromkeys(_BUILT_IN_AXES, "")
    if options.link is not None:
        defaults["transport"] = "tcp"
    chosen: dict[str, Any] = {name: text for name, text in defaults.items() if name not in typed}
    return replace(options, **chosen)


def parse_request(options: Options) -> Request:
    """Return the cases for all combinations of the options; raises BadInput."""
    _refuse_conflicts(options)
    rounds = parse_whole("rounds", options.rounds, MIN_ROUNDS, MAX_ROUNDS)
    repeats = parse_whole("repeats", options.repeats, 1, MAX_REPEATS)
    request = (_built_in_request if options.is_built_in else _own_request)(options, rounds, repeats)
    if options.link is None:
        return request
    for wanted in request.experiments.values():
        require_predictable(wanted)
    return replace(request, link=parse_link(options.link))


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
        raise BadInput(f"--set {options.overrides[0]}: changes an experiment file; name one, or a script")
    if options.params and not options.is_built_in:
        own = "a script has its own model" if options.script else "with a file use --set model.kind=VALUE"
        raise BadInput(f"--params: selects built-in cases; {own}")
    if "rounds" in map(key_of, options.overrides):
        raise BadInput("--set rounds: a measurement has its own number of rounds; use --rounds")


def _built_in_request(options: Options, rounds: int, repeats: int) -> Request:
    cases = [
        Case.model_validate(choice | {"launcher": launcher})
        for choice in _choices(options)
        for launcher in options.launchers
    ]
    return Request({case: experiment(case, WARMUP_ROUNDS + rounds) for case in cases}, rounds, repeats)


def _own_request(options: Options, rounds: int, repeats: int) -> Request:
    """Return the request for a file, a script, or both; empty options keep the file's settings."""
    script, source = options.script, options.file or TomlText(NETWORK)
    written = load(source, options.overrides, for_script=script is not None)
    if written.has_script and script is None:
        raise BadInput(f"{source}: its devices are scripts; add the script's command, as in {EXAMPLE}")
    if written.fault:
        raise BadInput(f"{source}: has planned faults, which make times invalid; add --set 'fault=[]'")
    common = (*options.overrides, *_OWN_LOG)
    if script is None:  # the probe stops a script
        common += (f"rounds={WARMUP_ROUNDS + rounds}",)
    # Early stopping would leave rounds unmeasured. It changes no times, so the record does not list this.
    endless = ("validation.patience_rounds=0",) if written.validation.is_on else ()
    file = options.file or Path(NETWORK_FILE)
    mounts = parse_mounts(options.mounts, file.parent.resolve())
    experiments, sources = {}, {}
    for choice in _choices(options):
        overrides = tuple(with_loop((*common, *endless, *_overrides(choice)), script))
        wanted = _load(source, overrides, choice, script)
        kind = wanted.transport.kind
        for launcher in options.launchers:
            case = Case(
                devices=wanted.devices,
                params=_name_of(script) if script else file.name,
                transport="tcp" if kind == "zmq" and not wanted.transport.shared_memory else kind,
                radio=wanted.radio.kind,
                launcher=launcher,
                method=choice.get("method", ""),
                processor=choice.get("processor", ""),
            )
            experiments[case] = wanted
            sources[case] = ComposeInput(file, overrides, None, script, mounts, options.base_image)
    planned_rounds = written.planned_rounds or None
    return Request(experiments, rounds, repeats, options.file, script, common, sources, planned_rounds)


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


def _load(
    source: TomlSource, overrides: Sequence[str], choice: Texts, script: UserScript | None
) -> Experiment:
    """Return the experiment of a case; raises BadInput that names the options which have chosen it."""
    try:
        return load(source, overrides, notes=False, for_script=script is not None)
    except BadInput as error:
        flags = " ".join(f"--{option} {value}" for option, value in choice.items())
        reason = str(error).removeprefix(f"{source} with --set: ")
        raise BadInput(f"{source} with {flags or '--rounds'}: {reason}") from error


def _name_of(script: UserScript) -> str:
    """Return a short name for a command: that of its Python file or module, or else of its program."""
    words = script.words
    for before, word in zip(("", *words), words, strict=False):
        if before == "-m" or word.endswith(".py"):
            return Path(word).name
    return Path(words[0]).name
