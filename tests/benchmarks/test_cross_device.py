"""The verdicts of the comparison with pfl."""

import pytest

from benchmarks.cross_device import (
    FEW,
    HEARSAY,
    MANY,
    PFL,
    PFL_ON_ALL_CORES,
    Job,
    Usage,
    compare_sizes,
    compare_with_pfl,
)


def usages(cpu_s, *, wall_s=10, memory_gb=1, accuracies=(0.8, 0.81, 0.82)):
    return [Usage(one, wall_s, memory_gb, 20, score) for one, score in zip(cpu_s, accuracies, strict=True)]


def test_a_round_leaves_out_the_fixed_cost():
    measured = {
        Job(HEARSAY, "small_cnn", 5): usages([9, 9, 9]),
        Job(HEARSAY, "small_cnn", 45): usages([29, 31, 49], wall_s=9, memory_gb=1.5),
        Job(PFL, "small_cnn", 5): usages([4, 4, 4]),
        Job(PFL, "small_cnn", 45): usages([24, 24, 24], accuracies=(0.83, 0.84, 0.85)),
    }
    measured |= {PFL_ON_ALL_CORES: usages([24, 24, 24], wall_s=6, accuracies=(0.83, 0.84, 0.85))}
    goals = compare_with_pfl("small_cnn", measured)
    assert [goal.measured for goal in goals] == pytest.approx([1.1, 1.5, 1.5, 0.03])
    assert [goal.is_met for goal in goals] == [False, True, False, False]
    measured[Job(HEARSAY, "small_cnn", 5)] = usages([30, 9, 9])  # noise must not meet the goal
    assert not compare_with_pfl("small_cnn", measured)[0].is_met


def test_more_clients_are_compared_with_fewer():
    goals = compare_sizes({FEW: usages([10, 10, 10]), MANY: usages([11, 14, 20], memory_gb=1.2)})
    assert [(goal.measured, goal.is_met) for goal in goals] == [
        (1.4, False),
        (1, True),
        (1.2, True),
        (1, True),
    ]
