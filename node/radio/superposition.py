"""Superposition of analog signals, and receiver noise, for models on the host and on a GPU."""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch

from node.host.processor import CPU, bring
from protocol.arrays import Float32s
from protocol.radio import analog
from protocol.radio.analog import Scaled


def superpose_(heard: torch.Tensor, signals: Sequence[Scaled[torch.Tensor]]) -> None:
    """Add the weighted signals to heard, shape (d,), as `protocol.radio.analog.superpose_` does."""
    if heard.device == CPU:
        here = [Scaled(s.s.numpy(), s.factor) for s in signals]
        analog.superpose_(heard.numpy(), here)
        return
    even = len(heard) // 2 * 2
    # Products are rounded before they are added, as on the host, so that the bits are the same.
    for signal in signals:
        heard += signal.factor.real * signal.s
        if signal.factor.imag:  # two values are one complex symbol, which it rotates
            turned = signal.factor.imag * signal.s
            heard[:even:2] -= turned[1::2]
            heard[1::2] += turned[:even:2]


def add_noise_(heard: torch.Tensor, noise_energy: float, rng: np.random.Generator) -> None:
    """Add white Gaussian noise of E||n||^2 = noise_energy, drawn on the host, to heard, shape (d,)."""
    if heard.device == CPU:
        analog.add_noise_(heard.numpy(), noise_energy, rng)
    elif noise_energy:
        noise = np.zeros(len(heard), dtype=np.float32)
        analog.add_noise_(noise, noise_energy, rng)
        heard += bring(noise, heard.device)


@dataclass
class TensorSum:
    """The vectors of one fading block. They stay on their processor unless a transceiver reads them."""

    heard: torch.Tensor
    sent: Sequence[torch.Tensor]
    has_estimate: bool = False
    """Whether anything but noise has been added."""

    def read(self) -> Float32s:
        """Return a copy of the senders' values on the host, shape (num_senders, d)."""
        return torch.stack(list(self.sent)).cpu().numpy()

    def add_(self, values: Float32s) -> None:
        """Add values, shape (d,)."""
        self.has_estimate = True
        self.heard.add_(bring(values, self.heard.device))

    def superpose_(self, factors: Sequence[complex]) -> None:
        """Add the symbols of each sender, multiplied by its factor."""
        self.has_estimate = True
        pairs = zip(self.sent, factors, strict=True)
        superpose_(self.heard, [Scaled(values, factor) for values, factor in pairs if factor])

    def add_noise_(self, noise_energy: float, rng: np.random.Generator) -> None:
        """Add white Gaussian noise of this expected energy."""
        add_noise_(self.heard, noise_energy, rng)
