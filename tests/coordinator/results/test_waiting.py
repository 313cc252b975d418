"""What the summary says about the waiting of sites, their steps, and simulated costs."""

import json

import pytest

from coordinator.results.history.history import history
from coordinator.results.log.events import parse_event
from coordinator.results.log.thinning import thin
from coordinator.results.summary.notebook import as_text
from coordinator.results.summary.summary import Summary, summarise
from coordinator.results.summary.table import summary_parts
from tests.support.waiting import BUILT_IN, SCRIPTS, TIMED, waiting_log


def thinned(events):
    lines = [event.model_dump_json().encode() + b"\n" for event in events]
    kept = [parse_event(line) for line in thin(lambda: lines, 7, events[-1].rounds[0])]
    assert len(kept) < len(events) / 2
    return kept


@pytest.fixture
def summary_of(tmp_path):
    def summary(*arguments, change=list, **options):
        experiment, events = waiting_log(*arguments, **options)
        return summarise(history(change(events)), experiment, [], tmp_path)

    return summary


def printed(summary):
    return " ".join(as_text(summary_parts(summary)).split())


@pytest.mark.parametrize("change", [list, thinned])
def test_a_slow_site_is_named_with_the_time_of_the_fast_ones(summary_of, change):
    summary = summary_of([1.0, 5.0, 1.2], rounds=50, change=change)
    waiting = summary.waiting
    assert [one.wait_wall_s for one in waiting.devices] == pytest.approx([200, 0, 190])
    assert [one.local_steps for one in waiting.devices] == [500] * 3
    assert (waiting.slow_devices, waiting.suggested_local_wall_s) == ((1,), 1.1)
    text = printed(summary)
    assert "devices 0, 2 waited 78% of the time, mostly for device 1" in text
    assert "set training.local_wall_s = 1.1" in text
    assert "│ 0 │ 500 │ 10.0 │ 50.00 │ 200.00 │ 80% │" in text
    assert "bit for bit" not in text
    assert "links" not in text


@pytest.mark.parametrize(
    ("train", "options"),
    [
        pytest.param([1.0, 1.2, 1.3], {}, id="similar"),
        pytest.param([1.0, 1.0, 1.0], {"link_s": 0.5}, id="a short exchange"),
        pytest.param([0.001, 0.005, 0.001], {}, id="a fraction of a second in all"),
        pytest.param(lambda k: [1 + 4 * (k % 3 == d) for d in range(3)], {"rounds": 21}, id="slow in turn"),
        pytest.param([1.0] + [3.0] * 7, {}, id="one fast site among many"),
        pytest.param(
            lambda k: [1.0, 1.0, 1.0 * (k < 5)], {"steps": lambda k: [10, 10, 10 * (k < 5)]}, id="short loop"
        ),
    ],
)
def test_nothing_is_blamed_without_a_cause_that_matters(summary_of, train, options):
    waiting = summary_of(train, **options).waiting
    assert (waiting.slow_devices, waiting.suggested_local_wall_s, waiting.findings) == ((), None, ())


def test_waiting_for_the_links_blames_no_device(summary_of):
    waiting = summary_of([0.1, 0.5, 0.1], link_s=4.5).waiting
    [finding] = waiting.findings
    assert finding.startswith("all devices waited for the links, which took 90% of a round")
    assert (waiting.slow_devices, waiting.suggested_local_wall_s) == ((), None)


@pytest.mark.parametrize(
    ("train", "settings", "options"),
    [
        pytest.param(lambda k: [1 + 10 * (k % 5 == 4), 1, 1], SCRIPTS, {}, id="in every fifth round"),
        pytest.param([3.0, 1.0, 1.0], TIMED, {}, id="beyond the time limit"),
        pytest.param([1.0, 1.0, 1.0], BUILT_IN, {"unmeasured": [2, 0, 0]}, id="of the built-in trainer"),
    ],
)
def test_slow_evaluations_are_blamed_neither_on_steps_nor_on_links(summary_of, train, settings, options):
    waiting = summary_of(train, settings, **options).waiting
    [finding] = waiting.findings
    assert "mostly for device 0" in finding
    assert "2 s more per round went into other work" in finding
    assert (waiting.slow_devices, waiting.suggested_local_wall_s) == ((0,), None)


@pytest.mark.parametrize(
    ("settings", "steps"),
    [
        ({"training": {"local_steps": 1}}, [1, 1]),
        (BUILT_IN | {"aggregation": {"correction": "exact_diffusion"}}, None),
        (TIMED, [10, 1]),
    ],
)
def test_no_time_limit_is_suggested_that_would_be_refused_or_useless(summary_of, settings, steps):
    waiting = summary_of([1.0, 5.0], settings, steps=steps).waiting
    assert (waiting.slow_devices, waiting.suggested_local_wall_s) == ((1,), None)
    assert "set training.local_wall_s" not in waiting.findings[0]


def test_simulated_devices_have_no_waiting(summary_of):
    summary = summary_of([1.0, 5.0, 1.0], at_sites=False)
    assert summary.waiting is None
    assert "waiting" not in printed(summary).partition("run folder")[0]


@pytest.mark.parametrize(("pids", "waits"), [((1, 2, 3), [20, 0, 20]), ((1, 1, 2), [None] * 3)])
def test_timed_rounds_show_their_steps_and_say_once_that_they_do_not_repeat(summary_of, pids, waits):
    summary = summary_of([1.0, 2.0, 1.0], TIMED, steps=[10, 2, 9], at_sites=False, pids=pids)
    assert [one.local_steps for one in summary.waiting.devices] == [200, 40, 180]
    assert [one.wait_wall_s for one in summary.waiting.devices] == waits
    assert printed(summary).count("does not repeat bit for bit") == 1
    assert summary.waiting.findings == ()


@pytest.mark.parametrize("change", [list, thinned])
@pytest.mark.parametrize(
    ("aggregation", "last_rounds", "named"),
    [
        ({}, (70, 35, 70), "device 1 stopped training after 35 of 70 rounds"),
        ({}, (70, 35, 21, 70), "devices 1, 2 stopped training after 21 to 35 of 70 rounds"),
        ({}, (70, 63, 70), ""),
        ({"kind": "server"}, (70, 35, 70), "device 1 stopped training after 35 of 70 rounds"),
        ({"kind": "server", "participation": 0.34}, (70, 56, 70), ""),
        ({"kind": "server", "server_trains": False}, (0, 70, 70), ""),
    ],
)
def test_every_loop_that_ends_early_is_named(summary_of, aggregation, last_rounds, named, change):
    summary = summary_of(
        [1.0] * len(last_rounds),
        SCRIPTS | {"aggregation": aggregation},
        steps=lambda round_: [10 * (round_ < last) for last in last_rounds],
        rounds=70,
        change=change,
    )
    assert [line.partition(", so")[0] for line in summary.warnings if "same length" in line] == [
        named
    ] * bool(named)


@pytest.mark.parametrize(
    ("settings", "at_sites", "shown"),
    [
        ({}, True, False),
        ({}, False, True),
        ({"radio": {"kind": "digital"}}, True, True),
        ({"budget": {"joules": 100.0}}, True, True),
        ({"device": {"cpu_hz": 2e9}}, True, True),
    ],
)
def test_sites_print_simulated_costs_only_if_a_setting_asks_for_them(summary_of, settings, at_sites, shown):
    summary = summary_of([1.0, 1.0], BUILT_IN | settings, at_sites=at_sites)
    text = printed(summary)
    assert ("(J)" in text, "simulated" in text.partition("run folder")[0]) == (shown, shown)
    assert (summary.joules, summary.air_s) == (20, 20)


def test_a_summary_of_an_earlier_release_opens_and_prints_as_before(summary_of):
    stored = json.loads(summary_of([1.0, 5.0]).model_dump_json(exclude={"waiting", "shows_simulated_costs"}))
    assert "(J)" in printed(Summary.model_validate(stored))


@pytest.mark.parametrize(("train", "is_named"), [([1.0, 5.0, 1.0], True), ([5.0, 1.0, 1.0], False)])
def test_a_server_can_leave_out_a_slow_client_but_not_itself(summary_of, train, is_named):
    [finding] = summary_of(train, BUILT_IN | {"aggregation": {"kind": "server"}}).waiting.findings
    assert ("runtime.round_deadline_wall_s" in finding) == is_named
