"""The page follows a log while it grows, rolls, is thinned, is cut off and is rewritten."""

import os
import shutil
from contextlib import closing
from math import inf

import pytest

from coordinator.results.folder.resume_point import ResumePoint
from coordinator.results.log.event_log import EventLog, drop_events
from coordinator.results.log.events import Died, Ended, Resumed
from coordinator.results.log.parts import count_parts, write_part
from hearsay.dashboard.catalogue import Catalogue
from hearsay.dashboard.follower import Follower
from hearsay.dashboard.serving.feed import AMID_ROUND_WALL_S, Feed
from protocol.experiment.sections.runtime import Log
from tests.support.builders import make_report
from tests.support.logs import STARTED
from tests.support.pages import rounds_of, shown, shown_by, write_run

ROLLED = {"roll_bytes": 8192}


@pytest.fixture
def follower(tmp_path):
    with closing(Follower(tmp_path, tmp_path)) as made:
        yield made


def append(folder, events, settings=None):
    with EventLog.create(folder, Log(**(settings or {}))) as log:
        for event in events:
            log.append(event)


def resume(folder, rounds, later, settings=None):
    drop_events(folder, ResumePoint(rounds).includes)
    resumed = Resumed(round=rounds, pids=(1, 2, 3), returned=(), faults_from=(0, 0, 0))
    append(folder, [resumed if rounds else STARTED, *later], settings)


def test_status(tmp_path, follower):
    write_run(tmp_path)
    assert (shown_by(follower)["status"], shown_by(follower)["frame"]) == ("starting", None)
    os.utime(tmp_path / "events.jsonl", (0, 0))
    assert shown_by(follower)["status"] == "silent", "it has failed before its start"
    append(tmp_path, [STARTED])
    assert (shown_by(follower)["status"], shown_by(follower)["frame"]["links"]["b"]) == ("running", [1])
    os.utime(tmp_path / "events.jsonl", (0, 0))
    assert shown_by(follower)["status"] == "silent"
    append(tmp_path, [make_report(wall_s=1e10)])
    os.utime(tmp_path / "events.jsonl", (0, 0))
    assert shown_by(follower)["status"] == "running", "its rounds take that long"
    append(tmp_path, [Ended(how="failed", rounds=(0, 0, 0), wall_s=1)])
    assert shown_by(follower)["status"] == "failed"


def test_only_rounds_and_incidents_are_sent_at_once(tmp_path, monkeypatch):
    write_run(tmp_path, [STARTED, *rounds_of([0])])
    feed, clock_s = Feed(Catalogue(tmp_path)), [0.0]
    monkeypatch.setattr("hearsay.dashboard.serving.feed.monotonic", lambda: clock_s[0])
    monkeypatch.setattr("hearsay.dashboard.serving.feed.process_time", lambda: 0.0)
    monkeypatch.setattr("hearsay.dashboard.serving.feed.STEP_WALL_S", inf)

    def is_sent(events, after_s):
        before = feed._step(".", is_last=False)
        append(tmp_path, events)
        clock_s[0] += after_s
        return feed._step(".", is_last=False) != before

    with closing(feed):
        feed.index()
        assert not is_sent([make_report(0, 1)], after_s=1)
        assert is_sent([], after_s=AMID_ROUND_WALL_S)
        assert is_sent([make_report(1, 1), make_report(2, 1)], after_s=1)
        assert is_sent([Died(device=2, rounds=2, reason="killed", wall_s=1)], after_s=1)
        assert is_sent([Ended(how="failed", rounds=(2, 2, 2), wall_s=1)], after_s=1)


@pytest.mark.parametrize("look_every", [1, 7])
def test_rolled_log_is_read_once(tmp_path, follower, look_every):
    write_run(tmp_path, [STARTED], log=ROLLED)
    shown_by(follower)
    record = follower.record
    for first in range(0, 14, look_every):
        append(tmp_path, rounds_of(range(first, first + look_every)), ROLLED)
        assert shown_by(follower)["summary"]["bytes_sent"] == 300 * (first + look_every)
    assert count_parts(tmp_path) > 3
    assert follower.record is record


def test_thinned_log_has_all_costs(tmp_path):
    experiment = write_run(tmp_path, [STARTED], log=ROLLED | {"keep_every": 4})
    with EventLog.create(tmp_path, experiment.log) as log:
        log.settled_rounds = 100
        for event in rounds_of(range(20)):
            log.append(event)
    document = shown(tmp_path)
    loss = document["curves"]["loss"]
    assert loss["round"][:2] == [4, 8]
    assert loss["bytes"] == [300 * round_ for round_ in loss["round"]]
    assert loss["joules"] == [1.5 * round_ for round_ in loss["round"]]
    assert {state for frame in document["frames"] for state in frame["state"]} == {"alive"}


def test_line_that_is_cut_off_leaves_no_trace(tmp_path, follower):
    write_run(tmp_path, [STARTED, *rounds_of(range(2))])
    with (tmp_path / "events.jsonl").open("ab") as log:
        log.write(b'{"kind":"died","dev')
    assert shown_by(follower)["rounds"] == 2
    append(tmp_path, rounds_of([2]))
    assert (shown_by(follower)["rounds"], shown_by(follower)["warnings"]) == (3, [])


def test_line_longer_than_a_chunk(tmp_path):
    write_run(tmp_path, [STARTED.model_copy(update={"warnings": ("w" * 2**20,)}), *rounds_of([0])])
    assert shown(tmp_path)["rounds"] == 1


@pytest.mark.parametrize("settings", [{}, ROLLED], ids=["plain", "rolled"])
@pytest.mark.parametrize("kept", [0, 3])
@pytest.mark.parametrize("unseen", [0, 6], ids=lambda rounds: f"{rounds} rounds unseen")
def test_resume_replaces_rounds(tmp_path, follower, settings, kept, unseen):
    write_run(tmp_path, [STARTED], log=settings)
    append(tmp_path, rounds_of(range(7)), settings)
    shown_by(follower)
    append(tmp_path, rounds_of(range(7, 7 + unseen)), settings)
    resume(tmp_path, kept, rounds_of(range(kept, 9), loss=0.5), settings)
    document = shown_by(follower)
    assert document["curves"]["loss"]["mean"] == [1] * kept + [0.5] * (9 - kept)
    assert document == shown(tmp_path)


@pytest.mark.parametrize("kept", [0, 3])
def test_look_in_the_middle_of_a_resume(tmp_path, follower, monkeypatch, kept):
    """A resume cuts the newest file first, and the closed parts later."""

    def write_after_a_look(part, lines):
        shown_by(follower)
        write_part(part, lines)

    write_run(tmp_path, [STARTED], log=ROLLED)
    append(tmp_path, rounds_of(range(7)), ROLLED)
    monkeypatch.setattr("coordinator.results.log.event_log.write_part", write_after_a_look)
    resume(tmp_path, kept, [], ROLLED)
    assert shown_by(follower)["summary"]["bytes_sent"] == 300 * kept


def test_resume_in_a_closed_part_is_read_once(tmp_path, follower):
    write_run(tmp_path, [STARTED], log=ROLLED)
    append(tmp_path, rounds_of(range(7)), ROLLED)
    resume(tmp_path, 6, rounds_of(range(6, 12)), ROLLED)
    assert not follower.advance(inf)
    assert follower.record.rounds == 12


def test_another_run_in_the_same_folder(tmp_path, follower):
    write_run(tmp_path, [STARTED, *rounds_of(range(3))])
    shown_by(follower)
    shutil.rmtree(tmp_path)
    write_run(tmp_path, [STARTED, *rounds_of([0])], name="other")
    assert (shown_by(follower)["name"], shown_by(follower)["rounds"]) == ("other", 1)


def test_long_log_is_shown_while_it_is_read(tmp_path, follower):
    write_run(tmp_path, [STARTED, *rounds_of(range(4))])
    shares = []
    while follower.advance(0):
        shares.append(follower.reading)
    assert shares == sorted(set(shares))
    assert (len(shares), shares[-1], follower.reading) == (17, 1, None)


@pytest.mark.parametrize(
    "line",
    ["{", make_report(7).model_dump_json(), Died(device=3, rounds=0, reason="", wall_s=0).model_dump_json()],
)
def test_damaged_line_is_named(tmp_path, line):
    write_run(tmp_path, [STARTED])
    append(tmp_path, [line.encode(), *rounds_of([0])])
    document = shown(tmp_path)
    assert document["rounds"] == 1
    assert [warning.partition(": ")[0] for warning in document["warnings"]] == ["events.jsonl:2"]


@pytest.mark.parametrize(
    ("file", "text", "why"),
    [
        ("format.json", '{"format": 99}', "upgrade hearsay"),
        ("experiment.toml", "devices = -1", "devices"),
        ("events/000001.jsonl.gz", "not gzip", "restore it"),
    ],
)
def test_unreadable_run_tells_why(tmp_path, file, text, why):
    write_run(tmp_path, [STARTED])
    (tmp_path / "events").mkdir()
    (tmp_path / file).write_text(text)
    document = shown(tmp_path)
    assert (document["status"], document["summary"]) == ("failed", None)
    assert why in document["warnings"][0]


def test_follower_takes_no_lock(tmp_path, monkeypatch):
    """Even one for a moment would make a resume say that the run is under way."""
    write_run(tmp_path, [STARTED, *rounds_of([0])])
    for name in ("flock", "lockf", "fcntl"):
        monkeypatch.setattr(f"fcntl.{name}", lambda *_: pytest.fail("a lock was taken"))
    assert shown(tmp_path)["rounds"] == 1
