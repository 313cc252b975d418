"""The rounds in which the seed lets a device train, as far as they are known before a run."""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np

from protocol.arrays import Bools
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import chosen, may_rest
from protocol.topology.topology import awake_in

MAX_DRAWN_ROUNDS = 100_000
"""Drawing more rounds would delay the start by many seconds, so they all count."""


def training_rounds(experiment: Experiment, device: int) -> Sequence[int]:
    """Return the rounds in which a device with data is sampled and awake.

    Policies, budgets, deadlines and faults may take further rounds from it, but never add one.
    """
    if not may_rest(experiment) or experiment.rounds > MAX_DRAWN_ROUNDS:
        return range(experiment.rounds)
    rounds: list[int] = np.flatnonzero(_trains(experiment)[:, device]).tolist()
    return rounds


@lru_cache(maxsize=1)  # the devices of a plan or a worker ask in turn
def _trains(experiment: Experiment) -> Bools:
    """Return whether each device may train in each round, shape (num_rounds, num_devices)."""
    trains = np.zeros((experiment.rounds, experiment.devices), np.bool_)
    for round_ in range(experiment.rounds):
        if experiment.aggregation.kind == "server" and not experiment.has_decisions:
            trains[round_, chosen(experiment, round_)] = True
        else:
            trains[round_] = awake_in(experiment, round_)
    return trains
