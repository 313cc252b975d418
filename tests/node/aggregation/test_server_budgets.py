"""Energy and time budgets with a server: who leaves when, and what the plan says of it."""

import numpy as np
import pytest

from protocol.errors import BadInput
from protocol.radio.hardware import fleet
from tests.support.rehearsal import rehearse
from tests.support.server_runs import CLEAR, plain_loop, plan_of, quadratic

LOSSY = CLEAR | {"snr_db": 8.0, "arq": "selective_repeat"}
IDLES = {"cycles_per_sample": [1e5, 1e5, 2e5, 1e6], "idle_power_w": 0.02}
AMPLE = 1e3


def limited(limit, shares, **sections):
    """Return an experiment whose budgets are shares of what each device spends without any."""
    sections = {"device": IDLES, "training": {"batch_size": 1}, "radio": CLEAR} | sections
    free = rehearse(quadratic(**sections))
    spent = free.joules if limit == "joules" else free.air_s
    return quadratic(**sections, budget={limit: [share * spent(d) for d, share in enumerate(shares)]})


def within_budgets(experiment, **options):
    run = rehearse(experiment, **options)
    for device, own in enumerate(fleet(experiment)):
        assert run.joules(device) <= own.budget_j * (1 + 1e-9)
        assert run.air_s(device) <= own.budget_air_s * (1 + 1e-9)
    assert run.wall_s < experiment.runtime.liveness_wall_s  # nobody has waited for a device that had left
    return run


@pytest.mark.parametrize(
    ("radio", "correction"), [(CLEAR, "none"), ({"kind": "ideal"}, "scaffold")], ids=["fedavg", "scaffold"]
)
def test_a_spent_client_leaves_and_the_others_average_without_it(radio, correction):
    experiment = limited(
        "joules",
        [AMPLE, AMPLE, 0.6, AMPLE],
        radio=radio,
        device=IDLES | {"idle_power_w": 0.02 if radio is CLEAR else 0.0},  # then exchanges are free
        aggregation={"correction": correction},
    )
    run = within_budgets(experiment, checkpoint_every=1)
    assert [bool(run.done[device].why_early) for device in range(4)] == [False, False, True, False]
    steps = [report.local_steps for report in run.reports[2]]
    assert 1 < steps.count(3) < 5
    assert set(steps) <= {0, 3}
    expected = plain_loop(
        experiment, scaffold=correction == "scaffold", leaves={2: (steps.count(3), len(steps))}
    )
    np.testing.assert_allclose(run.parameters["device-0.safetensors"], expected, atol=1e-5)
    assert [work.rounds for work in plan_of(experiment).devices] == list(map(run.rounds, range(4)))
    resumed = rehearse(experiment, seed=1, resumes=(run, 5))
    assert [(r.links, r.cost) for r in resumed.reports[0]] == [(r.links, r.cost) for r in run.reports[0][5:]]
    assert np.array_equal(resumed.parameters["device-0.safetensors"], run.parameters["device-0.safetensors"])


@pytest.mark.parametrize("limit", ["joules", "seconds"])
def test_a_spent_server_ends_the_run(limit):
    training = {"batch_size": 1, "evaluate_every": 100}
    experiment = limited(limit, [0.7, AMPLE, AMPLE, AMPLE], training=training)
    run, planned = within_budgets(experiment), plan_of(experiment)
    assert 1 < run.rounds(0) < 5
    assert {(run.rounds(d), run.done[d].why_early) for d in (1, 2, 3)} == {
        (run.rounds(0), "the server has left")
    }
    assert run.reports[0][-1].metrics
    assert (planned.bottleneck, planned.devices[0].stopped_by) == (0, limit)
    assert [work.joules for work in planned.devices] == pytest.approx(list(map(run.joules, range(4))))


def test_an_update_that_would_arrive_after_its_time_budget_does_not_end_a_buffering_server():
    experiment = quadratic(
        rounds=3,
        aggregation={"staleness_rounds": 9, "participation": 0.5},
        radio=CLEAR | {"arq": "selective_repeat"},
        device={"cycles_per_sample": [1e4, 1e4, 1e4, 1e9]},
        budget={"seconds": [1, 1, 1, 1e6]},
    )
    assert within_budgets(experiment).rounds(0) == 3


def test_a_budget_that_allows_no_round_is_refused():
    with pytest.raises(BadInput, match=r"budget\.joules: device 0 has .* add at least"):
        rehearse(quadratic(radio=CLEAR, budget={"joules": 1e-9}))


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "aggregation"),
    [
        (0, {"correction": "scaffold"}),
        (3, {}),
        (5, {"staleness_rounds": 3}),
        (6, {"round_deadline_air_s": 0.002}),
    ],
)
def test_no_budget_is_exceeded_in_any_order_of_arrival(seed, aggregation):
    rng = np.random.default_rng(seed)
    radio = LOSSY | {"cast": ("broadcast", "unicast")[seed % 2], "access": ("tdma", "parallel")[seed // 4]}
    experiment = limited(
        ("joules", "seconds")[seed // 2 % 2],
        rng.uniform(0.4, 1.2, 4).tolist(),
        radio=radio,
        codec={"packet_bytes": 16},
        aggregation={"participation": 0.75} | aggregation,
    )
    one, other = (within_budgets(experiment, seed=order) for order in (0, 1))
    assert one.ledgers() == other.ledgers()
    assert any(done.why_early for done in one.done.values())


@pytest.mark.long
def test_plan_of_a_long_run_is_within_a_tenth(monkeypatch):
    monkeypatch.setattr("hearsay.planning.server.num_replayed_rounds", lambda _: 16)
    experiment = limited("joules", [0.7, 0.3, 0.5, AMPLE], rounds=50, radio=LOSSY, codec={"packet_bytes": 16})
    run, planned = within_budgets(experiment), plan_of(experiment)
    assert [work.rounds for work in planned.devices] == pytest.approx(
        list(map(run.rounds, range(4))), rel=0.1
    )
    assert [work.joules for work in planned.devices] == pytest.approx(
        list(map(run.joules, range(4))), rel=0.1
    )
