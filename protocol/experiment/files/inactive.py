"""Settings without effect: those that need another value of some other setting."""
# See docs/decisions/studies.md#settings-without-effect

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from operator import attrgetter
from types import MappingProxyType
from typing import TypeAlias

from pydantic import BaseModel

from protocol.experiment.base.condition import Condition, Not, Unless, Wanted, When, comparison, is_wanted
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS, PARTS
from protocol.experiment.base.section import Section
from protocol.experiment.base.trait import Reason
from protocol.experiment.checks.script import LOOP, SCRIPT, why_replaced
from protocol.experiment.experiment import Experiment
from protocol.stored.formats.settings import RELEASE, Release, former_defaults, was_default

Settings: TypeAlias = Mapping[str, object]
"""Values by dotted key, as in `radio.snr_db`."""


def _declared(section: type[Section], prefix: str = "") -> Iterator[tuple[str, str, When]]:
    """Yield the prefix, the name and the conditions of each setting or section that declares some."""
    for name, field in section.model_fields.items():
        if when := section.when(name):
            yield prefix, name, when
        if isinstance(field.default, Section):
            yield from _declared(type(field.default), f"{prefix}{name}.")


NEEDS: Mapping[str, tuple[Condition, ...]] = {
    "folder": (dict.fromkeys(PART_KEYS, (CUSTOM,)),),
    **{f"{name}.options": ({f"{name}.{key}": (CUSTOM,) for key in keys},) for name, keys in PARTS.items()},
    **{prefix + name: when.conditions(prefix) for prefix, name, when in _declared(Experiment)},
}
"""Key, or section for all its keys -> the conditions that must all hold for it to have an effect."""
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
    "aggregation.participation": ({"aggregation.kind": "server"}, "policy.kind", Not(("none",))),
    "training.averaging": ({"training.local_steps": "adaptive"}, "policy.kind", Not(("none",))),
    "model.hidden": ({"model.kind": "mlp"}, "model.kind", ("tabular",)),
    "aggregation.outer_rate": ({"aggregation.correction": "outer"}, "aggregation.method", ("sparseloco",)),
    **dict.fromkeys(
        ("radio.contention.ack_s", "radio.contention.max_repeats", "radio.contention.window_max"),
        ({"radio.cast": "unicast"}, "aggregation.kind", ("server",)),
    ),
}
"""Key -> what it implies, unless this other setting has a value with which the key has an effect."""
ALSO_ACTIVE: Mapping[str, tuple[str | bool, str, Wanted]] = {
    prefix + name: (when.also[0], *comparison(when.also[1], prefix))
    for prefix, name, when in _declared(Experiment)
    if when.also
}
"""Key -> one of its values, and a setting with which this value has an effect although others have none."""
BEYOND_SECTION = ("aggregation.relays", "mobility.options")
"""Keys that need only their own conditions. Relays decide who has data, even without any exchange."""
_ONE_STAR = "aggregation.kind = server and aggregation.clusters = 1"
WHY_NOT: Mapping[tuple[str, str], tuple[Reason, str]] = {
    ("aggregation.rule", "radio.kind = analog"): (
        Reason.PHYSICS,
        "a receiver gets only the sum of the signals",
    ),
    ("aggregation.rule", "aggregation.kind = tree"): (Reason.MATHEMATICS, "only sums are passed on"),
    ("aggregation.rule", "aggregation.kind = ring"): (Reason.MATHEMATICS, "only sums are passed on"),
    ("radio.interference", "aggregation.kind = server"): (
        Reason.NOT_IMPLEMENTED,
        "uplinks are orthogonal, unless a function in radio.channel lets them interfere",
    ),
    ("validation.final_rounds", "validation.fraction = 0.0"): (
        Reason.NOT_IMPLEMENTED,
        "they follow validation, which differential privacy and some other settings turn off",
    ),
    ("graph.kind", _ONE_STAR): (Reason.MATHEMATICS, "the graph of one server is a star"),
    ("trace.contacts", _ONE_STAR): (
        Reason.NOT_IMPLEMENTED,
        "a server reaches all clients; for passes, let policy.kind decide who sends in a round",
    ),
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
    return NEEDS.get(key, ())


def inactive(experiment: Experiment, key: str) -> Inactive | None:
    """Return why a key has no effect on a run; None if it has one."""
    return find_inactive(flat(experiment), key)


def find_inactive(settings: Settings, key: str) -> Inactive | None:
    """Return why a key has no effect beside these settings, which include all defaults."""
    causes = _causes(settings, key)
    if not causes:
        return None
    if all(wanted == (CUSTOM,) for wanted in causes.values()):
        return Inactive(tuple(causes), f"{key} has no effect without a custom component ({CUSTOM})")
    so = " and ".join(f"{cause} = {settings[cause]}" for cause in causes)
    remedies = [
        f"{cause} = {' or '.join(str(one) or 'nothing' for one in wanted)}"
        for cause, wanted in causes.items()
        if not isinstance(wanted, Not) and not _causes({**settings, cause: wanted[0]}, key)
    ]
    remedy = f"; it needs {' or '.join(remedies)}" if remedies else "; change that, or leave it out"
    why = ", which radio.packet_loss and radio.ber imply" if so == "radio.snr = none" else ""
    if (key, so) in WHY_NOT:
        reason, cause = WHY_NOT[key, so]
        why = f", since {cause} (reason: {reason.value})"
    return Inactive(tuple(causes), f"{key} has no effect with {so}{why}{remedy}")


def implied_by(key: str, written: Settings = MappingProxyType({})) -> dict[str, str | float]:
    """Return the settings that a key implies: it has no effect without them, and only one value would do."""
    if key in IMPLIED_UNLESS:
        implied, other, wanted = IMPLIED_UNLESS[key]
        return {} if is_wanted(written.get(other, defaults()[other]), wanted) else implied
    return _always_implied_by(key)


@cache
def _always_implied_by(key: str) -> dict[str, str | float]:
    if key.startswith("theory."):  # plans read them in any case
        return {}
    parts = key.split(".")
    needs = [one for length in range(len(parts), 0, -1) for one in conditions(".".join(parts[:length]))]
    return ALSO_IMPLIED.get(key, {}) | {
        other: wanted[0]
        for one in needs
        if len(one) == 1 and key not in one
        for other, wanted in one.items()
        if isinstance(wanted, tuple) and len(wanted) == 1 and wanted != (CUSTOM,) and other not in NOT_IMPLIED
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
    return Experiment.restore(nested(settings | reset))


def _keys(section: type[BaseModel], prefix: str = "") -> Iterator[str]:
    for name, field in section.model_fields.items():
        if isinstance(field.default, Section) and isinstance(field.annotation, type):
            yield from _keys(field.annotation, f"{prefix}{name}.")
        else:
            yield prefix + name


_KEYS = tuple(_keys(Experiment))
_read_all = attrgetter(*_KEYS)


def flat(experiment: BaseModel) -> dict[str, object]:
    """Return all settings of an experiment as a dict with dotted keys, such as `radio.snr_db`."""
    return dict(zip(_KEYS, _read_all(experiment), strict=True))


@cache
def defaults(release: Release = RELEASE) -> Settings:
    """Return the default of every dotted key, today or in an earlier release."""
    return MappingProxyType(flat(Experiment()) | former_defaults(release))


def is_default(key: str, value: object) -> bool:
    """Return whether a value is or was the default of a setting, which the file of a run spells out."""
    return is_equal(value, defaults()[key]) or was_default(key, value)


def is_equal(written: object, validated: object) -> bool:
    """Return whether a value read from TOML equals a validated value, treating lists as tuples."""
    return written == validated or (isinstance(written, list) and tuple(written) == validated)


def nested(settings: Settings) -> dict[str, object]:
    """Return a table with a table for each section."""
    table: dict[str, object] = {}
    for key, value in settings.items():
        head, options, name = key.partition(".options.")  # the name of an option may contain dots
        *sections, name = (*head.split("."), "options", name) if options else key.split(".")
        inner = table
        for section in sections:
            found = inner.setdefault(section, {})
            inner = found if isinstance(found, dict) else {}  # validation names a value in place of a section
        inner[name] = value
    return table


def unvalidated(experiment: Experiment, values: Settings) -> Experiment:
    """Return a copy of the experiment with `values` applied. They are not validated, so must be valid."""
    changed = _updated(experiment, nested(values))
    changed.model_post_init(None)
    return changed


def _updated[Model: BaseModel](section: Model, table: Settings) -> Model:
    update = dict(table)
    for name, value in table.items():
        if isinstance(value, dict):
            update[name] = _updated(getattr(section, name), value)
        elif isinstance(value, list):
            update[name] = tuple(value)
    return section.model_copy(update=update)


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
    if also and is_wanted(settings[key], (also[0],)):
        if not (indirect := _causes_one(settings, *also[1:])):
            return {}
        indirect.pop(also[1], None)  # what is left disables that setting
    parts = [key] if key in BEYOND_SECTION else key.split(".")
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
    if not is_wanted(settings[key], wanted):
        return {key: wanted}
    return {} if isinstance(wanted, Unless) or _is_replaced(settings, key) else _causes(settings, key)


def _is_replaced(settings: Settings, key: str) -> bool:
    """Say whether a script takes the place of a setting, which then keeps its default."""
    return settings[LOOP] == SCRIPT and bool(why_replaced(key))
