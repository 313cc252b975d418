"""Automatic choices: the values that a run takes for settings that the experiment leaves to it."""

from collections import Counter
from typing import TypeAlias

from coordinator.results.history.history import History
from protocol.experiment.cycles import needs_flops
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive

Value: TypeAlias = bool | int | float | str
Choices: TypeAlias = dict[str, Value]
"""Chosen value by the key of its setting."""

SEVERAL = " and "
"""Joins the values of a choice that changes during a run."""


def planned_choices(experiment: Experiment) -> Choices:
    """Return the choices that follow from the settings alone."""
    choices: Choices = {}
    if experiment.aggregation.correction == "auto" and not experiment.is_correction_open:
        choices["aggregation.correction"] = experiment.correction
    if experiment.graph.kind == "torus" and not experiment.graph.rows:
        choices["graph.rows"] = experiment.graph.torus_rows(experiment.devices)
    if any(attack.lies and attack.strength == "auto" for attack in experiment.attack):
        strengths = [attack.factor for attack in experiment.attack if attack.lies]
        choices["attack.strength"] = strengths[0] if len(strengths) == 1 else str(strengths)
    return _with_effect(choices, experiment)


def run_choices(run: History, experiment: Experiment) -> Choices:
    """Return all choices of a run, also those that depend on its network, model and host.

    Numbers have three significant digits.
    """
    started, choices = run.started, Choices()
    if run.aggregations and run.aggregations != {experiment.aggregation.kind}:
        choices["aggregation.kind"] = SEVERAL.join(sorted(run.aggregations))
    if experiment.radio.contention.send_probability == "auto":
        degrees = Counter(device for edge in started.edges for device in edge.devices)
        lowest = min(1 / (1 + max(degrees.values(), default=0)), experiment.radio.duty_cycle)
        choices["radio.contention.send_probability"] = "by round" if started.links_change else lowest
    if needs_flops(experiment):
        cycles = started.flops_per_sample / experiment.device.flops_per_cycle
        choices["device.cycles_per_sample"] = "by step" if started.has_script else cycles
    if started.uses_gpus is not None and experiment.resources.gpus == "auto":
        choices["resources.gpus"] = "all" if started.uses_gpus else "none"
    if experiment.is_correction_open:
        choices["aggregation.correction"] = "exact_diffusion" if started.correction_step else "none"
    if started.correction_step and experiment.aggregation.correction_step == "auto":
        choices["aggregation.correction_step"] = started.correction_step
    return planned_choices(experiment) | {
        key: float(f"{value:.3g}") if isinstance(value, float) else value
        for key, value in _with_effect(choices, experiment).items()
    }


def has_effect(experiment: Experiment, key: str) -> bool:
    """Say whether the value of a setting matters to a run, be it written or chosen."""
    match key:
        case "aggregation.correction_step":
            return experiment.correction == "exact_diffusion"
        case "attack.strength":
            return any(attack.lies for attack in experiment.attack)
        case _:
            return inactive(experiment, key) is None


def _with_effect(choices: Choices, experiment: Experiment) -> Choices:
    return {key: value for key, value in choices.items() if has_effect(experiment, key)}
