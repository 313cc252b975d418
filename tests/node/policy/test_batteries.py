"""Batteries that recharge: their levels, the rounds in which devices rest, and their reserves."""

import numpy as np
import pytest

import hearsay
from coordinator.results.history import frames
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.history.history import history
from coordinator.run import variant
from hearsay import Decision
from hearsay.sweeps.points.axes import parse_axes
from node.radio.harvest import create_battery, harvest_j
from protocol.errors import BadInput
from tests.support.channels import CHANNELS
from tests.support.policies import POLICIES
from tests.support.reach import events_of, warnings_of
from tests.support.rehearsal import rehearse, with_settings

ROUND_J = 2 * 32 * 2e6 * 1e-28 * 1e9**2
IDEAL = ["radio.kind=ideal", "device.idle_power_w=0", "rounds=12"]
SERVER = ["aggregation.kind=server", "budget.joules=[inf, 0.02, 0.02, 0.02]"]
BATTERY = ["budget.joules=0.02", "budget.harvest_joules=0.005"]
SUN = ["budget.joules=0.02", f"budget.harvest_joules={__name__}:sun", "budget.capacity_joules=0.025"]
PAPER = ["radio.profile=paper", "radio.snr_db=5"]
ARQ = ["radio.snr_db=10", "radio.arq=selective_repeat", "radio.max_attempts=2"]
kinds = pytest.mark.parametrize("kind", [[], SERVER], ids=["gossip", "server"])


def sun(device, rng, scale=0.005):
    return rng.exponential() * scale * (1 + device)


def constant(value):
    return value


def thrifty(state):
    steps = np.where(state.energy_left_j < ROUND_J, 1, 2)
    return Decision(local_steps=steps, values={"level": state.energy_left_j})


def rounds_of(*settings):
    experiment = with_settings(*settings)
    return frames.rounds(history(events_of(experiment, rehearse(experiment))))


@kinds
def test_levels_and_rests_follow_the_recursion(kind):
    table = rounds_of(*IDEAL, *SUN, *kind)
    assert table.battery_joules.max() == 0.025
    assert not table.trains.all()
    awake = table.pivot(index="round", columns="device", values="trains")
    for device in (1, 2, 3):
        level_j = 0.02
        for row in table[table.device == device].itertuples():
            assert row.trains == (level_j >= ROUND_J)
            has_receiver = kind == SERVER or awake.loc[row.round, [device - 1, (device + 1) % 4]].any()
            assert row.sends == (row.trains and has_receiver)
            level_j = min(level_j - row.trains * ROUND_J + row.harvested_joules, 0.025)
            assert row.battery_joules == pytest.approx(level_j)


def test_exactly_enough_is_enough():
    table = rounds_of(*IDEAL, f"budget.joules={ROUND_J}", f"budget.harvest_joules={ROUND_J / 3}")
    assert table[table.device == 0].trains.tolist() == [True, False, False] * 4


def test_only_a_battery_may_start_empty():
    table = rounds_of(*IDEAL, "budget.joules=0", f"budget.harvest_joules={ROUND_J / 2}")
    assert table[table.device == 0].trains.tolist() == [False, *[False, True] * 5, False]
    with pytest.raises(BadInput, match=r"budget\.joules: must be greater than 0, unless"):
        with_settings("budget.joules=[1, 0, 1, 1]")


def test_isolated_devices_rest_and_idle_as_in_gossip_over_a_free_radio():
    together = with_settings("radio.kind=ideal", "rounds=12", *SUN, "budget.joules=[inf, 0.02, 0.02, 0]")
    columns = ["trains", "air_s", "joules", "battery_joules"]
    tables = [
        frames.rounds(history(events_of(one, rehearse(one))))[columns].astype(float)
        for one in (together, variant(together, "isolated"))
    ]
    assert 0.3 < tables[0].trains.mean() < 0.9
    np.testing.assert_allclose(*tables)


@kinds
def test_an_empty_battery_draws_nothing(kind):
    table = rounds_of(*BATTERY, "budget.harvest_joules=[1, 0, 1, 1]", "rounds=12", *kind)
    own = table[table.device == 1]
    assert len(own) == 12
    assert own.joules.tolist()[-3:] == pytest.approx([0.02] * 3)
    assert own.battery_joules.iloc[-1] == 0


@kinds
def test_a_policy_sees_the_level_and_can_fit_its_work_to_it(kind):
    table = rounds_of(*IDEAL, *BATTERY, f"policy.kind={__name__}:thrifty", *kind)
    own = table[table.device == 1]
    assert own.level.tolist() == [0.02, *own.battery_joules[:-1]]
    assert set(own.local_steps) == {0, 1, 2}


@pytest.mark.parametrize("server", [[], ["aggregation.kind=server"]], ids=["gossip", "server"])
@pytest.mark.parametrize(
    "radio",
    [
        ARQ,
        [*ARQ, "radio.cast=unicast", "radio.rate=adaptive"],
        [*PAPER, "device.rx_power_w=0.05", f"policy.kind={CHANNELS}:vary", "policy.min_band_share=0.5"],
        [*PAPER, f"policy.kind={POLICIES}:restless", "policy.private=true"],
        [*PAPER, "radio.kind=analog"],
        ["radio.kind=analog"],
        ["codec.kind=rotated", "codec.packet_bytes=128"],
        ["radio.profile=ble", "graph.area_m=10"],
    ],
    ids=str,
)
def test_no_round_costs_more_than_the_battery_held(server, radio):
    """A small harvest lets each device take part as soon as its level passes the reserve."""
    settings = ["devices=3", "device.cycles_per_sample=100", "device.idle_power_w=0", *radio, *server]
    round_j = rehearse(with_settings(*settings, "rounds=4")).joules(1) / 4
    charges = f"budget.joules=[inf, {round_j / 2}, inf]"
    reports = rehearse(
        with_settings(*settings, charges, f"budget.harvest_joules={round_j / 4}", "rounds=20")
    ).reports[1]
    levels_j = [round_j / 2, *(report.charge.battery_joules for report in reports[:-1])]
    assert 0 < sum(report.choice.sends for report in reports) < 20
    assert all(joules_of(one) <= level_j * (1 + 1e-9) for one, level_j in zip(reports, levels_j, strict=True))


@kinds
def test_a_run_resumes_exactly(kind):
    experiment = with_settings(*SUN, *kind)
    run = rehearse(experiment, checkpoint_every=2)
    resumed = rehearse(experiment, seed=1, resumes=(run, 2))
    np.testing.assert_equal(resumed.parameters, run.parameters)
    assert [one.charge for one in resumed.reports[1]] == [one.charge for one in run.reports[1][2:]]


def test_a_restart_does_not_refill_the_battery():
    battery = create_battery(with_settings(*BATTERY), 0)
    battery.catch_up(10, spent_j=0.06)
    assert battery.level_j == pytest.approx(0.02 + 10 * 0.005 - 0.06)


@pytest.mark.parametrize("limit", ["budget.seconds=0.5", "budget.run_joules=0.12"])
def test_other_budgets_still_end_a_run(limit):
    run = rehearse(with_settings(*BATTERY, limit, "rounds=200"))
    assert run.done[0].why_early
    assert run.air_s(0) <= 0.5 or run.joules(0) <= 0.03


def test_batteries_that_keep_devices_from_learning_are_named():
    assert not warnings_of(with_settings(*IDEAL, *BATTERY))
    small = warnings_of(with_settings(*IDEAL, *BATTERY, "budget.capacity_joules=[1, 0.01, 1, 1]"))
    assert "device 1 never contributed to another model: the batteries never held" in small
    server = "aggregation.kind=server", "budget.harvest_joules=[0.005, 1, 1, 1]"
    assert "mains power" in warnings_of(with_settings(*IDEAL, *BATTERY, *server))
    in_turn = "devices=2", f"budget.joules=[{ROUND_J}, {ROUND_J / 2}]", f"budget.harvest_joules={ROUND_J / 2}"
    assert "never had enough energy in the same round" in warnings_of(with_settings(*IDEAL, *in_turn))


@pytest.mark.parametrize(
    "setting",
    [
        "training.local_steps=adaptive",
        "aggregation.kind=tree",
        "aggregation.staleness_rounds=1",
        "aggregation.final_average=true",
        "radio.access=csma",
        "runtime.clock=wall",
        "budget.joules=inf",
        "budget.harvest_joules=[1, 2]",
        "budget.harvest_joules=-1",
    ],
)
def test_refusals_name_both_settings(setting):
    with pytest.raises(BadInput, match=r"budget\.harvest_joules") as refusal:
        with_settings(*BATTERY, setting)
    assert setting.partition("=")[0] in str(refusal.value)


@pytest.mark.parametrize("value", ["-1", "nan", "[1, 2]", "much"])
def test_a_bad_harvest_is_named(value):
    experiment = with_settings(
        *BATTERY, f"budget.harvest_joules={__name__}:constant", f"budget.value={value}"
    )
    with pytest.raises(BadInput, match="round 3: device 1: returns"):
        harvest_j(experiment, 1, 3)


@kinds
def test_a_round_in_which_all_rest_takes_time(kind):
    station = ["aggregation.server_trains=false"] * bool(kind)
    table = rounds_of(*IDEAL, *BATTERY, "budget.harvest_joules=0", *kind, *station)
    own = table[table.device == 1]
    assert own.trains.sum() == 1
    assert own.air_s.tolist() == pytest.approx(0.128 * np.arange(1, 13))


def test_a_small_battery_is_also_named_among_sampled_clients():
    settings = (
        "aggregation.participation=0.75",
        "budget.capacity_joules=[1, 0.001, 1, 1]",
        "budget.harvest_joules=1",
    )
    assert "the batteries never held" in warnings_of(with_settings(*IDEAL, *SERVER, *settings, "rounds=30"))


@pytest.mark.parametrize("harvest", [2, [1, 2], np.array([1.0, 2.0]), {"low": 2, "high": 2}])
def test_python_takes_numbers_in_place_of_a_function(harvest):
    experiment = hearsay.load_experiment({"devices": 2, "budget.joules": 1, "budget.harvest_joules": harvest})
    assert harvest_j(experiment, 1, 0) == 2


def test_a_sweep_takes_a_range_of_harvests():
    [axis] = parse_axes(["budget.harvest_joules=0:1e-2:5e-3"])
    assert [float(value) for value in axis.texts] == [0, 0.005, 0.01]
