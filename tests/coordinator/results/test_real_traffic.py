"""Real traffic in summary, tables and page, from a handwritten log."""

from io import StringIO
from types import SimpleNamespace

import pytest
from rich.console import Console

from coordinator.control.traffic_meter import LOG_WALL_S, TrafficMeter
from coordinator.results.folder.resume_point import ResumePoint
from coordinator.results.history import frames
from coordinator.results.history.history import history
from coordinator.results.history.real_traffic import real_traffic
from coordinator.results.log.events import parse_event
from coordinator.results.log.real_totals import CoordinatorBytes
from coordinator.results.log.thinning import thin
from coordinator.results.summary import traffic_tables
from coordinator.results.summary.summary import Summary, summarise
from coordinator.results.summary.table import print_summary
from hearsay.bench.table import bench_tables
from protocol.experiment.experiment import Experiment
from protocol.wire.file_transfer import DEVICE_ID_BYTES
from protocol.wire.traffic import LinkTraffic
from tests.support.bench_records import CASES, make_case, make_measurement, make_record
from tests.support.builders import make_report
from tests.support.logs import STARTED, between_hosts

EVENTS = between_hosts()
TRAFFIC = real_traffic(history(EVENTS))


def summary_of(events):
    return summarise(history(events), Experiment(devices=3), [], "here")


def printed(show):
    console = Console(width=200, file=StringIO())
    show(console)
    return [" ".join(line.replace("│", " ").split()) for line in console.file.getvalue().splitlines()]


def test_figures_of_links():
    assert [tuple(link.model_dump().values()) for link in TRAFFIC.links] == [
        (0, 1, "reversed", 10_000_000, 1_000_000, pytest.approx(0.05)),
        (1, 0, "direct", 5_000_000, 2_000_000, pytest.approx(0.05)),
        (1, 2, "relayed", 2_500_000, 125_000, pytest.approx(0.13)),
        (2, 1, "relayed", 2_500_000, 125_000, pytest.approx(0.13)),
    ]


def test_device_has_links_messages_and_files():
    one = TRAFFIC.devices[1]
    assert (one.link_bytes_sent, one.control_bytes_sent, one.file_bytes_sent) == (
        7_500_000,
        20_000,
        4_000_000,
    )
    assert (one.real_bytes_sent, one.real_bytes_received) == (11_520_000, 12_500_000 + 1_000 + 300)


def test_links_of_which_little_is_known():
    """Only device 0 reports. Its link to device 1 was direct at first."""
    first = {1: LinkTraffic(route="direct", bytes_received=7, round_trip_wall_s=1.0), 2: LinkTraffic()}
    then = {1: LinkTraffic(route="relayed", round_trip_wall_s=2.0)}
    run = history([STARTED, make_report(0, 0, traffic=first), make_report(0, 1, traffic=then)])
    assert [tuple(link.model_dump().values()) for link in real_traffic(run).links] == [
        (0, 1, "relayed", 0, None, None),
        (0, 2, "impossible", 0, None, None),
        (1, 0, "relayed", 7, None, None),
        (2, 0, "impossible", 0, None, None),
    ]
    assert frames.links(run).round_trip_wall_s.dtype == float


def test_summary_and_its_tables():
    summary = summary_of(EVENTS)
    assert Summary.model_validate_json(summary.model_dump_json()).real_traffic == TRAFFIC
    lines = printed(lambda console: print_summary(summary, console))
    assert "1 to 2 relayed 2.50 1.00 130" in lines
    assert "1 11.5 / 12.5 7.50 / 12.5 0.020 / 0.001 4.00 / 0.000" in lines


def test_long_tables_have_the_slowest_links_and_busiest_devices(monkeypatch):
    monkeypatch.setattr(traffic_tables, "MAX_ROWS", 1)
    links, devices = traffic_tables.traffic_tables(TRAFFIC)
    assert (list(links.columns[0].cells), links.caption) == (["1 to 2"], "the slowest 1 of 4")
    assert list(devices.columns[0].cells) == ["0"]


def test_frames():
    run = history(EVENTS)
    links, devices = frames.links(run), frames.devices(run)
    for table, rows in ((links, TRAFFIC.links), (devices, TRAFFIC.devices)):
        expected = [row.model_dump() for row in rows]
        assert table[list(expected[0])].to_dict("records") == expected
    assert links.packets_sent.tolist() == [100] * 4


def test_bench():
    record = make_record([make_case(CASES[0], [make_measurement(0, real_traffic=TRAFFIC)])], file="mine.toml")
    assert "1 to 2 relayed 2.50 1.00 130" in printed(lambda console: console.print(*bench_tables(record)))


def test_run_on_one_host_shows_nothing():
    events = [STARTED, make_report(0, 0)]
    summary, run = summary_of(events), history(events)
    assert summary.real_traffic is None
    assert "route" not in "".join(printed(lambda console: print_summary(summary, console)))
    assert not {"route", "real_bytes_sent"} & {*frames.links(run), *frames.devices(run)}


@pytest.mark.parametrize("has_ended", [True, False])
def test_thinned_log_keeps_the_sums(has_ended):
    lines = [event.model_dump_json().encode() + b"\n" for event in (EVENTS if has_ended else EVENTS[:-1])]
    events = [parse_event(line) for line in thin(lambda: lines, 5, 10)]
    kinds = [event.kind for event in events]
    assert (kinds.count("report"), kinds.count("transferred"), kinds[-1] == "ended") == (6, 1, has_ended)
    thinned = real_traffic(history(events))
    assert thinned.devices == TRAFFIC.devices
    for link, whole in zip(thinned.links, TRAFFIC.links, strict=True):
        assert link.model_dump() == pytest.approx(whole.model_dump())


def test_resume_keeps_the_sums():
    kept = filter(ResumePoint(rounds=10).includes, EVENTS)
    assert real_traffic(history(list(kept))) == TRAFFIC


def test_meter_counts_devices_of_a_run_between_hosts():
    peer = b"a" * DEVICE_ID_BYTES
    meter = TrafficMeter(SimpleNamespace(member={peer: SimpleNamespace(device=2)}.get))
    meter.count(peer, sent=[b"ab", b"c"], received=[b"d"])
    meter.count(peer + b"files", sent=[bytes(100)], received=[bytes(10)])
    meter.count(b"x" * DEVICE_ID_BYTES, sent=[b"of a stranger"])
    assert meter.take(history([STARTED, make_report(0, 0)]), 0.0) is None
    run = history(EVENTS)
    assert meter.take(run, LOG_WALL_S / 2) is None
    assert meter.take(run, LOG_WALL_S).devices == {2: CoordinatorBytes(3, 1, 100, 10)}
    assert meter.take(run) is None
