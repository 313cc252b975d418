"""The experiment for the files of LEAF: FedAvg with a client for each user, and its usual baselines."""

import re
from contextlib import suppress
from pathlib import Path

from protocol.experiment.base.limits import MAX_DEVICES
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.participation import learners
from protocol.wire.node_calls import Description

CLIENTS_PER_ROUND = 10
RECIPE: Table = {"training.device_weights": "samples", "training.local_epochs": 1}
_START = re.compile(rb'\{\s*"(users|num_samples|user_data|hierarchies)"\s*:')
_VARIANTS = """
# To compare these: hearsay sweep experiment.toml variant=all
[variants.FedAvg]

# A client needs a device to keep layers of its own.
[variants.FedPer]
data.clients = 0
devices = {clients}
aggregation.participation = {participation:.6g}
model.local = ["<last>"]

[variants.Local]
data.clients = 0
devices = {clients}
aggregation.kind = "none"
"""


def find(path: Path) -> Path | None:
    """Return the file or folder with the data of LEAF: the path, its folder `data`, or None."""
    for place in (path, path / "data"):
        first = Path(of_device(place, 0))
        for file in (first, *first.glob("*.json"), *first.glob("[Tt]rain*/*.json")):
            with suppress(OSError), file.open("rb") as content:
                if _START.search(content.read(64)):
                    return place
    return None


def settings(place: Path) -> Table:
    """Return the settings and sections in which the experiment differs from that for a table."""
    clients: Table = {} if is_per_device(place) else {"clients": "all"}
    return {
        "rounds": 100,
        "data": {"kind": "leaf", "file": str(place), **clients},
        "training": {"learning_rate": 0.05, "batch_size": 16, "evaluate_every": 10},
        "aggregation": {"kind": "server"},
        "graph": {},
        "radio": {"kind": "ideal"},
    }


def num_clients(experiment: Experiment, described: Description) -> int:
    """Return the number of `data.clients`."""
    return len(described.samples_per_class) - experiment.aggregation.num_base_stations


def variants(experiment: Experiment, described: Description) -> str:
    """Return the text of the variants with a device for each user; empty if there cannot be any."""
    clients = len(described.samples_per_class)
    if clients > MAX_DEVICES:
        return ""
    participation = len(learners(experiment)) / num_clients(experiment, described)
    return _VARIANTS.format(clients=clients, participation=participation)
