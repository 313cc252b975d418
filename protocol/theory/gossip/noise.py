"""The largest noise power of analog gossip that B3 tolerates.

Derived for this project from the model of Yan and Li, arXiv 2308.06496. The tolerable noise is a safe level,
not a threshold: if noise dominates, B3 is loose by one to two orders of magnitude.
"""

from protocol.theory.bounds import gossip_bound, noise_gain
from protocol.theory.constants import Constants, Training


def tolerable_noise(
    constants: Constants, training: Training, *, consensus_rate: float, target: float
) -> float:
    """Return the largest sum of nu_k^2 over all rounds with which B3 meets the target; 0 if B2 misses it.

    sum_k nu_k^2 <= K (target - B2) / (L / (eta tau N) + 20 L^2 / (7 delta))
    """
    left = target - gossip_bound(constants, training, consensus_rate=consensus_rate)
    if left <= 0:
        return 0.0
    return training.num_rounds * left / noise_gain(constants, training, consensus_rate=consensus_rate)
