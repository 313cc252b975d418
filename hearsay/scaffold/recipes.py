"""The settings that `hearsay init --data` chooses for a model, its training and the network."""
# See docs/tables.md for how well they do.

from collections.abc import Sequence
from copy import deepcopy

from hearsay.scaffold.private import declared_shares, has_private_recipe, private_recipe
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.traits import MEAN_MODEL, is_possible
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.recipe import KEY, entries, put_
from protocol.experiment.files.recipe_parts import PARTS
from protocol.experiment.files.recipe_rules import FINAL_ROUNDS, MAX_ROUND_STEPS, VALIDATION_FRACTION
from protocol.wire.node_calls import Description

IMBALANCE = 3
"""Ratio of the largest class to the smallest from which rare classes are favoured."""
MIN_CLASS_SIZE = 3
"""A class with fewer training samples cannot be learned, and is often a misspelt label."""
MAX_COMPLETE = 16
"""More devices average along a tree, since the traffic of a complete graph grows with their square."""
MIN_ROWS_TO_STOP = 50
"""The number of validation rows from which a recipe uses early stopping. The loss of fewer rows may stall by
chance, and so small a data set trains quickly anyway."""
BATCH_SIZE = 64


def choose(experiment: Experiment, described: Description, given: Sequence[str]) -> Table:
    """Return the recipe for a table or an image folder, by dotted keys.

    Args:
        experiment: The experiment with only the user's settings.
        described: What its data and its model are like.
        given: The keys and sections that the user has set.
    """
    if has_private_recipe(experiment):
        has_rare_class = are_imbalanced(declared_shares(experiment) or [1])
        private = private_recipe(experiment, described, given, has_rare_class=has_rare_class)
        return {**private, **_averaging(experiment), **_network(experiment, given)}
    return {
        **_model(experiment, given),
        **_training(experiment, described),
        **_validation(experiment, described),
        **_decision_rule(experiment, described),
        **_averaging(experiment),
        **_network(experiment, given),
    }


def _learns_from_pixels(experiment: Experiment) -> bool:
    return experiment.data.kind == "image_folder" and not experiment.data.has_encoder


def _model(experiment: Experiment, given: Sequence[str]) -> Table:
    model = experiment.model
    if model.start_from:
        return {}
    best: Table = {"model.kind": "tabular", "model.hidden": [64, 64]}
    if _learns_from_pixels(experiment):
        best = {"model.kind": "cnn", "model.channels": [16, 32, 64]}
    is_named = names_key(given, "model.kind", "model.local", "model.shared")
    if model.kind == best["model.kind"] or (experiment.data.standardise and not is_named):
        return best
    if model.kind != "mlp" or experiment.task.kind != "regression":
        return {}
    # Without any scaling, only a linear model learns grams and tonnes alike.
    return {} if experiment.data.standardise else {"model.hidden": []}


def _training(experiment: Experiment, described: Description) -> Table:
    """Return the optimiser, its schedule and the length of the training, sized by the samples."""
    if experiment.model.is_pretrained:
        rate = 3e-5 if experiment.model.train == "all" else 1e-3
        return {"training.optimiser": "adamw", "training.learning_rate": rate}
    epoch_steps = (1 - VALIDATION_FRACTION) * described.num_train / experiment.devices / BATCH_SIZE
    training: Table = {
        "rounds": 100,
        "training.optimiser": "adamw",
        "training.learning_rate": 0.01,
        "training.adamw_betas": [0.9, 0.95],
        "training.schedule": "cosine",
        "training.weight_decay": float(f"{min(1000 / described.num_train, 2):.2g}"),
        "training.batch_size": BATCH_SIZE,
        "training.local_steps": min(max(round(epoch_steps), 2), MAX_ROUND_STEPS),
    }
    if _learns_from_pixels(experiment):
        training["training.learning_rate"] = 0.002
        training["training.batch_size"] = BATCH_SIZE // 2
        training["training.evaluate_every"] = 5
    return training


def for_unscaled_labels(recipe: Table, num_parameters: int) -> Table:
    """Return a recipe with SGD, since the steps of AdamW do not grow with the labels of a regression."""
    of_adamw = ("training.optimiser", *PARTS["training.optimiser"].others)
    kept = {key: value for key, value in recipe.items() if key not in of_adamw}
    # The curvature of a linear model is at most twice the number of its standardised features.
    rate = 0.25 / num_parameters
    return kept | {"training.local_steps": 20, "training.learning_rate": float(f"{rate:.1g}")}


def _validation(experiment: Experiment, described: Description) -> Table:
    if is_custom(experiment.task.kind) and is_custom(experiment.model.kind):
        return {}  # such a task may make its own batches, which only a device can tell
    validation: Table = {"validation.fraction": VALIDATION_FRACTION}
    if VALIDATION_FRACTION * described.num_train < MIN_ROWS_TO_STOP:
        validation["validation.patience_rounds"] = 0
    elif _learns_from_pixels(experiment):
        validation["validation.patience_rounds"] = 15
    if experiment.has_site_data:
        validation["validation.verdict"] = True
    if _is_log(experiment):
        validation["validation.final_rounds"] = FINAL_ROUNDS
    return validation


def _is_log(experiment: Experiment) -> bool:
    """Return whether the latest rows are held out, for testing or at least for validation."""
    return bool(experiment.data.time) and experiment.data.test_by != "groups"


def _decision_rule(experiment: Experiment, described: Description) -> Table:
    has_rare_classes = experiment.classifies and are_imbalanced(class_sizes(described))
    return {"task.decision_rule": "balanced"} if has_rare_classes else {}


def _averaging(experiment: Experiment) -> Table:
    """Return settings with which each round ends with the mean of all samples."""
    exact: Table = {"graph.kind": "complete"}
    if experiment.devices > MAX_COMPLETE:
        exact = {"aggregation.kind": "tree"}
    return exact | {"training.device_weights": "samples", "aggregation.final_average": True}


def _network(experiment: Experiment, given: Sequence[str]) -> Table:
    """Return a real network for sites, unless the user describes a simulated one."""
    is_described = any(key.partition(".")[0] in ("radio", "device", "codec", "budget") for key in given)
    if experiment.has_site_data and not is_described:
        return {"radio.kind": "ideal", "runtime.clock": "wall", "runtime.join_wall_s": 86_400}
    return {}


def class_sizes(described: Description) -> list[int]:
    """Return the training samples of each class that can be learned."""
    totals = map(sum, zip(*described.samples_per_class, strict=False))
    return [size for size in totals if size >= MIN_CLASS_SIZE] or [1]


def are_imbalanced(sizes: Sequence[float]) -> bool:
    """Return whether some class is so rare that the most likely one would seldom be it."""
    return max(sizes) >= IMBALANCE * min(sizes)


def with_recipe(table: Table, recipe: Table) -> Table:
    """Return a copy of an experiment's table with the settings of a recipe, and with their list."""
    result = deepcopy(table)
    for key, value in recipe.items():
        put_(result, key, value)
    return result | {KEY: entries(recipe)}


def gains_by_mean_model(experiment: Experiment) -> bool:
    """Return whether a simulation can save time by evaluating the averaged model instead of each device's.

    Classification tasks are excluded: they split the test set among the devices, which needs no model upload.
    """
    has_metrics_of_devices = experiment.task.kind == "grpo"  # such as the share of equal rewards
    return (
        experiment.evaluates_many_models
        and not (experiment.has_site_data or experiment.classifies)
        and not has_metrics_of_devices
        and is_possible(MEAN_MODEL, experiment)
    )
