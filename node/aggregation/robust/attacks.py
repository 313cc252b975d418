"""What an attacker sends in place of its parameters, from the vectors of honest devices."""

import torch

from protocol.experiment.sections.attacks import Attack


def lie(attack: Attack, honest: torch.Tensor) -> torch.Tensor:
    """Return the vector of `sign_flip`, `ipm` or `alie`; NaN in coordinates that no honest vector has.

    honest: shape (devices, num_values), NaN for lost packets. With s the strength, and mean and sample
    standard deviation of each coordinate:

    - `sign_flip` and `ipm`: -s mean (Xie, Koyejo and Gupta, "Fall of empires", UAI 2019).
    - `alie`: mean - s std (Baruch, Baruch and Goldberg, "A little is enough", NeurIPS 2019).
    """
    mean = honest.nanmean(0)
    if attack.kind != "alie":
        return mean.mul_(-attack.factor)
    degrees_of_freedom = (honest.isfinite().sum(0) - 1).clamp_(min=1)
    std = (honest - mean).square_().nansum(0).div_(degrees_of_freedom).sqrt_()
    return mean.sub_(std, alpha=attack.factor)
