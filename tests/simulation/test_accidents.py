"""A simulation on one host gives the same bits after an accident; other runs warn of it."""

import signal
from dataclasses import replace
from itertools import count

import pytest

from coordinator.results.log.event_log import read_events
from node.aggregation.exchange_loop import ExchangeLoop
from tests.simulation import coordinated
from tests.simulation.accidents import AccidentPlan, draw_accidents, simulate_accidents
from tests.simulation.coordinated import Local
from tests.simulation.kernel import running
from tests.simulation.plan import COORDINATOR, Fault, Plan
from tests.simulation.runner import simulate
from tests.support.accidents import EXPERIMENTS, differences, results
from tests.support.simulated import Untraced

AGAIN = "all devices start again from round "


def restarts(coordinator):
    return [int(line.rpartition(" ")[2]) for line in coordinator.output.splitlines() if AGAIN in line]


@pytest.mark.long  # each case simulates a whole fleet, with and without the accident
@pytest.mark.parametrize("seed", range(len(EXPERIMENTS)))
def test_a_drawn_accident_changes_no_result(seed):
    with simulate_accidents(draw_accidents(seed)) as fleet:
        assert restarts(fleet.coordinators[0])


@pytest.mark.parametrize(
    ("name", "fault", "first_round"),
    [
        # The slowest device then waits for many rounds of the others, longer than the timeout.
        ("asynchronous gossip", Fault("kill", 1, 23, delay_s=0.2), 14),
        # The tree breaks, but no frame is missing, and the device is back before it counts as lost.
        ("tree", Fault("pause", 3, 15, lasts_s=3, delay_s=0.2), 14),
    ],
    ids=["kill", "pause"],
)
def test_devices_go_back_once(name, fault, first_round):
    plan = AccidentPlan("local", (fault,), name=name, overrides=("runtime.checkpoint_every=7",))
    with simulate_accidents(plan) as fleet:
        assert restarts(fleet.coordinators[0]) == [first_round]


@pytest.mark.parametrize("kind", ["kill", "terminate", "pause"])
@pytest.mark.parametrize(("round_", "first_round"), [(2, 0), (6, 4)])
def test_no_round_is_done_without_a_device(kind, round_, first_round):
    fault = Fault(kind, 1, round_, lasts_s=30, delay_s=0.2)
    with simulate(Plan("local", (fault,), goes_back=True)) as fleet:
        assert restarts(fleet.coordinators[0]) == [first_round]
        assert (fleet.summary.is_sound, fleet.summary.frames_missing_dead) == (True, 0)
        assert fleet.summary.accidents == ()
        assert sum(event.kind == "report" for event in fleet.events) == 3 * 10


def test_a_worker_is_needed_until_it_has_evaluated_the_averaged_model(monkeypatch):
    def die_once(client):
        monkeypatch.undo()
        running.thread.compute(0.5)
        running.thread.process.signal(signal.SIGKILL)
        running.thread.compute(1)

    monkeypatch.setattr("node.records.mean_model.MeanModelClient.evaluate_after_run", die_once)
    settings = {"rounds": 3, "training": {"evaluate": "mean"}, "resources": {"devices_per_process": 3}}
    with Local.run(Plan("local", (), settings, 0.1)) as fleet:
        assert len(restarts(fleet.coordinators[0])) == 1
        assert fleet.summary.mean_model_score is not None


@pytest.mark.parametrize(("limit", "expected"), [(0, []), (2, [4, 4])])
def test_a_run_that_always_dies_fails_and_can_be_resumed(monkeypatch, limit, expected):
    run, deaths = ExchangeLoop.run, []

    def run_or_die(loop, *arguments):
        if (loop._peers.device, loop._peers.inbox.round) == (1, 6) and len(deaths) <= limit:
            deaths.append(1)
            running.thread.process.signal(signal.SIGKILL)
            running.thread.compute(1)
        run(loop, *arguments)

    monkeypatch.setattr(ExchangeLoop, "run", run_or_die)
    with Local.run(Plan("local", (), {"runtime": {"restarts": limit}})) as fleet:
        first, second = fleet.coordinators
        assert (first.exit_code, restarts(first)) == (1, expected)
        assert f"hearsay resume {fleet.folder} continues the run" in first.output
        assert (second.exit_code, fleet.summary.rounds, fleet.summary.accidents) == (0, 10, ())


def test_each_new_checkpoint_allows_more_restarts():
    faults = tuple(Fault("kill", 1, round_, delay_s=0.2) for round_ in (2, 6, 9))
    with simulate(Plan("local", faults, {"runtime": {"restarts": 1}}, goes_back=True)) as fleet:
        assert [restarts(one) for one in fleet.coordinators] == [[0, 4, 8]]


def test_a_signal_that_reaches_the_coordinator_last_stops_the_run_with_results():
    faults = [Fault("terminate", device, 6, delay_s=0.1 * device) for device in range(3)]
    faults.append(Fault("terminate", COORDINATOR, 6, delay_s=0.9))
    with Local.run(Plan("local", tuple(faults), goes_back=True)) as fleet:
        [coordinator] = fleet.coordinators
        assert (coordinator.exit_code, restarts(coordinator)) == (128 + signal.SIGTERM, [])
        assert (fleet.summary.how, fleet.summary.devices_lost, fleet.summary.rounds) == ("stopped", (), 6)
        assert len(list(fleet.folder.glob("device-*.safetensors"))) == 3


@pytest.mark.parametrize("is_for_all", [False, True])
def test_a_signal_while_devices_load_again(monkeypatch, is_for_all):
    run_node, loads = coordinated.run_node, count(1)

    def run_or_end(arguments):
        if next(loads) == 4:
            running.thread.process.signal(signal.SIGTERM)
        running.thread.compute(0.5)
        return run_node(arguments)

    monkeypatch.setattr(coordinated, "run_node", run_or_end)
    faults = [Fault("kill", 1, 6, delay_s=0.2)] + [
        Fault("terminate", COORDINATOR, 6, delay_s=1.7)
    ] * is_for_all
    with Local.run(Plan("local", tuple(faults), goes_back=True)) as fleet:
        [coordinator] = fleet.coordinators
        assert restarts(coordinator) == [4, 4]
        expected = (128 + signal.SIGTERM, 6) if is_for_all else (0, 10)
        assert (coordinator.exit_code, fleet.summary.rounds) == expected


def test_a_device_that_dies_during_a_stop_changes_no_result_of_the_resumed_run():
    faults = Fault("kill", 1, 13, delay_s=0.2), Fault("terminate", COORDINATOR, 13, lasts_s=5, delay_s=0.7)
    plan = AccidentPlan("local", faults, name="synchronous gossip", overrides=("runtime.checkpoint_every=1",))
    with Untraced.run(replace(plan, faults=())) as fleet:
        expected = results(fleet.folder)
    with Untraced.run(plan) as fleet:
        assert [one.exit_code for one in fleet.coordinators] == [128 + signal.SIGTERM, 0]
        assert differences(results(fleet.folder), expected) == []


@pytest.mark.parametrize(
    ("mode", "settings"),
    [
        ("sites", {}),
        ("local", {"runtime": {"clock": "wall"}}),
        ("local", {"runtime": {"round_deadline_wall_s": 20}}),
        ("local", {"privacy": {"epsilon": 8}}),
        ("local", {"fault": [{"kind": "slow", "devices": [1], "round": 0, "wall_s": 0.1}]}),
    ],
    ids=["sites", "wall clock", "deadline", "privacy", "fault"],
)
def test_other_runs_continue_and_warn(mode, settings):
    plan = Plan(mode, (Fault("kill", 1, 2, lasts_s=0.5, delay_s=0.2),), settings, goes_back=True)
    with simulate(plan) as fleet:
        assert [event.kind for event in read_events(fleet.folder)].count("returned") == 1
        [accident] = fleet.summary.accidents
        assert accident.startswith("the loss of device 1 after round 2 (")
        assert accident in fleet.summary.warnings
        assert accident in fleet.coordinators[0].output


def test_one_line_names_the_awaited_devices():
    plan = Plan("local", (Fault("pause", 1, 2, lasts_s=150),), {"runtime": {"liveness_wall_s": 200}})
    with simulate(plan) as fleet:
        [line] = [line for line in fleet.coordinators[0].output.splitlines() if "no round has ended" in line]
        assert line.startswith("hearsay: no round has ended for 60 s; waiting for round 2 of device 1")
    with simulate(replace(plan, faults=(Fault("pause", 1, 2, lasts_s=65),), step_s=10)) as fleet:
        assert "no round has ended" not in fleet.coordinators[0].output
