"""`hearsay plan` begins with its answer, and prints further tables only on request."""

import pytest

import hearsay.planning.plan
from hearsay.planning.answer import answer_lines
from protocol.errors import BadInput
from tests.support.cli import invoke

TITLES = ("spectral gap", "costs per device", "convergence theory", "lora", "samples per class")


@pytest.mark.parametrize(
    ("options", "titles"),
    [
        ((), TITLES[:1]),
        (("--details",), TITLES),
        (("--profiles", "lora"), ("spectral gap", "lora")),
        (("--battery-wh", "1"), ("spectral gap", "lora")),
        (("--calibrate", "3"), TITLES[:3]),
    ],
)
def test_tables(planned, small, monkeypatch, options, titles):
    monkeypatch.setattr("hearsay.planning.profiles.describe", hearsay.planning.plan.describe)
    monkeypatch.setattr("hearsay.planning.calibration.run_calibration", lambda experiment, *_: experiment)
    text = invoke("plan", small, "--set", "training.batch_size=500", *options).stdout
    assert text.startswith(f"The run takes {planned('training.batch_size=500').run.air_s:.3g} s")
    assert tuple(title for title in TITLES if title in text) == titles
    assert "warning: training.batch_size" in (text if options else text.partition("┌")[0])


@pytest.mark.parametrize(
    ("setting", "limit"), [("radio.bandwidth_hz=1e4", "The radio"), ("device.cpu_hz=1e7", "Computation")]
)
def test_share_of_communication(planned, setting, limit):
    plan = planned(setting)
    compute_s = plan.rounds * plan.run.devices[0].local_steps_mean * plan.hardware[0].local_step_air_s
    share = 1 - compute_s / plan.run.air_s
    assert f"{limit} limits the speed: communication takes {share:.0%} of a round." in answer_lines(plan)


def test_a_hidden_exchange_is_no_limit(planned):
    settings = ("training.local_steps=10", "aggregation.overlap_steps=9")
    usual = planned(*settings)
    own = usual.hardware[0]
    cpu_hz = 0.8 * own.cpu_hz * 10 * own.local_step_air_s / usual.aggregation.air_s
    plan = planned(*settings, f"device.cpu_hz={cpu_hz}")
    assert plan.aggregation.air_s > plan.run.air_s / plan.rounds / 2
    assert "Computation limits" in " ".join(answer_lines(plan))


@pytest.mark.parametrize("attempts", [1, 4])
def test_loss_is_that_of_one_attempt(planned, small, monkeypatch, attempts):
    monkeypatch.setattr("hearsay.planning.profiles.describe", hearsay.planning.plan.describe)
    text = invoke("plan", small, "--set", f"radio.max_attempts={attempts}").stdout
    assert ("before retransmissions" in text) == (attempts > 1)


def test_budget(planned):
    third_j = planned().run.devices[1].joules / 3
    text = " ".join(answer_lines(planned(f"budget.joules=[inf, {third_j}, inf, inf]")))
    assert "The bottleneck is device 1 (its energy budget" in text


def test_packet_loss(planned):
    text = " ".join(answer_lines(planned("radio.packet_loss=0.1")))
    assert "lose 10.00% of their packets" in text
    assert "19.00% that are lost in either direction" in text


def test_nothing_simulated(planned):
    [line] = answer_lines(planned("radio.kind=ideal", "runtime.clock=wall"))
    assert "not simulated" in line


def test_no_limit_is_named_without_the_cost_of_computing(planned):
    answer = " ".join(answer_lines(planned("device.cycles_per_sample=0")))
    assert "no time for computing" in answer
    assert "limits" not in answer


def test_too_few_samples_are_refused_before_the_network_is_planned(small, monkeypatch):
    monkeypatch.setattr("hearsay.planning.plan.lay_out", None)
    with pytest.raises(BadInput, match="samples cannot give 1000 devices"):
        hearsay.plan(small, {"devices": 1000})
