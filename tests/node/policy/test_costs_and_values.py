"""What a policy knows of costs, its frequency and deadlines, and what it passes to a custom method."""

import numpy as np
import pytest
import torch

from hearsay import Decision, MessageSpec, Method
from tests.support.rehearsal import rehearse
from tests.support.server_runs import CLEAR, plan_of, quadratic

STATION = {"server_trains": False, "downlink": "ideal"}
GOSSIP = {"kind": "gossip", "correction": "none"}
FADING = CLEAR | {"snr_db": 22.0, "fading": "rayleigh", "rate": "adaptive"}
# At 1 MHz: a header has 480 bits of BPSK, and 8 float32 with a CRC are 144 symbols of QPSK.
FRAME_S, STEPS_S = 624e-6, 6e-3
SEEN = {}


def blind(state, **fields):
    return Decision(**fields)


def experiment_with(function=blind, *, aggregation=STATION, sections=None, **options):
    usual = {"radio": CLEAR, "training": {"batch_size": 1}, "aggregation": aggregation, "rounds": 3}
    policy = {"kind": f"{__name__}:{function.__name__}", "options": options}
    return quadratic(**usual | {"policy": policy} | (sections or {}))


def model_of(run):
    return run.parameters["device-0.safetensors"]


def predicting(state):
    sent = {"tx_power_dbm": [10, 10, 4, 7], "bits": [32, 32, 5, 32], "band_share": [1, 0.5, 1, 0.8]}
    values = {
        "tx_j": state.tx_power_w(sent["tx_power_dbm"]) * state.airtime_s(**sent)
        + state.tx_power_w() * state.report_s,
        "compute_s": 2 * 3 * state.local_step_s,
        "compute_j": 3 * state.local_step_j / 4,
        "spent_j": state.energy_spent_j,
        "frame_bits": state.frame_bits,
    }
    return Decision(**sent, cpu_hz=state.max_cpu_hz / 2, values=values)


@pytest.mark.parametrize("radio", [CLEAR, FADING, FADING | {"modulation": "shannon"}])
def test_the_costs_that_a_policy_reads_are_those_of_the_ledger(radio):
    policy = {"kind": f"{__name__}:predicting", "min_band_share": 0.5}
    device = {"cpu_hz": [1e9, 1e9, 2e9, 3e8], "amplifier_efficiency": 0.4}
    run = rehearse(quadratic(policy=policy, radio=radio, aggregation=STATION, device=device))
    for client in (1, 2, 3):
        spent_j = 0.0
        for of_server, report in zip(run.reports[0], run.reports[client], strict=True):
            cost, tx_j = report.cost, report.links[0].tx_j
            expected = [tx_j, cost.compute_air_s, cost.compute_j, spent_j, 8 * 32 + 32]
            assert list(of_server.policy_values[client].values()) == pytest.approx(expected, rel=1e-9)
            spent_j += tx_j + cost.compute_j + cost.idle_j


@pytest.mark.parametrize("aggregation", [{}, GOSSIP])
def test_half_the_frequency_doubles_the_time_and_quarters_the_energy(aggregation):
    full, half = (rehearse(experiment_with(aggregation=aggregation, cpu_hz=hz)) for hz in (1e9, 5e8))
    assert half.air_s(0) - full.air_s(0) == pytest.approx(3 * STEPS_S)
    for device in range(4):
        assert half.reports[device][1].cost.compute_j == full.reports[device][1].cost.compute_j / 4


@pytest.mark.parametrize("aggregation", [{}, GOSSIP])
@pytest.mark.parametrize("budget", [{"seconds": 0.5}, {"joules": 0.01}])
def test_a_low_frequency_keeps_the_budgets(aggregation, budget):
    run = rehearse(experiment_with(aggregation=aggregation, cpu_hz=1e3, sections={"budget": budget}))
    spent, [limit] = run.air_s if "seconds" in budget else run.joules, budget.values()
    assert 0.5 * limit < max(map(spent, range(4))) <= limit * (1 + 1e-12)
    assert run.reports[1][0].choice.cpu_hz > 1e3


@pytest.mark.parametrize("hz", [1e9, 1e8], ids=["queued", "slow"])
def test_a_deadline_drops_the_turns_that_end_after_it(hz):
    deadline_s = STEPS_S + 2 * FRAME_S
    aggregation = STATION | {"round_deadline_air_s": deadline_s}
    experiment = experiment_with(aggregation=aggregation, cpu_hz=[1e9, 1e9, 1e9, hz])
    run, without = rehearse(experiment), rehearse(experiment_with(sends=[False, True, True, False]))
    assert model_of(run).tobytes() == model_of(without).tobytes()
    assert [run.air_s(device) for device in range(4)] == pytest.approx([3 * deadline_s] * 4)
    assert [one.links[3].missing for one in run.reports[0]] == ["air"] * 3
    assert [one.links[0].tx_j for one in run.reports[3]] == pytest.approx([0.01 * FRAME_S] * 3)
    assert plan_of(experiment).air_s == pytest.approx(3 * deadline_s)


class Plain(Method):
    """The built-in mixing."""

    def update_(self, x, answers, step):
        answers.mix_(x, step.size)


class Watching(Method):
    """Sends two copies of the parameters."""

    def message_spec(self, num_values):
        [shape] = self.tensor_shapes.values()
        return MessageSpec(shape=(2, *shape))

    def message(self, x, step):
        SEEN[step.round, step.device] = step
        return torch.stack([x, x])

    def update_(self, x, answers, step):
        SEEN[step.round, step.device] = step
        x.lerp_(answers.mean()[1], step.decisions[step.device]["pull"])


def pulling(state, *, is_private=False):
    hz = state.max_cpu_hz / (1 + 100 * state.energy_spent_j) if is_private else None
    return Decision(bits=[9, 10, 11, 12], cpu_hz=hz, values={"pull": 1 / (2 + state.round + np.arange(4))})


@pytest.mark.parametrize(
    ("aggregation", "is_private", "known"),
    [(STATION, True, [0, 1, 2, 3]), (GOSSIP, False, [0, 1, 3]), (GOSSIP, True, [0])],
)
def test_a_method_reads_loss_and_decisions_and_resumes_under_attack(aggregation, is_private, known):
    aggregation = aggregation | {"method": f"{__name__}:Watching"}
    experiment = attacked(experiment_with(pulling, aggregation=aggregation, is_private=is_private))
    SEEN.clear()
    run = rehearse(experiment, checkpoint_every=1)
    assert {d: one["pull"] for d, one in SEEN[2, 0].decisions.items()} == {d: 1 / (4 + d) for d in known}
    own = SEEN[2, 1].decisions[1]
    assert (own["bits"], own["pull"], SEEN[2, 1].loss) == (10, 1 / 5, run.reports[1][2].loss)
    resumed = rehearse(experiment, resumes=(run, 2))
    assert model_of(resumed).tobytes() == model_of(run).tobytes()
    assert resumed.reports[1][-1].cost == run.reports[1][-1].cost


def attacked(experiment, kind="sign_flip"):
    return experiment.model_validate(experiment.model_dump() | {"attack": [{"kind": kind, "devices": [3]}]})


@pytest.mark.parametrize(("aggregation", "kind"), [({}, "sign_flip"), (GOSSIP, "alie"), (GOSSIP, "noise")])
def test_an_attack_on_custom_mixing_equals_that_on_the_built_in_one(aggregation, kind):
    built_in, custom = (
        model_of(rehearse(attacked(quadratic(aggregation=aggregation | {"method": method}), kind)))
        for method in ("mixing", f"{__name__}:Plain")
    )
    np.testing.assert_allclose(custom, built_in, atol=1e-5)  # float32
