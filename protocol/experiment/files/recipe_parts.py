"""The settings of a recipe that give way together, and what takes their place.

Results of existing files depend on these values, so they must not change.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.inactive import Settings


class RecipePart(NamedTuple):
    """What happens when a setting of a recipe gives way."""

    others: tuple[str, ...] = ()
    """The settings that give way with it, unless the user has chosen them."""
    substitutes: Callable[[Settings], Table] = lambda _: {}
    """Takes the remaining settings, and returns values that suit them better than the defaults."""
    alternative: str | None = None
    """A value by which the user asks for the substitutes."""


def _perceptron(settings: Settings) -> Table:
    if settings["data.kind"] != "table":  # the user's settings imply a model
        return {}
    substitutes: Table = {"model.kind": "mlp"}
    if settings["task.kind"] == "regression" and settings["data.standardise"]:
        substitutes["model.scale_labels"] = True
    return substitutes


def _sgd(settings: Settings) -> Table:
    """Return settings for SGD. Clipping lets one learning rate serve any momentum and number of features."""
    if settings["model.kind"] == "tabular":
        return {"training.learning_rate": 0.3, "training.clip_norm": 1.0, "model.damp_gradients": True}
    return {"training.learning_rate": 0.1, "training.clip_norm": 1.0}


PARTS: Mapping[str, RecipePart] = {
    "model.kind": RecipePart(("model.channels", "model.damp_gradients"), _perceptron, "mlp"),
    # AdamW's decoupled weight decay would be a huge L2 penalty for SGD.
    "training.optimiser": RecipePart(
        ("training.learning_rate", "training.adamw_betas", "training.weight_decay"), _sgd, "sgd"
    ),
    "training.clip_norm": RecipePart(("training.learning_rate",), lambda _: {"training.learning_rate": 0.03}),
    "validation.fraction": RecipePart(("validation.patience_rounds", "validation.verdict")),
    "radio.kind": RecipePart(("runtime.clock",), lambda _: {"device.cycles_per_sample": "auto"}),
    "runtime.clock": RecipePart((), lambda _: {"device.cycles_per_sample": "auto"}),
}
"""The parts by their leading settings, in the order in which they are replaced. Any other setting of a recipe
gives way alone, to its default."""
NOT_PRIVATE = ("rounds", "training.local_steps", "training.batch_size", "task.decision_rule")
"""What gives way to privacy: a long training raises epsilon, and the decision rule reveals class sizes."""
