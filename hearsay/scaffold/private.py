"""The settings that `hearsay init --data` chooses for a run with `privacy.epsilon`."""
# See docs/privacy.md for how well they do.

from collections.abc import Sequence
from math import ceil, log, log10, sqrt

from protocol.data.declared_schema import label_fields
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.fields import names_key
from protocol.experiment.files.recipe import put_
from protocol.stored.fixed_schema import fixed_schema
from protocol.wire.node_calls import Description

ROUNDS = 50
LOCAL_STEPS = 2
BATCH_SIZE = 512
"""A large batch costs little more privacy than a small one, and averages the noise over more rows."""
STEP_NOISE = {"classification": 0.004, "regression": 0.002}
"""The standard deviation of the noise in a step of the common model, before momentum."""
MAX_RATE = {"classification": 2.0, "regression": 0.3}
"""With little noise, the curvature of the loss limits the learning rate."""
RARE_CLIP_NORM = 4.0
"""Rows of a rare class have the largest gradients, so a tighter norm makes the model understate its risk."""


def add_guarantee_(table: Table, experiment: Experiment, described: Description) -> None:
    """Add a delta that suits the number of rows. It is no part of the recipe, and so never gives way."""
    if not experiment.privacy.epsilon:
        return
    most_samples = max(map(sum, described.samples_per_class))
    if experiment.privacy.delta * most_samples >= 1:
        put_(table, "privacy.delta", float(f"1e-{ceil(log10(most_samples)) + 1}"))


def has_private_recipe(experiment: Experiment) -> bool:
    """Return whether the private recipe suits an experiment with only the user's settings."""
    is_table = experiment.data.kind == "table" and not experiment.model.is_pretrained
    return experiment.privacy.epsilon > 0 and is_table


def declared_shares(experiment: Experiment) -> tuple[float, ...]:
    """Return the shares of the classes in the data dictionary, which cost no epsilon; empty without any."""
    schema = fixed_schema(experiment) if experiment.classifies and experiment.data.schema_from else None
    if schema is None or schema.dictionary is None:
        return ()
    return label_fields(schema.dictionary, experiment.data)[0].shares


def private_recipe(
    experiment: Experiment, described: Description, given: Sequence[str], *, has_rare_class: bool
) -> Table:
    """Return the model and the training for a table; the first arguments are those of `recipes.choose`.

    The noise grows with the number of parameters, so the model is linear.
    """
    kind = "regression" if experiment.task.kind == "regression" else "classification"
    rounds = experiment.rounds if names_key(given, "rounds") else ROUNDS
    steps = (
        experiment.training.nominal_local_steps if names_key(given, "training.local_steps") else LOCAL_STEPS
    )
    noise = _gradient_noise(experiment, described.num_train, max(1, rounds * steps))
    for_rare: Table = {"task.decision_rule": "balanced"} if has_rare_class else {}
    clip_norm = experiment.privacy.clip_norm
    if has_rare_class and not names_key(given, "privacy.clip_norm"):
        clip_norm = RARE_CLIP_NORM
        for_rare["privacy.clip_norm"] = clip_norm
    rate = min(MAX_RATE[kind], STEP_NOISE[kind] / noise) / clip_norm
    return {
        **_model(experiment),
        **for_rare,
        "rounds": ROUNDS,
        "training.learning_rate": float(f"{rate:.2g}"),
        "training.momentum": 0.9,
        "training.schedule": "cosine",
        "training.batch_size": BATCH_SIZE,
        "training.local_steps": LOCAL_STEPS,
    }


def _model(experiment: Experiment) -> Table:
    if experiment.model.start_from or experiment.model.kind != "mlp":
        return {}
    return {"model.hidden": []}


def _gradient_noise(experiment: Experiment, num_samples: int, num_steps: int) -> float:
    """Estimate the noise of the mean gradient of all devices, relative to `privacy.clip_norm`.

    With full batches, T steps with the noise multiplier s are rho-zCDP for rho = T / (2 s^2), and then
    epsilon = rho + 2 sqrt(rho ln(1 / delta)) (Bun and Steinke, TCC 2016). Large samples of the rows give
    about the same noise per row.
    """
    log_delta = -log(experiment.privacy.delta)
    root_rho = sqrt(log_delta + experiment.privacy.budget) - sqrt(log_delta)
    return sqrt(num_steps * experiment.devices / 2) / root_rho / num_samples


def privacy_notes(experiment: Experiment, described: Description) -> list[str]:
    """Return what the epsilon of a new experiment means, and why it may be no guarantee."""
    note = (
        f"note: epsilon {experiment.privacy.budget:g} holds per row, so a person with several rows is "
        "protected less; see `hearsay docs privacy`"
    )
    return [note, *(f"warning: {line}" for line in described.epsilon_caveats)]
