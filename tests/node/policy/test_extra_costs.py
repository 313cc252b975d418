"""The time and the energy that a policy adds to a device's round."""

import numpy as np
import pytest

from coordinator.results.history import frames
from coordinator.results.history.history import history
from coordinator.results.summary.summary import summarise
from hearsay import Decision
from protocol.errors import BadInput
from protocol.wire.frame import Kind
from tests.support.covering import every_pair
from tests.support.policies import POLICIES
from tests.support.reach import events_of
from tests.support.rehearsal import rehearse, with_settings

FIXED = f"policy.kind={POLICIES}:fixed"
SERVER = ["aggregation.kind=server", "aggregation.server_trains=false"]
BATTERY = ["budget.joules=100", "budget.harvest_joules=0"]
PAPER = ["radio.profile=paper", "radio.snr_db=10", "radio.fading=none"]
RADIOS = {"paper": PAPER, "ideal": ["radio.kind=ideal"], "digital": ["radio.snr_db=20"]}
DELAYED_SLOTS = ("digital", False, True)
"""The only case that depends on `delay_s` of a gossip decision: radio, has_server and has_battery."""
TRAINING_S = 2 * 32 * 2e6 / 1e9


def by_own_loss(state):
    return Decision(extra_j=np.nan_to_num(state.loss))


@every_pair(DELAYED_SLOTS, radio=RADIOS, has_server=[False, True], has_battery=[False, True])
def test_they_add_to_the_length_and_the_energy_of_each_round(radio, has_server, has_battery, tmp_path):
    settings = [
        *SERVER * has_server,
        *BATTERY * has_battery,
        *RADIOS[radio],
        FIXED,
        "device.idle_power_w=0.01",
    ]
    plain = rehearse(with_settings(*settings))
    experiment = with_settings(*settings, "policy.extra_s=[0, 2, 2, 2]", "policy.extra_j=[4, 3, 0, 1]")
    run = rehearse(experiment)
    np.testing.assert_equal(run.parameters, plain.parameters)
    for device, extra_j in enumerate([4, 3, 0, 1]):
        assert run.air_s(device) == pytest.approx(plain.air_s(device) + 6 * 2)
        assert run.joules(device) == pytest.approx(plain.joules(device) + 6 * (extra_j + 2 * 0.01))
    log = history(events_of(experiment, run))
    assert frames.rounds(log).query("round == 3").extra_s.tolist() == [0, 2, 2, 2]
    assert frames.devices(log).joules_extra.tolist() == [24, 18, 0, 6]
    summary = summarise(log, experiment, [], tmp_path)
    assert (summary.joules_extra, summary.extra_air_s) == (48, 9)
    parts = summary.joules_compute + summary.joules_tx + summary.joules_rx + summary.joules_idle
    assert summary.joules == pytest.approx(parts + 48)


@pytest.mark.parametrize("scheme", [[], BATTERY], ids=str)
def test_a_round_waits_for_the_longest_sum_of_training_and_extra_time(scheme):
    unequal = ["device.cpu_hz=[1e9, 1e9, 1e9, 2.5e8]", f"policy.extra_s=[{TRAINING_S}, 0, 0, 0]"]
    run = rehearse(with_settings(*scheme, "radio.kind=ideal", FIXED, *unequal))
    assert run.air_s(1) == pytest.approx(6 * 4 * TRAINING_S)


@pytest.mark.parametrize("scheme", [[], SERVER], ids=["gossip", "server"])
def test_a_device_that_cannot_pay_rests_and_pays_none_of_it(scheme):
    free = ["radio.kind=ideal", "device.cycles_per_sample=0", "device.idle_power_w=0"]
    battery = ["budget.joules=[inf, 2.5, inf, inf]", "budget.harvest_joules=0.2"]
    run = rehearse(with_settings(*scheme, *free, *battery, FIXED, "policy.extra_j=1", "policy.extra_s=1"))
    paid = [1, 1, 0, 1, 0, 0]
    assert [(one.choice.trains, one.cost.extra_j, one.cost.extra_air_s) for one in run.reports[1]] == [
        (bool(one), one, one) for one in paid
    ]
    assert run.reports[1][-1].charge.battery_joules == pytest.approx(2.5 + 6 * 0.2 - 3)


@pytest.mark.parametrize("scheme", [[], SERVER], ids=["gossip", "server"])
def test_a_device_that_neither_trains_nor_sends_pays_nothing(scheme):
    idle = ["policy.silent=[2, 3]", "policy.resting=[3]"]
    run = rehearse(with_settings(*scheme, FIXED, *idle, "policy.extra_j=1"))
    assert [run.reports[device][0].cost.extra_j for device in range(4)] == [1, 1, 1, 0]


def test_in_gossip_only_energy_may_follow_from_private_values():
    run = rehearse(with_settings(f"policy.kind={__name__}:by_own_loss"))
    assert run.reports[1][1].cost.extra_j == run.reports[1][0].loss
    with pytest.raises(BadInput, match="extra_s = 1, but the policy reads private values"):
        rehearse(with_settings(FIXED, "policy.private=true", "policy.extra_s=1"))


@pytest.mark.parametrize(
    ("budget", "refused"),
    [
        (["budget.joules=100"], ["extra_s", "extra_j"]),
        (["budget.run_joules=100", "device.idle_power_w=0"], ["extra_j"]),
        (["budget.seconds=100"], ["extra_s"]),
        (["budget.run_seconds=100", *BATTERY], ["extra_s"]),
    ],
    ids=str,
)
@pytest.mark.parametrize("field", ["extra_s", "extra_j"])
def test_budgets_whose_guarantee_they_would_break_are_refused(budget, refused, field):
    experiment = with_settings(*budget, FIXED, f"policy.{field}=1", "rounds=1")
    if field in refused:
        with pytest.raises(
            BadInput, match=f"{field} = 1; expected 0, since .* {budget[0].partition('=')[0]} = 100"
        ):
            rehearse(experiment)
    else:
        assert getattr(rehearse(experiment).reports[0][0].choice, field) == 1


@pytest.mark.parametrize("value", ["-1", "nan", "inf"])
def test_only_finite_costs_are_taken(value):
    with pytest.raises(BadInput, match=f"device 0: extra_j = {value}; expected a number from 0"):
        rehearse(with_settings(FIXED, f"policy.extra_j={value}"))


def test_schedules_without_them_keep_their_bytes():
    run = rehearse(with_settings(*SERVER, FIXED, "policy.extra_j=[0, 0, 0, 1]", "rounds=1"))
    sizes = [(to, len(payload)) for to, header, payload in run.said[0] if header.kind == Kind.SCHEDULE]
    assert sizes == [(1, 64), (2, 64), (3, 64), (3, 16)]
