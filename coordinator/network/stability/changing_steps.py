"""Step sizes that a changing graph allows, from a replay of its rounds without gradients.

No eigenvalue decides that, since the matrices of two rounds do not commute: a bias that one meeting has set
acts until the next one, however late that is. The curvature of a loss only damps these recursions.
"""

from collections.abc import Callable, Sequence

import numpy as np

from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.random_streams import Purpose, stream
from protocol.topology.links import Links

_NUM_DRAWS = 4
_BETAS = 2.0 ** np.arange(-10, 0.5, 0.5)
_RATE_SHARES = np.linspace(0.05, 1, 20)
_DIVERGED = 100.0
"""Growth of the distance from consensus that no overshoot of a momentum explains."""


def changing_correction_step(rounds: Sequence[Links], experiment: Experiment) -> float:
    """Return half of the largest beta of exact diffusion with which devices never end further apart."""
    betas = np.repeat(_BETAS, _NUM_DRAWS)

    def step(links: Links, x: Floats, z: Floats) -> tuple[Floats, Floats]:
        y = x - z * links.awake[:, None]
        u = _mixed(links, y, experiment.aggregation)
        return u, z + betas * (y - u)

    return _largest_stable(_BETAS, _growth(rounds, step, len(_BETAS), experiment.seed)) / 2


def check_changing_outer_steps(rounds: Sequence[Links], experiment: Experiment) -> None:
    """Raise BadInput for outer steps that diverge, unless the experiment allows that."""
    aggregation = experiment.aggregation
    if aggregation.correction != "outer" or experiment.training.allow_divergence:
        return
    mu, rates = aggregation.outer_momentum, aggregation.outer_rate * _RATE_SHARES

    def step(links: Links, x: Floats, v: Floats) -> tuple[Floats, Floats]:
        moved, awake = _mixed(links, x, aggregation) - x, links.awake[:, None]
        v = np.where(awake, mu * v + moved, v)
        return x + awake * np.repeat(rates, _NUM_DRAWS) * (
            moved + mu * v if aggregation.outer_nesterov else v
        ), v

    growth = _growth(rounds, step, len(rates), experiment.seed)
    if not growth[-1] < _DIVERGED:
        raise BadInput(
            f"aggregation.outer_rate = {aggregation.outer_rate:g}: diverges on this changing graph with "
            f"aggregation.outer_momentum = {mu:g}, since each step overshoots further; set a rate of at most "
            f"{_largest_stable(rates, growth):.2g}, or a lower momentum"
        )


def _mixed(links: Links, x: Floats, aggregation: Aggregation) -> Floats:
    for _ in range(aggregation.gossip_steps):
        x = x + aggregation.step * links.pull(x)
    return x


def _growth(
    rounds: Sequence[Links],
    step: Callable[[Links, Floats, Floats], tuple[Floats, Floats]],
    num_candidates: int,
    seed: int,
) -> Floats:
    """Return for each candidate the largest distance from consensus in the later half, over the first one.

    step: takes parameters and the state of a correction through a round; columns are the candidates' draws.
    """
    drawn = stream(seed, Purpose.PLANNING, attempt=2).standard_normal((len(rounds[0].awake), _NUM_DRAWS))
    x, largest = np.tile(drawn, num_candidates), np.zeros(num_candidates)
    state = np.zeros_like(x)
    with np.errstate(all="ignore"):
        for number, links in enumerate(rounds):
            x, state = step(links, x, state)
            if 2 * number + 1 >= len(rounds):
                largest = np.maximum(largest, x.var(axis=0).reshape(-1, _NUM_DRAWS).mean(axis=1))
    growth: Floats = np.sqrt(largest / (drawn.var(axis=0).mean() or 1.0))
    return growth


def _largest_stable(candidates: Floats, growth: Floats) -> float:
    """Return the last of ascending candidates before the first that grows; at least the first of all."""
    num_stable = int(np.logical_and.accumulate(growth <= 1 + 1e-9).sum())
    return float(candidates[max(num_stable - 1, 0)])
