"""Mixing rules: methods that say x, and differ in how they combine the neighbours' parameters."""

import torch

from node.aggregation.heard import Heard
from node.aggregation.methods.method import Answers, GossipStep, Method, MethodInputs
from node.aggregation.methods.weighted_mean import WeightedMean
from node.aggregation.mixing import WeightedSum
from node.aggregation.robust.methods import Robust
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.aggregation import ROBUST_RULES, Aggregation


class CustomRule(Method):
    """A function of the user's that sees the parameters of each neighbour."""

    def __init__(self, aggregation: Aggregation) -> None:
        self._rule, self._options = aggregation.rule, thaw(aggregation.options)

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Combine x with the neighbours' parameters by the rule.

        A packet that did not arrive counts as this device's own. Neighbours of which nothing arrived are left
        out.
        """
        own = answers.own
        heard = [one for one in answers.neighbours() if one.received_packets.any()]
        if not heard:
            return
        vectors = torch.stack([_rounded_as_mixed(one, own) for one in heard])
        weights = torch.tensor([one.weight for one in heard], device=x.device)
        given = {"own": own.clone(), "neighbours": vectors, "weights": weights}
        mixed = call("aggregation.rule", self._rule, given, self._options)
        if not isinstance(mixed, torch.Tensor) or mixed.shape != x.shape:
            found = tuple(mixed.shape) if isinstance(mixed, torch.Tensor) else type(mixed).__name__
            raise BadInput(
                f"aggregation.rule = {short(self._rule)}: returns {found}; return {tuple(x.shape)}"
            )
        x.add_(mixed - own, alpha=step.size)


def _rounded_as_mixed(heard: Heard, own: torch.Tensor) -> torch.Tensor:
    """Return a neighbour's values as own + (w x_j - w own) / w: stored runs depend on this rounding."""
    weighted, vector = WeightedSum(heard.layout, own), own.clone()
    weighted.add_(heard.values, heard.weight, heard.received_packets)
    weighted.mix_(vector, own, 1 / heard.weight)
    return vector


def create_rule(aggregation: Aggregation, num_statistics: int) -> Method:
    """Return the method that `aggregation.rule` names."""
    if aggregation.rule in ROBUST_RULES:
        return Robust(aggregation, num_statistics)
    return CustomRule(aggregation) if is_custom(aggregation.rule) else WeightedMean()


def create_mixing(inputs: MethodInputs) -> Method:
    """Return the method of `aggregation.method = "mixing"`."""
    return create_rule(inputs.experiment.aggregation, inputs.num_statistics)
