"""Methods by name: `method = "choco"` stands for some settings. docs/methods.md describes each."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from protocol.errors import BadInput, nearest
from protocol.experiment.base.codec_specs import codec_spec
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, Value
from protocol.experiment.files.inactive import defaults, flat, implied_by, is_default, value_of
from protocol.experiment.files.resolve import settings_in

KEY = "method"
HELP = "A named method (see `hearsay docs methods`): a preset of settings, which `hearsay plan` shows."

PLAIN: Mapping[str, Value] = {
    "aggregation.kind": "gossip",
    "aggregation.clusters": 1,
    "aggregation.method": "mixing",
    "aggregation.correction": "none",
    "aggregation.outer_adam": False,
    "codec.kind": "float32",
    "training.proximal": 0.0,
    "training.reset_momentum": False,
    "training.sam_radius": 0.0,
}
"""The keys that tell methods apart, with the values of D-PSGD."""


class Preset(NamedTuple):
    """The settings for which a name stands."""

    defining: Mapping[str, Value]
    """What makes it this method; other keys of PLAIN have their plain values."""
    tunable: Mapping[str, Value] = {}
    """Values that hold unless the file has its own."""
    network: Mapping[str, Value] = {}
    """The same for the network: they need no effect, and the file keeps its own for other methods."""


_STALENESS = "aggregation.staleness_rounds"
_EXACT: Mapping[str, Value] = {"aggregation.correction": "exact_diffusion"}
_SERVER: Mapping[str, Value] = {"aggregation.kind": "server"}
_TOP_K: Mapping[str, Value] = {"codec.kind": "top_k"}
METHODS: Mapping[str, Preset] = {
    "dpsgd": Preset({}),
    "dfedavgm": Preset({"training.reset_momentum": True}, {"training.momentum": 0.9}),
    "dfedsam": Preset({}, {"training.sam_radius": 0.05}),
    "quasi_global": Preset({"aggregation.correction": "quasi_global"}),
    "outer": Preset({"aggregation.correction": "outer"}),
    "gradient_tracking": Preset({"aggregation.method": "gradient_tracking"}),
    "push_sum": Preset({"aggregation.method": "push_sum"}),
    "exact_diffusion": Preset(_EXACT),
    "choco": Preset(_TOP_K, {"aggregation.step": 0.2}),
    "lead": Preset({**_EXACT, **_TOP_K}, {"aggregation.step": 0.2}),
    "two_bits": Preset({"aggregation.correction": "auto", "codec.kind": "rotated", "codec.bits": 2}),
    "fedavg": Preset(_SERVER),
    "fedprox": Preset(_SERVER, {"training.proximal": 0.01}),
    "fedavgm": Preset({**_SERVER, "aggregation.correction": "outer"}, {"aggregation.outer_rate": 1.0}),
    "fedadam": Preset(
        {**_SERVER, "aggregation.correction": "outer", "aggregation.outer_adam": True},
        {"aggregation.outer_momentum": 0.9, "aggregation.outer_rate": 0.01},
    ),
    "fedbuff": Preset(_SERVER, {"aggregation.staleness_rounds": 10, "aggregation.participation": 0.5}),
    "scaffold": Preset({**_SERVER, "aggregation.correction": "scaffold"}),
    "hierfavg": Preset({**_SERVER, "graph.kind": "star"}, {"aggregation.clusters": 2}),
    "diloco": Preset(
        {"aggregation.kind": "tree", "aggregation.correction": "outer", "aggregation.outer_nesterov": True},
        {"aggregation.outer_momentum": 0.9},
    ),
    "noloco": Preset({"aggregation.correction": "outer", "graph.kind": "random_pairs"}),
    "epidemic": Preset({"graph.kind": "random_neighbours"}),
    "adpsgd": Preset(
        {"graph.kind": "random_pairs", "radio.symmetric": False}, {"aggregation.staleness_rounds": 2}
    ),
    "sparseloco": Preset(
        {"aggregation.method": "sparseloco", "codec.kind": "sparse_signs"},
        {"aggregation.outer_rate": 1.0, "codec.share": 1 / 32},
        {"graph.kind": "complete", "radio.symmetric": False, "radio.arq": "selective_repeat"},
    ),
}
TUNABLE = {key for method in METHODS.values() for key in method.tunable}
BEST = "two_bits"
"""The method without a server that reaches an accuracy with the least energy; `hearsay init` writes it."""


class Named(NamedTuple):
    """What the name of a method has changed in a table."""

    keys: Sequence[str] = ()
    """Keys that count for more than those of the file."""
    note: str = ""
    offered: Sequence[str] = ()
    """Keys that need no effect."""


def split_method(overrides: Sequence[str]) -> tuple[str | None, list[str]]:
    """Return the method that `method=NAME` chooses, if any, and the other overrides."""
    pairs = [one.partition("=") for one in overrides]
    names = [value.strip(" \"'") for key, _, value in pairs if key.strip() == KEY]
    return names[-1] if names else None, [
        one for one, pair in zip(overrides, pairs, strict=True) if pair[0].strip() != KEY
    ]


def apply_method_(table: Table, chosen: str | None, source: str, overridden: Sequence[str] = ()) -> Named:
    """Replace the name of a method in nested tables by its settings; raises BadInput.

    A name in the file gives way to the file's other keys. One that an override has chosen replaces the method
    of the file, also if that is spelled out, so that a name means the same in every sweep.
    overridden: keys that get other values later, so the note shows none for them.
    """
    in_file = table.pop(KEY, None)
    name = in_file if chosen is None else chosen
    if name is None:
        return Named()
    if is_custom(name):
        raise BadInput(
            f'{source}: {KEY} = {name}: takes only built-in names; write aggregation.method = "{name}", and '
            "to compare it with others, put that in a table [variants.NAME] and sweep variant=all"
        )
    if not isinstance(name, str) or name not in METHODS:
        raise BadInput(f"{source}: {KEY} = {name}: unknown method; {nearest(str(name), METHODS)}")
    method, usual, shown, keys = METHODS[name], flat(Experiment()), [], []
    adjustable = {**method.tunable, **method.network}
    settings = {**PLAIN, **method.defining, **adjustable}
    if chosen is not None and _is_sparse(table, in_file):  # its short step would slow down other methods
        settings.setdefault("aggregation.step", 1.0)
    dropped = _leftovers(dict(settings_in(table)), in_file, name) if chosen not in (None, in_file) else []
    for title, _, inner in (key.partition(".") for key in dropped):
        if isinstance(section := table.get(title), dict):
            del section[inner]
            if inner == "kind":  # else the defaults in the file of a run folder would each imply one
                section[inner] = str(usual[f"{title}.kind"])
    for key, value in settings.items():
        title, _, inner = key.partition(".")
        section = table.setdefault(title, {})
        if not isinstance(section, dict):  # refused later
            continue
        # Written, it would imply the settings that it needs.
        if value is False and inner not in section and key not in method.network:
            continue
        before = section.setdefault(inner, value)
        # The file of a run folder spells out all defaults, which tune nothing.
        if chosen is not None and (key not in adjustable or before == value or is_default(key, before)):
            section[inner] = value
            keys.append(key)
        if key in method.defining or section[inner] != usual[key] or before != value:
            shown.append(f"{key} (overridden)" if key in overridden else f"{key} = {section[inner]}".lower())
    without = f"; it drops {', '.join(dropped)} of the file's method" if dropped else ""
    offered = [key for key in method.network if key not in overridden]
    return Named(keys, f"{KEY} = {name} stands for {', '.join(shown)}{without}", offered)


def _leftovers(written: Mapping[str, object], in_file: object, chosen: str) -> list[str]:
    """Return the written settings that belong to the file's method, and not to the chosen one."""
    new, usual, named = METHODS[chosen], defaults(), METHODS.get(str(in_file), Preset({}))
    values = {**usual, **named.defining, **named.tunable, **written}
    # Any server samples its clients, and `_is_sparse` decides on the step.
    neutral = {"aggregation.participation", "aggregation.step"}
    would_buffer = values[_STALENESS] and _SERVER.items() <= new.defining.items()
    found = {_STALENESS} if would_buffer else set()
    for old in METHODS.values():
        is_tuned = any(values[key] != usual[key] for key in old.tunable.keys() - neutral)
        holding = [(key, value) for key, value in old.defining.items() if values[key] == value]
        if old is named or (is_tuned and len(holding) == len(old.defining)):
            found |= {*old.tunable, *dict(holding)}
            # Such as graph.fanout, which would bring the graph back.
            implying = [pair for pair in holding if pair[0] not in (*PLAIN, *new.defining)]
            found |= {key for key in written if any(one in implying for one in implied_by(key).items())}
    found -= {*neutral, *PLAIN, *new.defining, *new.tunable}
    was_adam, is_adam = values["aggregation.outer_adam"], "aggregation.outer_adam" in new.defining
    if values["aggregation.correction"] == "outer" and was_adam != is_adam:
        found.add("aggregation.outer_rate")  # that of Adam has another scale
    return sorted(found & written.keys())


def mislabelled(experiment: Experiment, chosen: str | None) -> Iterator[str]:
    """Yield a warning if the remaining settings turn the method of an override into another one."""
    for name, key, other in (
        ("fedavg", _STALENESS, "fedbuff"),
        ("fedavg", "training.proximal", "fedprox"),
        ("fedavg", "aggregation.clusters", "hierfavg"),
        ("fedavgm", "aggregation.outer_adam", "fedadam"),
        ("dpsgd", _STALENESS, "adpsgd"),
        ("dpsgd", "training.sam_radius", "dfedsam"),
        ("dpsgd", "graph.kind", "epidemic"),
        ("outer", "graph.kind", "noloco"),
    ):
        value = value_of(experiment, key)
        if name == chosen and value != defaults()[key] and METHODS[other].defining.get(key, value) == value:
            yield f"{KEY} = {name} runs with {key} = {value}, like {other}; remove it for plain {name}"


def _is_sparse(table: Table, name: object) -> bool:
    """Say whether a file, with the method that it names, has a codec that needs a short mixing step."""
    codec, method = table.get("codec"), METHODS.get(str(name))
    of_name = method.defining.get("codec.kind") if method else None
    kind = codec.get("kind", of_name) if isinstance(codec, dict) else of_name
    return codec_spec(str(kind)).needs_short_step
