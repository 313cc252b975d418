"""The contents of combinations.md, which follow from the table of traits."""

from collections.abc import Iterator, Mapping
from typing import cast

from docgen.help_text import table
from protocol.errors import BadInput
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.inactive import Settings, nested
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.standalone import require_standalone

INTRODUCTION = """\
# Supported combinations

This table shows which features work in which kind of run. ✓ means that Hearsay accepts the pair, with
defaults for the settings that neither needs, and a dot that it refuses it."""
NOTES = """\
The first six columns are [kinds of aggregation](methods.md): *async* is asynchronous gossip, *FedBuff* an
asynchronous server, and *clusters* a hierarchy of servers. The others are the [analog radio](radio.md),
[your own script](scripts.md), and a run [without a coordinator](networks.md). A script replaces the built-in
trainer, so most settings of data, model, task and training do not apply to it.

## Check an experiment

Two features can also exclude each other, and some limits depend on the graph, the data or the launcher.
`hearsay plan` checks an experiment without running it. A refusal names both settings, the reason and a
remedy. Each setting must also [have an effect](settings.md).

- A combination that only lacks a proof of convergence runs with a warning.
- One that can diverge is refused, unless you set `training.allow_divergence`.
- Difference compression and asynchronous gossip give `radio.cast` and `radio.symmetric` the values that they
  need, unless you set them."""
_SERVER = {"aggregation.kind": "server"}
MODES: Mapping[str, Settings] = {
    "gossip": {"aggregation.kind": "gossip"},
    "async": {"aggregation.kind": "gossip", "aggregation.staleness_rounds": 2},
    "tree": {"aggregation.kind": "tree"},
    "server": _SERVER,
    "FedBuff": _SERVER | {"aggregation.staleness_rounds": 2},
    "clusters": _SERVER | {"aggregation.clusters": 2},
    "analog": {"radio.kind": "analog"},
    "script": {"training.loop": "script"},
    "no coord.": {},
}
FEATURES: Mapping[str, Mapping[str, Settings]] = {
    "[Methods](methods.md)": {
        "Exact diffusion": {"aggregation.correction": "exact_diffusion"},
        "Gradient tracking": {"aggregation.method": "gradient_tracking"},
        "Push-sum": {"aggregation.method": "push_sum"},
        "Outer optimiser": {"aggregation.correction": "outer"},
        "SCAFFOLD": _SERVER | {"aggregation.correction": "scaffold"},
        "Many clients": _SERVER | {"data.clients": 100},
    },
    "[Compression](compression.md)": {
        "Quantisation": {"codec.kind": "int8"},
        "Coded differences": {"codec.kind": "rotated"},
        "Sending in turns": {"codec.parameters": "turns"},
    },
    "[Radio](radio.md) and [topology](topology.md)": {
        "Analog radio": MODES["analog"],
        "Random access": {"radio.access": "csma"},
        "Changing graphs": {"graph.kind": "random_pairs"},
        "Sleeping devices": {"graph.sleep_share": 0.2},
    },
    "[Budgets and policies](budgets.md)": {
        "Budgets": {"budget.joules": 100},
        "Batteries": {"budget.joules": 100, "budget.harvest_joules": 1},
        "Adaptive steps": {"training.local_steps": "adaptive", "budget.joules": 100},
        "Policies": {"policy.kind": "random"},
    },
    "Round deadlines": {
        "Simulated time": {"aggregation.round_deadline_air_s": 1},
        "Wall-clock time": {"runtime.round_deadline_wall_s": 1},
    },
    "[Attacks](failures.md) and [privacy](privacy.md)": {
        "Robust rules": {"aggregation.rule": "median"},
        "Malicious updates": {"attack": [{"kind": "sign_flip", "devices": [3]}]},
        "DP-SGD": {"privacy.noise_multiplier": 1},
        "Secure sums": {"aggregation.secure": True, "radio.kind": "ideal", "runtime.site_files": "local"},
    },
    "[Scripts](scripts.md) and [slow links](slow-links.md)": {
        "Your own script": MODES["script"],
        "Timed rounds": {"training.local_wall_s": 1},
        "Overlap": {"aggregation.overlap_steps": 1},
    },
    "[Evaluation](studies.md) and [validation](tables.md)": {
        "Averaged model": {"training.evaluate": "mean"},
        "Validation": {"validation.fraction": 0.2},
    },
    "[Workers](speed.md) and [sites](fleet.md)": {
        "Workers": {"resources.devices_per_process": 2},
        "Late devices": {"runtime.start_devices": 2},
        "No coordinator": {},
    },
}
"""The rows by group. With names of up to 17 characters, the table fits a terminal."""


def blocks() -> Iterator[str]:
    """Yield the paragraphs of the page."""
    yield INTRODUCTION
    yield table(["feature", *MODES], _rows())
    yield NOTES


def _rows() -> Iterator[list[str]]:
    for group, features in FEATURES.items():
        yield [f"**{group}**", *[""] * len(MODES)]
        for name, feature in features.items():
            yield [name, *("✓" if _is_valid(feature, mode) else "·" for mode in MODES.values())]


def _is_valid(feature: Settings, mode: Settings) -> bool:
    """Validate two features together; one without settings is a run without a coordinator."""
    if any(mode.get(key, value) != value for key, value in feature.items()):
        return False
    try:
        experiment = with_overrides(cast(Table, nested({**feature, **mode})), [], source="")
        if not (feature and mode):
            require_standalone(experiment)
    except BadInput:
        return False
    return True
