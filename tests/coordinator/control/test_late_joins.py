"""Devices that join late or come back with new rows, in a roster and a recorder without sockets."""

from contextlib import contextmanager
from time import monotonic

import pytest

from coordinator.control.membership.reception import ENDED
from coordinator.control.recorder import Recorder
from coordinator.control.roster import Roster, RunPhase
from coordinator.network.network import lay_out
from coordinator.results.folder.resume_point import ResumePoint
from coordinator.results.folder.run_folder import RunFolder
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from hearsay.planning.calibration import NullView
from protocol.data.columns import ColumnCounts
from protocol.data.labels import LabelCounts
from protocol.data.schema import DataSummary, SampleForm
from protocol.data.stored import read_data
from protocol.errors import BadInput
from protocol.experiment.files.resolve import parse
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import (
    DataAgreed,
    DeviceDied,
    DeviceReturned,
    Resume,
    Start,
    Stop,
)
from protocol.wire.messages.from_device import DataRead, Failed, Hello
from tests.support.builders import make_ready, make_report
from tests.support.rosters import done, sent

TABLE = {"kind": "table", "file": "site-{device}.csv"}


def experiment(devices=3, first=2, data=(), **sections):
    table = {"devices": devices, "rounds": 3, "data": TABLE | dict(data), "graph": {"kind": "ring"}}
    return parse(table | {"runtime": {"start_devices": first}} | sections, source="test")


def rows(name, classes=("a", "b"), soils=("clay", "sand"), size=64, **rain):
    numbers = {"name": "rain", "kind": "numbers", "num_filled": size, "total": size, "squares": size} | rain
    soil = ColumnCounts(
        name="soil", kind="categories", num_filled=size, categories=[(s, size) for s in soils]
    )
    return DataSummary(
        is_local=True,
        fingerprint=name,
        num_train=size,
        num_test=size // 4,
        form=SampleForm(),
        label_kind="classes",
        labels=LabelCounts(num_samples=size, shape=(), values=[(one, 9) for one in classes]),
        columns=(ColumnCounts(**numbers), soil),
    )


class Fleet:
    """Passes messages to a roster, and its changes to a recorder, as a server does."""

    def __init__(self, folder):
        self.folder, settings = folder, folder.experiment
        self.roster = Roster(settings, "run-1", str(folder.path), lay_out(settings))
        self.recorder = Recorder(self.roster, folder, NullView(), launched_s=monotonic())
        self.pid = 100

    def say(self, device, message, now_s=0.0):
        answers = self.roster.receive(b"%d" % device, message, now_s)
        if self.roster.phase is RunPhase.RUNNING and not self.recorder.has_started:
            self.recorder.started()
        while self.roster.changed:
            member = self.roster.changed.pop(0)
            self.recorder.died(
                member, member.lost, ran_elsewhere=True
            ) if member.lost else self.recorder.returned(member)
        return answers

    def read(self, device, summary):
        self.pid += 1
        self.say(device, Hello(pid=self.pid, host="h", rank=device))
        return self.say(device, DataRead(summary=summary))

    def ready(self, device, summary):
        sizes = {"num_samples": summary.num_train, "num_test": summary.num_test}
        return self.say(device, make_ready(device, fingerprint=summary.fingerprint, **sizes))

    def start(self, *devices):
        for device in devices:
            self.read(device, rows(str(device)))
        return [self.ready(device, rows(str(device))) for device in devices][-1]

    def join(self, device, summary):
        assert sent(self.read(device, summary)) == [(b"%d" % device, DataAgreed)]
        return self.ready(device, summary)

    def events(self):
        self.folder.log.write_rest()
        return list(read_events(self.folder.path))


@contextmanager
def fleet(path, **settings):
    with RunFolder.create(experiment(**settings), path / "run") as folder:
        yield Fleet(folder)


def test_late_device_takes_a_model_and_has_not_died(tmp_path):
    with fleet(tmp_path, training={"local_epochs": 1, "batch_size": 32}) as it:
        assert sent(it.start(1, 2)) == [(b"1", Start), (b"2", Start), (b"1", DeviceDied), (b"2", DeviceDied)]
        assert it.folder.history.survivors == [1, 2]
        assert it.roster.data.encoding.num_train == 3 * 64
        start, *news = (one.message for one in it.join(0, rows("0", soils=("Clay", "peat"), size=320)))
        assert start.resume.joins
        assert (start.num_samples, start.cost_estimate.local_steps) == ((320, 64, 64), 10)
        assert sum(isinstance(one, DeviceReturned) and one.needs_parameters for one in news) == 1
        started, joined = it.events()
    assert (started.absent, started.num_samples) == ((0,), (0, 64, 64))
    assert joined.warnings == ("device 0: unknown categories count as missing cells: soil (peat)",)
    run = history([started, joined])
    assert (run.survivors, run.started.num_samples, run.started.num_test) == (
        [0, 1, 2],
        (320, 64, 64),
        (80, 16, 16),
    )
    assert read_data(tmp_path / "run").fingerprints == ("0", "1", "2")


def test_run_ends_without_a_device_that_never_comes(tmp_path):
    with fleet(tmp_path) as it:
        it.start(0, 2)
        assert it.roster.overdue(1e6) == [0, 2]
        it.say(0, done(0))
        it.say(2, done(2))
        assert it.roster.phase is RunPhase.OVER
        assert [event.kind for event in it.events()] == ["started"]


def test_new_coordinator_admits_a_late_device(tmp_path):
    with fleet(tmp_path) as before:
        before.start(0, 2)
        it = Fleet(before.folder)
        it.roster = Roster(
            before.roster.experiment, "run-1", "", before.roster.network, data_before=before.folder.data
        )
        it.roster.take_over(history(before.events()), 0.0)
        it.recorder = Recorder(it.roster, it.folder, NullView(), launched_s=monotonic())
        it.recorder.take_over()
        assert it.roster.overdue(1e6) == [0, 2]
        assert sent(it.join(1, rows("1")))[0] == (b"1", Start)
        assert [event.kind for event in it.events()] == ["started", "coordinator_lost", "joined"]


def test_late_device_waits_for_a_neighbour(tmp_path):
    with fleet(tmp_path, devices=4, first=1) as it:
        it.start(0)
        assert it.join(2, rows("2")) == []
        assert (b"2", Working) in sent(it.say(0, make_report(0, 0), 10.0))
        it.join(1, rows("1"))
        assert (b"2", Start) in sent(it.say(1, make_report(1, 1), 11.0))


@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize(
    ("late", "reason"),
    [
        (
            rows("x", classes=("A", "c")),
            "no output: c; correct or remove these samples, or start a new run with "
            'data.classes = ["a", "b", "c"]',
        ),
        (rows("x").model_copy(update={"columns": rows("x").columns[1:]}), "has no column rain"),
        (rows("x", kind="dates"), "column rain has dates, and the run has numbers"),
    ],
)
def test_misfit_refuses_only_its_site(tmp_path, has_started, late, reason):
    with fleet(tmp_path) as it:
        for device in (0, 1):
            it.read(device, rows(str(device)))
        it.ready(0, rows("0"))
        if has_started:
            it.ready(1, rows("1"))
        [refusal] = it.read(2, late)
        assert (refusal.peer, refusal.message.bad_input) == (b"2", True)
        assert refusal.message.failure.startswith("data.file = site-2.csv: device 2: ")
        assert reason in refusal.message.failure
        it.say(2, Failed(reason=refusal.message.failure, bad_input=True))
        if not has_started:
            it.ready(1, rows("1"))
        assert sent(it.join(2, rows("corrected")))[0] == (b"2", Start)


@pytest.mark.parametrize(
    ("first", "given", "late"), [("ab", ["c", "B", "a"], "c"), ([1, 10], [1, 2, 10], [2])]
)
def test_given_classes(tmp_path, first, given, late):
    with fleet(tmp_path, first=1, data={"classes": given}) as it:
        [agreed] = it.read(0, rows("0", classes=first))
        assert agreed.message.encoding.labels.classes == tuple(sorted([*first, *late]))
        it.ready(0, rows("0"))
        assert sent(it.join(1, rows("1", classes=late)))[0] == (b"1", Start)


def test_given_schema(tmp_path):
    with fleet(tmp_path / "pilot", first=1) as pilot:
        pilot.read(0, rows("0", classes="abc", soils=("clay", "peat", "sand")))
        pilot.ready(0, rows("0"))
    with fleet(tmp_path, data={"schema_from": str(pilot.folder.path / "data.json")}) as it:
        it.start(0, 1)
        schema, earlier = it.roster.data.encoding, pilot.roster.data.encoding
        assert (schema.columns, schema.labels) == (earlier.columns, earlier.labels)


@contextmanager
def invited(path, **settings):
    with fleet(path, first=0, **settings) as it:
        it.roster.spare_others()
        yield it


def all_start(answers):
    return sent(answers) == [(b"0", Start), (b"1", Start), (b"2", Start)]


@pytest.mark.parametrize("has_agreed", [False, True])
def test_invited_site_fails_before_the_start_and_tries_again(tmp_path, has_agreed):
    with invited(tmp_path) as it:
        it.read(1, rows("wrong"))
        it.read(0, rows("0"))
        if has_agreed:
            it.read(2, rows("2"))
        assert it.say(1, Failed(reason="site-1.csv: has no column crop", bad_input=True)) == []
        assert it.roster.notices == [
            "device 1: site-1.csv: has no column crop; the run continues, and device 1 can start again"
        ]
        if not has_agreed:
            assert it.read(2, rows("2")) == []
        assert (b"1", DataAgreed) in sent(it.read(1, rows("1")))
        assert all_start([it.ready(device, rows(str(device))) for device in range(3)][-1])
        assert [event.kind for event in it.events()] == ["started"]
    assert read_data(tmp_path / "run").fingerprints == ("0", "1", "2")


@pytest.mark.parametrize("wrong", range(3))
def test_invited_site_that_prevents_an_agreement_is_refused_alone(tmp_path, wrong):
    with invited(tmp_path) as it:
        [refusal] = [it.read(d, rows(str(d), kind="dates" if d == wrong else "numbers")) for d in range(3)][
            -1
        ]
        assert (refusal.peer, refusal.message.bad_input) == (b"%d" % wrong, True)
        assert f"dates at device {wrong}" in refusal.message.failure
        assert len(it.read(wrong, rows(str(wrong)))) == 3


def test_invited_site_with_another_model_is_refused_alone(tmp_path):
    with invited(tmp_path) as it:
        for device in range(3):
            it.read(device, rows(str(device)))
        it.say(0, make_ready(0, fingerprint="0").model_copy(update={"schema_hash": "other"}))
        it.ready(1, rows("1"))
        assert sent(it.ready(2, rows("2"))) == [(b"0", Stop)]
        assert all_start(it.join(0, rows("0")))


def test_invited_sites_correct_their_common_data(tmp_path):
    def common(name):
        return rows(name).model_copy(update={"is_local": False})

    with invited(tmp_path, data={"file": "all.csv"}) as it:
        it.say(1, Hello(pid=1, host="h", rank=1))
        it.ready(1, common("right"))
        assert sent(it.read(0, common("wrong"))) == [(b"1", Stop)]
        it.read(0, common("right"))
        for device in (1, 2):
            it.say(device, Hello(pid=device, host="h", rank=device))
        assert all_start([it.ready(device, common("right")) for device in range(3)][-1])


def test_bad_input_of_an_invited_site_amid_the_run_loses_only_that_one(tmp_path):
    with invited(tmp_path) as it:
        it.start(0, 1, 2)
        assert (b"0", DeviceDied) in sent(it.say(1, Failed(reason="sample 7: unreadable", bad_input=True)))
        assert (it.roster.phase, it.roster.of(1).lost.reason) == (RunPhase.RUNNING, "sample 7: unreadable")


def test_site_that_is_still_loading_learns_of_the_end(tmp_path):
    with fleet(tmp_path) as it:
        it.start(0, 2)
        [welcome] = it.say(1, Hello(pid=1, host="h", rank=1))
        assert welcome.message.is_running
        it.say(0, done(0))
        last = it.say(2, done(2))[-1]
        assert (last.peer, last.message) == (b"1", Stop(failure=ENDED))


def resumed_with_local_files(starters, first, with_checkpoint):
    """Return a roster on a ring of six, and its answers to the last of some devices that get ready."""
    runtime = {"start_devices": first, "site_files": "local"}
    settings = parse(
        {"devices": 6, "rounds": 9, "graph": {"kind": "ring"}, "runtime": runtime}, source="test"
    )
    own, other = Resume(rounds=4, checkpoint="own"), Resume(rounds=4, checkpoint="", parameters="other")
    point = ResumePoint(4, {device: own if device in with_checkpoint else other for device in range(6)})
    roster = Roster(settings, "run-1", "/nowhere", lay_out(settings), resumes_at=point)
    for device in starters:
        roster.receive(b"%d" % device, Hello(pid=device, host="h", rank=device), 0.0)
        answers = roster.receive(b"%d" % device, make_ready(device), 0.0)
    return roster, {int(one.peer): one.message.resume for one in answers if isinstance(one.message, Start)}


def test_new_starters_of_a_resume_take_the_model_of_a_neighbour():
    roster, starts = resumed_with_local_files([0, 1, 2, 4], first=4, with_checkpoint=[0, 5])
    assert {device: (one.joins, one.donates_to) for device, one in starts.items()} == {
        0: (False, (1,)),
        1: (True, (2,)),
        2: (True, ()),
    }
    roster.receive(b"5", Hello(pid=5, host="h", rank=5), 1.0)
    roster.receive(b"5", make_ready(5), 1.0)
    assert (b"4", Start) in sent(roster.receive(b"5", make_report(5, 4), 2.0))


def test_resume_waits_for_a_site_with_the_model():
    assert resumed_with_local_files([1], first=1, with_checkpoint=[0])[1] == {}
    assert resumed_with_local_files([1, 0], first=1, with_checkpoint=[0])[1][1].joins


def test_a_run_does_not_start_if_no_device_has_the_earlier_model():
    settings = parse({"devices": 2, "runtime": {"start_devices": 1}}, source="test")
    roster = Roster(settings, "run-1", "/nowhere", lay_out(settings))
    for device in range(2):
        roster.receive(b"%d" % device, Hello(pid=device, host="h", rank=device), 0.0)
    assert not roster.receive(b"0", make_ready(0, needs_parameters=True), 0.0)
    with pytest.raises(BadInput, match="no neighbour can send one"):
        roster.receive(b"1", make_ready(1, needs_parameters=True), 0.0)


def test_first_devices_are_named_by_their_numbers(tmp_path):
    with (
        pytest.raises(BadInput, match="dates at device 3 and numbers at device 1"),
        fleet(tmp_path, devices=4) as it,
    ):
        it.read(1, rows("1")), it.read(3, rows("3", kind="dates"))


@pytest.mark.parametrize("is_allowed", [False, True])
def test_restart_with_new_rows(tmp_path, is_allowed):
    with fleet(tmp_path, first=0, data={"allow_new_rows": is_allowed}) as it:
        it.start(0, 1, 2)
        schema, more = it.roster.data.encoding, rows("more", size=128, total=12_800)
        [answer] = it.read(1, more)
        if not is_allowed:
            assert isinstance(answer.message, Stop)
            assert "data.allow_new_rows" in answer.message.failure
            return
        assert answer.message.encoding == schema
        it.ready(1, more)
        *_, returned, changed = it.events()
    assert (returned.kind, changed.kind, changed.num_samples) == ("returned", "data_changed", 128)
    assert "check their units: rain" in changed.warnings[0]
    assert read_data(tmp_path / "run").fingerprints == ("0", "more", "2")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"first": 4}, "at most the 3 devices"),
        ({"transport": {"kind": "gloo"}}, "cannot be combined with transport.kind = gloo"),
        ({"aggregation": {"kind": "server", "clusters": 2}, "devices": 4}, "needs a single server"),
        ({"data": {"file": "all.csv", "allow_new_rows": True}}, "needs data on each device"),
    ],
)
def test_refused_settings(settings, message):
    with pytest.raises(BadInput, match=message):
        experiment(**settings)


def test_run_folder_in_place_of_its_schema(tmp_path):
    error = r"^data\.schema_from = .* name the data\.json"
    with pytest.raises(BadInput, match=error), fleet(tmp_path, data={"schema_from": str(tmp_path)}):
        pass


def test_data_of_a_late_server_are_part_of_the_schema(tmp_path):
    with fleet(tmp_path, aggregation={"kind": "server"}, graph={"kind": "star"}) as it:
        assert not it.read(1, rows("1")) + it.read(2, rows("2"))
        assert len(it.read(0, rows("0", classes=("a", "b", "c")))) == 3
        assert not it.ready(1, rows("1")) + it.ready(2, rows("2"))
        assert [kind for _, kind in sent(it.ready(0, rows("0")))] == [Start] * 3
