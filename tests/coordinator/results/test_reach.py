"""Warnings and verdicts of runs whose devices did not learn together, and of runs in which they did."""

import pytest

from coordinator.results.history.history import history
from coordinator.results.log.events import Consensus, Died, Finished, Returned, parse_event
from coordinator.results.log.thinning import thin
from coordinator.results.summary.summary import summarise
from protocol.experiment.experiment import Experiment
from protocol.wire.sources import EXCHANGE, TRAINING
from protocol.wire.traffic import LinkTraffic
from tests.support.builders import make_link, make_report
from tests.support.logs import STARTED
from tests.support.policies import POLICIES
from tests.support.reach import PARTS, events_of
from tests.support.rehearsal import experiment_of, rehearse

IDEAL = {"radio": {"kind": "ideal"}}
ROUNDS = 50


def server(**settings):
    return {"aggregation": {"kind": "server", **settings}, "graph": {"kind": "star"}}


def summary_of(**settings):
    experiment = experiment_of(**IDEAL | settings)
    summary = summarise(history(events_of(experiment, rehearse(experiment))), experiment, [], "here")
    assert summary.valid
    assert set(summary.reach.warnings) <= set(summary.warnings)
    return summary


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        (
            {},
            "not learn together ([0, 1], [2, 3]): the radio lost every packet on links 0-3, 1-2",
        ),
        ({"codec": {"kind": "rotated", "packet_bytes": 128}}, "([0, 1], [2, 3]): the radio"),
        ({"aggregation": {"staleness_rounds": 2}}, "([0, 1], [2, 3]): the radio"),
        ({"graph": {"kind": "random_pairs"}}, "([0, 1], [2, 3]): the radio"),
        ({"attack": [{"kind": "sign_flip", "devices": [0]}]}, "([2, 3], [1]): the radio"),
        (server(participation=0.25) | {"rounds": 8}, "devices 2, 3 never contributed"),
        (server(), "devices 2, 3 never contributed to another model: the radio lost every packet"),
    ],
)
def test_radio_that_cuts_the_network(settings, says, tmp_path):
    (tmp_path / "snr.txt").write_text("0 40 -10 -10\n40 0 -10 -10\n-10 -10 0 40\n-10 -10 40 0\n")
    reach = summary_of(
        radio={
            "snr": "matrix",
            "snr_file": str(tmp_path / "snr.txt"),
            "symmetric": "aggregation" not in settings,
        },
        **settings,
    ).reach
    [warning] = reach.warnings
    assert says in warning
    if "never contributed" not in says:
        assert reach.devices == (2, 2, 2, 2)
    else:  # with sampling, the seed never chooses client 1
        assert reach.devices == ((1, 0, 1, 1) if "rounds" in settings else (2, 2, 1, 1))


def fixed(**options):
    return {"policy": {"kind": f"{POLICIES}:fixed", "options": options}}


@pytest.mark.parametrize(
    ("settings", "says", "counts"),
    [
        (server() | fixed(silent=[0, 1, 2, 3], resting=[0, 1, 2, 3]), "no device trained in any", (0,) * 4),
        (
            server(participation=0.5) | {"policy": {"kind": f"{PARTS}:highest_loss"}},
            "devices 2, 3 never contributed to another model: never chosen by policy.kind",
            (2, 2, 0, 0),
        ),
        ({"policy": {"kind": f"{PARTS}:stuck_after_four_rounds"}, "rounds": 10}, "after round 4 of 10", None),
        ({"graph": {"kind": "in_range", "range_m": 45}}, "no link of graph.kind = in_range", None),
        (
            server(staleness_rounds=9, participation=0.5)
            | {"device": {"cycles_per_sample": [1e6, 1e6, 1e6, 1e9]}},
            "device 3 never contributed",
            None,
        ),
        (fixed(silent=[3]), "device 3 never contributed", (3, 3, 3, 1)),
        (fixed(resting=[3]), "device 3 never contributed", None),
        (
            {"policy": {"kind": f"{PARTS}:halves_in_turn"}, "rounds": 20},
            "([0, 1], [2, 3]): no values were used on links 0-3, 1-2; check policy.kind",
            (2,) * 4,
        ),
        (
            {"aggregation": {"rule": f"{PARTS}:keeps_own"}},
            "never changed the model of devices 0, 1",
            (1,) * 4,
        ),
        (server(rule=f"{PARTS}:keeps_own"), "never changed the model of device 0, although", None),
        (
            {"aggregation": {"method": "tests.support.custom_methods:Sometimes", "options": {"period": 0}}},
            "devices 0, 1, 2, 3 never contributed",
            (1,) * 4,
        ),
    ],
)
def test_policies_and_rules_that_leave_devices_out(settings, says, counts):
    reach = summary_of(**settings).reach
    [warning] = reach.warnings
    assert says in warning
    assert counts in (None, reach.devices)


@pytest.mark.parametrize(
    "settings",
    [
        {},
        server(participation=0.1),
        server() | fixed(silent=[0], resting=[0]),
        server(participation=0.2) | {"policy": {"kind": "round_robin"}},
        server() | {"policy": {"kind": f"{PARTS}:at_random"}},
        {"policy": {"kind": f"{PARTS}:at_random"}, "graph": {"kind": "complete"}},
        {"graph": {"kind": "random_pairs"}},
        {"graph": {"sleep_share": 0.6}},
        {"aggregation": {"kind": "none"}},
        {"training": {"local_steps": 0}, "aggregation": {"correction": "none"}},
        {"graph": {"kind": f"{PARTS}:two_pairs", "changes": True}},
        {"aggregation": {"rule": "nearest_neighbours"}, "attack": [{"kind": "sign_flip", "devices": [2, 7]}]},
    ],
)
def test_distance_sampling_attackers_and_intended_isolation_are_no_fault(settings):
    reach = summary_of(devices=10, rounds=3, **settings).reach
    assert min(reach.devices) < 10
    assert not reach.warnings


def sites(is_cut, *, why="wall", route=None, last=None, is_ring=False):
    """Return the log of four sites on a path; is_cut(round): whether the middle link delivers nothing."""
    events = [STARTED.model_copy(update={"pids": (1,) * 4})]
    failed = make_link(missing=why, attempts=0) if why else make_link(packets_lost=9)
    for round_ in range(ROUNDS):
        for a in (a for a in range(4) if round_ < (last or {}).get(a, ROUNDS)):
            cut = {
                b: ({a, b} == {1, 2} and is_cut(round_)) or round_ >= (last or {}).get(b, ROUNDS)
                for b in ({(a - 1) % 4, (a + 1) % 4} if is_ring else {a - 1, a + 1} - {-1, 4})
            }
            report = make_report(
                a,
                round_,
                links={b: failed if cut[b] else make_link() for b in cut},
                traffic={b: LinkTraffic(route=route if cut[b] else "direct") for b in cut},
                sources=((TRAINING, a, 0), *((EXCHANGE, b, 0) for b in cut if not cut[b])),
                mixing_has_effect=True,
            )
            events.append(report)
        events.append(Consensus(round=round_, distance=0.0, devices=4))
    return events


def verdict(events, **settings):
    return summarise(history(events), Experiment(devices=4, rounds=ROUNDS, **settings), [], "here")


def after_10(round_):
    return round_ >= 10


@pytest.mark.parametrize("why", ["wall", "dead"])
def test_real_network_that_separates_living_devices_to_the_end_invalidates_the_run(why):
    lines = [event.model_dump_json().encode() for event in sites(after_10, why=why)]
    for log in (lines, thin(lambda: lines, 100, ROUNDS)):
        reason = verdict([*map(parse_event, log)]).invalid_reason
        assert (
            "after round 10 of 50 ([0, 1], [2, 3]): the real network delivered no frames on link 1-2"
            in reason
        )


@pytest.mark.parametrize(
    "events",
    [
        sites(lambda round_: 10 <= round_ < 49),
        sites(lambda round_: round_ >= 46),
        sites(lambda round_: round_ % 4 or round_ > 42, why=""),
        *([*sites(lambda _: False, why="dead", last={3: n}), Finished(device=3, rounds=n)] for n in (10, 0)),
    ],
    ids=["healed", "short", "bad luck on a weak link", "shorter script", "script without rounds"],
)
def test_outages_that_separate_no_devices(events):
    summary = verdict(events)
    assert summary.valid
    assert not summary.reach.warnings


@pytest.mark.parametrize(
    ("end", "warns"),
    [
        ("m" * 30 + "d", True),
        ("mmmdd", True),
        ("ddmmm", True),
        ("mddddd", True),
        ("mmdd", False),
        ("mmmmm.dd", False),
    ],
)
def test_discarded_frames_do_not_end_an_outage(end, warns):
    """In the last rounds, frames are missing (m), discarded (d) or mixed (.)."""
    logs = {"m": sites(after_10), "d": sites(after_10, why=""), ".": sites(lambda _: False)}
    first, *others = logs["."]
    events = [first, *(logs[end.rjust(ROUNDS, ".")[one.round]][k] for k, one in enumerate(others, 1))]
    lines = [event.model_dump_json().encode() for event in events]
    for log in (lines, thin(lambda: lines, 100, ROUNDS)):
        summary = verdict([*map(parse_event, log)], **IDEAL)
        assert summary.valid
        assert ["mixing has not resumed on link 1-2" in one for one in summary.reach.warnings] == [
            True
        ] * warns


CRASH = Died(device=1, rounds=10, reason="", cause="disconnected", wall_s=1.0)


@pytest.mark.parametrize(
    ("events", "settings", "says"),
    [
        (sites(after_10, why=""), {}, "the radio"),
        (
            [*sites(after_10, why="dead", last={1: 10}), Finished(device=1, rounds=10)],
            {},
            "scripts that ended",
        ),
        (sites(after_10, why="air"), {}, "late in simulated time"),
        (sites(after_10, route="direct"), {"runtime": {"round_deadline_wall_s": 5}}, "round_deadline_wall_s"),
        (
            sites(after_10),
            {"fault": [{"kind": "partition", "devices": [0, 1], "round": 10, "rounds": 40}]},
            "planned",
        ),
        ([*sites(after_10, why="dead", last={1: 10}), CRASH], {}, "([2, 3], [0]): lost or absent"),
        (
            [*sites(after_10), CRASH, Returned(device=1, incarnation=1, pid=1, wall_s=2.0)],
            {},
            "lost or absent",
        ),
    ],
)
def test_other_causes_of_a_separation_only_warn(events, settings, says):
    summary = verdict(events, **settings)
    assert summary.valid
    [warning] = summary.reach.warnings
    assert says in warning


@pytest.mark.parametrize("end", [CRASH.model_copy(update={"device": 0}), Finished(device=0, rounds=10)])
def test_a_device_that_is_gone_bridges_no_partition(end):
    assert verdict(sites(after_10, why="dead", is_ring=True)).valid
    assert (
        "([2, 3], [1])"
        in verdict([*sites(after_10, why="dead", last={0: 10}, is_ring=True), end]).invalid_reason
    )


def test_clusters_that_have_not_averaged_yet_are_no_fault():
    experiment = experiment_of(rounds=8, **IDEAL | server(clusters=2, cluster_rounds=7))
    events = events_of(experiment, rehearse(experiment))
    for end in range(1, len(events)):
        assert not summarise(history(events[:end]), experiment, [], "here").reach.warnings


def test_rounds_of_an_earlier_release_make_the_reach_unknown_and_keep_the_verdict():
    events = sites(after_10)
    events[1] = events[1].model_copy(update={"sources": None})
    summary = verdict(events)
    assert (summary.reach, summary.valid) == (None, True)


def test_silent_analog_senders_are_explained_by_their_threshold():
    radio = {"kind": "analog", "doppler_hz": 0, "analog": {"gain_threshold": 3.0}}
    assert "lower radio.analog.gain_threshold" in summary_of(radio=radio).reach.warnings[0]
