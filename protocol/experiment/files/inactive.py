"""Settings without effect: those that need another value of some other setting."""
# See docs/decisions/0038-settings-without-effect-are-refused.md

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from math import inf
from types import MappingProxyType
from typing import TypeAlias

from pydantic import BaseModel

from protocol.experiment.base.custom_component import OWN, PART_KEYS, PARTS, is_own
from protocol.experiment.base.section import Section
from protocol.experiment.base.trait import Reason
from protocol.experiment.checks.script import LOOP, SCRIPT, why_replaced
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import ROBUST_RULES
from protocol.experiment.sections.graph import DIRECTED_KINDS
from protocol.experiment.sections.learning import IN_FILES


@dataclass(frozen=True)
class Not:
    """Condition: any value but this one."""

    value: str | float


class Unless(Not):
    """Condition: any value but this one, also if the setting itself has no effect."""


Wanted: TypeAlias = tuple[str | float, ...] | Not
Condition: TypeAlias = Mapping[str, Wanted]
"""Settings, one of which must have a wanted value, and an effect itself."""
Settings: TypeAlias = Mapping[str, object]
"""Values by dotted key, as in `radio.snr_db`."""

_SPLIT_UNEVENLY: Condition = {"data.partition": ("dirichlet", "quantity")}
_TABLE: Condition = {"data.kind": ("table",)}
_SYNTHETIC: Condition = {"data.kind": ("synthetic",)}
_SUMS: Condition = {"data.kind": ("sums",)}
_DEEPSEEK: Condition = {"model.kind": ("deepseek",)}
_PRETRAINED: Condition = {"model.kind": ("pretrained",)}
_LORA: Condition = {"model.train": ("lora",)}
_PROBLEMS: Condition = {"task.kind": ("solutions", "grpo", "distillation")}
_GRPO: Condition = {"task.kind": ("grpo",)}
_VIT: Condition = {"model.kind": ("vit",)}
_ADAPTIVE: Condition = {"training.local_steps": ("adaptive",)}
_EXCHANGES: Condition = {"aggregation.kind": Not("none")}
_NO_SERVER: Condition = {"aggregation.kind": Not("server")}
_ON_AIR: Condition = {"radio.kind": Not("ideal")}
_PACKETS: Condition = {"radio.kind": ("digital",), "radio.analog.refresh_rounds": Not(0)}
_TEXTBOOK: Condition = {"radio.phy.kind": ("textbook",)}
_CONSTELLATION: Condition = {"radio.phy.kind": ("textbook", "ofdm")}
_NOT_SHANNON: Condition = {"radio.modulation": Unless("shannon")}
_PLACED: Condition = {"radio.snr": ("geometry",)}
_NOT_MEASURED: Condition = {"radio.snr": Not("trace")}
_LINK_TRACE: Condition = {"graph.kind": ("trace",)}
_FADES: Condition = {"radio.fading": Not("none")}
_FADES_CHANGE: Condition = {"radio.doppler_hz": Not(0.0)}
_BURSTS: Condition = {"radio.burst_packets": Not(0.0)}
_CSMA: Condition = {"radio.access": ("csma",)}
_UNICAST: Condition = {"radio.cast": ("unicast",), "aggregation.kind": ("server",)}
_SIMULATED: Condition = {"runtime.clock": Not("wall")}
_CHOSEN_BY_ENERGY: Condition = {"aggregation.kind": ("auto",)}
_SLEEPS: Condition = {"graph.sleep_share": Not(0.0)}
_PACED: Condition = {"runtime.clock": ("paced",)}

NEEDS: Mapping[str, Condition | tuple[Condition, ...]] = {
    "folder": dict.fromkeys(PART_KEYS, (OWN,)),
    **{f"{name}.options": {f"{name}.{key}": (OWN,) for key in keys} for name, keys in PARTS.items()},
    **dict.fromkeys(("data.label", "data.test", "data.ignore", "data.standardise"), _TABLE),
    **dict.fromkeys(("data.categories", "data.missing", "data.match_case", "data.header"), _TABLE),
    **dict.fromkeys(("data.columns", "data.sheet", "data.decimal", "data.date_format"), _TABLE),
    **dict.fromkeys(("data.quoting", "data.classes", "data.schema_from"), _TABLE),
    **dict.fromkeys(("data.separator", "data.decoding_version"), _TABLE),
    "data.standardise_integers": {"data.kind": ("table", OWN)},
    "data.group": {"data.kind": ("table", "problems")},
    "data.file": {"data.kind": (*IN_FILES, "text")},
    "data.test_file": {"data.kind": IN_FILES},
    "data.text": (_TABLE, _PRETRAINED),
    "data.image_size": ({"data.kind": ("image_folder",)}, {"model.kind": Not("pretrained")}),
    "data.image_range": {"data.kind": ("image_folder", OWN)},
    "data.image_background": {"data.kind": ("image_folder", OWN)},
    "data.test_by": {"data.kind": ("table", "leaf", "problems", OWN)},
    "data.context": {"data.kind": ("python", "shakespeare", "text")},
    "data.terms": _SUMS,
    "data.shown": _SUMS,
    "data.test_fraction": (
        {"data.kind": ("digits", "synthetic", "image_folder", "leaf", "problems", OWN), "data.test": ("",)},
        {"data.kind": ("digits", "synthetic", OWN), "data.test_file": ("",)},
    ),
    "data.dirichlet_alpha": _SPLIT_UNEVENLY,
    "data.shards_per_device": {"data.partition": ("shards",)},
    "data.num_samples": {"data.kind": ("synthetic", "quadratic", "sums")},
    "data.num_features": {"data.kind": ("synthetic", "quadratic")},
    "data.num_classes": _SYNTHETIC,
    "model.norm": {"model.kind": ("cnn", "mlp", "resnet20")},
    "model.channels": {"model.kind": ("cnn",)},
    "model.hidden": {"model.kind": ("mlp",)},
    "model.patch_size": _VIT,
    "model.width": _VIT,
    "model.depth": _VIT,
    "model.heads": _VIT,
    **dict.fromkeys(("model.name", "model.revision", "model.train"), _PRETRAINED),
    **dict.fromkeys(("model.image_size", "model.max_tokens"), _PRETRAINED),
    **dict.fromkeys(("model.lora_rank", "model.lora_alpha", "model.lora_layers"), (_PRETRAINED, _LORA)),
    "model.size": _DEEPSEEK,
    "model.multi_token": _DEEPSEEK,
    "model.balance_step": _DEEPSEEK,
    "model.balance_loss": (_DEEPSEEK, {"model.size": ("tiny", "small", "50m")}),
    "model.query_latent": _DEEPSEEK,
    "task.class_weights": {"task.kind": ("classification",)},
    "task.teacher": {"task.kind": ("distillation",)},
    "task.reward": _PROBLEMS,
    "task.max_tokens": _PROBLEMS,
    "task.chat_template": (_PROBLEMS, {"model.kind": ("pretrained", OWN)}),
    **dict.fromkeys(("task.prompts", "task.completions", "task.mean_over", "task.kl_penalty"), _GRPO),
    "training.local_steps": {"training.local_epochs": (0,)},
    "training.averaging": _ADAPTIVE,
    "training.device_weights": _EXCHANGES,
    "training.decay_rounds": {"training.schedule": ("step", "inverse_time")},
    "training.decay_factor": {"training.schedule": ("step",)},
    "training.adamw_betas": {"training.optimiser": ("adamw",)},
    "training.reset_momentum": (
        {"training.momentum": Not(0.0)},
        {"training.optimiser": ("sgd",)},
        {"training.local_steps": Not("adaptive"), "training.averaging": ("plain",)},
    ),
    "training.proximal": {"training.local_epochs": Not(0), "training.local_steps": Not(1)},
    "privacy": {"privacy.noise_multiplier": Not(0.0)},
    "codec": _EXCHANGES,
    "codec.bits": {"codec.kind": ("rotated",)},
    "codec.share": {"codec.kind": ("top_k", "random_k")},
    "codec.turns": {"codec.parameters": ("turns",)},
    "codec.in_turns": {"codec.parameters": ("turns",)},
    "aggregation": _EXCHANGES,
    "aggregation.rule": ({"aggregation.kind": ("gossip", "server")}, {"radio.kind": ("digital", "ideal")}),
    "aggregation.tolerated": {"aggregation.rule": ROBUST_RULES},
    "aggregation.epoch_rounds": {"aggregation.kind": ("tree", "ring", "auto")},
    "aggregation.participation": {"aggregation.kind": ("server",), "policy.kind": Not("none")},
    "policy.inversion_snr_db": ({"policy.power": ("channel_inversion",)}, _ON_AIR, _NOT_MEASURED),
    "aggregation.clusters": {"aggregation.kind": ("server",)},
    "aggregation.cluster_rounds": {"aggregation.clusters": Not(1)},
    **dict.fromkeys(("aggregation.gossip_steps", "graph.sleep_share"), _NO_SERVER),
    "graph.kind": {**_NO_SERVER, "aggregation.clusters": Not(1)},
    "graph.weights": (
        _NO_SERVER,
        *({"graph.kind": Not(kind)} for kind in ("random_pairs", *DIRECTED_KINDS)),
    ),
    "aggregation.chunks": {"aggregation.kind": ("tree", "auto")},
    "aggregation.correction_step": {"aggregation.correction": ("exact_diffusion",)},
    "aggregation.correction_scale": (
        {"aggregation.correction": ("exact_diffusion",)},
        {"training.local_epochs": Not(0)},
    ),
    "aggregation.quasi_global_momentum": {"aggregation.correction": ("quasi_global",)},
    **{
        f"aggregation.outer_{key}": {"aggregation.correction": ("outer",)}
        for key in ("momentum", "rate", "adam")
    },
    "aggregation.outer_nesterov": (
        {"aggregation.correction": ("outer",)},
        {"aggregation.outer_adam": Not(True)},
    ),
    "aggregation.step_exponent": {"aggregation.step_decay_rounds": Not(inf)},
    "graph": _EXCHANGES,
    "graph.area_m": {"graph.kind": ("geometric", "in_range", OWN), **_PLACED},
    "graph.radius_m": {"graph.kind": ("geometric",)},
    "graph.probability": {"graph.kind": ("erdos_renyi", "watts_strogatz")},
    "graph.degree": {"graph.kind": ("watts_strogatz", "expander")},
    "graph.range_m": {"graph.kind": ("in_range",)},
    "graph.fanout": {"graph.kind": ("random_neighbours",)},
    "graph.changes": {"graph.kind": (OWN,)},
    "graph.directed": {"graph.changes": (True,)},
    "graph.sleep_rounds": _SLEEPS,
    "graph.rows": {"graph.kind": ("torus",)},
    "graph.file": {"graph.kind": ("edges",)},
    "radio.kind": _EXCHANGES,
    "radio": _ON_AIR,
    "radio.noise_density_dbm_hz": _PLACED,
    "radio.noise_figure_db": _PLACED,
    "radio.tx_antenna_gain_dbi": _PLACED,
    "radio.rx_antenna_gain_dbi": _PLACED,
    "radio.snr_db": {"radio.snr": ("given",)},
    "radio.snr_file": {"radio.snr": ("matrix",)},
    "radio.path_loss": _PLACED,
    "radio.path_loss_exponent": {"radio.path_loss": ("log_distance",)},
    "radio.reference_loss_db": {"radio.path_loss": ("log_distance",)},
    "radio.carrier_hz": {"radio.path_loss": ("free_space", OWN)},
    "radio.shadowing_std_db": _PLACED,
    "radio.fading": _NOT_MEASURED,
    "radio.rician_k": {"radio.fading": ("rician",)},
    "radio.nakagami_m": {"radio.fading": ("nakagami",)},
    "radio.coherence_packets": (
        {**_FADES, "radio.kind": ("analog",)},
        {**_FADES_CHANGE, "radio.kind": ("analog",)},
    ),
    "radio.coherence_rounds": (_FADES, _FADES_CHANGE),
    "radio.doppler_hz": _FADES,
    "radio.modulation": (  # or the downlink that follows an analog uplink
        {"radio.rate": ("fixed",), "radio.kind": ("analog",)},
        {"radio.rate": ("fixed",), "aggregation.kind": ("server",)},
    ),
    "radio.rate": (_PACKETS, _CONSTELLATION),
    "radio.spectral_efficiency": {"radio.modulation": ("shannon",)},
    "radio.target_packet_loss": ({"radio.rate": ("adaptive",)}, _NOT_SHANNON),
    "radio.code_rate": (_PACKETS, _CONSTELLATION, _NOT_SHANNON),
    "radio.coding_gain_db": (_PACKETS, _NOT_MEASURED, _TEXTBOOK, _NOT_SHANNON),
    "radio.packet_errors": (_PACKETS, _NOT_MEASURED, _TEXTBOOK),
    "radio.phy.kind": _PACKETS,
    "radio.phy": {"radio.phy.kind": Not("textbook")},
    "radio.phy.spreading_factor": {"radio.phy.kind": ("chirp",)},
    "radio.burst_packets": (_PACKETS, _NOT_MEASURED),
    "radio.burst_share": _BURSTS,
    "radio.burst_ber": _BURSTS,
    "radio.arq": _PACKETS,
    "radio.max_attempts": {"radio.arq": ("selective_repeat",)},
    "radio.bad_packets": (_PACKETS, _NOT_MEASURED),
    "radio.max_abs_value": {"radio.bad_packets": ("accept",)},
    "radio.symmetric": ({"radio.kind": ("digital",)}, _NO_SERVER),
    "radio.grid": (
        {"radio.access": ("tdma",)},
        {"aggregation.staleness_rounds": (0,)},
        {"training.local_steps": Not("adaptive"), "training.local_epochs": Not(0)},
        {"device.frequency": ("fixed",)},
        {"device.compute": ("modelled",)},
    ),
    "radio.contention": {"radio.access": ("csma", "aloha")},
    "radio.contention.send_probability": {"radio.access": ("aloha",)},
    **{f"radio.contention.{key}": _CSMA for key in ("slot_s", "idle_s", "window_min")},
    "radio.contention.window_max": (_CSMA, _UNICAST),
    **dict.fromkeys(("radio.contention.ack_s", "radio.contention.max_repeats"), _UNICAST),
    "radio.shared_bandwidth": {"radio.access": ("parallel",)},
    "radio.interference": (
        _PLACED,
        {"radio.access": ("tdma",), "radio.shared_bandwidth": Not(False)},
        _NO_SERVER,
    ),
    "radio.interference_margin_db": {"radio.interference": ("avoid",)},
    "radio.cast": _PACKETS,
    "radio.analog": {"radio.kind": ("analog",)},
    "radio.analog.gain_threshold": _FADES,
    "radio.analog.refresh_rounds": {"radio.analog.payload": ("differences",)},
    "policy.min_band_share": ({"policy.kind": (OWN,)}, {"radio.kind": ("digital",)}),
    "mobility.kind": {**_ON_AIR, "graph.kind": ("in_range", OWN)},
    "mobility": {"mobility.kind": ("random_waypoint",)},
    "trace": {"graph.kind": ("trace", "contacts"), "mobility.kind": ("trace",)},
    "trace.contacts": {"graph.kind": ("contacts",)},
    **{f"trace.{key}": {"mobility.kind": ("trace",)} for key in ("positions", "presence")},
    **{f"trace.{key}": _LINK_TRACE for key in ("links", "channels", "missing_rows", "min_delivery")},
    "device.frequency": _SIMULATED,
    "device.cpu_min_hz": {"device.frequency": ("deadline",)},
    "device.cycles_per_sample": {"device.compute": ("modelled",), **_CHOSEN_BY_ENERGY},
    "device.flops_per_cycle": {"device.cycles_per_sample": ("auto",)},
    "device.switched_capacitance": _SIMULATED,
    "device.compute": _SIMULATED,
    **dict.fromkeys(
        ("device.tx_circuit_power_w", "device.amplifier_efficiency"),
        ({"radio.kind": ("digital",)}, {**_SIMULATED, "aggregation.kind": ("tree", "ring", "auto")}),
    ),
    "device.rx_power_w": (_ON_AIR, {**_SIMULATED, "aggregation.kind": ("tree", "ring", "auto")}),
    "device.idle_power_w": {**_SIMULATED, **_CHOSEN_BY_ENERGY},
    "device.sleep_power_w": (_SLEEPS, _SIMULATED),
    "theory": _ADAPTIVE,
    "transport.shared_memory": ({"transport.kind": ("zmq", "gloo")}, _EXCHANGES),
    "transport.queue_bytes": ({"transport.kind": ("zmq", "memory")}, _EXCHANGES),
    "runtime.round_deadline_wall_s": ({"transport.kind": ("zmq", "memory")}, _EXCHANGES),
    "runtime.time_scale": _PACED,
    "runtime.deadline_slack_wall_s": _PACED,
    "resources.devices_per_gpu": {"resources.gpus": Not("none")},
}
"""Key, or section for all its keys -> condition, or several that must all hold for the key to have an
effect."""


NOT_IMPLIED = (
    "data.kind",
    "radio.access",
    "radio.path_loss",
    "radio.phy.kind",
    "runtime.clock",
    "training.local_epochs",
    "training.local_steps",
)
"""Settings that change too much to follow from another one."""
ALSO_IMPLIED: Mapping[str, dict[str, str | int]] = {
    "trace.links": {"radio.snr": "trace"},
    "trace.contacts": {"radio.snr": "given"},
}
"""Settings that follow from a key, although it has an effect without them, as with an ideal radio."""
IMPLIED_UNLESS: Mapping[str, tuple[dict[str, str | float], str, Wanted]] = {
    "aggregation.participation": ({"aggregation.kind": "server"}, "policy.kind", Not("none")),
    **dict.fromkeys(
        ("radio.contention.ack_s", "radio.contention.max_repeats", "radio.contention.window_max"),
        ({"radio.cast": "unicast"}, "aggregation.kind", ("server",)),
    ),
}
"""Key -> what it implies, unless this other setting has a value with which the key has an effect."""
ALSO_ACTIVE: Mapping[str, tuple[str | bool, str, Wanted]] = {
    "mobility.kind": ("trace", "graph.kind", ("geometric",)),
    "graph.directed": (True, "graph.kind", ("edges", OWN)),
    "radio.modulation": ("shannon", "radio.rate", ("adaptive",)),
}
"""Key -> one of its values, and a setting with which this value has an effect although others have none."""
_ONE_STAR = "aggregation.kind = server and aggregation.clusters = 1"
WHY_NOT: Mapping[tuple[str, str], tuple[Reason, str]] = {
    ("aggregation.rule", "radio.kind = analog"): (
        Reason.PHYSICS,
        "a receiver gets only the sum of the signals",
    ),
    ("aggregation.rule", "aggregation.kind = tree"): (Reason.MATHEMATICS, "only sums are passed on"),
    ("aggregation.rule", "aggregation.kind = ring"): (Reason.MATHEMATICS, "only sums are passed on"),
    ("graph.kind", _ONE_STAR): (Reason.MATHEMATICS, "the graph of one server is a star"),
    ("graph.sleep_share", "aggregation.kind = server"): (
        Reason.NOT_IMPLEMENTED,
        "clients rest by aggregation.participation instead",
    ),
}
"""Key, and the settings that disable it -> the reason, where users may expect the two to combine."""


@dataclass(frozen=True)
class Inactive:
    """Why a key has no effect."""

    causes: tuple[str, ...]
    """Keys of the settings that disable it."""
    text: str
    """One line, with a setting that would enable it."""


def conditions(key: str) -> tuple[Condition, ...]:
    """Return the conditions for a key itself or for a section, all of which must hold."""
    needs = NEEDS.get(key, ())
    return needs if isinstance(needs, tuple) else (needs,)


def inactive(experiment: Experiment, key: str) -> Inactive | None:
    """Return why a key has no effect on a run; None if it has one."""
    return find_inactive(flat(experiment), key)


def find_inactive(settings: Settings, key: str) -> Inactive | None:
    """Return why a key has no effect beside these settings, which include all defaults."""
    causes = _causes(settings, key)
    if not causes:
        return None
    if all(wanted == (OWN,) for wanted in causes.values()):
        return Inactive(tuple(causes), f"{key} has no effect without a custom component ({OWN})")
    so = " and ".join(f"{cause} = {settings[cause]}" for cause in causes)
    remedies = [
        f"{cause} = {' or '.join(str(one) or 'nothing' for one in wanted)}"
        for cause, wanted in causes.items()
        if not isinstance(wanted, Not) and not _causes({**settings, cause: wanted[0]}, key)
    ]
    remedy = f"; it needs {' or '.join(remedies)}" if remedies else ""
    why = ""
    if (key, so) in WHY_NOT:
        reason, cause = WHY_NOT[key, so]
        why = f", since {cause} (reason: {reason.value})"
    return Inactive(tuple(causes), f"{key} has no effect with {so}{why}{remedy}")


def implied_by(key: str, written: Settings = MappingProxyType({})) -> dict[str, str | float]:
    """Return the settings that a key implies: it has no effect without them, and only one value would do."""
    if key in IMPLIED_UNLESS:
        implied, other, wanted = IMPLIED_UNLESS[key]
        return {} if _is_wanted(written.get(other, defaults()[other]), wanted) else implied
    if key.startswith("theory."):  # plans read them in any case
        return {}
    parts = key.split(".")
    needs = [one for length in range(len(parts), 0, -1) for one in conditions(".".join(parts[:length]))]
    return ALSO_IMPLIED.get(key, {}) | {
        other: wanted[0]
        for one in needs
        if len(one) == 1 and key not in one
        for other, wanted in one.items()
        if isinstance(wanted, tuple) and len(wanted) == 1 and wanted != (OWN,) and other not in NOT_IMPLIED
    }


def without_inactive(experiment: Experiment) -> Experiment:
    """Return the experiment with defaults for all settings without effect, except those of `theory`."""
    settings, usual = flat(experiment), defaults()
    reset = {
        key: usual[key]
        for key in settings
        if settings[key] != usual[key]
        and not key.startswith("theory.")
        and find_inactive(settings, key) is not None
    }
    return Experiment.model_validate(nested(settings | reset))


def flat(section: BaseModel, prefix: str = "") -> dict[str, object]:
    """Return the value of every dotted key of an experiment."""
    settings: dict[str, object] = {}
    for name, field in type(section).model_fields.items():
        value = getattr(section, name)
        if field.annotation is type(value) and isinstance(value, Section):
            settings |= flat(value, f"{prefix}{name}.")
        else:
            settings[f"{prefix}{name}"] = value
    return settings


@cache
def defaults() -> Settings:
    """Return the default of every dotted key."""
    return MappingProxyType(flat(Experiment()))


def nested(settings: Settings) -> dict[str, object]:
    """Return a table with a table for each section."""
    table: dict[str, object] = {}
    for key, value in settings.items():
        *sections, name = key.split(".")
        inner = table
        for section in sections:
            found = inner.setdefault(section, {})
            assert isinstance(found, dict)
            inner = found
        inner[name] = value
    return table


def value_of(experiment: Experiment, key: str) -> object:
    """Return the value of a dotted key."""
    value: object = experiment
    for part in key.split("."):
        value = getattr(value[0] if isinstance(value, tuple) else value, part)  # of the only [[attack]]
    return value


def _causes(settings: Settings, key: str) -> dict[str, Wanted]:
    """Return the settings that disable a key, each with the values that would enable it.

    The result is empty if the key has an effect.
    """
    if _is_replaced(settings, key):
        return {LOOP: ("built_in",)}
    also, indirect = ALSO_ACTIVE.get(key), dict[str, Wanted]()
    if also and settings[key] == also[0]:
        if not (indirect := _causes_one(settings, *also[1:])):
            return {}
        indirect.pop(also[1], None)  # what is left disables that setting
    parts = key.split(".")
    for length in range(len(parts), 0, -1):
        for needs in conditions(".".join(parts[:length])):
            if key in needs:  # the conditions of a section do not apply to a key that they name
                continue
            causes = [_causes_one(settings, other, wanted) for other, wanted in needs.items()]
            if all(causes):
                found: dict[str, Wanted] = {}
                for cause, wanted in (item for one in causes for item in one.items()):
                    found.setdefault(cause, wanted)  # of two conditions on a setting, the first one counts
                return indirect | found
    return {}


def _causes_one(settings: Settings, key: str, wanted: Wanted) -> dict[str, Wanted]:
    """Return the setting if it does not have a wanted value, else the settings that disable it."""
    if not _is_wanted(settings[key], wanted):
        return {key: wanted}
    return {} if isinstance(wanted, Unless) or _is_replaced(settings, key) else _causes(settings, key)


def _is_wanted(value: object, wanted: Wanted) -> bool:
    if isinstance(wanted, Not):
        return value != wanted.value
    return value in wanted or (OWN in wanted and is_own(value))


def _is_replaced(settings: Settings, key: str) -> bool:
    """Say whether a script takes the place of a setting, which then keeps its default."""
    return settings[LOOP] == SCRIPT and bool(why_replaced(key))
