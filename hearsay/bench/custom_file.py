"""The request for an experiment file or a script of the user, for which there is no baseline."""

from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.scripts.user_script import EXAMPLE, UserScript, with_loop
from hearsay.bench.cases import (
    WARMUP_ROUNDS,
    Case,
    Choice,
    Options,
    Request,
    choices,
    launchers,
    parse_counts,
)
from hearsay.deploy.compose_input import ComposeInput
from hearsay.deploy.user_mounts import parse_mounts
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlSource, TomlText

_OWN_LOG = ("log.keep_every=1", "log.sinks=[]")
"""The log must keep every round, and the user's dashboards should not get the runs of a measurement."""
NETWORK = 'devices = 4\nradio.kind = "ideal"\nruntime.clock = "wall"\n'
"""The experiment of a script without a file."""
NETWORK_FILE = "hearsay-bench-network.toml"
"""Its name in containers."""


def file_request(
    file: Path | None, overrides: Sequence[str], options: Options, script: UserScript | None = None
) -> Request:
    """Return the request to measure a file, a script, or both; empty options keep the file's settings.

    Raises BadInput.
    """
    num_rounds, num_repeats = parse_counts(options.rounds, options.repeats)
    source = file or TomlText(NETWORK)
    written = _as_written(source, overrides, script)
    if options.params:
        own = "a script has its own model" if script else "with a file use --set model.kind=VALUE"
        raise BadInput(f"--params: selects built-in cases; {own}")
    common = (*overrides, *_OWN_LOG)
    if script is None:  # the probe stops a script
        common += (f"rounds={WARMUP_ROUNDS + num_rounds}",)
    # Early stopping would leave rounds unmeasured. It changes no times, so the record does not list this.
    endless = ("validation.patience_rounds=0",) if written.validation.is_on else ()
    experiments = {}
    own_overrides = {}
    for choice in choices(options, min_devices=1):
        wanted = _load(source, (*common, *endless), choice, script)
        kind = wanted.transport.kind
        # An image of its own has other packages than this host, so a local run is no baseline for it.
        has_own_image = options.compose and (script or options.base_image)
        for launcher in ("compose",) if has_own_image else launchers(compose=options.compose):
            case = Case(
                devices=wanted.devices,
                params=_name_of(script) if script else Path(str(source)).name,
                transport="tcp" if kind == "zmq" and not wanted.transport.shared_memory else kind,
                radio=wanted.radio.kind,
                launcher=launcher,
                method=choice.method,
                processor=choice.processor,
            )
            experiments[case] = wanted
            own_overrides[case] = (*endless, *choice.overrides)
    sources = {}
    if file or options.compose:
        named = file or Path(NETWORK_FILE)
        mounts = parse_mounts(options.mounts, named.parent.resolve())
        for case, of_case in own_overrides.items():
            all_overrides = tuple(with_loop((*common, *of_case), script))
            sources[case] = ComposeInput(named, all_overrides, None, script, mounts, options.base_image)
    return Request(
        experiments,
        num_rounds,
        num_repeats,
        file=file,
        script=script,
        overrides=common,
        sources=sources,
        planned_rounds=written.planned_rounds or None,
    )


def _as_written(source: TomlSource, overrides: Sequence[str], script: UserScript | None) -> Experiment:
    """Return the experiment as the user has written it; raises BadInput if it cannot be measured."""
    for override in overrides:
        if override.partition("=")[0].strip() == "rounds":
            raise BadInput(f"--set {override}: a measurement has its own number of rounds; use --rounds")
    written = load(source, overrides, for_script=script is not None)
    if written.has_script and script is None:
        raise BadInput(f"{source}: its devices are scripts; add the script's command, as in {EXAMPLE}")
    if written.fault:
        raise BadInput(f"{source}: has planned faults, which make times invalid; add --set 'fault=[]'")
    return written


def _load(source: TomlSource, common: Sequence[str], choice: Choice, script: UserScript | None) -> Experiment:
    """Return the experiment of a case; raises BadInput that names the options which have chosen it."""
    try:
        return load(source, (*common, *choice.overrides), notes=False, for_script=script is not None)
    except BadInput as error:
        reason = str(error).removeprefix(f"{source} with --set: ")
        raise BadInput(f"{source} with {choice.flags or '--rounds'}: {reason}") from error


def _name_of(script: UserScript) -> str:
    """Return a short name for a command: that of its Python file or module, or else of its program."""
    words = script.words
    for before, word in zip(("", *words), words, strict=False):
        if before == "-m" or word.endswith(".py"):
            return Path(word).name
    return Path(words[0]).name
