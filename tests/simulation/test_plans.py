"""A sample of the plans of `python -m tests.simulation`, and what makes them repeatable."""

import os
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.simulation.__main__ import main
from tests.simulation.interruptions import draw_interruption
from tests.simulation.invariants import finishers
from tests.simulation.plan import ALL, COORDINATOR, Fault, Plan
from tests.simulation.runner import draw, simulate
from tests.simulation.system import simulation


@pytest.mark.parametrize("seed", range(15))
def test_a_drawn_plan_keeps_the_invariants(seed):
    with simulate(draw(seed)):
        pass


def digest_of(plan):
    with simulate(plan) as fleet:
        return fleet.digest()


def test_a_seed_repeats_its_event_log():
    faults = Fault("kill", COORDINATOR, 1, lasts_s=0.5), Fault("power_off", 1, 2, lasts_s=1)
    plan = Plan("sites", faults, {"devices": 2, "rounds": 5})
    first = digest_of(plan)
    assert digest_of(replace(plan, seed=1)) != first
    digest_of(Plan("local", (), {"devices": 2, "rounds": 1, "resources": {"devices_per_process": 2}}))
    assert digest_of(plan) == first


@pytest.mark.long
@pytest.mark.processes
def test_seeds_repeat_their_event_logs_in_another_process():
    command = [sys.executable, "-m", "tests.simulation", "--plans", "6", "--verbose"]
    environment = os.environ | {"PYTHONHASHSEED": "random"}
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[2], env=environment, text=True)
    for seed in reversed(range(6)):
        assert digest_of(draw(seed)) in printed


def test_corrections_that_are_not_reset_after_a_death_fail_a_plan(monkeypatch, capsys):
    settings = {"aggregation": {"correction": "exact_diffusion"}, "runtime": {"restarts": 0}}
    plan = Plan("local", (Fault("kill", 1, 3),), settings)
    monkeypatch.setattr("tests.simulation.__main__.draw", lambda *_, **__: plan)
    assert main(["--plans", "1"]) == 0
    monkeypatch.setattr("coordinator.control.roster.Roster._reset_corrections", lambda _: [])
    assert main(["--plans", "1", "--first-seed", "7"]) == 1
    printed = capsys.readouterr().out
    assert f"corrections do not sum to zero\n  {plan}" in printed
    assert "python -m tests.simulation --first-seed 7 --plans 1 --verbose" in printed


@pytest.mark.parametrize("program", [socket.socket, lambda: subprocess.call([sys.executable, "-V"])])
def test_simulated_processes_get_no_real_socket_or_process(program):
    with simulation(0) as world, pytest.raises(AssertionError, match="has asked for a real"):
        world.call(world.host("192.0.2.1"), program)


@pytest.mark.parametrize("seed", range(8))
def test_an_interrupted_run_keeps_its_rounds_and_continues_from_the_newest_model(seed):
    with simulate(draw_interruption(seed)):
        pass


@pytest.mark.parametrize(
    ("name", "failure"),
    [
        ("coordinator.results.folder.run_folder.set_aside", "recorded rounds have disappeared"),
        ("node.script.stored_model.StoredModel.save", "continues at round 0, and not at 4"),
    ],
)
def test_the_invariants_of_interruptions_can_fail(monkeypatch, name, failure):
    mode = "sites" if "set_aside" in name else "standalone_scripts"
    plan = Plan(mode, (Fault("kill", ALL, 7, lasts_s=12),), {"devices": 2}, is_interruption=True)
    monkeypatch.setattr(name, lambda *_: None)
    with pytest.raises(AssertionError, match=failure), simulate(plan):
        pass


@pytest.mark.parametrize("mode", ["scripts", "standalone_scripts"])
def test_a_script_that_has_trained_alone_does_not_give_its_model_to_all(mode):
    """Device 2 is cut off and runs ahead, while the others are slow. Then all stop."""
    faults = (Fault("partition", 2, 1, lasts_s=45), Fault("kill", ALL, 21, lasts_s=60))
    settings = {"devices": 3, "rounds": 24, "data": {"num_features": 100}}
    with simulate(Plan(mode, faults, settings, slow_s={0: 1.5, 1: 1.5})) as fleet:
        before = fleet.truth.lives[:3]
        together = min(max(life.rounds) for life in before)
        assert 4 <= together < max(max(life.rounds) for life in before) - 4
        for life in fleet.truth.lives[3:]:
            assert together - 4 <= min(life.rounds) <= together + 1
            assert life.began_with[:2].min() >= together - 5


@pytest.mark.parametrize("final_average", [False, True])
@pytest.mark.parametrize("mode", ["standalone_scripts", "sites"])
def test_survivors_of_diloco_agree_or_say_that_they_do_not(mode, final_average):
    outer = {"kind": "tree", "correction": "outer", "outer_momentum": 0.9, "final_average": final_average}
    with simulate(Plan(mode, (Fault("terminate", 2, 4),), {"aggregation": outer})) as fleet:
        first, second = (life.model for life in finishers(fleet).values())
        assert (first == second).all() == final_average
        assert ("models may differ" in str(fleet.summary.warnings)) != final_average
