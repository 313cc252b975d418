"""The settings of a recipe that give way together, and what takes their place.

Results of existing files depend on these values, so they must not change.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf
from typing import NamedTuple

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.inactive import Settings
from protocol.experiment.sections.learning import IN_FILES

MAX_ADAMW_RATE = 0.03
"""A higher learning rate is meant for SGD."""
WORDS: Mapping[str, tuple[str, ...]] = {
    "method": ("two_bits",),
    "data.encoder": ("signal", "hashing"),
    "model.kind": ("tabular", "cnn", "deepseek", "vector"),
    "training.optimiser": ("adamw",),
    "training.schedule": ("cosine",),
    "aggregation.kind": ("tree",),
    "graph.kind": ("complete", "geometric"),
    "radio.kind": ("ideal",),
    "radio.fading": ("rayleigh",),
}
"""The words that recipes choose. Any other one is the user's, even if a search and replace has listed it."""
TABULAR_WITH_SGD: Table = {
    "training.learning_rate": 0.3,
    "training.clip_norm": 1.0,
    "model.damp_gradients": True,
}


class RecipePart(NamedTuple):
    """What happens when a setting of a recipe gives way."""

    others: tuple[str, ...] = ()
    """The settings that give way with it, unless the user has chosen them."""
    substitutes: Callable[[Settings], Table] = lambda _: {}
    """Takes the remaining settings, and returns values that suit them better than the defaults."""
    followers: Callable[[Settings], tuple[str, ...]] = lambda _: ()
    """Takes the settings with the substitutes, and returns further parts that must give way."""


def _perceptron(settings: Settings) -> Table:
    if settings["data.kind"] != "table":  # the user's settings imply a model, unless they name an encoder
        has_encoder = settings["data.encoder"] != "none" or settings["data.encoder_model"]
        return {"model.kind": "tabular"} if has_encoder else {}
    substitutes: Table = {"model.kind": "mlp"}
    if settings["task.kind"] == "regression" and settings["data.standardise"]:
        substitutes["model.scale_labels"] = True
    return substitutes


def _sgd(settings: Settings) -> Table:
    """Return settings for SGD. Clipping lets one learning rate serve any momentum and number of features."""
    if _has_unscaled_labels(settings):  # clipped steps would never reach large labels
        return _unclipped(settings)
    if settings["model.kind"] == "tabular":
        return TABULAR_WITH_SGD
    return {"training.learning_rate": 0.1, "training.clip_norm": 1.0}


def _after_sgd(settings: Settings) -> tuple[str, ...]:
    """Return the clipping if the user has turned it off, since the usual rate of SGD needs it."""
    return ("training.clip_norm",) if settings["training.clip_norm"] == inf else ()


def _has_unscaled_labels(settings: Settings) -> bool:
    cannot_scale = is_custom(settings["model.kind"]) or not settings["data.standardise"]
    return settings["task.kind"] == "regression" and cannot_scale


def _unclipped(settings: Settings) -> Table:
    if settings["training.optimiser"] != "sgd":
        return {"training.learning_rate": 0.01}
    return {"training.learning_rate": 0.003 if _has_unscaled_labels(settings) else 0.03}


def _simulated_time(settings: Settings) -> Table:
    """Return the settings for simulated time that replace a recipe's `runtime.clock = "wall"`."""
    substitutes: Table = {"device.cycles_per_sample": "auto"}
    if settings["device.compute"] == "wall":
        substitutes["runtime.clock"] = "paced"
    return substitutes


def _after_real_time(settings: Settings) -> tuple[str, ...]:
    """Return the further automatic choices to undo when the clock changes from real to simulated time.

    The ideal radio is undone so that transmissions have a cost, unless secure aggregation needs that radio.
    """
    return () if settings["aggregation.secure"] else ("radio.kind",)


PARTS: Mapping[str, RecipePart] = {
    "model.kind": RecipePart(("model.channels", "model.damp_gradients"), _perceptron),
    # AdamW's decoupled weight decay would be a huge L2 penalty for SGD.
    "training.optimiser": RecipePart(
        ("training.learning_rate", "training.adamw_betas", "training.weight_decay"), _sgd, _after_sgd
    ),
    "training.clip_norm": RecipePart(("training.learning_rate",), _unclipped),
    "validation.fraction": RecipePart(
        ("validation.patience_rounds", "validation.cap_loss", "validation.verdict", "validation.final_rounds")
    ),
    "radio.kind": RecipePart(("runtime.clock",), _simulated_time),
    "runtime.clock": RecipePart((), _simulated_time, _after_real_time),
}
"""The parts by their leading settings, in the order in which they are replaced. Any other setting of a recipe
gives way alone, to its default."""
FALLBACKS: Table = {"radio.cast": "unicast", "radio.sensing": "graph", "radio.symmetric": False}
"""The defaults that give way like the values of a recipe, and what then replaces them."""


def unsuitable_parts(settings: Settings, listed: Collection[str]) -> Iterator[str]:
    """Yield the parts that do not suit the user's settings, although no check refuses them.

    Args:
        settings: The value of each setting.
        listed: The keys that the recipe lists, including those that the user has changed.
    """
    optimiser = settings["training.optimiser"]
    if "model.kind" in listed and settings["model.kind"] == "mlp":
        yield "model.kind"
    if settings["data.encoder"] == "signal" and is_custom(settings["model.kind"]):  # it takes raw windows
        yield "data.encoder"
    if "training.adamw_betas" in listed and optimiser == "sgd":
        yield "training.optimiser"
    if "training.clip_norm" in listed and (optimiser != "sgd" or settings["training.clip_norm"] == inf):
        yield "training.clip_norm"
    if "training.local_epochs" in listed and settings["training.local_epochs"] != 1:
        yield "training.max_round_steps"
    if "model.damp_gradients" in listed and optimiser == "adamw":
        yield "model.damp_gradients"
    # The decay is too strong for an L2 penalty, and for weights that must grow to the size of the labels.
    if optimiser != "adamw" or _has_unscaled_labels(settings):
        yield "training.weight_decay"
    if "radio.kind" in listed and settings["radio.kind"] != "ideal":
        yield "radio.kind"
    if settings["aggregation.kind"] == "none":  # no device has the average of models that never meet
        yield "training.evaluate"
    # These were chosen for a built-in data set. Written by the user, they would not be listed.
    if settings["data.kind"] in IN_FILES or is_custom(settings["data.kind"]) or settings["data.label"]:
        yield from ("privacy.secret", "privacy.test_scores")
    yield from _unsuitable_split(settings, listed)
    # A long training raises epsilon, and the decision rule reveals the sizes of the classes.
    if settings["privacy.noise_multiplier"]:
        yield from ("rounds", "training.local_steps", "training.batch_size", "task.decision_rule")
    # Only the private recipe has momentum, and it takes the sizes of the classes from a data dictionary.
    has_public_shares = "training.momentum" in listed and settings["data.schema_from"]
    if settings["privacy.epsilon"] and not has_public_shares:  # the noise adapts to the length of training
        yield "task.decision_rule"


def _unsuitable_split(settings: Settings, listed: Collection[str]) -> Iterator[str]:
    """Yield the settings of a split by groups or by time that the user's settings rule out."""
    is_by_samples = "data.test_by" in listed and settings["data.test_by"] == "samples"
    has_test_set = settings["data.test"] or settings["data.test_file"]
    uses = (settings["data.label"], settings["data.categories"])
    used = [name for one in uses for name in (one if isinstance(one, list | tuple) else [one])]
    parts = {
        "groups": ("data.group", "data.min_groups"),
        "time": ("data.time", "data.test_fraction", "validation.final_rounds"),
    }
    for test_by, keys in parts.items():
        column = str(settings[keys[0]])
        is_unusable = not column or column.casefold() in (str(name).casefold() for name in used)
        if is_by_samples or is_unusable:
            yield from keys
        if settings["data.test_by"] == test_by and (has_test_set or is_unusable):
            yield "data.test_by"
