"""Batches and gradients of DP-SGD (Abadi et al., "Deep learning with differential privacy", CCS 2016).

A batch has each of n samples with probability q. With the largest norm C and the noise multiplier s,

    g = (sum over the batch of g_i min(1, C / ||g_i||) + N(0, s^2 C^2)) / (q n)
"""
# See docs/decisions/sites.md#differential-privacy

import os
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from math import sqrt

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from node.learning.global_state.seeded import seed_generators, seeded
from node.learning.inputs import map_tensors
from node.learning.privacy.accountant import sampling_rate, with_noise
from node.learning.privacy.sample_gradients import SampleGradients
from node.learning.source import SampleSource, send
from node.learning.supervised import Classification
from node.learning.task import Samples, Task
from protocol.data.labels import IGNORED
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.privacy import Privacy
from protocol.random_streams import Purpose, stream


@dataclass(frozen=True)
class PrivateBatch:
    """The samples of a private step."""

    parts: list[Samples]
    """Batches that pass through the model separately; none if no sample was drawn."""
    shows_loss: bool = False
    """Whether the loss, which has no noise, is reported."""


def select(batch: Samples, rows: torch.Tensor | slice) -> Samples:
    """Return a copy of some rows of a batch, whose inputs may be nested."""
    return Samples(*map_tensors(lambda one: one[rows].clone(), tuple(batch)))


def read_parts(task: Task, samples: SampleSource, indices: torch.Tensor, seed: int = 0) -> list[Samples]:
    """Return some samples as batches in which none depends on another, without those that have no label."""
    parts = samples.isolated(indices, seed) if len(indices) else []
    if not isinstance(task, Classification):
        return parts
    # Cross-entropy divides by the number of labels that count, so an ignored one would scale all others.
    labelled = []
    for part in parts:
        if part.y.ndim > 1 or (counts := part.y != IGNORED).all():
            labelled.append(part)
        elif counts.any():
            labelled.append(select(part, counts))
    return labelled


class PrivateSteps:
    """Draws the batches of one device, and sets their noisy gradients."""

    def __init__(
        self, module: nn.Module, privacy: Privacy, rate: float, num_samples: int, *, seed: int, device: int
    ) -> None:
        """privacy: with its noise multiplier. rate: probability with which a sample is in a batch."""
        assert privacy.noise_multiplier > 0
        self._gradients = SampleGradients(module, privacy.clip_norm)
        self.privacy = privacy
        self.rate, self._seed, self._device = rate, seed, device
        self.batch_size = rate * num_samples
        """Mean size of a batch. The sum is divided by it, and it is charged: the true size must not show."""
        self._random_bytes: Callable[[int], bytes] = os.urandom

    def begin_round(self, round_: int) -> None:
        """Choose the random numbers by the round: a device that returns must not use earlier ones again."""
        if self.privacy.secret:
            # Known masks of dropout would tell the place of each sample in its batch.
            seed_generators(seed := self._draw_seed())
            torch.cuda.manual_seed_all(seed)
        else:
            self._random_bytes = stream(self._seed, Purpose.PRIVACY, round_=round_, a=self._device).bytes

    def draw(self, task: Task, samples: SampleSource) -> PrivateBatch:
        """Return a batch by Poisson sampling."""
        chosen = np.flatnonzero(self._uniform(len(samples)) < self.rate)
        parts = read_parts(task, samples, torch.from_numpy(chosen), seed=self._draw_seed())
        return PrivateBatch(parts, shows_loss=bool(parts) and not self.privacy.secret)

    def set_gradients(self, task: Task, batch: PrivateBatch) -> torch.Tensor:
        """Set the noisy gradients, and return the loss; an empty batch has only noise, and the loss 0."""
        parameters, parts = self._gradients.parameters, batch.parts
        loss, sums = parameters[0].new_zeros(()), list[torch.Tensor]()
        num_samples = sum(len(part.y) for part in parts)
        # A seed for each part, or the length of one sample would shift the dropout masks of all later ones.
        seeds: list[int] = torch.randint(2**62, (len(parts),)).tolist() if len(parts) > 1 else []
        for k, part in enumerate(parts):
            with seeded(seeds[k]) if seeds else nullcontext():
                mean, clipped_sums = self._gradients.clipped_sums(task, part)
            loss += mean * (len(part.y) / num_samples)
            sums = list(map(torch.Tensor.add_, sums, clipped_sums)) if sums else clipped_sums
        std, sizes = self.privacy.noise_multiplier * self.privacy.clip_norm, [p.numel() for p in parameters]
        # The normal quantile of u is sqrt(2) erfinv(2 u - 1), which takes half the time of SciPy's ndtri.
        noise = torch.erfinv(torch.from_numpy(2 * self._uniform(sum(sizes)) - 1))
        # Added in float64 and then rounded, so that the last bits do not show what was added.
        noisy = send(noise, loss.device).mul_(sqrt(2) * std)
        if sums:
            noisy += torch.cat([one.flatten() for one in sums])
        gradients = torch.split(noisy.div_(self.batch_size).float(), sizes)
        for p, gradient in zip(parameters, gradients, strict=True):
            p.grad = gradient.view_as(p).to(p.dtype)
        return loss

    def _uniform(self, size: int) -> npt.NDArray[np.float64]:
        """Return numbers between 0 and 1, without these. torch's generator has only 2^32 seeds to try."""
        whole = np.frombuffer(self._random_bytes(8 * size), "<u8") >> 12
        return np.asarray((whole + 0.5) * 2.0**-52, np.float64)

    def _draw_seed(self) -> int:
        return int.from_bytes(self._random_bytes(7))


def private_steps(
    experiment: Experiment, module: nn.Module, num_samples: int, device: int
) -> PrivateSteps | None:
    """Return the private steps of a device; None if the experiment has no privacy."""
    if not experiment.privacy.is_on:
        return None
    rate = sampling_rate(experiment.training, num_samples)
    privacy = with_noise(experiment, device, num_samples)
    return PrivateSteps(module, privacy, rate, num_samples, seed=experiment.seed, device=device)
