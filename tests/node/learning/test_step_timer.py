"""Timed rounds of the built-in trainer, with a clock that the tests set."""

from itertools import count
from types import SimpleNamespace

import numpy as np
import pytest
from pydantic import ValidationError

from node.learning.schedule import Schedule
from node.learning.step_timer import StepTimer
from tests.support.rehearsal import experiment_of, rehearse

CLOCK = "node.learning.step_timer.monotonic"


@pytest.fixture
def steps_of(monkeypatch):
    """Return a function that gives the steps of rounds with a limit of 10 s, and up to 20 steps."""
    now_s = [0.0]
    monkeypatch.setattr(CLOCK, lambda: now_s[0])
    timer = StepTimer(10)

    def take_round(step_s, *, before=None, interrupts=()):
        timer.begin_round()
        for number in range(1, 21):
            is_last = timer.is_last_step_due
            if number in interrupts:
                timer.interrupt()
            now_s[0] += step_s + (before or {}).get(number, 0)
            timer.end_step()
            if is_last:
                break
        return number

    return take_round


@pytest.mark.parametrize(("step_s", "steps"), [(0.1, 20), (1, 10), (2.4, 4), (2.1, 5), (9, 1), (50, 1)])
def test_last_step_ends_nearest_to_the_limit(steps_of, step_s, steps):
    steps_of(step_s)
    assert [steps_of(step_s) for _ in range(3)] == [steps] * 3


def test_evaluation_between_rounds_costs_no_steps(steps_of):
    steps_of(1, before={1: 100, 2: 100})  # a compiler
    assert [steps_of(1, before={1: 30}) for _ in range(3)] == [10] * 3


def test_announced_evaluation_within_a_round_costs_no_steps(steps_of):
    assert steps_of(1, before={6: 30}, interrupts=[6]) == 10
    assert steps_of(1, before={6: 30}) == 7


def test_steps_follow_a_changing_speed_even_if_each_is_logged(steps_of):
    for interrupts in ((), range(21)):
        for step_s, steps in ((1, 10), (20, 1), (0.1, 20), (2.5, 4)):
            assert [steps_of(step_s, interrupts=interrupts) for _ in range(5)][-1] == steps


@pytest.mark.parametrize(
    "aggregation",
    [
        {"correction": "none"},
        {"kind": "tree", "correction": "outer"},
        {"kind": "server", "participation": 0.5},
        {"kind": "server", "correction": "scaffold"},
    ],
)
def test_timed_round_equals_one_with_fewer_steps(monkeypatch, aggregation):
    monkeypatch.setattr(CLOCK, count().__next__)  # each step takes a second
    common = {"aggregation": aggregation, "radio": {"kind": "ideal"}}
    timed = rehearse(experiment_of(training={"local_steps": 12, "local_wall_s": 4.0}, **common))
    short = rehearse(experiment_of(training={"local_steps": 4}, **common))
    for name, x in short.parameters.items():
        np.testing.assert_allclose(timed.parameters[name], x, atol=1e-6)
    for device, reports in short.reports.items():
        assert [one.local_steps for one in timed.reports[device]] == [one.local_steps for one in reports]
        assert timed.joules(device) == pytest.approx(short.joules(device))


def test_schedule_advances_with_the_rounds(monkeypatch):
    monkeypatch.setattr(CLOCK, count().__next__)
    steps = set()
    monkeypatch.setattr(Schedule, "factor", lambda _, step, round_: steps.add(step) or 1.0)
    rehearse(experiment_of(rounds=2, training={"local_steps": 10, "local_wall_s": 4.0, "schedule": "linear"}))
    assert steps == {0, 1, 2, 3, 10, 11, 12, 13}


def test_default_correction_gives_way():
    assert experiment_of(training={"local_steps": 4}).correction == "exact_diffusion"
    assert experiment_of(training={"local_steps": 4, "local_wall_s": 1.0}).correction == "none"


@pytest.mark.parametrize(
    "changes", [{"aggregation": {"correction": "exact_diffusion"}}, {"privacy": {"noise_multiplier": 1.0}}]
)
def test_settings_that_need_fixed_steps_are_refused(changes):
    with pytest.raises(ValidationError, match=r"cannot be combined with training.local_wall_s = 1 "):
        experiment_of(training={"local_steps": 4, "local_wall_s": 1.0}, **changes)


def test_steps_include_the_pending_work_of_a_gpu(monkeypatch):
    """The host launches each step at once, and the GPU takes 3 s for it."""
    now_s = [0.0]

    def synchronize():
        now_s[0] += 3

    monkeypatch.setattr(CLOCK, lambda: now_s[0])
    monkeypatch.setattr("torch.cuda.current_stream", {"gpu": SimpleNamespace(synchronize=synchronize)}.get)
    timer = StepTimer(10, [SimpleNamespace(is_cuda=True, device="gpu")])
    for _ in range(3):
        timer.end_step()
    assert timer.is_last_step_due
