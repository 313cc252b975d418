"""Collective calls and the final average, with faults at chosen moments."""

from dataclasses import replace

import numpy as np
import pytest

from node.aggregation.collective.reduction import Reducer
from tests.simulation.drawing import with_calls
from tests.simulation.invariants import finishers
from tests.simulation.kernel import running
from tests.simulation.plan import Fault, Plan
from tests.simulation.runner import simulate
from tests.support.rehearsal import experiment_of, rehearse


@pytest.mark.parametrize(("mode", "stage"), [("sites", 0), ("standalone", 1), ("scripts", 1), ("sites", 2)])
def test_the_others_agree_if_the_root_dies_within_an_average(mode, stage, monkeypatch):
    conclude, stalled = Reducer._conclude, []

    def stall(reducer, result, sender):
        if (result.position.round, result.position.stage) == (1, stage) and not stalled:
            stalled.append(reducer._peers.device)
            reducer._peers.send_notice([1] * (mode == "scripts"), result)  # one child may have the result
            running.thread.compute(10)
        return conclude(reducer, result, sender)

    monkeypatch.setattr(Reducer, "_conclude", stall)
    plan = Plan(mode, (Fault("kill", 0, 0, delay_s=2),), {"devices": 4, "rounds": 1})
    with simulate(with_calls(plan)) as fleet:
        lives = finishers(fleet)
        assert (stalled, sorted(lives)) == ([0], [1, 2, 3])
        assert len({life.model.tobytes() for life in lives.values()}) == 1


def test_a_restarted_script_takes_part_in_later_calls():
    plan = Plan("scripts", (Fault("kill", 1, 1, lasts_s=0.2),), {"rounds": 12})
    with simulate(replace(plan, has_calls=True)) as fleet:
        lives = finishers(fleet)
        assert lives[0].calls[2, 0, 0, 0][0] == 101 / 2
        assert [life.calls[12, 0, 0, 0][0] for life in lives.values()] == [111 / 3] * 3
        assert fleet.summary.consensus_distance == 0


def test_a_site_that_returns_only_for_the_final_average_has_not_ended_alone():
    settings = {
        "rounds": 16,
        "aggregation": {"method": "gradient_tracking"},
        "runtime": {"site_files": "local"},
    }
    plan = Plan("sites", (Fault("partition", 2, 7, lasts_s=3.32, delay_s=0.036),), settings, 0.05, seed=115)
    with simulate(with_calls(plan)) as fleet:
        assert fleet.processes[2].exit_code == 0


def test_waiting_in_the_last_round_and_again_in_the_average_is_no_silence():
    plan = Plan("local", (Fault("pause", 2, 7, lasts_s=15, delay_s=0.143),), {"rounds": 8}, 0.8, seed=438)
    with simulate(with_calls(plan)) as fleet:
        assert {0, 1} <= finishers(fleet).keys()


def test_the_final_average_of_workers_reaches_all_devices():
    plan = Plan("local", (), {"devices": 6, "rounds": 1, "resources": {"devices_per_process": 3}}, step_s=0.1)
    with simulate(with_calls(plan)) as fleet:
        summary = fleet.summary
        assert (summary.consensus_distance, summary.reach.warnings) == (0, ())
        assert [summary.reach.devices[device] for device in range(6)] == [6] * 6


def test_a_resume_keeps_the_final_average_and_more_rounds_undo_it():
    short, long = (experiment_of(rounds=rounds, aggregation={"final_average": True}) for rounds in (2, 3))
    first = rehearse(short, checkpoint_every=2)
    for experiment, whole in ((short, first), (long, rehearse(long))):
        np.testing.assert_equal(rehearse(experiment, resumes=(first, 2)).parameters, whole.parameters)
