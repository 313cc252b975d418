"""Costs until a target, from handwritten logs."""

import pytest

from coordinator.results.log.thinning import thin
from hearsay.sweeps.analysis.target import check_target, costs_to, parse_target
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_device import Score
from tests.support.builders import make_cost, make_report
from tests.support.logs import STARTED

MEANS = (0.2, None, None, 0.8, 0.6, 0.9)


def write_log(folder, keep_every=1, **changes):
    """In each round, three devices pass 100 bytes on, transmit 40 and spend 0.5 J; the slowest takes 12 s."""
    reports = [
        make_report(
            device,
            round_,
            accuracy=mean and mean + (device - 1) / 16,
            bytes_sent=100,
            links={},
            cost=make_cost(air_s=(10 + device) * (round_ + 1), compute_j=0.5, idle_j=0, tx_bytes=40),
        )
        for round_, mean in enumerate(MEANS)
        for device in range(3)
    ]
    lines = [pack(event) + b"\n" for event in (STARTED.model_copy(update=changes), *reports)]
    (folder / "events.jsonl").write_bytes(b"".join(thin(lambda: lines, keep_every, len(MEANS))))
    return folder


@pytest.mark.parametrize("keep_every", [1, 2])
@pytest.mark.parametrize(("target", "rounds"), [(0.7, 4), (0.85, 6)])
def test_first_round_that_reaches_the_target(tmp_path, keep_every, target, rounds):
    assert costs_to(target, write_log(tmp_path, keep_every)) == (
        rounds,
        300 * rounds,
        12 * rounds,
        1.5 * rounds,
        120 * rounds,
    )


def test_best_device_does_not_count(tmp_path):
    assert costs_to(0.95, write_log(tmp_path)) is None


def test_error_as_score_without_simulated_time(tmp_path):
    folder = write_log(tmp_path, score=Score(higher_is_better=False), clock="wall")
    assert costs_to(0.3, folder) == (1, 300, None, None, 120)


@pytest.mark.parametrize("text", ["90%", "nan", "", "inf"])
def test_target_is_a_number(text):
    with pytest.raises(BadInput, match="--target"):
        parse_target(text)


def test_accuracy_in_percent_is_refused():
    with pytest.raises(BadInput, match=r"--target 90: .* 0\.9"):
        check_target(90, [Experiment()])
    check_target(1, [Experiment()])
