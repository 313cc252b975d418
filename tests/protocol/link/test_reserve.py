"""Energy and time that are reserved for future exchanges, by hand."""

import pytest

from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.link.budgets.step_rule import RunningMean, StepRule, starts_epoch
from protocol.radio.hardware import fleet

TREE = Aggregation(kind="tree", epoch_rounds=4)


def rule_of(aggregation):
    """Return the rule for 10 rounds whose exchanges are expected to take 2 J and 0.5 s."""
    experiment = Experiment(rounds=10, aggregation=aggregation, device={"idle_power_w": 0})
    return StepRule(experiment, fleet(experiment)[0], *map(RunningMean, (2, 0, 0.5)))


@pytest.mark.parametrize(("number", "energy_j"), [(0, 0), (1, 5), (2, 10), (3, 12), (6, 18)])
def test_reserve_by_hand(number, energy_j):
    """Two exchanges count with their maximum energy, the others with the expected one."""
    needed = rule_of(TREE).reserve(number, 5)
    assert (needed.energy_j, needed.air_s) == (energy_j, 0.5 * number)


@pytest.mark.parametrize(("max_energy_j", "kept_j"), [(5, 6), (2, 0), (1, 0)])
def test_reserve_margin_by_hand(max_energy_j, kept_j):
    """The margin is twice the difference between maximum and expected energy."""
    assert rule_of(TREE).margin_j(max_energy_j) == kept_j


@pytest.mark.parametrize("step_rule", ["bound", "fitted"])
def test_devices_keep_the_energy_for_one_more_wait(step_rule):
    """Without it, a straggler's longer last round can cost a device the final average."""
    training = {"local_steps": "adaptive", "step_rule": step_rule}
    experiment = Experiment(
        training=training, aggregation=TREE, budget={"joules": 100}, device={"idle_power_w": 0.05}
    )
    exchange_j, waiting_air_s, exchange_air_s = map(RunningMean, (1.0, 0.3, 0.1))
    rule = StepRule(experiment, fleet(experiment)[0], exchange_j, waiting_air_s, exchange_air_s)
    assert rule.margin_j(max_energy_j=0.5) == pytest.approx(0.05 * 0.4)


def test_committed_exchanges():
    """A device is committed until its epoch or the run ends."""
    assert list(map(rule_of(TREE).num_committed_exchanges, range(10))) == [4, 3, 2, 1, 4, 3, 2, 1, 2, 1]
    assert [round_ for round_ in range(10) if starts_epoch(TREE, round_)] == [0, 4, 8]


def test_reserved_exchanges():
    """Before an epoch, a device reserves the current exchange and all of the epoch."""
    assert list(map(rule_of(TREE).num_exchanges_to_enter, range(10))) == [5, 2, 2, 2, 5, 2, 2, 2, 3, 2]


def test_exchanges_of_gossip():
    gossip = Aggregation(epoch_rounds=4)
    assert set(map(rule_of(gossip).num_committed_exchanges, range(10))) == {1}
    assert set(map(rule_of(gossip).num_exchanges_to_enter, range(10))) == {2}
    assert not any(starts_epoch(gossip, round_) for round_ in range(10))
