"""With `aggregation.secure`, nothing that a site has learned by itself leaves it except as a part of a sum.

A seed draws sites or scripts, settings, policies and faults, one of them within a sum.
HEARSAY_DISCLOSURE_SEEDS sets the number of seeds.
"""

import os
from dataclasses import replace

import pytest

from tests.simulation.plan import ALL, Fault
from tests.simulation.secure import check_secrecy, draw_secure, overhear, secure_plan, strike_within_sum

PERMITTING = dict.fromkeys(range(4), 3)


@pytest.mark.parametrize("seed", range(int(os.environ.get("HEARSAY_DISCLOSURE_SEEDS", "6"))))
def test_no_own_values_leave_under_drawn_faults(seed):
    with overhear(*draw_secure(seed)) as fleet:
        check_secrecy(fleet)
        assert any(fleet.rounds[0].values())


@pytest.mark.parametrize("mode", ["sites", "standalone", "scripts"])
def test_sums_wait_for_a_lost_site_which_gets_only_the_common_model(mode):
    kill = Fault("kill", 2, 1, lasts_s=3, delay_s=0.1)
    with overhear(
        secure_plan(mode, kill, rounds=3, validation={"fraction": 0.1 * (mode != "scripts")})
    ) as fleet:
        check_secrecy(fleet)
        assert [fleet.rounds[device] for device in range(3)] == [dict.fromkeys(range(3), True)] * 3
        assert len(set(fleet.final_models().values())) == 1
        assert "device 0 waits up to 25 s for device 2" in fleet.world.transcript


def test_a_sum_that_loses_a_member_is_discarded_and_the_summary_says_so():
    plan = secure_plan("sites", rounds=3, devices=4, transport={"bucket_bytes": 256})
    with overhear(plan, PERMITTING, strike_within_sum(Fault("kill", 3, 1), bucket=2)) as fleet:
        check_secrecy(fleet)
        assert fleet.rounds[0] == {0: True, 1: False, 2: True}
        [(before, _)], [(after, _)] = (fleet.updates[round_][0].values() for round_ in (1, 2))
        assert before.tobytes() == after.tobytes()
        summary = fleet.summary
        assert (summary.how, summary.invalid_reason or "") == ("finished", "")
        assert "were discarded" in summary.model_dump_json()
        assert not summary.reach.warnings


@pytest.mark.parametrize("permitting", [(0, 1, 2), (1, 2, 3)])
def test_sums_wait_unless_every_policy_permits_fewer(permitting):
    plan = secure_plan("sites", Fault("kill", 3, 1, lasts_s=3, delay_s=0.1), rounds=3, devices=4)
    with overhear(plan, dict.fromkeys(permitting, 3)) as fleet:
        check_secrecy(fleet)
        assert sorted(fleet.rounds[3]) == [0, 1, 2]


def test_a_site_that_stays_away_ends_the_run_with_an_error():
    plan = secure_plan(
        "standalone", Fault("kill", 2, 1, delay_s=0.1), runtime={"outage_wall_s": 2, "join_wall_s": 2}
    )
    with overhear(plan, PERMITTING) as fleet:
        check_secrecy(fleet)
        first = fleet.started[0][0]
        assert (first.exit_code, list(fleet.rounds[0])) == (1, [0])
        assert (
            "a sum needs 3 devices, and has lacked device 2 for 2 s (runtime.outage_wall_s)" in first.output
        )


def test_a_resume_does_not_sum_an_update_again_over_other_sites():
    """Round 2 is summed without device 3, which is back when all repeat that round."""
    faults = Fault("kill", 3, 2, delay_s=0.2), Fault("kill", ALL, 3, lasts_s=1, delay_s=0.2)
    plan = secure_plan("standalone", faults[1], replace(faults[0], lasts_s=2.5), rounds=4, devices=4)
    with overhear(plan, PERMITTING) as fleet:
        check_secrecy(fleet)
        assert fleet.rounds[0] == {0: True, 1: True, 2: False, 3: True}


def test_a_resume_does_not_sum_an_update_again_without_a_site():
    """Round 4 is summed over all, and device 3 is lost before the others repeat it."""

    def kill_in_second_pass(fleet, device, position):
        if len(fleet.applied) == 1 and (device, position.round) == (3, 4):
            fleet.later(0.2, fleet._apply, Fault("kill", 3, 4))

    crash = Fault("kill", ALL, 5, lasts_s=1, delay_s=0.2)
    plan = secure_plan("standalone", crash, devices=4, runtime={"checkpoint_every": 3})
    with overhear(plan, PERMITTING, kill_in_second_pass) as fleet:
        check_secrecy(fleet)
        assert [round_ for round_, is_summed in fleet.rounds[0].items() if not is_summed] == [4]
        assert "had been summed over other devices before" in fleet.world.transcript


def test_a_resume_discards_a_round_that_only_some_sites_repeat():
    """Device 2 has lost its checkpoint, so its update would be the only difference between two sums."""
    faults = Fault("kill", ALL, 3, lasts_s=1, delay_s=0.2), Fault("damage", 2, 3, delay_s=0.3)
    with overhear(secure_plan("standalone", *faults, rounds=4)) as fleet:
        check_secrecy(fleet)
        assert fleet.rounds[0] == {0: True, 1: True, 2: False, 3: True}


def test_a_resume_of_all_sites_repeats_the_same_sums_with_new_masks():
    plan = secure_plan("standalone", rounds=4)
    with overhear(plan) as whole:
        expected = whole.final_models()
    with overhear(replace(plan, faults=(Fault("kill", ALL, 3, lasts_s=1, delay_s=0.2),))) as fleet:
        check_secrecy(fleet)
        assert len(fleet.masks) == 3 * (4 + 1)
        assert fleet.final_models() == expected
