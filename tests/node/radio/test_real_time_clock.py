"""The paced clock: waiting, missed deadlines, and their effect on a run."""

import pytest

from coordinator.results.summary.pacing import MAX_MISSED
from node.control.control import SLICE_WALL_S, Leave
from node.radio import real_time_clock as pace
from node.radio.real_time_clock import RealTimeClock, WallTimeClock
from protocol.errors import EXIT_FAILED, BadInput
from protocol.experiment.files.resolve import parse
from protocol.experiment.sections.runtime import Runtime
from tests.support.devices import membership_of
from tests.support.runs import COMPUTE_AIR_S, SUPERFRAME_AIR_S

BEGAN_S = 1000.0


class Host:
    """A host clock that advances only while a device waits, and its control plane."""

    def __init__(self, *, woken_after_s=None, overslept_s=0.0):
        self.now_s = BEGAN_S
        self.waits = []
        self.num_handled = 0
        self._woken_after_s = woken_after_s
        self._overslept_s = overslept_s

    def monotonic(self):
        return self.now_s

    def wait(self, wall_s):
        """Wait like the control plane: a message may end the wait early, and the host may oversleep."""
        assert wall_s > 0
        self.waits.append(wall_s)
        self.now_s += min(wall_s, self._woken_after_s or wall_s) + self._overslept_s

    def news(self):
        self.num_handled += 1
        return []


@pytest.fixture
def begin(monkeypatch):
    """Return a function that starts the clock on a simulated host; times are exact in binary."""

    def begin(host=None, *, clock="paced", scale=2.0, slack_s=0.25):
        host = host or Host()
        monkeypatch.setattr(pace, "monotonic", host.monotonic)
        timer = RealTimeClock(Runtime(clock=clock, time_scale=scale, deadline_slack_wall_s=slack_s))
        return host, lambda air_s: timer.wait_until(air_s, membership_of(host)), timer

    return begin


@pytest.mark.parametrize("clock", ["virtual", "wall"])
def test_other_clocks_do_not_wait(begin, clock):
    host, wait_until, timer = begin(clock=clock)
    wait_until(1e9)
    host.now_s += 1e6
    wait_until(1.0)
    assert (host.waits, host.num_handled, timer.missed()) == ([], 0, 0)


def test_time_scale(begin):
    host, wait_until, timer = begin(scale=2.0)
    wait_until(3.0)
    assert host.now_s == BEGAN_S + 6.0
    host, wait_until, timer = begin(scale=0.5)
    wait_until(3.0)
    assert host.now_s == BEGAN_S + 1.5
    assert timer.missed() == 0


def test_control_messages_while_waiting(begin):
    host, wait_until, _ = begin()
    wait_until(2.25)
    assert sum(host.waits) == 4.5
    assert max(host.waits) <= SLICE_WALL_S
    assert host.num_handled == len(host.waits)


def test_wait_continues_after_a_message(begin):
    host, wait_until, _ = begin(Host(woken_after_s=0.125))
    wait_until(0.5)
    assert host.now_s == BEGAN_S + 1.0
    assert host.num_handled == 8


def test_stop_ends_the_wait(begin):
    host, wait_until, _ = begin()

    def news():
        raise Leave("told to stop")

    host.news = news
    with pytest.raises(Leave):
        wait_until(100.0)
    assert host.now_s == BEGAN_S + SLICE_WALL_S


def test_oversleeping_does_not_add_up(begin):
    host, wait_until, timer = begin(Host(overslept_s=0.125))
    for air_s in (0.25, 0.5, 0.75):
        wait_until(air_s)
        assert host.now_s == BEGAN_S + 2 * air_s + 0.125
    assert timer.missed() == 0


def test_missed_deadline(begin):
    host, wait_until, timer = begin(slack_s=0.25)
    host.now_s = BEGAN_S + 2.25
    wait_until(1.0)  # due at 2: late by exactly the slack
    assert timer.missed() == 0
    host.now_s = BEGAN_S + 2.5
    wait_until(1.0)
    assert timer.missed() == 1
    assert host.waits == []
    wait_until(2.0)  # due at 4: on time again
    assert host.now_s == BEGAN_S + 4.0
    assert timer.missed() == 0


def test_missed_deadlines_since_the_last_call(begin):
    host, wait_until, timer = begin()
    host.now_s += 100
    for air_s in (1.0, 2.0, 3.0):
        wait_until(air_s)
    assert timer.missed() == 3
    assert timer.missed() == 0


def wall_time_rounds(monkeypatch, host_exchanges_s, *, steps_s=2.0, exchange_s=1.0, slack_s=0.25):
    """Return the period of each round, and whether it was late, if the host takes so long for exchanges."""
    host = Host()
    monkeypatch.setattr(pace, "monotonic", host.monotonic)
    timer = WallTimeClock(Runtime(clock="paced", deadline_slack_wall_s=slack_s))
    air_s = 0.0
    rounds = []
    for host_s in host_exchanges_s:
        began_s = host.now_s
        host.now_s += steps_s
        air_s += timer.lap_wall_s()
        timer.wait_until(air_s, membership_of(host))
        host.now_s += host_s
        air_s += exchange_s
        timer.wait_until(air_s, membership_of(host))
        rounds.append((host.now_s - began_s, timer.missed()))
    return rounds


def test_a_delay_does_not_change_later_rounds(monkeypatch):
    rounds = wall_time_rounds(monkeypatch, [9, 0.5, 5, 0.5, 0.5])
    assert rounds == [(11, 0), (3, 0), (7, 1), (3, 0), (3, 0)]


def test_a_small_part_of_a_long_round_is_no_delay(monkeypatch):
    assert wall_time_rounds(monkeypatch, [2] * 3, steps_s=64) == [(66, 0)] * 3


def test_slack_does_not_hide_a_host_that_is_always_late(monkeypatch):
    rounds = wall_time_rounds(monkeypatch, [1 / 8] * 6, steps_s=0, exchange_s=1 / 64)
    assert [is_late for _, is_late in rounds] == [0, 0, 0, 1, 1, 1]


@pytest.mark.parametrize("clock", [RealTimeClock, WallTimeClock])
def test_a_loaded_checkpoint_is_not_waited_for(monkeypatch, clock):
    host = Host()
    monkeypatch.setattr(pace, "monotonic", host.monotonic)
    timer = clock(Runtime(clock="paced"))
    timer.restart(500.0)
    timer.wait_until(501.0, membership_of(host))
    assert host.now_s == BEGAN_S + 1


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"runtime": {}}, 'needs runtime.clock = "paced"'),
        ({"runtime": {"clock": "paced", "time_scale": 0.5}}, "time_scale = 0.5: must be at least 1"),
        ({"aggregation": {"staleness_rounds": 1}}, "wait for the slowest device"),
        ({"aggregation": {"round_deadline_air_s": 1}}, "wait for the slowest device"),
        ({"budget": {"joules": 1}}, "the cost of computing in advance"),
    ],
)
def test_wall_time_is_refused(settings, reason):
    with pytest.raises(BadInput, match=reason):
        parse({"device": {"compute": "wall"}, "runtime": {"clock": "paced"}} | settings, source="test")


def test_wall_time_allows_gpus_and_threads():
    runtime = {"clock": "paced", "torch_threads": 4}
    assert parse({"device": {"compute": "wall"}, "runtime": runtime}, source="test").may_use_gpus


@pytest.mark.processes
def test_paced_run(whole_run):
    # Seconds of slack, since the test must not depend on whether the host is on time to 20 ms.
    run = whole_run("runtime.clock=paced", "runtime.time_scale=2", "runtime.deadline_slack_wall_s=10")
    summary, virtual = run.summary, whole_run().summary
    assert (summary["clock"], summary["valid"], summary["invalid_reason"]) == ("paced", True, "")
    assert summary["deadlines_missed"] == summary["frames_missing_wall"] == 0
    # Computing ends within the second superframe, after some slots; all frames are sent after the third.
    assert SUPERFRAME_AIR_S < COMPUTE_AIR_S < 2 * SUPERFRAME_AIR_S
    assert summary["air_s"] == virtual["air_s"] == pytest.approx(6 * 3 * SUPERFRAME_AIR_S, rel=1e-12)
    # The coordinator's clock starts after it has sent Start: on a busy host a few time slices after the
    # devices'.
    assert summary["wall_s"] > 2 * summary["air_s"] - 0.1
    assert all(report["stages_wall_s"]["pace"] > 0 for report in run.events("report"))
    assert "INVALID" not in run.table
    assert run.parameters().keys() == whole_run().parameters().keys()
    for name, x in whole_run().parameters().items():
        assert (run.parameters()[name] == x).all()


@pytest.mark.processes
def test_paced_run_on_a_slow_host(whole_run):
    settings = ("runtime.clock=paced", "runtime.time_scale=1e-6", "runtime.deadline_slack_wall_s=1e-6")
    run = whole_run(*settings, code=EXIT_FAILED)
    summary = run.summary
    num_deadlines = (1 + 1) * 4 * 6  # before the exchange, and after it
    assert MAX_MISSED * num_deadlines < summary["deadlines_missed"] <= num_deadlines
    assert summary["deadlines_missed"] == sum(r["deadlines_missed"] for r in run.events("report"))
    assert summary["valid"] is False
    assert summary["invalid_reason"] == (
        f"{summary['deadlines_missed']} of {num_deadlines} deadlines were missed by more than 1e-06 s: "
        f"this host is too slow for runtime.time_scale = 1e-06, or the run was suspended "
        '(if local steps are slower than their model, set device.compute = "wall" to count real time)'
    )
    assert run.table.endswith(f"hearsay: the results are not valid: {summary['invalid_reason']}\n")
    assert summary["air_s"] == whole_run().summary["air_s"]  # simulated time does not depend on the host


@pytest.mark.processes
def test_wall_clock_run(whole_run):
    run = whole_run("runtime.clock=wall")
    summary = run.summary
    simulated = {what: value for what, value in summary.items() if "air_s" in what or "joules" in what}
    assert simulated.keys() == {
        *(f"{what}air_s" for what in ("", "compute_", "tx_", "slot_wait_", "extra_")),
        *(f"joules{what}" for what in ("", "_compute", "_tx", "_rx", "_idle", "_per_device", "_per_link")),
        "joules_extra",
    }
    assert simulated.pop("joules_per_device") == []
    assert simulated.pop("joules_per_link") == {}
    assert set(simulated.values()) == {None}
    assert (summary["clock"], summary["valid"]) == ("wall", True)
    assert run.events("started")[0]["clock"] == "wall"  # the report needs this to omit simulated time
    for name, x in whole_run().parameters().items():  # clocks do not affect the parameters
        assert (run.parameters()[name] == x).all()
