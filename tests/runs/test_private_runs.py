"""Private runs with real processes: steps that are lost and taken again count."""

import json

import pytest

from hearsay.planning.plan import make_plan
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.runs import end_session

pytestmark = [pytest.mark.processes, pytest.mark.long]

PRIVATE = ("devices=2", "rounds=12", "training.local_steps=2", "privacy.noise_multiplier=1")


def test_steps_before_an_interruption_count(hold, hearsay, shell, small):
    """Without a checkpoint, the run begins anew, and its log forgets all rounds."""
    hold.after(5)
    run = hearsay(small, *PRIVATE, "runtime.checkpoint_every=100")
    run.wait_until(lambda: sum(report["round"] == 5 for report in run.events("report")) == 2)
    end_session(run.process)
    hold.release()
    code, stdout, stderr = shell("resume", run.out, "--no-figure", "--json")
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["private_steps_per_device"] == [2 * (6 + 12)] * 2
    assert summary["epsilon"] == max(summary["epsilon_per_device"]) > 0


def test_an_interruption_repeats_at_most_one_round(hold, hearsay, shell, small):
    hold.after(5)
    run = hearsay(small, *PRIVATE)
    run.wait_until(lambda: sum(report["round"] == 5 for report in run.events("report")) == 2)
    end_session(run.process)
    hold.release()
    code, stdout, stderr = shell("resume", run.out, "--no-figure", "--json")
    assert code == 0, stderr
    assert max(json.loads(stdout)["private_steps_per_device"]) <= 2 * (12 + 1)


def test_steps_before_a_death_count(hold, hearsay, small):
    """The device has no checkpoint, and its last reports die with it."""
    small.write_text(small.read_text() + '[[fault]]\nkind = "kill"\ndevices = [1]\nround = 4\n')
    hold.after(6)
    run = hearsay(small, *PRIVATE, "rounds=20", "runtime.checkpoint_every=0")
    run.wait_until(lambda: run.events("returned"))
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    later = [one["local_steps"] for one in run.events("report") if one["device"] == 1 and one["round"] >= 4]
    assert json.loads(stdout)["private_steps_per_device"][1] == 2 * 4 + sum(later)


def test_terminal_says_that_the_budget_ended_training(whole_run):
    assert (
        "max_epsilon = 4 ended the training of 2 of 2" in whole_run(*PRIVATE, "privacy.max_epsilon=4").table
    )


def test_seeded_noise_is_a_warning_and_a_mark(whole_run):
    run = whole_run(*PRIVATE, "privacy.max_epsilon=4")
    [caveat] = run.summary["epsilon_caveats"]
    assert "privacy.secret" in caveat
    assert caveat in run.summary["warnings"]
    assert "(no guarantee)" in run.table


def test_plan_counts_only_steps_within_the_budget():
    file = ROOT / "experiments/private.toml"
    costly = ["device.cycles_per_sample=2e6"]  # so that the steps decide the energy
    limited, free = (make_plan(load(file, [*costly, *more])) for more in ((), ("privacy.max_epsilon=inf",)))
    assert 3.9 < limited.epsilon <= 4 < free.epsilon
    assert limited.run.joules < 0.95 * free.run.joules
    assert [any("max_epsilon = 4 ends" in line for line in one.warnings) for one in (limited, free)] == [
        True,
        False,
    ]
    assert {work.binding for work in limited.run.devices} == {None}
    assert limited.theory.unknown.startswith("privacy.noise_multiplier")


def test_run_and_plan_agree_that_sampled_clients_spend_their_epsilon(hearsay, small):
    settings = ["method=fedavg", "devices=4", "rounds=16", "aggregation.participation=0.25"]
    settings += ["privacy.epsilon=8", "resources.devices_per_process=2"]
    code, stdout, stderr = hearsay(small, *settings).finish()
    assert code == 0, stderr
    summary, plan = json.loads(stdout), make_plan(load(small, settings))
    assert summary["epsilon"] == pytest.approx(plan.epsilon)
    assert all(7.8 < epsilon <= 8 for epsilon in summary["epsilon_per_device"])
