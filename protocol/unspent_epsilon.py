"""The warning of plan and run if the devices will leave much of `privacy.epsilon` unspent."""

from collections.abc import Iterator
from decimal import ROUND_CEILING, Context

from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import flat
from protocol.experiment.participation import may_rest

ENOUGH_SPENT = 0.8
"""The share of `privacy.epsilon` below which the noise counts as needlessly high."""
_LENGTH_OF_TRAINING = ("rounds", "training.local_steps", "training.batch_size")
"""Settings that a recipe gives up under `privacy.noise_multiplier`, unless the user sets them."""


def unspent_epsilon_warnings(experiment: Experiment, *noises: float | None) -> Iterator[str]:
    """Name the settings that spend the budget; noises: a `spending_noise` for each part of the fleet."""
    if None in noises or not any(noises):
        return
    privacy = experiment.privacy
    noise = Context(prec=3, rounding=ROUND_CEILING).create_decimal(str(max(filter(None, noises))))
    of_recipe = [key for key in _LENGTH_OF_TRAINING if key in experiment.recipe_keys]
    kept = "".join(f", {key} = {flat(experiment)[key]}" for key in of_recipe)
    why = f", since its noise is set for training in all {experiment.rounds:,} rounds" * may_rest(experiment)
    yield (
        f"{privacy.budget_setting}: each device will spend less than {100 * ENOUGH_SPENT:g} % of it{why}; to "
        f"spend it with this seed, set privacy.noise_multiplier = {noise:f}, privacy.epsilon = 0{kept} and "
        f"privacy.max_epsilon = {privacy.budget:g}"
    )
