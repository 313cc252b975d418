"""Creates the method that an experiment names."""

from collections.abc import Callable
from pkgutil import resolve_name

import torch

from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Method, MethodInputs
from node.aggregation.robust.custom import CustomAttacker
from node.aggregation.robust.methods import Attacker
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.wire.codecs.codec import Layout


def create_method(
    experiment: Experiment, device: int, layout: Layout, x: torch.Tensor, num_statistics: int
) -> Method:
    """Return the method of a device; raises BadInput.

    x: its parameters, followed by num_statistics running statistics, shape (num_values,).
    """
    if (attack := attackers(experiment).get(device)) and attack.lies:
        return (CustomAttacker if is_custom(experiment.aggregation.method) else Attacker)(experiment, device)
    aggregation = experiment.aggregation
    if is_custom(aggregation.method):
        return CustomMethod(experiment)
    create: Callable[[MethodInputs], Method] = resolve_name(aggregation.method_spec.factory)
    return create(MethodInputs(experiment, device, layout, x, num_statistics))
