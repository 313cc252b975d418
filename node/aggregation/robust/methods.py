"""Robust rules and attackers as methods of gossip."""

from collections.abc import Mapping, Sequence
from math import nan
from typing import Any

import numpy as np
import torch

from node.aggregation.heard import Heard
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Answers, GossipStep, Message, Method
from node.aggregation.robust.attacks import lie
from node.aggregation.robust.rules import RULES, median, trimmed_mean
from node.host.processor import bring
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.random_streams import Purpose, stream


class Robust(Method):
    """Says x, and moves towards what a robust rule makes of its own and the neighbours' parameters."""

    def __init__(self, aggregation: Aggregation, num_statistics: int = 0) -> None:
        """num_statistics: running statistics at the end of x, which are combined coordinate by coordinate.

        In a distance, a variance of 1e8 would hide any attack on the weights or on smaller statistics.
        """
        self._rule, self._tolerated = RULES[aggregation.rule], aggregation.tolerated
        self._own_votes = aggregation.kind != "server"
        self._num_statistics = 0 if self._rule in (median, trimmed_mean) else num_statistics

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Combine x with the packets that were received."""
        if heard := answers.neighbours():
            vectors, weights = _stack(heard, answers.own), [one.weight for one in heard]
            end = len(x) - self._num_statistics
            mixed = self._rule(vectors[:, :end], weights, self._tolerated, self._own_votes)
            if self._num_statistics:
                statistics = trimmed_mean(vectors[:, end:], weights, self._tolerated, self._own_votes)
                mixed = torch.cat((mixed, statistics))
            x.add_(mixed - vectors[0], alpha=step.size)


class Attacker(Method):
    """Says a lie in place of x, the same to all neighbours.

    It knows who else attacks, and the packets that it received from honest neighbours in the gossip step
    before. So it sends without waiting for anybody. For all other packets its own x stands for the honest
    ones; to keep that a model like theirs, it mixes their parameters into it. Over the analog radio it
    receives only their weighted sum, with noise.
    """

    def __init__(self, experiment: Experiment, device: int) -> None:
        self._attackers = attackers(experiment)
        self._attack, self._seed = self._attackers[device], experiment.seed
        self.reads_each = experiment.radio.kind != "analog"
        self._lie: torch.Tensor | None = None
        """What it will say next; NaN where it heard no honest device."""

    def state_dict(self) -> dict[str, Any]:
        """Return the next lie."""
        return {} if self._lie is None else {"lie": self._lie}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        self._lie = state.get("lie")

    def message(self, x: torch.Tensor, step: GossipStep) -> torch.Tensor:
        """Return the lie."""
        if not self._attack.listens:
            rng = stream(self._seed, Purpose.ATTACK, round_=step.round, attempt=step.number, a=step.device)
            return bring(rng.standard_normal(len(x), dtype=np.float32), x.device).mul_(self._attack.factor)
        guess = lie(self._attack, x[None])
        return guess if self._lie is None else torch.where(self._lie.isnan(), guess, self._lie)

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Make the next lie of what honest neighbours said, and mix that into x by their weights."""
        honest = self.listen(answers)
        if not self.reads_each:
            answers.own = x
            answers.mix_(x, step.size)
            return
        vectors = _stack(honest, x)
        for one, vector in zip(honest, vectors[1:], strict=True):
            x.add_((vector - vectors[0]).nan_to_num_(0, 0, 0), alpha=step.size * one.weight)

    def listen(self, answers: Answers) -> list[Heard]:
        """Make the next lie; return the honest messages, as far as they can be told apart."""
        if not self.reads_each:  # other attackers have the weight 0 in this sum
            self._lie = lie(self._attack, answers.mean()[None]) if self._attack.listens else None
            return []
        honest = [one for one in answers.neighbours() if one.device not in self._attackers]
        listens = honest and self._attack.listens
        self._lie = lie(self._attack, _stack(honest, answers.own)[1:]) if listens else None
        return honest


def _stack(heard: Sequence[Heard], own: torch.Tensor) -> torch.Tensor:
    """Return a row for the own vector and one for each neighbour, with NaN for what was not received."""
    vectors = torch.stack([own, *(one.values for one in heard)])
    for one, vector in zip(heard, vectors[1:], strict=True):
        if not one.received_packets.all():
            vector.masked_fill_(~one.received, nan)
    return vectors


class CustomAttacker(CustomMethod):
    """Runs the method like an honest device, but replaces each of its messages by a malicious one."""

    def __init__(self, experiment: Experiment, device: int) -> None:
        super().__init__(experiment)
        self._attacker = Attacker(experiment, device)
        self.reads_each = self._attacker.reads_each
        self._honest: Message = None

    def state_dict(self) -> dict[str, Any]:
        """Return the states of method and attack."""
        return {"own": super().state_dict(), **self._attacker.state_dict()}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state["own"])
        self._attacker.load_state_dict(state)

    def message(self, x: torch.Tensor, step: GossipStep) -> Message:
        """Return malicious messages for the receivers that the method has chosen."""
        honest = self._honest = super().message(x, step)
        if isinstance(honest, Mapping):
            return {device: self._attacker.message(one, step) for device, one in honest.items()}
        return None if honest is None else self._attacker.message(honest, step)

    def update_(self, x: torch.Tensor, answers: Answers, step: GossipStep) -> None:
        """Prepare the next attack, and update x as if the honest message had been sent."""
        if isinstance(self._honest, torch.Tensor):
            answers.own = self._honest
        self._attacker.listen(answers)
        super().update_(x, answers, step)
