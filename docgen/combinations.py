"""The contents of combinations.md, which follow from the table of traits."""

from collections.abc import Iterable, Iterator, Mapping

from docgen.help_text import as_comparison, bullets
from protocol.errors import BadInput
from protocol.experiment.base.condition import Wanted, comparison
from protocol.experiment.base.trait import Trait
from protocol.experiment.checks.part import Part
from protocol.experiment.checks.traits import (
    BROKEN_BY,
    DECISIONS,
    INVITED_PEERS,
    PARTS,
    WITHOUT_COORDINATOR,
)
from protocol.experiment.files.inactive import Settings, nested
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.standalone import require_standalone

INTRODUCTION = """\
# Supported combinations

This page shows which features work together. Hearsay refuses other combinations before a run starts, and
names both settings, the reason and a remedy. A setting must also [have an effect](settings.md), and some
limits depend on the graph, the data or the launcher; `hearsay plan` checks an experiment.
A [script](scripts.md) replaces the built-in trainer, so budgets and most settings of data, model, task and
training do not apply.

## Overview

Each feature was validated in each of these modes, with defaults for all other settings: {modes}."""
REQUIREMENTS = """\
## All requirements

Each entry names a requirement, the settings that need it, and after *excludes* those that break it. Search
this page for a setting. One without a value stands for any value but its default, and `|` means "or".

The headings give the reason, unless a setting has its own in parentheses; the first of two counts.
*No proof of convergence* is only a warning, and `training.allow_divergence` accepts what *can diverge*.
`radio.cast` and `radio.symmetric` take the needed value for difference compression and asynchronous gossip,
unless you set them."""
_SERVER = {"aggregation.kind": "server"}
MODES: Mapping[str, Settings] = {
    "gossip": {"aggregation.kind": "gossip"},
    "async gossip": {"aggregation.kind": "gossip", "aggregation.staleness_rounds": 2},
    "tree": {"aggregation.kind": "tree"},
    "server": _SERVER,
    "FedBuff": _SERVER | {"aggregation.staleness_rounds": 2},
    "clusters": _SERVER | {"aggregation.clusters": 2},
    "analog radio": {"radio.kind": "analog"},
    "script": {"training.loop": "script"},
    "no coordinator": {},
}
FEATURES: Mapping[str, Settings] = {
    "[Exact diffusion](aggregation.md)": {"aggregation.correction": "exact_diffusion"},
    "[Gradient tracking](aggregation.md)": {"aggregation.method": "gradient_tracking"},
    "[Push-sum](aggregation.md)": {"aggregation.method": "push_sum"},
    "[Outer optimiser](aggregation.md)": {"aggregation.correction": "outer"},
    "[SCAFFOLD](aggregation.md#scaffold)": _SERVER | {"aggregation.correction": "scaffold"},
    "[Robust rules](robustness.md)": {"aggregation.rule": "median"},
    "[Malicious updates](robustness.md)": {"attack": [{"kind": "sign_flip", "devices": [3]}]},
    "[Quantisation](compression.md)": {"codec.kind": "int8"},
    "[Difference compression](compression.md)": {"codec.kind": "rotated"},
    "[Parameters in turns](compression.md)": {"codec.parameters": "turns"},
    "[Time-varying graphs](topology.md)": {"graph.kind": "random_pairs"},
    "[Sleeping devices](topology.md)": {"graph.sleep_share": 0.2},
    "[Analog radio](radio.md)": MODES["analog radio"],
    "[Random access](access.md)": {"radio.access": "csma"},
    "[Simulated deadlines](aggregation.md)": {"aggregation.round_deadline_air_s": 1},
    "[Wall-clock deadlines](networks.md)": {"runtime.round_deadline_wall_s": 1},
    "[Timed rounds](scripts.md#timed-rounds)": {"training.local_wall_s": 1},
    "[Overlapped exchanges](slow-links.md#train-during-the-exchange)": {"aggregation.overlap_steps": 1},
    "[Policies](policies.md)": {"policy.kind": "random"},
    "[Budgets](budgets.md)": {"budget.joules": 100},
    "[Adaptive local steps](budgets.md)": {"training.local_steps": "adaptive", "budget.joules": 100},
    "[Differential privacy](privacy.md)": {"privacy.noise_multiplier": 1},
    "[Evaluating the averaged model](studies.md)": {"training.evaluate": "mean"},
    "[Scripts](scripts.md)": MODES["script"],
    "[Workers](workers.md)": {"resources.devices_per_process": 2},
    "[Late devices](fleet.md)": {"runtime.start_devices": 2},
    "[No coordinator](no-coordinator.md)": {},
}


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    yield INTRODUCTION.format(modes=", ".join(MODES))
    yield bullets(f"{name}: {_modes_of(feature)}." for name, feature in FEATURES.items())
    yield REQUIREMENTS
    for reason in dict.fromkeys(trait.reason for trait in Trait):
        yield f"### {reason.value.capitalize()}"
        yield from (_requirement(trait) for trait in Trait if trait.reason is reason)


def _modes_of(feature: Settings) -> str:
    """Name the modes in which a feature works, or the others if those are fewer."""
    working = [name for name, mode in MODES.items() if _is_valid(feature, mode)]
    others = [name for name in MODES if name not in working]
    if len(working) < len(others):
        return f"only {', '.join(working)}"
    return f"all but {', '.join(others)}" if others else "all"


def _is_valid(feature: Settings, mode: Settings) -> bool:
    """Validate two features together; one without settings is a run without a coordinator."""
    if any(mode.get(key, value) != value for key, value in feature.items()):
        return False
    try:
        experiment = with_overrides(nested({**feature, **mode}), [], source="")
        if not (feature and mode):
            require_standalone(experiment)
    except BadInput:
        return False
    return True


def _requirement(trait: Trait) -> str:
    """Describe a trait, with what needs it and what breaks it."""
    needing = _labels([part for part in PARTS if trait in part.needs], trait)
    if decisions := [f"`{name}`" for name, needs in DECISIONS.items() if trait in needs]:
        needing.append(f"a policy that chooses {' or '.join(decisions)}")
    breaking = _labels(BROKEN_BY[trait], trait)
    if trait in INVITED_PEERS:
        breaking.append(
            f"{'a run' if trait in WITHOUT_COORDINATOR else 'invited sites'} without a coordinator"
        )
    return (
        f"**{trait.text[0].upper()}{trait.text[1:]}**: {'; '.join(needing)}. "
        f"***Excludes*** {'; '.join(breaking) or 'a custom method that declares otherwise'}."
    )


def _labels(parts: Iterable[Part], trait: Trait) -> list[str]:
    """Describe parts in Markdown. Those that differ only in the value of their setting share a label."""
    merged: dict[tuple[str, str, str], Wanted | None] = {}
    for part in parts:
        first, *others = part.when.split(" and ")
        words = [part.only.text] if part.only else []
        if others:
            words.append("if " + " and ".join(_code(*_parse(one)) for one in others))
        if (reason := part.because.get(trait, trait.reason)) is not trait.reason:
            words.append(f"({reason.value})")
        key, wanted = _parse(first)
        place = (key, "" if isinstance(wanted, tuple) else first, " ".join(words))
        merged[place] = merged.get(place, ()) + wanted if isinstance(wanted, tuple) else wanted
    return [f"{_code(key, wanted)} {rest}".strip() for (key, _, rest), wanted in merged.items()]


def _parse(text: str) -> tuple[str, Wanted | None]:
    return comparison(text) if " " in text else (text, None)


def _code(key: str, wanted: Wanted | None) -> str:
    return f"`{key}`" if wanted is None else as_comparison(key, wanted)
