"""An experiment for a user's table or image folder, which is read once, as a device will read it."""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import count, pairwise
from pathlib import Path
from typing import cast

import tomli_w

from coordinator.launch import describe as questions
from hearsay.scaffold import leaf, recipes, shared_classes
from hearsay.scaffold.comments import with_recipe_list
from hearsay.scaffold.encoder import choose_encoder, make_encoder_relative_
from hearsay.scaffold.held_out_rows import choose_split, date_overrides, split_notes
from hearsay.scaffold.private import add_guarantee_, has_private_recipe, privacy_notes
from protocol.data.labels import FEW_NUMBERS, MEASUREMENTS
from protocol.data.schema import LARGE_INTEGERS
from protocol.data.spelling import match_names
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.limits import MIN_SECURE_DEVICES
from protocol.experiment.base.site_files import is_per_device, lacks_site_files, of_device
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, Value, spread_options
from protocol.experiment.files.inactive import inactive, is_default
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.recipe import put_
from protocol.experiment.files.recipe_parts import MAX_ADAMW_RATE
from protocol.experiment.files.recipe_rules import VALIDATION_FRACTION
from protocol.experiment.files.stack import METHOD
from protocol.experiment.files.toml_text import key_of, parse_value
from protocol.stored.evaluated_run import start_folder
from protocol.stored.fixed_schema import fixed_schema
from protocol.stored.reading import stored_experiment
from protocol.wire.node_calls import Description

MAX_DEVICES = 4
MIN_GRADES = 11
"""Fewer whole numbers stay classes: digits and codes are as common among them as ratings."""
LOCAL_FILES = "runtime.site_files=local"


def table_experiment(file: Path, label: str, overrides: Sequence[str], folder: Path) -> tuple[str, str]:
    """Return the text of an experiment in a folder, and lines on what the table holds; raises BadInput."""
    path = Path(os.path.realpath(file.parent), file.name)
    try:
        "".join([str(path), label, *overrides]).encode()
    except UnicodeEncodeError:
        raise BadInput(
            f"--data {str(file)!r}: its path, --label and --set must be UTF-8; rename it"
        ) from None
    table = _first_table(path, label)
    if isinstance(data := table["data"], dict) and _sets(overrides, "data.clients"):
        # Its default depends on the clients, and the variants without them must keep it.
        data.pop("partition", None)
        data["partition"] = _experiment(table, overrides).data.partition
    prepare_secure_sums_(table, overrides, has_sites=is_per_device(path))
    if _sets(overrides, "validation"):  # its other settings are refused without this one
        table["validation"] = {"fraction": VALIDATION_FRACTION}
    if _sets(overrides, "training.adamw_betas"):
        table["training"] = {"optimiser": "adamw", "learning_rate": 0.01}
    encoder = choose_encoder(table, overrides)
    table = _with_earlier_model(encoder.applied_to(table), overrides)
    table, described = _with_task(table, overrides)
    if any(line.startswith(LARGE_INTEGERS) for line in described.data_warnings):
        overrides = ["data.standardise_integers=true", *overrides]
        described = describe(_experiment(table, overrides))
    if dates := date_overrides(_experiment(table, overrides), described):
        overrides = [*dates, *overrides]
        described = describe(_experiment(table, overrides))
    table, described, notes = _with_ordered_labels(table, overrides, described)
    table, described, split, of_split = _with_split(table, overrides, described)
    notes += of_split
    notes += [*encoder.notes, *(f"warning: {line}" for line in described.data_warnings)]
    if classes := shared_classes.shared_classes(_experiment(table, overrides), described):
        put_(table, "data.classes", [*classes])
        notes.append(shared_classes.NOTE)
    if _experiment(table, overrides).data.clients:
        table["devices"] = min(leaf.CLIENTS_PER_ROUND, len(described.samples_per_class))
    elif not is_per_device(path):
        least = _experiment(table, overrides).data.min_samples_per_device
        table["devices"] = max(1, min(MAX_DEVICES, described.num_train // least))
    of_sites, site_notes = site_settings(_experiment(table, overrides), _keys(overrides))
    notes += site_notes
    overrides = _with_meant_optimiser(table, [*of_sites, *overrides])
    add_guarantee_(table, _experiment(table, overrides), described)
    table = recipes.with_recipe(table, encoder.recipe | split | _recipe(table, overrides, described))
    experiment = with_overrides(table, overrides, source="--set")
    notes += _imbalance_notes(experiment, described)
    if experiment.has_final_rounds:
        notes.append(
            "note: after it has been scored, the model learns the held-out rows in final rounds; to keep "
            "the scored model, add --set validation.final_rounds=0"
        )
    if (
        is_custom(experiment.task.kind)
        and is_custom(experiment.model.kind)
        and not experiment.validation.is_on
    ):
        notes.append(
            "note: a custom task with a custom model gets no validation and no verdict; if it trains on the "
            f"batches of Hearsay, add --set validation.fraction={VALIDATION_FRACTION}"
        )
    if experiment.privacy.epsilon:
        notes += privacy_notes(experiment, describe(experiment))
    table = _as_table(experiment)
    data, base = table["data"], Path(os.path.realpath(folder))
    found = Path(experiment.data.file)
    if isinstance(data, dict) and found.is_relative_to(path) and path.is_relative_to(base.parent):
        data["file"] = os.path.relpath(found, base)  # so that both can be moved together
    if isinstance(data, dict):
        make_encoder_relative_(data, base)
    text = with_recipe_list(tomli_w.dumps(table), experiment.recipe)
    if experiment.data.clients == "all":
        text += leaf.variants(experiment, describe(experiment))  # the recipe may have chosen another model
    return text, "\n".join([f"{file}: {_found(experiment, described)}", *notes])


def _first_table(path: Path, label: str) -> Table:
    """Return an experiment with which the data can be read."""
    data: Table = {"kind": "table", "file": str(path), "label": label, "partition": "iid"}
    if os.path.isdir(of_device(path, 0)) and not label:  # noqa: PTH112  # it never raises
        data = {"kind": "image_folder", "file": str(path), "partition": "iid"}
    table: Table = {
        "name": re.sub(r"[^A-Za-z0-9]+", "-", path.stem).strip("-")[:64] or "table",
        "seed": 1,
        "devices": _num_sites(path),
        "rounds": 30,
        "data": data,
        "model": {"kind": "mlp"},
        "task": {"kind": "classification"},
        "training": {"learning_rate": 0.1},
        "graph": {"kind": "ring"},
        "radio": {"kind": "digital"},
    }
    folder = None if label else leaf.find(path)
    return table | leaf.settings(folder) if folder else table


def _with_earlier_model(table: Table, overrides: Sequence[str]) -> Table:
    """Return the experiment with the model of `model.start_from`, if that run has one of the recipe's."""
    with suppress(BadInput):  # it is no run, or reading the data explains the error
        experiment = _experiment(table, overrides)
        if experiment.model.start_from:
            model = stored_experiment(start_folder(experiment)).model
            if sizes := {"tabular": "hidden", "mlp": "hidden", "cnn": "channels"}.get(model.kind):
                kept = model.model_dump(mode="json", include={sizes, "scale_labels"}, exclude_defaults=True)
                return table | {"model": {"kind": model.kind, **kept}}
    return table


def _with_task(table: Table, overrides: Sequence[str]) -> tuple[Table, Description]:
    """Read the labels as classes, or else as numbers; raises BadInput."""
    try:
        return table, describe(_experiment(table, overrides))
    except BadInput as for_classes:
        table = table | {"task": {"kind": "regression"}}
        try:
            return table, describe(_experiment(table, overrides))
        except BadInput:
            raise for_classes from None


def _with_ordered_labels(
    table: Table, overrides: Sequence[str], described: Description
) -> tuple[Table, Description, list[str]]:
    """Choose a regression if the classes seem to be measurements or grades; also return notes."""
    data = _experiment(table, overrides).data
    is_declared = bool(data.classes or match_names(data.label_columns or ("label", "y"), data.categories))
    numbers = [] if is_declared else [one for one in described.classes if type(one) is int]
    sizes = list(map(sum, zip(*described.samples_per_class, strict=False)))
    are_grades = len(numbers) >= MIN_GRADES and _is_bell_shaped(sizes)
    if are_grades or any(line.startswith(MEASUREMENTS) for line in described.data_warnings):
        as_numbers: Table = table | {"task": {"kind": "regression"}}
        with suppress(BadInput):  # a label is no number; the warning stays
            if (changed := _experiment(as_numbers, overrides)).task.kind == "regression":
                note = f"note: {MEASUREMENTS}; if they are classes, add --set task.kind=classification"
                return as_numbers, describe(changed), [note]
    if 2 < len(numbers) <= FEW_NUMBERS and not _sets(overrides, "task.kind"):
        note = (
            f"note: the numbers {numbers[0]} to {numbers[-1]} are taken for classes; if they are grades or "
            "ratings, add --set task.kind=regression"
        )
        return table, described, [note]
    return table, described, []


def _with_split(
    table: Table, overrides: Sequence[str], described: Description
) -> tuple[Table, Description, Table, list[str]]:
    """Choose groups or a time to split by, if the data allow it; also return these settings, and notes."""
    if split := choose_split(_experiment(table, overrides), described, _keys(overrides)):
        with suppress(BadInput):  # as when the time is the only input; the warning of a random split stays
            changed = recipes.with_recipe(table, split)
            experiment = _experiment(changed, overrides)
            return changed, describe(experiment), split, split_notes(experiment, described, split)
    return table, described, {}, []


def _is_bell_shaped(sizes: Sequence[int]) -> bool:
    """Return whether the sizes of neighbouring classes are alike, and far larger inside than at both ends."""
    total_variation = sum(abs(a - b) for a, b in pairwise(sizes))
    peak = max(sizes)
    is_broad = sum(sizes) > 3 * peak
    return is_broad and total_variation < 3 * peak and 2 * (sizes[0] + sizes[-1]) < peak


def _with_meant_optimiser(table: Table, overrides: Sequence[str]) -> Sequence[str]:
    """Return the overrides with SGD, if they name no optimiser and a learning rate too high for AdamW."""
    training = _experiment(table, overrides).training
    is_high = _sets(overrides, "training.learning_rate") and training.learning_rate > MAX_ADAMW_RATE
    return ["training.optimiser=sgd", *overrides] if is_high and training.optimiser == "sgd" else overrides


def _recipe(table: Table, overrides: Sequence[str], described: Description) -> Table:
    """Return the settings that Hearsay chooses, before they give way to the overrides."""
    if _experiment(table, overrides).data.kind == "leaf":
        return leaf.RECIPE
    recipe = recipes.choose(_experiment(table, overrides), described, _keys(overrides))
    experiment = _experiment(recipes.with_recipe(table, recipe), overrides)
    has_unscaled_labels = experiment.task.kind == "regression" and not experiment.scales_labels
    wants_adamw = experiment.model.kind in ("pretrained", "tabular") or _sets(
        overrides, "training.adamw_betas"
    )
    if has_unscaled_labels and not (wants_adamw or has_private_recipe(experiment)):
        recipe = recipes.for_unscaled_labels(recipe, describe(experiment).num_parameters)
    if recipes.gains_by_mean_model(experiment):
        recipe["training.evaluate"] = "mean"
    return recipe


def _keys(overrides: Sequence[str]) -> list[str]:
    return list(map(key_of, overrides))


def _sets(overrides: Sequence[str], *names: str) -> bool:
    """Return whether an override sets one of these keys, or a key of one of these sections."""
    return any(key in names or key.partition(".")[0] in names for key in _keys(overrides))


def _imbalance_notes(experiment: Experiment, described: Description) -> list[str]:
    """Return a note on what is done about rare classes, if there are any."""
    sizes = recipes.class_sizes(described)
    if experiment.task.kind != "classification" or not recipes.are_imbalanced(sizes):
        return []
    note = f"note: the classes are imbalanced ({max(sizes):,} training samples against {min(sizes):,})"
    if experiment.task.balances_decisions:
        return [f'{note}, so task.decision_rule = "balanced"']
    if experiment.privacy.is_on and experiment.task.class_weights == "none":
        return [f"{note}; consider a list of public weights in task.class_weights"]
    return [note]


def _num_sites(path: Path) -> int:
    """Return how many devices have a file of their own; 1 for a common file."""
    if not is_per_device(path):
        return 1
    return next(device for device in count(1) if not os.path.lexists(of_device(path, device)))


def _as_table(experiment: Experiment) -> Table:
    """Return the TOML table to write to an experiment file, omitting derived settings and unused ones."""
    table: Table = {}
    for key, setting in experiment.origins.settings.items():
        is_of_method = setting.origin.by == METHOD and not is_default(key, setting.value)
        is_needed = (is_of_method or not setting.origin.by) and key != METHOD
        is_used = key.startswith("theory.") or key.count(".") != 1 or not inactive(experiment, key)
        if is_needed and is_used:
            put_(table, key, cast(Value, setting.value))
    spread_options(table)
    return table


def _experiment(table: Table, overrides: Sequence[str]) -> Experiment:
    return with_overrides(table, overrides, source="--set", tell=lambda _: None)


def _found(experiment: Experiment, described: Description) -> str:
    task = experiment.task.kind
    classes = f" with {len(described.samples_per_class[0])} classes" if task == "classification" else ""
    clients = f"clients: {leaf.num_clients(experiment, described):,}; " if experiment.data.clients else ""
    return (
        f"{task}{classes}; {described.num_train:,} training and {described.num_test:,} test samples; "
        f"{clients}devices: {experiment.devices}"
    )


def prepare_secure_sums_(table: Table, overrides: Sequence[str], *, has_sites: bool) -> None:
    """Give a first table real links and local files, if the overrides ask for secure aggregation."""
    given = {key.strip(): text for key, _, text in (one.partition("=") for one in overrides)}
    if parse_value(given.get("aggregation.secure", "false").strip()) is not True:
        return
    put_(table, "radio.kind", "ideal")
    put_(table, "runtime.site_files", "local")
    if not has_sites:  # until the rows have been counted
        table["devices"] = MIN_SECURE_DEVICES


def describe(experiment: Experiment) -> Description:
    """Describe model and data; sites whose data are elsewhere are taken to be like the others."""
    if lacks_site_files(experiment.data.file, experiment.devices):
        return questions.describe_present(experiment)
    return questions.describe(experiment)


def site_settings(experiment: Experiment, given: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return further overrides, and notes for the user.

    Args:
        experiment: The experiment with only the user's settings.
        given: The keys that the user has set.
    """
    if not is_per_device(experiment.data.file):
        return [], []
    notes = []
    is_partial = lacks_site_files(experiment.data.file, experiment.devices)
    if is_partial:
        notes.append("note: this host lacks the data of some sites, so the training samples are an estimate")
    elif experiment.devices == 1 and "devices" not in given:
        notes.append("note: this host has the data of one site; for more sites, add --set devices=N")
    if "runtime.site_files" in given or experiment.runtime.site_files == "local":
        return [], notes
    schema = fixed_schema(experiment)
    if is_partial or (schema and schema.dictionary):
        return [LOCAL_FILES], [*notes, 'note: models stay at the sites (runtime.site_files = "local")']
    return [], notes
