"""Plans and runs in which a server leaves out updates."""

import pytest

from coordinator.results.summary.unused_updates import unused_updates_of_run
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from tests.support.rehearsal import rehearse
from tests.support.server_runs import CLEAR, history_of, plan_of, quadratic

FITTED = CLEAR | {"grid": "fitted", "bandwidth_hz": 2e4}
TRAINING_S = 0.003


def timed(aggregation, slowdowns=(1, 1, 1, 1), radio=FITTED):
    device = {"cpu_hz": 3e6, "cycles_per_sample": [1e6 * TRAINING_S * k for k in slowdowns]}
    return quadratic(
        rounds=3, aggregation=aggregation, radio=radio, device=device, training={"batch_size": 1}
    )


def warnings_of(experiment, run):
    """Return the warnings of a run, which its plan must have too."""
    found = list(unused_updates_of_run(history_of(run), experiment))
    planned = make_plan(experiment, describer=describe).warnings
    assert found == [one for one in planned if "always late" in one or "federated" in one]
    return found


@pytest.mark.parametrize(
    ("share", "slowdown", "late"), [(0.9, 1, ""), (0.7, 100, "1 of 3 clients are always late (device 3)")]
)
def test_a_deadline_that_clients_meet_costs_them_no_time(share, slowdown, late):
    without_s = plan_of(timed({})).air_s
    experiment = timed({"round_deadline_air_s": share * without_s / 3}, (1, 1, 1, slowdown))
    run = rehearse(experiment)
    assert [run.air_s(0), plan_of(experiment).air_s] == pytest.approx([without_s] * 2)
    assert [late in one for one in warnings_of(experiment, run)] == [True] * bool(late)


@pytest.mark.parametrize(
    ("aggregation", "says"),
    [
        ({"round_deadline_air_s": 0.01}, "3 of 3 clients are always late"),
        ({"staleness_rounds": 9, "participation": 0.25}, "only device 0, the server, fills the buffer"),
        ({"clusters": 2, "cluster_rounds": 4}, "the clusters never average in 3 rounds"),
        ({"clusters": 2, "cluster_rounds": 3}, ""),
        ({"staleness_rounds": 9, "participation": 0.5}, ""),
    ],
)
def test_plan_and_run_warn_if_nothing_is_federated(aggregation, says):
    experiment = timed(aggregation)
    assert [says in one for one in warnings_of(experiment, rehearse(experiment))] == [True] * bool(says)


def test_gossip_warns_if_every_frame_is_late():
    gossip = {"kind": "gossip", "round_deadline_air_s": 0.001, "correction": "none"}
    experiment = timed(gossip, radio=CLEAR | {"access": "parallel", "bandwidth_hz": 2e4})
    [warning] = unused_updates_of_run(history_of(rehearse(experiment)), experiment)
    assert "every frame was late" in warning
