"""GRPO (DeepSeekMath, arXiv 2402.03300): reinforcement learning from rewards of completions.

With r_1 .. r_G the rewards of a prompt's completions, A_i = (r_i - mean(r)) / (std(r) + 1e-4). A token gains

    min(rho A, clip(rho, 1 - eps, 1 + eps) A) - beta (q - log q - 1)

rho is its probability over that when it was drawn, and q that under the reference model over its probability.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import compress
from typing import Any

import torch
from torch import nn

from node.learning.task import Samples
from node.workloads.language.balance import with_balance_loss
from node.workloads.language.deepseek import DeepSeek
from node.workloads.language.policy import Pair, Policy
from node.workloads.language.problems import problems_of
from node.workloads.language.solutions import Solutions, policy_of
from protocol.experiment.sections.learning import EQUAL_REWARDS, TaskSection

CLIP = 0.2


@dataclass
class Rollouts:
    """The completions of a round that have a gradient."""

    policy: Policy
    pairs: list[Pair]
    share: float = 1.0
    """Their weight in the mean over all completions."""
    drawn: torch.Tensor | None = None
    """Log-probabilities when they were drawn; None until the first local step, which computes them anyway."""
    reference: torch.Tensor | None = None
    """Log-probabilities under the reference model, if there is a penalty."""


class GroupRelativePolicy(Solutions):
    """Maximises the mean gain. The reference model is the one that the device began with."""

    def __init__(self, settings: TaskSection) -> None:
        super().__init__(settings)
        self._reference: dict[str, torch.Tensor] = {}
        self._num_groups = self._num_equal = 0

    def batches(self, model: nn.Module, data: Samples, generator: torch.Generator) -> Iterator[Samples]:
        """Draw the completions of a round: one batch for all local steps, with advantages as its labels."""
        settings, policy = self._settings, policy_of(model, data.x, self._settings)
        pairs, rewards = self._draw(policy, data.x, generator)
        advantages = (rewards - rewards.mean(1, keepdim=True)) / (rewards.std(1, keepdim=True) + 1e-4)
        differ = (rewards != rewards[:, :1]).any(1)
        self._num_groups += len(differ)
        self._num_equal += int((~differ).sum())
        rollouts = Rollouts(policy, pairs)
        if policy.takes_shortcuts:
            advantages[~differ] = 0  # a rounded mean leaves a trace, which Adam would scale up
        if policy.takes_shortcuts and not settings.kl_penalty:
            differ[0] |= ~differ.any()  # momentum and schedule still need their steps
            kept = list(compress(pairs, differ.repeat_interleave(settings.completions).tolist()))
            rollouts, advantages = (
                Rollouts(policy, kept, self._weight(kept) / self._weight(pairs)),
                advantages[differ],
            )
        self.forward_samples = len(pairs)
        if not policy.takes_shortcuts:
            rollouts.drawn = self._pass(rollouts)
        if settings.kl_penalty:
            with self._as_reference(model):
                rollouts.reference = self._pass(rollouts)
        batch = Samples(rollouts, advantages.view(-1, 1).to(data.x.device))
        while True:
            yield batch

    def loss(self, model: nn.Module, batch: Samples) -> torch.Tensor:
        """Return the negative objective."""
        rollouts: Rollouts = batch.x
        now, counts = rollouts.policy.log_probabilities(rollouts.pairs)
        if rollouts.drawn is None:
            rollouts.drawn = now.detach()
        rho, advantages = (now - rollouts.drawn).exp(), batch.y
        gains = torch.minimum(rho * advantages, rho.clamp(1 - CLIP, 1 + CLIP) * advantages)
        if rollouts.reference is not None:
            log_q = rollouts.reference - now
            gains = gains - self._settings.kl_penalty * (log_q.exp() - log_q - 1)
        by_tokens = self._settings.mean_over == "tokens"
        terms = gains[counts] if by_tokens else (gains * counts).sum(1) / counts.sum(1).clamp(min=1)
        return with_balance_loss(model, -terms.mean() * rollouts.share)

    def evaluate(self, model: nn.Module, data: Samples) -> Mapping[str, float]:
        """Add the share of all groups so far that had nothing to teach."""
        return {**super().evaluate(model, data), EQUAL_REWARDS: self._num_equal / max(1, self._num_groups)}

    def state_dict(self) -> dict[str, Any]:
        """Return the reference model and the counts of groups."""
        return {"reference": self._reference, "groups": [self._num_groups, self._num_equal]}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a checkpoint; one of format 2 has neither."""
        self._reference = state.get("reference", {})
        self._num_groups, self._num_equal = state.get("groups", (0, 0))

    def _draw(
        self, policy: Policy, x: torch.Tensor, generator: torch.Generator
    ) -> tuple[list[Pair], torch.Tensor]:
        """Return completions of random problems, and their rewards with a row for each group."""
        chosen = torch.randint(len(x), (self._settings.prompts,), generator=generator).to(x.device)
        problems = [one for one in problems_of(x[chosen]) for _ in range(self._settings.completions)]
        prompts = [policy.prompt_tokens(problem.prompt) for problem in problems]
        completions = policy.complete(prompts, 1.0, generator)
        rewards = torch.tensor(list(map(self._reward, problems, map(policy.text, completions))))
        return list(zip(prompts, completions, strict=True)), rewards.view(len(chosen), -1)

    def _weight(self, pairs: list[Pair]) -> int:
        return sum(len(one) for _, one in pairs) if self._settings.mean_over == "tokens" else len(pairs)

    @torch.no_grad()
    def _pass(self, rollouts: Rollouts) -> torch.Tensor:
        self.forward_samples += len(rollouts.pairs)
        return rollouts.policy.log_probabilities(rollouts.pairs)[0]

    @contextmanager
    def _as_reference(self, model: nn.Module) -> Iterator[None]:
        """Lend a model the parameters that it had at the first call; frozen ones need no copy."""
        if not self._reference:
            all_change = isinstance(model, DeepSeek)  # the biases of its experts do so without a gradient
            self._reference = {
                name: p.detach().clone()
                for name, p in model.named_parameters()
                if p.requires_grad or all_change
            }
        own = [(name, p, p.data) for name, p in model.named_parameters() if name in self._reference]
        for name, p, _ in own:
            p.data = self._reference[name].to(p.device)
        try:
            yield
        finally:
            for _, p, values in own:
                p.data = values
