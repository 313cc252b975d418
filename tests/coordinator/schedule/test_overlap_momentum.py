"""The warning about DiLoCo's momentum with overlap."""

import pytest

import hearsay
from coordinator.schedule.overlap import overlap_warnings

OVERLAP = {"method": "diloco", "radio.kind": "ideal", "aggregation.overlap_steps": 2}


def test_the_default_is_kept_and_named():
    experiment = hearsay.load_experiment(OVERLAP)
    assert experiment.aggregation.outer_momentum == 0.9
    [warning] = overlap_warnings(experiment)
    assert warning.endswith("set aggregation.outer_momentum = 0.7")


@pytest.mark.parametrize(
    "change", [{"aggregation.outer_momentum": 0.7}, {"aggregation.overlap_steps": 0}, {"method": "dpsgd"}]
)
def test_no_false_alarm(change):
    assert not overlap_warnings(hearsay.load_experiment(OVERLAP | change))
