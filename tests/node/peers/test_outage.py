"""When a site waits for its neighbours, and when it has ended alone."""

import pytest

from node.peers.outage import Outage
from protocol.experiment.experiment import Experiment

BOTH, UP = {1: "wall", 2: "dead"}, {1: True, 2: True}


def outage_of(rounds, missing=BOTH, left=(), **settings):
    table = {"devices": 3, "rounds": 100, "graph": {"kind": "complete"}} | settings
    outage = Outage(Experiment.model_validate(table), 0)
    for round_ in rounds:
        outage.add_round(round_, missing, left)
    return outage


def test_a_site_waits_ten_minutes_in_each_outage_but_not_for_the_finished():
    outage = outage_of([5])
    outage.waited_s = 599
    assert outage.waits_for(outage.lost(UP), finished={2}) == [1]
    outage.waited_s = 600
    assert (outage.waits_for([1, 2], ()), outage.has_given_up) == ([], True)
    assert outage.is_cut_off
    outage.add_round(6, {1: "", 2: "dead"}, ())
    assert (outage.lost(UP), outage.has_given_up) == ([], False)
    outage.add_round(7, BOTH, ())
    assert outage.waits_for(outage.lost(UP), ()) == [1, 2]
    assert not outage.waits_for([1, 2], finished={1, 2})
    assert not outage.is_cut_off


@pytest.mark.parametrize(
    "cause",
    [
        {"missing": {}},
        {"missing": {1: "air", 2: "dead"}},
        {"fault": [{"kind": "kill", "devices": [1, 2], "round": 50}]},
        {"left": {1, 2}, "budget": {"joules": 1.0}},
    ],
)
def test_simulated_causes_are_no_outage(cause):
    outage = outage_of(range(50, 100), **cause)
    assert (outage.lost(UP), outage.alone_after(100)) == ([], None)


@pytest.mark.parametrize("cause", [{"missing": {1: "wall"}}, {"runtime": {"round_deadline_wall_s": 1}}])
def test_unused_links_and_stragglers_are_lost_only_if_unreachable(cause):
    outage = outage_of([5], **cause)
    assert (outage.lost(UP), outage.lost({1: False, 2: False})) == ([], [1, 2])


@pytest.mark.parametrize(
    ("total", "alone", "expected"),
    [(100, range(91, 100), None), (100, range(90, 100), 90), (100, range(5, 6), 5), (2, range(2), 0)],
)
def test_only_a_long_outage_until_the_end_counts(total, alone, expected):
    outage = outage_of(alone)
    outage.experiment = outage.experiment.model_copy(update={"rounds": total})
    assert outage.alone_after(alone.stop) == expected


@pytest.mark.parametrize("round_", [90, 95, 99])
@pytest.mark.parametrize(("discarded", "expected"), [((1, 2), 90), ((1,), None)])
def test_frames_of_another_epoch_end_a_wait_but_are_no_exchange(round_, discarded, expected):
    outage = outage_of(range(90, round_))
    outage.add_round(round_, {1: "", 2: ""}, (), discarded)
    assert outage.lost(UP) == []
    for later in range(round_ + 1, 100):
        outage.add_round(later, BOTH, ())
    assert outage.alone_after(100) == expected
