"""An experiment for a user's table, which is read once, as a device will read it."""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from itertools import count
from pathlib import Path

import tomli_w

from coordinator.launch.describe import describe
from hearsay.cli.init.new_defaults import gains_by_mean_model
from protocol.data.labels import MEASUREMENTS
from protocol.data.schema import LARGE_INTEGERS
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, spread_options
from protocol.experiment.files.inactive import inactive
from protocol.experiment.files.methods import BEST, KEY
from protocol.experiment.files.overrides import with_overrides
from protocol.wire.node_calls import Description

MAX_DEVICES = 4
IMBALANCE = 3
"""Ratio of the largest class to the smallest from which classes are weighted."""
MAX_BATCH_SIZE = 256
MIN_CLASS_SIZE = 3
"""A class with fewer training samples cannot be learned, and is often a misspelt label."""


def table_experiment(file: Path, label: str, overrides: Sequence[str], folder: Path) -> tuple[str, str]:
    """Return the text of an experiment in a folder, and lines on what the table holds; raises BadInput."""
    path = Path(os.path.realpath(file.parent), file.name)
    try:
        "".join([str(path), label, *overrides]).encode()
    except UnicodeEncodeError:
        raise BadInput(
            f"--data {str(file)!r}: its path, --label and --set must be UTF-8; rename it"
        ) from None
    table: Table = {
        "name": re.sub(r"[^A-Za-z0-9]+", "-", file.stem).strip("-")[:64] or "table",
        "seed": 1,
        "devices": _num_sites(path),
        "rounds": 30,
        "data": {"kind": "table", "file": str(path), "label": label, "partition": "iid"},
        "model": {"kind": "mlp"},
        "task": {"kind": "classification"},
        "training": {"learning_rate": 0.1},
        "graph": {"kind": "ring"},
        "radio": {"kind": "digital", "grid": "fitted"},
        "device": {"cycles_per_sample": "auto"},
    }
    try:
        described = describe(_experiment(table, overrides))
    except BadInput as for_classes:
        table["task"] = {"kind": "regression"}
        try:
            described = describe(_experiment(table, overrides))
        except BadInput:
            raise for_classes from None
    if any(line.startswith(LARGE_INTEGERS) for line in described.data_warnings):
        overrides = ["data.standardise_integers=true", *overrides]
        described = describe(_experiment(table, overrides))
    notes = []
    if any(line.startswith(MEASUREMENTS) for line in described.data_warnings):
        as_numbers: Table = table | {"task": {"kind": "regression"}}
        with suppress(BadInput):  # a label is no number; the warning stays
            if (changed := _experiment(as_numbers, overrides)).task.kind == "regression":
                table, described = as_numbers, describe(changed)
                notes = [f"note: {MEASUREMENTS}; if they are classes, add --set task.kind=classification"]
    notes += [f"warning: {line}" for line in described.data_warnings]
    if (model := _experiment(table, overrides).model).is_pretrained:
        table["training"] = {"optimiser": "adamw", "learning_rate": 3e-5 if model.train == "all" else 1e-3}
    elif _experiment(table, overrides).task.kind == "regression":
        # Only a linear model learns grams and tonnes alike. Its curvature is at most twice the number of its
        # standardised features, so this learning rate is stable.
        table["model"] = {"kind": "mlp", "hidden": []}
        rate = 0.25 / describe(_experiment(table, overrides)).num_parameters
        table["training"] = {"local_steps": 20, "learning_rate": float(f"{rate:.1g}")}
    if not is_per_device(path):
        least = _experiment(table, overrides).data.min_samples_per_device
        table["devices"] = max(1, min(MAX_DEVICES, described.num_train // least))
    notes += _weight_classes_(table, overrides, described)
    experiment = with_overrides(table, overrides, source="--set")
    _drop_inactive_(table, experiment)
    # The few numbers of a linear regression gain nothing by compression.
    can_gain = experiment.radio.kind == "digital" and experiment.task.kind != "regression"
    if can_gain and not table.keys() & {"codec", "aggregation"}:
        with suppress(BadInput):  # other settings rule it out
            _experiment({KEY: BEST, **table}, ())
            table = {"name": table["name"], KEY: BEST} | table
    training = table["training"]
    if isinstance(training, dict) and "evaluate" not in training and gains_by_mean_model(experiment):
        training["evaluate"] = "mean"
    spread_options(table)
    data, base = table["data"], Path(os.path.realpath(folder))
    if isinstance(data, dict) and data.get("file") == str(path) and path.is_relative_to(base.parent):
        data["file"] = os.path.relpath(path, base)  # so that both can be moved together
    return tomli_w.dumps(table), "\n".join([f"{file}: {_found(experiment, described)}", *notes])


def _weight_classes_(table: Table, overrides: Sequence[str], described: Description) -> list[str]:
    """Choose class weights for imbalanced data, unless they would void a privacy guarantee; return a note."""
    task: Table = {"kind": "classification", "class_weights": "balanced"}
    experiment = _experiment(table, overrides)
    totals = map(sum, zip(*described.samples_per_class, strict=False))
    sizes = [size for size in totals if size >= MIN_CLASS_SIZE] or [1]
    if experiment.task.kind != "classification" or max(sizes) < IMBALANCE * min(sizes):
        return []
    note = f"note: the classes are imbalanced ({max(sizes):,} training samples against {min(sizes):,})"
    if not _experiment(table | {"task": task}, overrides).task.balances_classes:
        return [note]
    if experiment.privacy.is_on:
        return [f"{note}; consider a list of public weights in task.class_weights"]
    table["task"] = task
    # Steps are erratic unless most batches contain a few of the heavily weighted samples.
    batch_size, training = min(MAX_BATCH_SIZE, 8 * round(sum(sizes) / min(sizes))), table["training"]
    if isinstance(training, dict) and experiment.model.kind == "mlp":
        training["batch_size"] = batch_size
    return [f'{note}, so task.class_weights = "balanced"']


def _num_sites(path: Path) -> int:
    """Return how many devices have a file of their own; 1 for a common file."""
    if not is_per_device(path):
        return 1
    return next(device for device in count(1) if not os.path.lexists(of_device(path, device)))


def _drop_inactive_(table: Table, experiment: Experiment) -> None:
    """Remove the settings that overrides have left without effect, since a file must not have them."""
    for title, section in table.items():
        if isinstance(section, dict) and title != "theory":
            table[title] = {
                name: one for name, one in section.items() if not inactive(experiment, f"{title}.{name}")
            }


def _experiment(table: Table, overrides: Sequence[str]) -> Experiment:
    return with_overrides(deepcopy(table), overrides, source="--set", tell=lambda _: None)


def _found(experiment: Experiment, described: Description) -> str:
    task = experiment.task.kind
    classes = f" with {len(described.samples_per_class[0])} classes" if task == "classification" else ""
    return (
        f"{task}{classes}; {described.num_train:,} training and {described.num_test:,} test samples; "
        f"devices: {experiment.devices}"
    )
