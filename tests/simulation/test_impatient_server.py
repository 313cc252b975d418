"""A server that starts without late clients, or ends its rounds by a wall-clock deadline."""

from collections import Counter
from itertools import pairwise

import numpy as np
import pytest

from node.peers.neighbours import Peers
from node.script.rounds import ScriptRounds
from tests.simulation.invariants import finishers
from tests.simulation.plan import Fault, Plan, merged
from tests.simulation.runner import FLEETS, simulate

STEP_S, DEADLINE_S, ROUNDS = 0.3, 0.5, 10
SERVER = {"aggregation": {"kind": "server"}, "graph": {"kind": "star"}, "rounds": ROUNDS}
DEADLINE = merged(SERVER, {"runtime": {"round_deadline_wall_s": DEADLINE_S}})
LATE = merged(SERVER, {"runtime": {"start_devices": 2}})
ARQ = {"arq": "selective_repeat", "max_attempts": 8}
LOSSY = {"radio": {"kind": "digital", "snr": "none", "packet_loss": 0.2} | ARQ}
BY_SAMPLES = {"training": {"device_weights": "samples"}, "data": {"partition": "dirichlet"}}


def total_weight(fleet):
    """Return the number by which the server has divided its own update in the last round."""
    server = finishers(fleet)[0]
    tracer = len(fleet.devices) + ROUNDS - 1
    kept = server.model[tracer]
    return (kept - server.rounds[ROUNDS - 1].drift[tracer]) / kept


def rounds_used(fleet, client):
    """Return the rounds in which the server has used an update of a client."""
    return [round_ for round_, one in finishers(fleet)[0].rounds.items() if one.newest[client] == round_]


def warnings_of(fleet):
    return list(fleet.summary.warnings)


def assert_all_end_with_one_model(fleet):
    lives = finishers(fleet)
    assert sorted(lives) == [*fleet.devices]
    assert all(np.array_equal(life.model, lives[0].model) for life in lives.values())
    assert not [event for event in fleet.events if event.kind == "died"]
    assert fleet.summary.valid


@pytest.mark.parametrize(("mode", "slow_s"), [("local", 1.2), ("sites", 14), ("scripts", 5)])
def test_client_that_is_always_late_holds_up_no_round_and_gets_the_final_model(mode, slow_s):
    with simulate(Plan(mode, (), DEADLINE, STEP_S, slow_s={2: slow_s})) as fleet:
        assert_all_end_with_one_model(fleet)
        ends_s = [one.ended_s for one in finishers(fleet)[0].rounds.values()]
        assert max(b - a for a, b in pairwise(ends_s)) < 1.2 * STEP_S + DEADLINE_S + 0.05
        assert (rounds_used(fleet, 1), rounds_used(fleet, 2)) == ([*range(ROUNDS)], [])
        assert total_weight(fleet) == pytest.approx(2, rel=1e-3)
        unused, dropped = warnings_of(fleet)
        assert unused.startswith("device 2 never contributed to another model: all frames were late")
        assert "dropped late frames: 10 of 10 from device 2 to 0; " in dropped


@pytest.mark.parametrize(
    ("mode", "more"),
    [
        ("scripts", {}),
        ("sites", LOSSY),
        ("sites", {"aggregation": {"correction": "scaffold"}}),
        ("local", {"aggregation": {"server_trains": False}}),
    ],
    ids=["scripts", "retransmissions", "scaffold", "base station"],
)
def test_client_that_misses_deadlines_trains_again_from_a_new_model(mode, more):
    pause = Fault("pause", 2, 2, lasts_s=2.2, delay_s=0.1)
    with simulate(Plan(mode, (pause,), merged(DEADLINE, more), STEP_S)) as fleet:
        assert_all_end_with_one_model(fleet)
        used, rounds = rounds_used(fleet, 2), finishers(fleet)[2].rounds
        assert used[:2] == [0, 1]
        assert 5 <= used[2] <= 8
        assert used[2:] == [*range(used[2], ROUNDS)]
        assert all(rounds[round_ - 1].newest[1] == round_ - 1 for round_ in used[1:])
        assert [round_ for round_, one in rounds.items() if one.num_steps] == sorted([2, *used])
        [dropped] = warnings_of(fleet)
        assert f"dropped late frames: {ROUNDS - len(used)} of 10 from device 2 to 0; " in dropped


def test_late_script_skips_the_rounds_whose_frames_are_still_in_its_connection(monkeypatch):
    num_steps, step = Counter(), ScriptRounds.step

    def count_step(rounds, *arguments):
        num_steps[rounds._averager.peers.device] += 1
        return step(rounds, *arguments)

    monkeypatch.setattr(ScriptRounds, "step", count_step)
    monkeypatch.setattr(Peers, "drain", lambda _: None)
    with simulate(Plan("scripts", (), DEADLINE, STEP_S, slow_s={2: 14})) as fleet:
        assert_all_end_with_one_model(fleet)
    assert num_steps == {0: ROUNDS, 1: ROUNDS, 2: 1}


def test_final_transfer_waits_for_a_client_that_is_many_short_rounds_behind():
    slow = {
        "kind": "slow",
        "devices": [2],
        "round": 0,
        "rounds": 24,
        "wall_s": 0.4,
    }  # too short for a heartbeat
    settings = merged(SERVER, {"rounds": 24, "fault": [slow], "runtime": {"round_deadline_wall_s": 0.1}})
    with simulate(Plan("local", (), settings, 0.02)) as fleet:
        assert_all_end_with_one_model(fleet)
        assert rounds_used(fleet, 2) == []
        assert "device 2 never contributed" in str(fleet.summary.warnings)


def test_straggler_scores_no_outdated_model():
    settings = merged(DEADLINE, {"training": {"evaluate_every": 1}, "model": {"local": ["*bias"]}})
    with FLEETS["local"].run(Plan("local", (), settings, STEP_S, slow_s={2: 14})) as fleet:
        scored = [
            one.round for one in fleet.events if one.kind == "report" and one.device == 2 and one.metrics
        ]
        assert scored == [ROUNDS - 1]


def test_sampled_client_that_is_always_late_is_named():
    settings = merged(DEADLINE, {"aggregation": {"participation": 0.67}})
    with simulate(Plan("sites", (), settings, STEP_S, slow_s={2: 1.2})) as fleet:
        assert rounds_used(fleet, 2) == []
        assert "1 of 2 clients are always late (device 2)" in str(fleet.summary.warnings)


def test_deadline_that_all_clients_meet_changes_no_bit():
    models = []
    for settings in (SERVER, DEADLINE):
        with simulate(Plan("local", (), settings, STEP_S)) as fleet:
            assert not warnings_of(fleet)
            models.append(finishers(fleet)[0].model[-50:])  # tracers are drawn anew, and come first
    assert np.array_equal(*models)


@pytest.mark.parametrize("has_deadline", [False, True])
@pytest.mark.parametrize("mode", ["sites", "scripts"])
def test_late_client_takes_the_global_model_and_counts_at_once(mode, has_deadline):
    settings = merged(LATE, {"runtime": {"round_deadline_wall_s": 3}} if has_deadline else {})
    with simulate(Plan(mode, (Fault("late", 1, 2),), settings, STEP_S, slow_s={1: 2})) as fleet:
        assert_all_end_with_one_model(fleet)
        rounds = finishers(fleet)[1].rounds
        assert 2 < min(rounds) < 7
        assert rounds_used(fleet, 1) == [*rounds]
        assert total_weight(fleet) == pytest.approx(3, rel=1e-3)
        assert not warnings_of(fleet)


def test_late_client_weighs_by_its_own_samples():
    with simulate(Plan("sites", (Fault("late", 1, 2),), merged(LATE, BY_SAMPLES), STEP_S)) as fleet:
        [joined] = [event for event in fleet.events if event.kind == "joined"]
        assert abs(joined.num_samples / 40 - 1) > 0.1
        assert total_weight(fleet) == pytest.approx(3, rel=1e-3)


def test_enough_clients_still_wait_for_their_server():
    with simulate(Plan("sites", (Fault("late", 0, -1, delay_s=8),), LATE, STEP_S)) as fleet:
        assert fleet.events[0].absent == ()
        assert min(life.began_s for life in fleet.truth.lives) > 8
        assert "including the server on device 0" in fleet.processes[1].output
