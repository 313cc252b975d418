"""Methods by name: `method = "choco"` stands for some settings. docs/methods.md describes each."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from protocol.errors import BadInput, nearest
from protocol.experiment.base.codec_specs import codec_spec
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Value
from protocol.experiment.files.inactive import defaults, implied_by, is_default, value_of
from protocol.experiment.files.stack import METHOD, Stack, rank_of_values

KEY = METHOD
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
    optional: Mapping[str, Value] = {}
    """Like `tunable`, but these settings may have no effect, and other methods keep the file's values."""
    fine_tuning: Mapping[str, Value] = {}
    """The settings of a further stage, which starts from the trained model; empty if there is none."""


_STALENESS = "aggregation.staleness_rounds"
_EXACT: Mapping[str, Value] = {"aggregation.correction": "exact_diffusion"}
_SERVER: Mapping[str, Value] = {"aggregation.kind": "server"}
_TOP_K: Mapping[str, Value] = {"codec.kind": "top_k"}
_OWN_MIX: Mapping[str, Value] = {"data.test_mix": "own"}
_ALONE: Mapping[str, Value] = {"aggregation.kind": "none"}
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
    "local": Preset(_ALONE, optional=_OWN_MIX),
    "fedper": Preset({**_SERVER, "model.local": ["<last>"]}, optional=_OWN_MIX),
    "fedbn": Preset({**_SERVER, "model.local": ["<norms>"]}, optional=_OWN_MIX),
    "fedavg_ft": Preset(_SERVER, optional=_OWN_MIX, fine_tuning={**_ALONE, "rounds": 5}),
}
TUNABLE = {key for method in METHODS.values() for key in method.tunable}
BEST = "two_bits"
"""The method without a server that reaches an accuracy with the least energy; `hearsay init` writes it."""


def expand_method_(stack: Stack, in_file: Setting | None, source: str) -> str:
    """Replace `method = NAME` with the method's settings, and return a note listing them; raises BadInput.

    A layer is one source of settings, such as the file or the command line. Explicit settings in the same
    layer take precedence over the method's. A method from a lower layer is replaced, even if it is written as
    individual settings, so that a name means the same in every sweep.

    Args:
        stack: The merged layers.
        in_file: The name that the file itself gives, which a higher layer may have replaced.
        source: The beginning of an error message.
    """
    if KEY not in stack.settings:
        return ""
    named = stack.names[KEY] = stack.settings.pop(KEY)
    name, rank = named.value, rank_of_values(named)
    if is_custom(name):
        raise BadInput(
            f'{source}: {KEY} = {name}: takes only built-in names; write aggregation.method = "{name}", and '
            "to compare it with others, put that in a table [variants.NAME] and sweep variant=all"
        )
    if not isinstance(name, str) or name not in METHODS:
        raise BadInput(f"{source}: {KEY} = {name}: unknown method; {nearest(str(name), METHODS)}")
    method, origin = METHODS[name], Origin(rank, "", by=KEY)
    if method.fine_tuning and named.rank in (Rank.STAGE, Rank.VARIANT_STAGE):
        raise BadInput(f"{source}: {KEY} = {name}: adds a stage of its own; name it outside [[stage]]")
    values = {**PLAIN, **method.defining, **method.tunable, **method.optional}
    if rank > Rank.FILE:
        former = in_file.value if in_file else None
        lower = {key: one.value for key, one in stack.settings.items() if one.rank < rank}
        if _is_sparse(lower, former):  # its short step would slow down other methods
            values.setdefault("aggregation.step", 1.0)
        for key in _leftovers(lower, former, name) if name != former else ():
            stack.drop(key, {KEY: name})
    kind = stack.settings.get("aggregation.kind")
    if kind and kind.value == "none" and kind.rank is Rank.STAGE:  # local fine-tuning follows any method
        del values["aggregation.kind"]
        stack.optional |= values.keys()
    shown = []
    for key, value in values.items():
        before = stack.settings.get(key)
        is_tuned = before is not None and before.value != value and not is_default(key, before.value)
        if key in method.tunable:
            stack.suggested[key] = Setting(value, origin)
        is_kept = is_tuned and (
            key in method.tunable or (key in method.optional and before and before.is_written)
        )
        if stack.is_below(key, rank) and not is_kept:
            if before and before.value != value:
                stack.drop(key, {KEY: name})
            stack.settings[key] = Setting(value, origin)
        now = stack.settings.get(key)
        is_overridden = now and rank < now.rank < Rank.METHOD_STAGE and now.value != value
        if is_overridden and (key in method.defining or value != defaults()[key]):
            shown.append(f"{key} (overridden)")
        elif (
            now and not is_overridden and (key in method.defining or is_tuned or now.value != defaults()[key])
        ):
            shown.append(f"{key} = {value if now.rank is Rank.METHOD_STAGE else now.value}".lower())
    switched_off = [key for key, value in method.defining.items() if value is False]
    stack.optional |= {key for key in (*method.optional, *switched_off) if stack.is_below(key, Rank.VARIANT)}
    if method.fine_tuning:
        shown.append(f"and then a stage of {method.fine_tuning['rounds']} local rounds")
    return f"{KEY} = {name} stands for {', '.join(shown) or 'plain gossip'}"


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


def mislabelled(experiment: Experiment, chosen: object) -> Iterator[str]:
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


def _is_sparse(written: Mapping[str, object], name: object) -> bool:
    """Say whether a file, with the method that it names, has a codec that needs a short mixing step."""
    of_name = METHODS.get(str(name), Preset({})).defining.get("codec.kind")
    return codec_spec(str(written.get("codec.kind", of_name))).needs_short_step
