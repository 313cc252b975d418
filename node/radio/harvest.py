"""The energy that a device harvests in a round: a given number, or the result of a user's function."""

from functools import partial
from math import inf, isfinite
from numbers import Real

from node.learning.global_state.seeded import seeded
from protocol.components.loader import bind, locate_error, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.base.per_device import numbers
from protocol.experiment.experiment import Experiment
from protocol.link.budgets.battery import Battery, charge_and_capacity_j
from protocol.radio.hardware import Drawn
from protocol.random_streams import Purpose, stream

KEY = "budget.harvest_joules"


def create_battery(experiment: Experiment, device: int) -> Battery | None:
    """Return the battery of a device; None if batteries do not recharge, or if it has mains power."""
    if not experiment.budget.recharges:
        return None
    charge_j, capacity_j = charge_and_capacity_j(experiment, device)
    if not isfinite(charge_j):
        return None
    return Battery(charge_j, capacity_j, partial(harvest_j, experiment, device))


def harvest_j(experiment: Experiment, device: int, round_: int) -> float:
    """Return the energy that arrives at a device in a round; raises BadInput."""
    harvest = experiment.budget.harvest_joules
    seed = experiment.seed
    if not isinstance(harvest, str):
        return numbers(harvest, experiment.devices, seed=seed, which=Drawn.HARVEST_J)[device]
    rng = stream(seed, Purpose.HARVEST, round_=round_, a=device)
    given = {"device": device, "round": round_, "rng": rng, "seed": seed}
    function = bind(KEY, harvest, given, thaw(experiment.budget.options))
    where = f"{KEY} = {short(harvest)}: round {round_}: device {device}"
    try:
        with seeded(int(rng.integers(2**63))):  # papers often use global generators
            found = function()
    except Exception as error:  # noqa: BLE001  # of the user's code
        raise BadInput(f"{where}: {locate_error(error)}") from None
    if getattr(found, "ndim", None) == 0 and hasattr(found, "item"):
        found = found.item()
    if not (isinstance(found, Real) and 0 <= float(found) < inf):
        shown = " ".join(repr(found).split())[:40]
        raise BadInput(f"{where}: returns {shown}; return the joules of this one device, at least 0")
    return float(found)
