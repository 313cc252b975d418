"""Validity, warnings and the progress line when a real network fails, from handwritten logs."""

from io import StringIO

import pytest
from rich.console import Console

from coordinator.results.history.history import history
from coordinator.results.history.run_state import RunState
from coordinator.results.log.events import Died, Left, Returned, parse_event
from coordinator.results.log.real_totals import MAX_OUTAGES
from coordinator.results.log.thinning import thin
from coordinator.results.summary.summary import summarise
from hearsay.terminal.live_view import LiveView
from protocol.experiment.experiment import Experiment
from protocol.wire.traffic import LinkTraffic
from tests.support.builders import make_link, make_report
from tests.support.logs import STARTED

ROUNDS = 50
UP, DOWN = LinkTraffic(route="direct", bytes_sent=9, bytes_received=9), LinkTraffic()
DEADLINE = {"round_deadline_wall_s": 5}


def log(cut, *, devices=2, why="wall", traffic=DOWN, is_real=True, rounds=ROUNDS, last=None):
    """Return a run on a complete graph; cut(a, b, round): whether a link misses its frames.

    last: device -> number of rounds that it reports.
    """
    events = [STARTED.model_copy(update={"pids": (1,) * devices, "num_samples": (4,) * devices})]
    for round_ in range(rounds):
        for a in (a for a in range(devices) if round_ < (last or {}).get(a, rounds)):
            others = {b: cut(min(a, b), max(a, b), round_) for b in range(devices) if b != a}
            links = {
                b: make_link(missing=why, attempts=0) if is_cut else make_link()
                for b, is_cut in others.items()
            }
            real = {b: traffic if is_cut else UP for b, is_cut in others.items() if is_real}
            events.append(make_report(a, round_, links=links, traffic=real))
    return events


def summary_of(events, **settings):
    experiment = Experiment(devices=len(events[0].pids), rounds=ROUNDS, **settings)
    return summarise(history(events), experiment, [], "here")


def after_3(a, b, round_):
    return round_ >= 3


def test_network_that_ends_all_exchange_invalidates_run():
    summary = summary_of(log(after_3))
    assert not summary.valid
    assert "ended all exchange after round 3 of 50, so devices 0, 1 trained alone" in summary.invalid_reason
    assert not summary_of(log(after_3), runtime=DEADLINE).valid
    assert not summary_of(log(lambda *_: True), runtime=DEADLINE).valid


@pytest.mark.parametrize(("first", "is_valid"), [(45, False), (46, True)])
def test_outage_is_long_from_a_tenth_of_the_rounds(first, is_valid):
    summary = summary_of(log(lambda a, b, round_: round_ >= first))
    assert (summary.valid, not summary.warnings) == (is_valid, is_valid)


def test_outage_that_ends_is_a_warning():
    summary = summary_of(log(lambda a, b, round_: 3 <= round_ < 30))
    assert summary.valid
    [warning] = summary.warnings
    assert "cut off from all neighbours: device 0 in rounds 4 to 30, device 1 in rounds 4 to 30;" in warning


def test_one_of_three_devices_is_cut_off():
    summary = summary_of(log(lambda a, b, round_: b == 2 and round_ >= 3, devices=3))
    assert summary.valid
    [warning] = summary.warnings
    assert "neighbours: device 2 in rounds 4 to 50;" in warning


def test_broken_link_is_a_warning():
    summary = summary_of(log(lambda a, b, round_: (a, b) == (0, 2) and round_ >= 3, devices=3))
    assert summary.valid
    [warning] = summary.warnings
    assert "47 of 50 from device 2 to 0, 47 of 50 from device 0 to 2;" in warning


@pytest.mark.parametrize(
    ("event", "is_valid"),
    [
        (Died(device=1, rounds=3, reason="", cause="silent", wall_s=1.0), False),
        (Died(device=1, rounds=3, reason="", cause="silent", wall_s=1.0, fault=0), True),
        (Died(device=1, rounds=3, reason="", cause="disconnected", wall_s=1.0), True),
        (Left(device=1, rounds=3, reason="its budget is spent"), True),
    ],
    ids=["vanished", "planned kill", "crash", "budget"],
)
def test_only_neighbour_is_gone(event, is_valid):
    summary = summary_of([*log(after_3, why="dead", last={1: 3}), event])
    assert summary.valid == is_valid
    is_unplanned = event.kind == "died" and event.fault is None
    assert ("device 1 after round 3 (or its" in "".join(summary.warnings)) == is_unplanned


def with_return(cause, back):
    """Return a run of three devices, of which the last is lost after round 3 and returns in round `back`."""
    events = log(lambda a, b, round_: b == 2 and 3 <= round_ < back, devices=3, why="dead")
    before, after = events[: 1 + 3 * back], events[1 + 3 * back :]
    before = [one for one in before if one.kind != "report" or one.device != 2 or one.round < 3]
    death = Died(device=2, rounds=3, reason="", cause=cause, wall_s=1.0)
    return [*before, death, Returned(device=2, incarnation=1, pid=2, wall_s=2.0), *after]


@pytest.mark.parametrize("cause", ["silent", "disconnected", "restarted"])
def test_long_absence_is_a_warning_also_after_a_return(cause):
    warning, _accident = summary_of(with_return(cause, 30)).warnings
    assert "cut off from all neighbours: device 2 after round 3 until round 30 (or its" in warning
    short = summary_of(with_return(cause, 7))
    assert short.warnings == short.accidents != ()


def test_progress_never_runs_backwards():
    state, rounds = RunState(3, ()), []
    for event in with_return("disconnected", 30):
        state.apply(event)
        rounds.append(state.rounds)
    assert rounds == sorted(rounds)
    assert rounds[-1] == ROUNDS


def test_run_whose_neighbours_never_join_is_not_valid():
    started = STARTED.model_copy(update={"num_samples": (4, 0), "pids": (1, 0), "absent": (1,)})
    summary = summary_of([started, *(make_report(0, round_, links={}) for round_ in range(ROUNDS))])
    assert "no neighbour joined in time" in summary.invalid_reason


@pytest.mark.parametrize("kind", ["partition", "mute", "corrupt"])
def test_planned_fault_explains_only_its_outage(kind):
    fault = {"kind": kind, "devices": (0,), "round": 3, "rounds": 5}
    planned = summary_of(log(after_3), fault=(fault,))
    assert (planned.valid, planned.warnings) == (True, ())
    later = log(lambda a, b, round_: 3 <= round_ < 8 or round_ >= 20)
    assert "after round 20 of 50" in summary_of(later, fault=(fault,)).invalid_reason


@pytest.mark.parametrize(
    "how", [{"why": "air", "traffic": UP}, {"is_real": False}], ids=["radio", "one host"]
)
def test_other_losses_are_not_due_to_the_network(how):
    summary = summary_of(log(after_3, **how))
    assert (summary.valid, summary.warnings) == (True, ())


def test_restarted_device_may_be_out_of_step_on_a_working_link():
    returned = Returned(device=1, incarnation=1, pid=2, wall_s=0.0)
    assert summary_of([*log(after_3, traffic=UP), returned]).valid
    assert not summary_of([*log(after_3), returned]).valid


@pytest.mark.parametrize("first", [0, 3])
def test_slow_link_that_a_deadline_leaves_out_is_a_warning(first):
    summary = summary_of(log(lambda a, b, round_: round_ >= first, traffic=UP), runtime=DEADLINE)
    assert summary.valid
    [warning] = summary.warnings
    assert warning.startswith(
        f"runtime.round_deadline_wall_s = 5 dropped late frames: {50 - first} of 50 from"
    )


def test_long_outage_is_kept_among_many_short_ones():
    events = log(lambda a, b, round_: round_ in range(3, 30) or round_ % 2, rounds=100)
    assert len(history(events).devices[0].real.outages) == MAX_OUTAGES
    assert "device 0 in rounds 4 to 30" in summary_of(events).warnings[0]


@pytest.mark.parametrize("why", ["wall", "dead"])
def test_thinned_log_has_the_same_verdict(why):
    events = log(lambda a, b, round_: round_ in (3, 4, 8) or round_ >= 20, why=why)
    events += [Died(device=1, rounds=20, reason="", cause="silent", wall_s=1.0)] * (why == "dead")
    lines = [event.model_dump_json().encode() + b"\n" for event in events]
    thinned = list(thin(lambda: lines, 10, ROUNDS))
    assert len(thinned) < len(lines)
    assert b"outages" not in b"".join(thinned)
    whole, thin_ = summary_of(events), summary_of(list(map(parse_event, thinned)))
    assert "after round 20 of 50" in whole.invalid_reason
    assert (thin_.invalid_reason, thin_.warnings) == (whole.invalid_reason, whole.warnings)


@pytest.mark.parametrize("is_terminal", [False, True])
def test_progress_shows_missing_frames(is_terminal):
    def shown(events):
        console = Console(file=StringIO(), force_terminal=is_terminal, width=120, _environ={"TERM": "xterm"})
        with LiveView(console, Experiment(devices=2, rounds=ROUNDS), "run") as view:
            for event in events:
                view.show(event)
        return console.file.getvalue()

    assert "frames missing 94 of 100" in shown(log(after_3))
    assert "missing" not in shown(log(lambda *_: False))
