"""Warnings of plans and runs whose adaptive local steps make poor use of the budgets."""

from statistics import fmean, harmonic_mean, median_high

from coordinator.results.history.energy_totals import by_device
from coordinator.results.history.history import History
from protocol.experiment.experiment import Experiment
from protocol.radio.hardware import fleet
from protocol.theory.caps import Budget

MIN_SHARE = 0.5
MIN_SHARE_WITH_CONSTANTS = 0.75
"""Reserves explain a part of what is unspent, but with constants the bound is the likelier cause."""
MIN_UPDATE_SHARE = 0.6
"""Normalised updates that are shorter than this share of the median device's steps get a warning."""


def unspent_budgets_of_run(run: History, experiment: Experiment) -> tuple[str, ...]:
    """Warn of a finished run; a device that was lost or absent has another reason to spend little."""
    if not experiment.training.is_adaptive or not run.has_ended or run.ended.how != "finished":
        return ()
    joules = by_device(run.devices)
    spent = {device: (joules[device].total, run.devices[device].air_s) for device in run.survivors}
    totals = {device: run.devices[device] for device in run.survivors}
    steps = {device: own.local_steps / own.num_rounds for device, own in totals.items() if own.local_steps}
    return (*unspent_budgets(experiment, spent), *limiting_budget(experiment, steps))


def limiting_budget(experiment: Experiment, steps: dict[int, float]) -> tuple[str, ...]:
    """Warn if a weak device limits the fitted rule of all; steps: of each device, per round."""
    training = experiment.training
    steps = {device: own for device, own in steps.items() if own}
    if not training.is_fitted or training.is_fitted_plain or not steps:
        return ()
    usual = median_high(steps.values())
    if harmonic_mean(steps.values()) >= MIN_UPDATE_SHARE * usual:
        return ()
    weakest = min(steps, key=steps.__getitem__)
    return (
        f"the budget of device {weakest} limits the rounds and the updates of all: it pays for "
        f"{steps[weakest]:.3g} local steps per round, and that of the median device for {usual:.0f}; "
        'with training.averaging = "plain" and aggregation.epoch_rounds = 1, a weak device trains less often '
        "or leaves",
    )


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
