"""What the coordinator finds out about a custom path loss: whether it repeats, and how it varies."""

from collections.abc import Iterator, Sequence
from itertools import cycle, islice

import numpy as np

from coordinator.network.changing import Rounds
from protocol.arrays import Floats
from protocol.components.loader import load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.radio.custom_path_loss import KEY, LINK_ARGUMENTS, LinkInRound, is_repeatable, link_arguments
from protocol.radio.link_budget import path_loss_db
from protocol.random_streams import Purpose, stream
from protocol.topology.places import Places

_NUM_REPEATED = 200
"""Calls that are repeated. They reveal a draw with a probability of 1 % in 98 of 100 runs."""
_NUM_CALLS = 2**15
_FEWEST_ROUNDS = 2
_MOST_ROUNDS = 100


def check_path_loss(
    experiment: Experiment, edges: Sequence[tuple[int, int]], points_m: Floats
) -> Iterator[str]:
    """Yield warnings about a custom path loss; raises BadInput if one that knows its link does not repeat."""
    radio = experiment.radio
    if not is_custom(radio.path_loss) or radio.snr != "geometry":
        return
    name = f"{KEY} = {short(radio.path_loss)}"
    passed = {"seed", *link_arguments(radio), *thaw(radio.options)}
    for parameter in signature(load(KEY, radio.path_loss)).parameters:
        if parameter in LINK_ARGUMENTS and parameter not in passed:
            yield f"{name}: its parameter {parameter} keeps its default; without one, Hearsay passes it"
    links = [LinkInRound(experiment.seed, 0, a, b, points_m) for a, b in islice(cycle(edges), _NUM_REPEATED)]
    if not is_repeatable(radio, [(link.distance_m, link) for link in links]):
        problem = (
            f"{name}: returns different losses for the same link, so its two ends disagree, and the seed "
            "does not reproduce the run; add a parameter rng and draw from it in each round, or draw once "
            "from a parameter seed"
        )
        if link_arguments(radio):
            raise BadInput(problem)
        yield problem
    if links and all(0 < _loss_db(experiment, link) < 1 for link in links):
        yield f"{name}: all its losses are below 1 dB; for a linear power gain, return -10 * log10(gain)"


def sampled_drifts_db(
    experiment: Experiment,
    edges: Sequence[tuple[int, int]],
    places: Places,
    rounds: Rounds | None,
    num_rounds: int,
) -> dict[tuple[int, int], Floats]:
    """Return by sender and receiver what a link gains over round 0, in some of the rounds that use it."""
    number = min(max(_NUM_CALLS // len(edges), _FEWEST_ROUNDS), _MOST_ROUNDS, num_rounds)
    used: dict[tuple[int, int], list[int]] = {}
    for round_, links in enumerate(rounds.of_run if rounds else ()):
        for a, b in links.pairs.tolist():
            used.setdefault((a, b), []).append(round_)
    # Each part of the run gives a random round, since a fixed stride could follow the period of a pattern.
    rng = stream(experiment.seed, Purpose.PATH_LOSS, attempt=1)
    positions = (np.arange(number) + rng.random(number)) / number
    drawn = {}
    for edge in edges:
        among = used.get(edge, range(num_rounds))
        drawn[edge] = [0, *(among[int(position * len(among))] for position in positions)]
    points_m = {round_: places.points_m(round_) for round_ in sorted(set().union(*drawn.values()))}
    drifts_db = {}
    for edge, own in drawn.items():
        for way in (edge, edge[::-1]):
            losses_db = [
                _loss_db(experiment, LinkInRound(experiment.seed, k, *way, points_m[k])) for k in own
            ]
            drifts_db[way] = losses_db[0] - np.array(losses_db[1:])
    return drifts_db


def _loss_db(experiment: Experiment, link: LinkInRound) -> float:
    return path_loss_db(link.distance_m, experiment.radio, link)
