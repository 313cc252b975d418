"""The warning of plans and runs whose adaptive local steps leave most of the budgets unspent."""

from statistics import fmean

from coordinator.results.history.energy_totals import by_device
from coordinator.results.history.history import History
from protocol.experiment.experiment import Experiment
from protocol.radio.hardware import fleet
from protocol.theory.caps import Budget

MIN_SHARE = 0.5
MIN_SHARE_WITH_CONSTANTS = 0.75
"""Reserves explain a part of what is unspent, but with constants the bound is the likelier cause."""


def unspent_budgets_of_run(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of a finished run; a device that was lost or absent has another reason to spend little."""
    if not experiment.training.is_adaptive or not run.has_ended or run.ended.how != "finished":
        return ()
    joules = by_device(run.devices)
    spent = {device: (joules[device].total, run.devices[device].air_s) for device in run.survivors}
    return unspent_budgets(experiment, spent)


def unspent_budgets(experiment: Experiment, spent: dict[int, tuple[float, float]]) -> tuple[str, ...]:
    """Warn if devices use little of even their tighter budget; spent: joules and seconds of each."""
    budgets = [own.budget for own in fleet(experiment)]
    shares = [
        budgets[device].share_spent(*own) for device, own in spent.items() if budgets[device] != Budget()
    ]
    least = MIN_SHARE if experiment.theory.constants is None else MIN_SHARE_WITH_CONSTANTS
    if not experiment.training.is_adaptive or not shares or fmean(shares) >= least:
        return ()
    if experiment.theory.constants is None:
        why = "since they reserve the worst case of each exchange, or some left early; try fewer rounds"
    else:
        why = "most likely since the constants of [theory] limit their local steps; leave these out"
        is_plain = experiment.training.optimiser == "sgd" and experiment.training.has_constant_rate
        why += ', and try training.step_rule = "fitted"' * (is_plain and experiment.aggregation.is_scheduled)
    return (f"the devices spend only {100 * fmean(shares):.0f} % of their budgets, {why}",)
