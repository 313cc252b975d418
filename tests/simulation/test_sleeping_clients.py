"""Faults in runs whose idle clients sleep."""

import pytest

from node.aggregation.server.idle import is_idle
from node.peers.inbox import SyncInbox
from protocol.wire.frame import Kind
from tests.simulation.coordinated import Local
from tests.simulation.plan import COORDINATOR, LIVENESS_S, Fault, Plan, merged
from tests.simulation.runner import draw_sleeping, simulate

SAMPLED = {
    "devices": 8,
    "rounds": 12,
    "data": {"num_features": 50},
    "aggregation": {"kind": "server", "participation": 0.1},
    "graph": {"kind": "star"},
    "resources": {"devices_per_process": 2},
    "runtime": {"checkpoint_every": 6, "liveness_wall_s": 30},
}
RETURNING = merged(SAMPLED, {"runtime": {"clock": "wall"}})
"""With the virtual clock, all devices would go back to their checkpoints."""


def missing(fleet):
    reports = (event for event in fleet.events if event.kind == "report")
    return {(one.device, link.missing) for one in reports for link in one.links.values() if link.missing}


@pytest.mark.parametrize("seed", range(6))
def test_a_drawn_plan_keeps_the_invariants(seed):
    with simulate(draw_sleeping(seed)):
        pass


def test_idle_rounds_run_together_and_share_the_sleep():
    with simulate(Plan("local", (), SAMPLED, step_s=0.5)) as fleet:
        ends_s = [[one.ended_s for one in life.rounds.values()] for life in fleet.truth.lives]
        assert max(ends[5] - ends[0] for ends in ends_s) > 2
        assert min(ends[5] - ends[0] for ends in ends_s) < 0.1
        assert max(event.wall_s for event in fleet.events if event.kind == "report") < 1


@pytest.mark.parametrize(
    "slow_s",
    [dict.fromkeys(range(8), LIVENESS_S / 5), dict.fromkeys((3, 4, 5), 3 * LIVENESS_S)],
    ids=["many short rounds", "long rounds after short ones"],
)
def test_a_sleep_that_outlasts_the_timeout_loses_nothing(slow_s):
    settings = merged(SAMPLED, {"runtime": {"liveness_wall_s": LIVENESS_S, "checkpoint_every": 100}})
    with simulate(Plan("local", (), settings, step_s=0.02, slow_s=slow_s)) as fleet:
        assert fleet.summary.is_sound
        assert not missing(fleet)


def test_a_client_that_has_returned_is_awaited_in_its_next_turn():
    settings = merged(RETURNING, {"rounds": 18, "aggregation": {"participation": 0.25}})
    with simulate(Plan("local", (Fault("kill", 7, 2),), settings)) as fleet:
        returned = fleet.truth.lives[8:]
        served = {one.round: one.links for one in fleet.events if one.kind == "report" and one.device == 0}
        trained = [(life.device, k) for life in returned for k, one in life.rounds.items() if one.num_steps]
        late = [(device, k) for device, k in trained if k > min(returned[0].rounds) + 1]
        assert late
        assert all(served[round_][device].attempts for device, round_ in late)


def test_a_client_that_has_returned_is_heard_before_its_next_turn(monkeypatch):
    """A server awaits such a client only after a frame, so it sends one even in an idle round."""
    headers = []
    feed = SyncInbox.feed

    def watched(inbox, frame):
        headers.append(frame.header)
        return feed(inbox, frame)

    monkeypatch.setattr(SyncInbox, "feed", watched)
    with simulate(Plan("local", (Fault("kill", 7, 2),), RETURNING)) as fleet:
        uplinks = (one for one in headers if one.sender and one.kind is Kind.PARAMETERS)
        senders = {one.sender for one in uplinks if is_idle(fleet.experiment, one.sender, one.round)}
        assert set() < senders <= {6, 7}


def test_sleepers_wait_for_a_slow_device_that_is_rounds_ahead():
    """Device 8 is alone in its worker, so its heartbeats name only its own round."""
    runtime = {"liveness_wall_s": LIVENESS_S, "checkpoint_every": 100}
    settings = merged(SAMPLED, {"devices": 9, "rounds": 15, "runtime": runtime})
    with simulate(Plan("local", (), settings, step_s=0.02, slow_s={8: 3 * LIVENESS_S})) as fleet:
        [slow] = (life for life in fleet.truth.lives if life.device == 8)
        assert any(one.num_steps for round_, one in slow.rounds.items() if round_ > 1)
        assert not missing(fleet)


def test_sleeping_clients_leave_after_the_grace_time():
    runtime = {"coordinator_grace_s": 6, "checkpoint_every": 100}
    settings = merged(SAMPLED, {"runtime": runtime})
    plan = Plan("local", (Fault("kill", COORDINATOR, 1, lasts_s=60),), settings, step_s=2, goes_back=True)
    with Local.run(plan) as fleet:
        [(killed_s, _)] = fleet.applied
        assert all(6 <= life.ended_s - killed_s < 6 + 3 + 2 * 2 for life in fleet.truth.lives[:8])


def test_late_reports_do_not_shorten_the_interval_of_checkpoints():
    changes = {"rounds": 27, "data": {"num_features": 150}, "runtime": {"checkpoint_every": "auto"}}
    with Local.run(Plan("local", (), merged(SAMPLED, changes), step_s=0.9)) as fleet:
        reports = [one for one in fleet.events if one.kind == "report" and one.device == 0]
        saved = [one.round + 1 for one in reports if one.stages_wall_s.checkpoint]
        # The first ones are written after about 20 s, and at least 10 s apart.
        assert len(saved) == 1
        assert 20 <= saved[0] <= 26
