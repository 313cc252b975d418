"""The running clock, which excludes time in which the process was suspended."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.host.running_clock import MAX_GAP_S, RunningClock

STEPS = st.lists(st.tuples(st.floats(0, 100), st.floats(0, 100)), max_size=30)
"""Seconds between two readings, and seconds of computing in between."""


class Host:
    """A host whose clocks are set by hand."""

    def __init__(self):
        self.wall_s, self.computed_s = 1e6, 1e3

    def passes(self, wall_s, computed_s=0.0):
        self.wall_s += wall_s
        self.computed_s += computed_s

    def clock(self, *, counts_computing=False):
        computed = [lambda: self.computed_s] if counts_computing else []
        return RunningClock(lambda: self.wall_s, *computed)


@given(STEPS)
def test_clock_is_never_faster_than_the_host(steps):
    host = Host()
    clocks, before, passed_s = (host.clock(), host.clock(counts_computing=True)), (0.0, 0.0), 0.0
    for wall_s, computed_s in steps:
        host.passes(wall_s, computed_s)
        passed_s += wall_s
        now = tuple(clock() for clock in clocks)
        assert all(earlier <= later for earlier, later in zip(before, now, strict=True))
        assert now[0] <= now[1] + 1e-6  # rounding of a clock that began at 1e6
        assert now[1] <= passed_s + 1e-6
        before = now


@given(st.lists(st.floats(0, MAX_GAP_S), max_size=100))
def test_clock_equals_host_while_running(waits):
    host = Host()
    clock = host.clock()
    for wait_s in waits:
        host.passes(wait_s)
        clock()
    assert clock() == pytest.approx(sum(waits), abs=1e-6)


@given(st.floats(MAX_GAP_S, 1e7), st.integers(0, 5))
def test_suspension_counts_at_most_max_gap(stopped_s, num_waits):
    host = Host()
    clock = host.clock()
    for _ in range(num_waits):
        host.passes(MAX_GAP_S)
        clock()
    host.passes(stopped_s)
    assert clock() == pytest.approx((num_waits + 1) * MAX_GAP_S, abs=1e-6)


def test_counting_of_computing_time():
    host = Host()
    deaf, learning = host.clock(), host.clock(counts_computing=True)
    host.passes(30.0, 29.0)
    assert deaf() == MAX_GAP_S
    assert learning() == 29.0 + MAX_GAP_S
    host.passes(100.0, 0.0)
    assert learning() == 29.0 + 2 * MAX_GAP_S
