"""`hearsay plan`: work, aggregation and theory against calculations by hand."""

import json
from io import StringIO
from math import sqrt

import numpy as np
import pytest
from rich.console import Console

from hearsay.planning.overview import plan_tables
from hearsay.planning.plan import Plan
from protocol.errors import BadInput
from protocol.theory.bounds import analog_bound, averaging_bound, coefficients, gossip_bound
from protocol.theory.caps import Budget, PlannedCosts
from protocol.theory.constants import Constants, Training
from protocol.theory.joint import joint_rounds
from tests.support.equal_weights import equal_weight_contraction, equal_weight_minimum_success
from tests.support.runs import (
    ACK_AIR_S,
    COMPUTE_AIR_S,
    FRAME_AIR_S,
    HEADER_AIR_S,
    NUM_PACKETS,
    NUM_PARAMETERS,
    PARAMETERS_NORM_SQ,
)

LOSSLESS = ("radio.fading=none", "radio.snr=given", "radio.snr_db=40")
TX_W, RX_W, IDLE_W = 1e-3, 0.05, 0.01
COMPUTE_J = 1e-28 * 1e9**2 * 2e6 * 32
"""Energy of one local step."""
# With a single chunk, the frame of a tree also has 16 bits per packet for the number of devices in it.
TREE_FRAME_AIR_S = FRAME_AIR_S + 16 * NUM_PACKETS / 1e6
GOSSIP_TX_J = 4 * TX_W * (FRAME_AIR_S + 2 * ACK_AIR_S)
GOSSIP_RX_J = 4 * RX_W * (2 * FRAME_AIR_S + 2 * ACK_AIR_S)
MODES = np.array([2 / 3, 2 / 3, 4 / 3])
"""Non-zero eigenvalues of I - W on a ring of four with weights of 1/3."""
CONSTANTS = Constants(smoothness=2.0, gradient_variance=0.5, heterogeneity=0.3, initial_gap=2.0)
THEORY = (
    "theory.smoothness=2",
    "theory.gradient_variance=0.5",
    "theory.heterogeneity=0.3",
    "theory.initial_gap=2",
)


def training(eta, *, tau=1, rounds=6):
    return Training(learning_rate=eta, num_devices=4, num_local_steps=tau, num_rounds=rounds)


def shown(plan):
    console = Console(width=200, record=True, file=StringIO())
    console.print(*plan_tables(plan), sep="\n")
    return " ".join(console.export_text().split())


def test_long_tables_are_shortened(planned):
    many = ("devices=44", "graph.kind=complete", "device.cpu_hz={low=5e8, high=2e9}")
    text = shown(planned(*LOSSLESS, *many, "data.min_samples_per_device=1"))
    assert text.count("… 4 more (--json has all)") == 3  # of samples, hardware and work
    assert text.count("… 906 more (--json has all)") == 1


def test_no_link_table_without_links(planned):
    assert "distance (m)" in shown(planned())
    assert "distance (m)" not in shown(planned("aggregation.kind=none"))


def test_unreachable_target(planned):
    hasty = planned(*LOSSLESS, *THEORY, "theory.target=0.5", "training.learning_rate=0.01")
    assert "meets the target with this eta in these rounds" in shown(hasty)


def test_json_round_trip(planned):
    plan = planned(*LOSSLESS, *THEORY, "budget.joules=5", "aggregation.kind=tree")
    assert Plan.model_validate_json(plan.model_dump_json()) == plan
    assert json.loads(plan.model_dump_json())["run"]["devices"][0]["joules_share"] < 1


def test_json_round_trip_without_snrs(planned):
    text = planned("radio.kind=ideal").model_dump_json()
    assert Plan.model_validate_json(text).model_dump_json() == text


def test_gossip_costs_by_hand(planned):
    aggregation = planned(*LOSSLESS).aggregation
    assert (aggregation.kind, aggregation.reason) == ("gossip", "aggregation.kind = gossip")
    assert aggregation.tx_joules == pytest.approx(GOSSIP_TX_J, rel=1e-6)
    assert aggregation.joules - aggregation.idle_joules == pytest.approx(GOSSIP_TX_J + GOSSIP_RX_J, rel=1e-6)
    assert 0 < aggregation.idle_joules <= 4 * IDLE_W * aggregation.air_s
    by_name = {one.name: one for one in aggregation.alternatives}
    # rho = 1/9: less than one per cent remains after three gossip steps.
    assert by_name.keys() == {
        "gossip, 1 step",
        "gossip, 3 steps (to leave 1%)",
        "spanning tree",
        "spanning tree multicast",
        "tree",
        "ring",
    }
    assert by_name["gossip, 3 steps (to leave 1%)"].tx_joules == pytest.approx(
        3 * by_name["gossip, 1 step"].tx_joules
    )
    joules = [one.joules for one in aggregation.alternatives]
    assert joules == sorted(joules)
    assert [one.exact for one in aggregation.alternatives] == [
        not one.name.startswith("gossip") for one in aggregation.alternatives
    ]


def test_tree_hops(planned):
    aggregation = planned(*LOSSLESS, "aggregation.kind=tree", "aggregation.chunks=1").aggregation
    assert sorted(aggregation.parents).count(-1) == 1
    hop_j = (TX_W + RX_W) * TREE_FRAME_AIR_S
    up = [hop for hop in aggregation.hops if hop.receivers == (aggregation.parents[hop.sender],)]
    down = [hop for hop in aggregation.hops if hop not in up]
    assert len(up) == 3
    assert [hop.joules for hop in up] == pytest.approx(3 * [hop_j], rel=1e-6)
    for hop in down:  # sent once, received by each
        each_j = TREE_FRAME_AIR_S * (TX_W + RX_W * len(hop.receivers))
        assert hop.joules == pytest.approx(each_j, rel=1e-6)
    assert sum(len(hop.receivers) for hop in down) == 3
    on_air_j = aggregation.joules - aggregation.idle_joules
    assert sum(hop.joules for hop in aggregation.hops) == pytest.approx(on_air_j)
    by_name = {one.name: one for one in aggregation.alternatives}
    assert by_name["spanning tree"].tx_joules == pytest.approx(6 * TX_W * TREE_FRAME_AIR_S, rel=1e-6)


def test_ring_hops(planned):
    aggregation = planned(*LOSSLESS, "aggregation.kind=ring").aggregation
    assert sorted(aggregation.order) == [0, 1, 2, 3]
    assert [hop.sender for hop in aggregation.hops] == list(aggregation.order)
    # Parts of 118 or 119 numbers fill eight packets each, and each part is sent six times.
    bits = 32 * (NUM_PARAMETERS + NUM_PACKETS)
    part_air_s = bits / 4 / 2e6 + HEADER_AIR_S + 16 * 8 / 1e6
    assert aggregation.tx_joules == pytest.approx(4 * 6 * TX_W * part_air_s, rel=1e-6)
    on_air_j = aggregation.joules - aggregation.idle_joules
    assert sum(hop.joules for hop in aggregation.hops) == pytest.approx(on_air_j)


def test_fixed_local_steps_by_hand(planned):
    plan = planned(*LOSSLESS, "training.local_steps=3", "rounds=10")
    run, exchange_j = plan.run, (GOSSIP_TX_J + GOSSIP_RX_J) / 4
    round_s = 3 * COMPUTE_AIR_S + plan.aggregation.air_s
    for work in run.devices:
        assert (work.local_steps_first, work.local_steps_mean, work.local_steps_last) == (3, 3.0, 3)
        assert (work.binding, work.stopped_by, work.rounds) == (None, None, 10)
        assert (work.joules_share, work.air_s_share, work.local_steps_affordable) == (None, None, None)
        assert work.air_s == pytest.approx(10 * round_s)
        assert work.joules == pytest.approx(10 * (3 * COMPUTE_J + exchange_j + IDLE_W * round_s), rel=1e-6)
    assert run.air_s == run.devices[0].air_s
    assert run.joules == pytest.approx(sum(work.joules for work in run.devices))
    assert (run.bottleneck, run.uniform, run.joint) == (None, None, None)


def test_device_with_the_smallest_budget(planned):
    budgets = "budget.joules=[0.4, 0.2, 0.3, 0.4]"
    run = planned(*LOSSLESS, "training.local_steps=adaptive", "rounds=10", budgets).run
    assert run.bottleneck == 1
    pays = [work.local_steps_affordable for work in run.devices]
    local_j = COMPUTE_J + IDLE_W * COMPUTE_AIR_S
    assert pays == [
        int((budget / 10 - work.exchange_j) / local_j)
        for budget, work in zip((0.4, 0.2, 0.3, 0.4), run.devices, strict=True)
    ]
    assert run.bottleneck_reason == f"its energy budget allows {pays[1]} local steps per round"
    assert [work.binding for work in run.devices] == 4 * ["joules"]
    # Drift is unknown: more local steps are better, as far as the budgets allow.
    assert [work.local_steps_best for work in run.devices] == pays
    assert (run.uniform.local_steps, run.uniform.device) == (pays[1], 1)
    assert all(0.9 < work.joules_share <= 1 for work in run.devices)
    assert run.joint is None


def test_best_numbers_are_no_advice(planned):
    plan = planned(*LOSSLESS, *THEORY, "budget.joules=0.4", "rounds=100000")
    assert plan.run.joint is not None
    assert "the best numbers are no advice" in shown(plan)
    assert "does not last for 100000 rounds" in plan.run.bottleneck_reason
    assert "no advice" not in shown(planned(*LOSSLESS))


def test_local_steps_while_waiting(planned):
    unlike = (*LOSSLESS, "training.local_steps=2", "rounds=10", "device.cpu_hz=[5e8, 2e9, 2e9, 2e9]")
    plan = planned(*unlike, "budget.run_seconds=10")
    left_s = 1 - plan.aggregation.air_s
    slow, fast = int(left_s / (2 * COMPUTE_AIR_S)), int(left_s / (COMPUTE_AIR_S / 2))
    assert [work.local_steps_affordable for work in plan.run.devices] == [slow, fast, fast, fast]
    assert (plan.run.uniform.local_steps, plan.run.uniform.device) == (slow, 0)


def test_shortest_deadline_with_a_slow_device(planned):
    unlike = (*LOSSLESS, "training.local_steps=2", "rounds=10", "device.cpu_hz=[5e8, 2e9, 2e9, 2e9]")
    plan = planned(*unlike, *THEORY, "training.learning_rate=0.01", "budget.seconds=[10, 10, 10, 7]")
    of_slowest = int((0.7 - plan.aggregation.air_s) / (2 * COMPUTE_AIR_S))
    assert (plan.run.uniform.local_steps, plan.run.uniform.device) == (of_slowest, 3)
    joint = plan.run.joint
    assert joint.device == 3
    assert joint.rounds * (joint.local_steps * 2 * COMPUTE_AIR_S + plan.aggregation.air_s) <= 7


def test_a_small_difference_makes_no_straggler(planned):
    assert planned(*LOSSLESS, "device.cpu_hz=[1e9, 0.98e9, 1e9, 1e9]").run.bottleneck is None


def test_slowest_device_without_budgets(planned):
    run = planned(*LOSSLESS, "device.cpu_hz=[1e9, 5e8, 1e9, 2e9]").run
    assert (run.bottleneck, run.bottleneck_reason) == (
        1,
        "a straggler: all others wait while it computes for 0.128 s per round",
    )
    waits_s = [work.exchange_air_s for work in run.devices]
    assert waits_s[3] - waits_s[1] == pytest.approx(COMPUTE_AIR_S * 3 / 2)


def test_device_that_exhausts_its_budget(planned):
    plan = planned(*LOSSLESS, "training.local_steps=3", "rounds=40", "budget.joules=[0.2, 9, 9, 9]")
    poor, *rich = plan.run.devices
    assert (poor.stopped_by, poor.binding, poor.joules_share <= 1) == ("joules", "joules", True)
    # It continues with fewer local steps, and in the end without any.
    assert (poor.local_steps_first, poor.local_steps_last) == (3, 0)
    assert 0.2 / (rich[0].joules / 40) < poor.rounds < 40
    assert all(work.rounds == 40 and work.stopped_by is None for work in rich)
    assert "device 0 leaves after" in shown(plan)


def test_reserve_for_the_worst_case(planned):
    arq = ("radio.arq=selective_repeat", "radio.max_attempts=8", "budget.joules=0.6", "rounds=20")
    run = planned(*LOSSLESS, *arq, "training.local_steps=adaptive").run
    for work in run.devices:
        assert (work.rounds, work.stopped_by) == (20, None)
        # Four local steps in each round would leave 1.2 % of the budget, less than a worst-case exchange.
        assert 3.5 < work.local_steps_mean < 4
        assert 0.97 < work.joules_share < 0.98


def test_auto_aggregation_with_a_deadline(planned):
    auto = (
        *LOSSLESS,
        "aggregation.kind=auto",
        "aggregation.chunks=1",
        "training.local_steps=1",
        "device.idle_power_w=0",
    )
    free = planned(*auto).aggregation
    seconds = {one.name: one.air_s for one in free.alternatives}
    assert (free.kind, seconds["ring"] < seconds["tree"]) == ("tree", True)
    between_s = (seconds["ring"] + seconds["tree"]) / 2
    pressed = planned(*auto, f"budget.seconds={6 * (COMPUTE_AIR_S + between_s)}").aggregation
    assert pressed.kind == "ring"
    assert "tree misses the deadline" in pressed.reason


def test_drift_limits_local_steps(planned):
    known = [text.replace("smoothness=2", "smoothness=50") for text in THEORY]
    run = planned(*LOSSLESS, *known, "training.local_steps=adaptive", "budget.joules=100").run
    assert {work.binding for work in run.devices} == {"drift"}
    assert {work.local_steps_best for work in run.devices} == {1}
    shape = coefficients(
        Constants(smoothness=50.0, gradient_variance=0.5, heterogeneity=0.3, initial_gap=2.0),
        learning_rate=0.1,
        num_devices=4,
    )
    work = run.devices[0]
    costs = PlannedCosts(
        local_j=COMPUTE_J + IDLE_W * COMPUTE_AIR_S,
        local_air_s=COMPUTE_AIR_S,
        aggregation_j=work.exchange_j,
        aggregation_air_s=work.exchange_air_s,
    )
    best = joint_rounds(shape, 4 * [Budget(energy_j=100.0)], 4 * [costs])
    assert (run.joint.local_steps, run.joint.rounds) == (best.num_local_steps, best.num_rounds)
    # With fewer remaining rounds, drift matters less.
    assert work.local_steps_last >= work.local_steps_first


def test_budget_below_one_round(planned):
    with pytest.raises(BadInput, match=r"device 2 has 0.001 J, but one local step"):
        planned(*LOSSLESS, "budget.joules=[1, 1, 0.001, 1]")


@pytest.mark.parametrize("rounds", [30_000, 1_000_000])
def test_long_runs(planned, rounds, monkeypatch):
    """With fewer decisions than usual, each stands for more rounds, and must still use up the budget."""
    monkeypatch.setattr("hearsay.planning.rehearsal.MOST_DECISIONS", 5000)
    joules, seconds = f"budget.joules={0.02 * rounds}", f"rounds={rounds}"
    run = planned(*LOSSLESS, "training.local_steps=adaptive", joules, seconds).run
    assert run.devices[0].rounds == rounds
    assert 0.99 < run.devices[0].joules_share <= 1
    pays = run.devices[0].local_steps_affordable
    assert pays <= run.devices[0].local_steps_mean <= pays + 1


def test_contraction_with_packet_loss(planned):
    agreement = planned(*LOSSLESS, "aggregation.gossip_steps=2").theory.agreement
    assert agreement.contraction == pytest.approx(1 / 9)
    assert agreement.consensus_rate == pytest.approx(1 - 1 / 81)
    assert (agreement.success_min, agreement.success_mean) == (1.0, 1.0)
    lossy = planned("radio.fading=none", "radio.snr=given", "radio.snr_db=9.0")
    [loss] = {loss for link in lossy.links for loss in link.packet_loss}
    assert 0.05 < loss < 0.9
    p = lossy.theory.agreement.success_min  # without fading both directions are independent
    assert p == pytest.approx((1 - loss) ** 2, rel=2e-3)  # interpolated
    rho = equal_weight_contraction(MODES, weight=1 / 3, success=p)
    assert lossy.theory.agreement.contraction == pytest.approx(rho)
    four = "radio.arq=selective_repeat"
    retransmitted = planned("radio.fading=none", "radio.snr=given", "radio.snr_db=9.0", four)
    assert retransmitted.theory.agreement.success_min == pytest.approx((1 - loss**4) ** 2, rel=2e-3)


@pytest.mark.parametrize("arq", ["radio.arq=none", "radio.arq=selective_repeat"])
def test_link_success_with_a_common_fade(planned, arq):
    """With Rayleigh fading, the success of both directions is nearer to p than to p^2."""
    plan = planned("radio.snr=given", "radio.snr_db=15", arq)
    [loss] = {loss for link in plan.links for loss in link.packet_loss}
    p = plan.theory.agreement.success_min
    assert (1 - loss) ** 2 < p
    if arq == "radio.arq=none":
        assert p < 1 - loss
        assert p == pytest.approx(1 - loss, rel=0.05)


def test_missing_constants(planned):
    plan = planned(*LOSSLESS, "theory.smoothness=2", "theory.target=0.1")
    assert plan.theory.bounds is None
    assert plan.theory.constants.missing == (
        "theory.gradient_variance",
        "theory.heterogeneity",
        "theory.initial_gap",
    )
    needs = (
        "needs theory.gradient_variance, theory.heterogeneity and theory.initial_gap: set them in [theory],"
    )
    assert plan.theory.unknown == f"{needs} or measure them with --calibrate K or --from RUN_DIR"
    assert needs in shown(plan)
    assert "do not predict the loss" not in shown(plan)  # there is no bound to mistake for a prediction


def test_gossip_bound(planned):
    settings = (*LOSSLESS, *THEORY, "training.learning_rate=0.01", "theory.target=1.5")
    bounds = planned(*settings).theory.bounds
    rate = 8 / 9
    assert bounds.of == "B2"
    assert bounds.value == pytest.approx(gossip_bound(CONSTANTS, training(0.01), consensus_rate=rate))
    rounds = bounds.rounds_to_target
    below = gossip_bound(CONSTANTS, training(0.01, rounds=rounds), consensus_rate=rate)
    above = gossip_bound(CONSTANTS, training(0.01, rounds=rounds - 1), consensus_rate=rate)
    assert below <= 1.5 < above
    assert bounds.complexity.bits == bounds.complexity.rounds * 4 * 8 * (4 * (NUM_PARAMETERS + NUM_PACKETS))


def test_exact_averaging_bound(planned):
    exact = ("aggregation.kind=tree", "training.local_steps=2", "training.learning_rate=0.01")
    bounds = planned(*LOSSLESS, *THEORY, *exact, "theory.target=1.5").theory.bounds
    shape = coefficients(CONSTANTS, learning_rate=0.01, num_devices=4)
    assert bounds.of == "B1"
    assert bounds.value == pytest.approx(averaging_bound(shape, 4 * [2], num_rounds=6))
    rounds = bounds.rounds_to_target
    below, above = (averaging_bound(shape, 4 * [2], num_rounds=k) for k in (rounds, rounds - 1))
    assert below <= 1.5 < above


def test_largest_learning_rate(planned):
    plan = planned(*LOSSLESS, *THEORY, "training.learning_rate=0.5")
    bounds = plan.theory.bounds
    largest = (8 / 9) / (4 * sqrt(10) * 2)
    assert (bounds.value, bounds.rounds_to_target) == (None, None)
    assert bounds.learning_rate_at_most == pytest.approx(largest)
    assert f"eta = 0.5 > delta / (4 sqrt(10) L tau) = {largest:.3g}" in bounds.violated[0]
    assert f"holds up to eta = {largest:.3g}" in shown(plan)
    exact = planned(
        *LOSSLESS, *THEORY, "training.learning_rate=0.5", "training.local_steps=3", "aggregation.kind=ring"
    ).theory.bounds
    assert len(exact.violated) == 3
    inside = planned(
        *LOSSLESS,
        *THEORY,
        f"training.learning_rate={exact.learning_rate_at_most * (1 - 1e-9)}",
        "training.local_steps=3",
        "aggregation.kind=ring",
    )
    assert inside.theory.bounds.violated == ()


def test_learning_rate_with_momentum(planned):
    bounds = planned(*LOSSLESS, *THEORY, "training.learning_rate=0.01", "training.momentum=0.5").theory.bounds
    assert bounds.learning_rate == pytest.approx(0.02)


def test_links_below_p_min(planned):
    # Without a target the condition on eta requires delta >= 4 sqrt(10) eta L tau.
    eta = 0.02
    settings = ("radio.fading=none", "radio.snr=given", "radio.snr_db=8", *THEORY)
    plan = planned(*settings, f"training.learning_rate={eta}")
    least = plan.theory.bounds.least_success
    needed = 4 * sqrt(10) * eta * 2
    assert least.consensus_rate_needed == pytest.approx(needed)
    p_min = equal_weight_minimum_success(MODES, weight=1 / 3, required=needed)
    assert least.probability == pytest.approx(p_min)
    agreement = plan.theory.agreement
    assert agreement.success_min < p_min
    assert least.links_below == ((0, 1), (0, 3), (1, 2), (2, 3))
    assert not least.is_met
    gossip_steps = least.num_gossip_steps
    assert 1 - agreement.contraction**gossip_steps >= needed > 1 - agreement.contraction ** (gossip_steps - 1)
    assert "these links do not meet it; below it: 0-1, 0-3, 1-2, 2-3" in shown(plan)
    good = planned(*LOSSLESS, *THEORY, f"training.learning_rate={eta}").theory.bounds.least_success
    assert good.is_met
    assert good.links_below == ()


def test_splits_of_joules_and_seconds(planned):
    plan = planned(*LOSSLESS, *THEORY, "training.learning_rate=0.001", "budget.seconds=500")
    joules, seconds = plan.theory.bounds.splits
    assert (joules.resource, seconds.resource, seconds.budget) == ("joules", "seconds", 500)
    assert joules.budget == pytest.approx(plan.run.joules)
    one_gossip_step_s = plan.aggregation.air_s
    spent_s = seconds.rounds * (
        seconds.local_steps * COMPUTE_AIR_S + seconds.gossip_steps * one_gossip_step_s
    )
    assert spent_s <= 500 < spent_s * (1 + 1 / seconds.rounds)
    assert "tau* is no advice" in shown(plan)
    assert planned("radio.kind=ideal", *THEORY).theory.bounds.splits == ()


def test_tolerable_analog_noise(planned):
    settings = (*LOSSLESS, *THEORY, "training.learning_rate=0.01", "theory.target=80", "radio.kind=analog")
    plan = planned(*settings)
    noise, rate = plan.theory.bounds.tolerable_noise, plan.theory.agreement.consensus_rate
    at_most = analog_bound(
        CONSTANTS, training(0.01), consensus_rate=rate, noise_power=noise.noise_power_sum / 6
    )
    assert at_most == pytest.approx(80)
    # Each receiver has two neighbours of equal weight at 40 dB.
    assert noise.noise_per_norm_sq == pytest.approx((1 / 3) ** 2 / 1e4)
    assert noise.sent_norm_sq == PARAMETERS_NORM_SQ
    assert noise.norm_sq_at_most * noise.noise_per_norm_sq * 6 == pytest.approx(noise.noise_power_sum)
    assert plan.theory.bounds.complexity is None
    assert "tolerable accumulated noise" in shown(plan)


def test_analog_gossip_bound(planned):
    analog = (*THEORY, "training.learning_rate=0.01", "radio.kind=analog", "radio.snr=given")

    def bound(*settings):
        plan = planned(*analog, *settings)
        assert plan.theory.bounds.of == "B3"
        return plan.theory.bounds.value, plan.theory.agreement.consensus_rate

    for snr_db in (0, 20):
        value, rate = bound("radio.fading=none", f"radio.snr_db={snr_db}")
        noise_power = PARAMETERS_NORM_SQ * (1 / 3) ** 2 / 10 ** (snr_db / 10)
        assert value == pytest.approx(
            analog_bound(CONSTANTS, training(0.01), consensus_rate=rate, noise_power=noise_power)
        )
    # Inverting fades costs power: of two senders, the one in the deeper fade sets the noise.
    faded, rate = bound("radio.fading=rayleigh", "radio.snr_db=20")
    without_noise = gossip_bound(CONSTANTS, training(0.01), consensus_rate=rate)
    gain = analog_bound(CONSTANTS, training(0.01), consensus_rate=rate, noise_power=1.0) - without_noise
    fades = np.random.default_rng(1).exponential(size=(1_000_000, 2))
    inverted = np.where(fades >= 0.1, 1 / fades, 0).max(axis=1).mean()
    assert inverted > 2.5
    assert faded - without_noise == pytest.approx(
        gain * PARAMETERS_NORM_SQ / 9 / 100 * inverted,
        rel=0.01,  # Monte Carlo: a standard error of 0.1 %
    )


def test_no_bounds_for_differences(planned):
    settings = (*LOSSLESS, *THEORY, "radio.kind=analog", "radio.analog.payload=differences")
    theory = planned(*settings).theory
    assert theory.bounds is theory.digital_or_analog is None
    assert theory.unknown.startswith("radio.analog.payload = differences")


def test_digital_or_analog(planned):
    plan = planned(*LOSSLESS, *THEORY, "training.learning_rate=0.01", "budget.seconds=2")
    either = plan.theory.digital_or_analog
    assert either.air_s == 2
    assert either.analog_rounds > either.digital_rounds
    rate = 8 / 9
    after = training(0.01, rounds=either.analog_rounds)
    at_limit = analog_bound(CONSTANTS, after, consensus_rate=rate, noise_power=either.noise_power_at_most)
    assert either.digital_bound == pytest.approx(
        gossip_bound(CONSTANTS, training(0.01, rounds=either.digital_rounds), consensus_rate=rate)
    )
    assert at_limit == pytest.approx(either.digital_bound)
    assert f"analog is better up to {either.noise_power_at_most:.3g}" in shown(plan)
    # Trees are always digital: partial means need packets.
    exact = planned(*LOSSLESS, *THEORY, "aggregation.kind=tree")
    assert exact.theory.digital_or_analog is None


def test_cases_without_bounds(planned):
    adamw = planned(*LOSSLESS, *THEORY, "training.optimiser=adamw", "training.learning_rate=0.001")
    assert adamw.theory.bounds is None
    assert adamw.theory.unknown == "training.optimiser = adamw: the bounds only cover sgd"
    sam = planned(*LOSSLESS, *THEORY, "training.sam_radius=0.05").theory
    assert (sam.bounds, sam.unknown.partition(":")[0]) == (None, "training.sam_radius")
    idle = planned(*LOSSLESS, *THEORY, "training.local_steps=0")
    assert idle.theory.unknown == "training.local_steps = 0: no device trains"
    assert planned(*LOSSLESS, *THEORY).theory.unknown.startswith("needs theory.target")


def test_tables(planned):
    text = shown(planned(*LOSSLESS, "aggregation.kind=tree", "aggregation.chunks=1"))
    hop = f"{(TX_W + RX_W) * TREE_FRAME_AIR_S * 1e6:.3g} µJ"
    assert f"up {hop}" in text
    assert "tree (" in text
    assert "(aggregation.kind = tree)" in text
    assert "contraction per gossip step, rho" in text
    assert "convergence bounds not computed: needs theory.smoothness" in text
    with_bounds = shown(planned(*LOSSLESS, *THEORY))
    assert "constants from [theory] of the experiment" in with_bounds
    assert "do not predict the loss" in with_bounds
    ring = planned(*LOSSLESS, "aggregation.kind=ring")
    assert "-> " in shown(ring)
    lonely = planned("devices=1", "graph.kind=complete")
    assert (lonely.aggregation, lonely.theory) == (None, None)
    assert "energy, all devices (J)" in shown(lonely)


@pytest.mark.processes
@pytest.mark.parametrize("scheme", ["gossip", "tree", "ring"])
def test_run_agrees_with_its_plan(planned, whole_run, scheme):
    settings = (
        *LOSSLESS,
        "training.local_steps=adaptive",
        "rounds=12",
        "budget.joules=[0.3, 0.25, 0.4, 0.3]",
        f"aggregation.kind={scheme}",
    )
    plan, run = planned(*settings), whole_run(*settings)
    for device, work in enumerate(plan.run.devices):
        reports = [report for report in run.events("report") if report["device"] == device]
        did = [round(report["cost"]["compute_air_s"] / COMPUTE_AIR_S) for report in reports]
        assert len(did) == work.rounds
        assert did[0] == work.local_steps_first
        assert np.mean(did) == pytest.approx(work.local_steps_mean, abs=0.25)
        # The wait of a hop for its slot depends on the computing times, which vary.
        assert reports[-1]["cost"]["air_s"] == pytest.approx(work.air_s, rel=0.1)
        assert run.summary["joules_per_device"][device] == pytest.approx(work.joules, rel=0.03)
