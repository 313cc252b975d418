"""The contents of combinations.md, which follow from the table of traits."""

from collections.abc import Iterator, Mapping

from protocol.errors import BadInput
from protocol.experiment.base.condition import comparison, in_words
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

Each cell is the result of validating the two features together, with defaults for all other settings.
"""
REQUIREMENTS = """\
## All requirements

Within a row, nothing under *Needed by* can be combined with anything under *Not met with*. Search this page
for a setting to find its rows. A setting without a value stands for any value but its default.

A reason in parentheses replaces that of the row; the one under *Needed by* takes precedence.
*No proof of convergence* is only a warning, and
`training.allow_divergence` accepts what *can diverge*. `radio.cast` and `radio.symmetric` take the needed
value for difference compression and asynchronous gossip, unless you set them.
"""
_SERVER = {"aggregation.kind": "server"}
_STANDALONE = "No coordinator"
MODES: Mapping[str, Settings] = {
    "Gossip": {"aggregation.kind": "gossip"},
    "Async gossip": {"aggregation.kind": "gossip", "aggregation.staleness_rounds": 2},
    "Tree": {"aggregation.kind": "tree"},
    "Server": _SERVER,
    "FedBuff": _SERVER | {"aggregation.staleness_rounds": 2},
    "Clusters": _SERVER | {"aggregation.clusters": 2},
    "Analog radio": {"radio.kind": "analog"},
    "Script": {"training.loop": "script"},
    _STANDALONE: {},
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
    "[Analog radio](radio.md)": MODES["Analog radio"],
    "[Random access](access.md)": {"radio.access": "csma"},
    "[Simulated deadlines](aggregation.md)": {"aggregation.round_deadline_air_s": 1},
    "[Wall-clock deadlines](networks.md)": {"runtime.round_deadline_wall_s": 1},
    "[Policies](policies.md)": {"policy.kind": "random"},
    "[Budgets](budgets.md)": {"budget.joules": 100},
    "[Adaptive local steps](budgets.md)": {"training.local_steps": "adaptive", "budget.joules": 100},
    "[Differential privacy](privacy.md)": {"privacy.noise_multiplier": 1},
    "[Evaluating the mean model](studies.md)": {"training.evaluate": "mean"},
    "[Scripts](scripts.md)": MODES["Script"],
    "[Workers](workers.md)": {"resources.devices_per_process": 2},
    "[Late devices](fleet.md)": {"runtime.start_devices": 2},
    f"[{_STANDALONE}](no-coordinator.md)": {},
}


def overview() -> Iterator[list[str]]:
    """Yield a row for each feature, with its verdict in each mode."""
    for name, feature in FEATURES.items():
        yield [name, *(_verdict(feature, mode) for mode in MODES.values())]


def _verdict(feature: Settings, mode: Settings) -> str:
    """Validate two features together; one without settings is a run without a coordinator."""
    if any(mode.get(key, value) != value for key, value in feature.items()):
        return "no"
    try:
        experiment = with_overrides(nested({**feature, **mode}), [], source="")
        if not (feature and mode):
            require_standalone(experiment)
    except BadInput:
        return "no"
    return "**yes**"


def requirements() -> Iterator[list[str]]:
    """Yield a row for each trait, with what needs it and what breaks it."""
    for trait in Trait:
        needing = [_label(part, trait) for part in PARTS if trait in part.needs]
        needing += [f"a policy that chooses `{name}`" for name, needs in DECISIONS.items() if trait in needs]
        breaking = [_label(part, trait) for part in BROKEN_BY[trait]]
        if trait in INVITED_PEERS:
            breaking.append(
                f"{'a run' if trait in WITHOUT_COORDINATOR else 'invited sites'} without a coordinator"
            )
        yield [
            f"**{trait.text[0].upper()}{trait.text[1:]}** ({trait.reason.value})",
            "<br>".join(needing),
            "<br>".join(breaking) or "a custom method that declares otherwise",
        ]


def _label(part: Part, trait: Trait) -> str:
    """Describe the settings of a row in Markdown."""
    first, *others = (
        in_words(*comparison(one)) if " " in one else f"`{one}`" for one in part.when.split(" and ")
    )
    words = [first.replace(" is not ", " other than ").replace(" is ", " = "), part.only and part.only.text]
    if others:
        words.append("if " + " and ".join(one if " " in one else f"{one} is set" for one in others))
    if (reason := part.because.get(trait, trait.reason)) is not trait.reason:
        words.append(f"({reason.value})")
    return " ".join(filter(None, words))
