"""Energy and time that are reserved for future exchanges, by hand."""

import pytest

from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.budgets.reserve import (
    ChargedExchange,
    num_committed_exchanges,
    num_reserved_exchanges,
    starts_epoch,
)

TREE = Aggregation(kind="tree", epoch_rounds=4)


@pytest.mark.parametrize(("number", "energy_j"), [(0, 0), (1, 5), (2, 10), (3, 12), (6, 18)])
def test_reserve_by_hand(number, energy_j):
    """Two exchanges count with their maximum energy, the others with the expected one."""
    needed = ChargedExchange(max_energy_j=5, expected_j=2, expected_air_s=0.5).reserve(number)
    assert (needed.energy_j, needed.air_s) == (energy_j, 0.5 * number)


@pytest.mark.parametrize(("max_energy_j", "kept_j"), [(5, 6), (2, 0), (1, 0)])
def test_reserve_margin_by_hand(max_energy_j, kept_j):
    """The margin is twice the difference between maximum and expected energy."""
    assert (
        ChargedExchange(max_energy_j=max_energy_j, expected_j=2, expected_air_s=1).reserve_margin_j == kept_j
    )


def test_committed_exchanges():
    """A device is committed until its epoch or the run ends."""
    assert [num_committed_exchanges(TREE, round_, num_rounds=10) for round_ in range(10)] == [
        4,
        3,
        2,
        1,
        4,
        3,
        2,
        1,
        2,
        1,
    ]
    assert [round_ for round_ in range(10) if starts_epoch(TREE, round_)] == [0, 4, 8]


def test_reserved_exchanges():
    """At the start of an epoch, a device reserves all exchanges of the epoch."""
    assert [num_reserved_exchanges(TREE, round_, num_rounds=10) for round_ in range(10)] == [
        4,
        1,
        1,
        1,
        4,
        1,
        1,
        1,
        2,
        1,
    ]


def test_exchanges_of_gossip():
    gossip = Aggregation(epoch_rounds=4)
    assert {num_committed_exchanges(gossip, round_, num_rounds=10) for round_ in range(10)} == {1}
    assert {num_reserved_exchanges(gossip, round_, num_rounds=10) for round_ in range(10)} == {1}
    assert not any(starts_epoch(gossip, round_) for round_ in range(10))
