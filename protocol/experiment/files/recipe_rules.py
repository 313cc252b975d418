"""The defaults that depend on other settings. They join the recipe, and so give way to the user's settings.

No rule may depend on the samples, which a coordinator cannot read under Compose or at sites.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import ceil
from typing import NamedTuple

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.origins import Origin, Rank, Setting
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.checks.compression import check_mixing_step, good_mixing_step
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import Table, Value
from protocol.experiment.files.inactive import unvalidated
from protocol.experiment.files.recipe_parts import TABULAR_WITH_SGD
from protocol.stored.formats.settings import Release

MIN_GROUPS = 5
"""With fewer, one group for testing and one for validation would take half of the rows or more."""
VALIDATION_FRACTION = 0.15
FINAL_ROUNDS = 10
MAX_ROUND_STEPS = 20
"""A large table needs far fewer passes than the run has rounds."""
DELAYED_MOMENTUM = 0.7
"""The outer momentum with `aggregation.overlap_steps`. A higher one amplifies the delay of the exchange."""
RATE = "training.learning_rate"
_QUADRATIC: Table = {"data.kind": "quadratic", "model.kind": "vector", "task.kind": "quadratic"}


@dataclass
class Choices:
    """An experiment with the choices so far, whose settings may still conflict."""

    experiment: Experiment
    is_unwritten: Callable[[str], bool]
    """Returns whether the user has neither set a key nor implied its value."""
    chosen: dict[str, Setting] = field(default_factory=dict)

    def is_open(self, key: str) -> bool:
        """Return whether neither the user nor an earlier rule has decided a setting."""
        return key not in self.chosen and self.is_unwritten(key)

    def take(self, settings: Mapping[str, object], reason: str) -> None:
        """Choose those of some settings that are open."""
        found = {
            key: value.value(self.experiment) if isinstance(value, Computed) else value
            for key, value in settings.items()
            if self.is_open(key)
        }
        if found:
            self.chosen |= {key: Setting(value, Origin(Rank.RULE, reason)) for key, value in found.items()}
            self.experiment = unvalidated(self.experiment, found)

    @property
    def has_chosen_tabular(self) -> bool:
        """Whether a rule has set `model.kind` to `tabular`. Later rules then choose its training settings."""
        return "model.kind" in self.chosen and self.experiment.model.kind == "tabular"


class Computed(NamedTuple):
    """A value that depends on other settings."""

    text: str
    """Its description in Markdown, for the manual."""
    value: Callable[[Experiment], float]


class Rule(NamedTuple):
    """Values for those of some settings that are still open."""

    when: str
    """The condition in Markdown, for the manual."""
    holds: Callable[[Experiment, Choices], object]
    settings: Mapping[str, "Value | Computed"]
    since: Release = Release(0, 11)
    """The first release that has it; commands that are repeated in older folders go without it."""


def _needs_tabular_model(experiment: Experiment, choices: Choices) -> bool:
    return (experiment.data.kind == "table" or experiment.data.has_encoder) and choices.is_open("model.kind")


def _suits_adamw(experiment: Experiment, choices: Choices) -> bool:
    training = experiment.training
    if experiment.model.kind not in ("tabular", "vit", "deepseek", "pretrained"):
        return False
    if training.momentum or experiment.model.damp_gradients:  # both are for SGD
        return False
    return choices.is_open(RATE) or "model.kind" in choices.chosen


def _adapts_tabular_to_sgd(experiment: Experiment, choices: Choices) -> bool:
    if experiment.task.kind == "regression" and not experiment.scales_labels:  # clipped steps stay too short
        return False
    is_with_sgd = (experiment.model.kind, experiment.training.optimiser) == ("tabular", "sgd")
    return is_with_sgd and (choices.has_chosen_tabular or choices.is_open(RATE))


def _adamw_rate(experiment: Experiment) -> float:
    model = experiment.model
    if model.is_pretrained and model.train == "all":
        return 3e-5
    return {"tabular": 0.01, "vit": 0.001, "pretrained": 0.001}.get(model.kind, 0.003)


_ADAMW_RATE = Computed(
    "0.01 for `tabular`, 0.001 for `vit` and `pretrained` (0.00003 if all weights train), otherwise 0.003",
    _adamw_rate,
)


_ROUND_STEPS = Computed(
    "20, or 80 divided by `devices` if that is more",  # fewer devices would see too few rows in a run
    lambda experiment: max(MAX_ROUND_STEPS, ceil(4 * MAX_ROUND_STEPS / experiment.devices)),
)


def _draws_test_set(experiment: Experiment, choices: Choices) -> bool:
    return not (experiment.data.test or experiment.data.test_file) and choices.is_open("data.test_by")


def _tests_on_groups(experiment: Experiment, choices: Choices) -> bool:
    data = experiment.data
    return bool(data.group) and data.partition != "groups" and _draws_test_set(experiment, choices)


def _can_validate(experiment: Experiment) -> bool:
    """Return whether validation is safe to choose; custom code may make its own batches."""
    return not (is_custom(experiment.task.kind) and is_custom(experiment.model.kind))


RULES = (
    Rule("`data.label` is set", lambda e, _: e.data.label, {"data.kind": "table"}),
    Rule(
        "one of these three is set",
        lambda e, _: e.data.kind == "quadratic" or e.model.kind == "vector" or e.task.kind == "quadratic",
        _QUADRATIC,
    ),
    Rule(
        "`data.kind` is `python`, `shakespeare` or `text`",
        lambda e, _: e.data.kind in ("python", "shakespeare", "text"),
        {"task.kind": "language"},
    ),
    Rule("`data.kind` is `sums`", lambda e, _: e.data.kind == "sums", {"task.kind": "solutions"}),
    Rule("the task is for a language model", lambda e, _: e.has_language_model, {"model.kind": "deepseek"}),
    Rule(
        "training is private, on a built-in data set",
        lambda e, choices: e.privacy.is_on and not e.data.is_users and choices.is_open("privacy.secret"),
        {"privacy.secret": False, "privacy.test_scores": "coordinator"},
    ),
    Rule(
        "a table or an encoder has no model, and training is private",
        lambda e, choices: _needs_tabular_model(e, choices) and e.privacy.is_on,
        {"model.kind": "mlp", "model.hidden": []},
    ),
    Rule(
        "a table or an encoder has no model",
        _needs_tabular_model,
        {"model.kind": "tabular", "model.hidden": [64, 64]},
    ),
    Rule(
        "`tabular` is from this table",
        lambda _, choices: choices.has_chosen_tabular,
        {
            "training.schedule": "cosine",
            "training.batch_size": 64,
            "validation.fraction": VALIDATION_FRACTION,
        },
    ),
    Rule(
        "`tabular` is from this table, and `training.local_steps` is not set",
        lambda _, choices: choices.has_chosen_tabular and choices.is_open("training.local_steps"),
        {"training.local_epochs": 1},
    ),
    Rule(
        "`training.local_epochs` is from this table",
        lambda _, choices: "training.local_epochs" in choices.chosen,
        {"training.max_round_steps": _ROUND_STEPS},
        since=Release(0, 12),
    ),
    Rule(
        "the model is `tabular`, `vit`, `deepseek` or `pretrained`, without momentum, and the model or the "
        "learning rate is not set",
        _suits_adamw,
        {"training.optimiser": "adamw"},
    ),
    Rule("the optimiser is `adamw`", lambda e, _: e.training.optimiser == "adamw", {RATE: _ADAMW_RATE}),
    Rule(
        "`tabular` is from this table, and the optimiser is `adamw`",
        lambda e, choices: choices.has_chosen_tabular and e.training.optimiser == "adamw",
        {"training.adamw_betas": [0.9, 0.95], "training.weight_decay": 0.1},
    ),
    Rule(
        "`tabular` gets no AdamW, the model or the learning rate is not set, and any labels are scaled",
        _adapts_tabular_to_sgd,
        {"training.optimiser": "sgd", **TABULAR_WITH_SGD},
    ),
    Rule(
        "`data.clients` is `all`, or `data.kind` is `leaf` with one folder for all devices",
        lambda e, _: e.data.clients == "all" or (e.data.kind == "leaf" and not is_per_device(e.data.file)),
        {"data.partition": "groups"},
    ),
    Rule(
        "the partition is by groups",
        lambda e, _: e.data.partition == "groups",
        {"data.min_samples_per_device": 1},
    ),
    Rule(
        "`data.group` is set, but no test set, and the partition is not by groups",
        _tests_on_groups,
        {"data.test_by": "groups", "data.min_groups": MIN_GROUPS},
    ),
    Rule(
        "`data.time` is set, but no test set",
        lambda e, choices: e.data.time and _draws_test_set(e, choices),
        {"data.test_by": "time"},
    ),
    Rule(
        "`data.test_by` is `time`, and model and task are not both custom",
        lambda e, _: e.data.test_by == "time" and _can_validate(e),
        {"validation.fraction": VALIDATION_FRACTION, "validation.final_rounds": FINAL_ROUNDS},
    ),
    Rule(
        "gossip with a sparse codec would diverge",
        lambda e, _: any(check_mixing_step(e)),
        {
            "aggregation.step": Computed(
                "twice `codec.share` for `top_k`, and half of it for `random_k`", good_mixing_step
            )
        },
    ),
    Rule(
        "`aggregation.overlap_steps` delays an outer step whose method has a higher momentum",
        lambda e, _: e.overlap_steps and e.aggregation.outer_momentum > DELAYED_MOMENTUM,
        {"aggregation.outer_momentum": DELAYED_MOMENTUM},
    ),
    Rule(
        "a policy sets the local steps, or they are adaptive with the fitted rule or without `sgd`",
        lambda e, _: e.has_step_policy or e.training.is_fitted or e.training.optimiser != "sgd",
        {"training.averaging": "plain"},
    ),
    Rule("`device.compute` is `wall`", lambda e, _: e.device.compute == "wall", {"runtime.clock": "paced"}),
)
"""Each rule sees the choices of those before it."""


def choose(choices: Choices, rules: Sequence[Rule], of_stages: Mapping[str, Setting]) -> dict[str, Setting]:
    """Apply the rules for defaults that depend on other settings, and return the chosen values by key.

    Args:
        choices: The experiment with only the user's settings, which may conflict until defaults are added.
        rules: The rules that apply.
        of_stages: The defaults chosen for the settings that all stages share. Each stage keeps that model
            and test split, so that it can load the previous stage's model and tests on unseen rows.
    """
    for lead, other in (("model.kind", "model.hidden"), ("data.test_by", "data.min_groups")):
        if lead in of_stages and choices.is_unwritten(lead):
            shared = {key: of_stages[key].value for key in (lead, other) if key in of_stages}
            choices.take(shared, of_stages[lead].origin.place)
    for rule in rules:
        if rule.holds(choices.experiment, choices):
            choices.take(
                rule.settings,
                f"default, since {rule.when}".replace("`", "").replace("is from this table", "is a default"),
            )
    return choices.chosen
