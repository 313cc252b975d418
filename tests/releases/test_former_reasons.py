"""Logs of earlier releases may repeat fields, and give the reason of a death only as text."""

import json
from pathlib import Path

import pytest
from pydantic import ValidationError

from coordinator.control.member import State
from coordinator.control.roster import Roster
from coordinator.network.network import lay_out
from coordinator.results.history.history import History
from coordinator.results.log.events import parse_event
from protocol.stored.reading import stored_events, stored_experiment
from protocol.wire.messages.from_device import Rejoin
from tests.support.builders import make_ready

STORED = Path(__file__).with_name("stored")
RUN = STORED / "format3" / "table" / "interrupted"


def died(reason, **fields):
    event = {"kind": "died", "device": 1, "rounds": 2, "reason": reason, "wall_s": 1.0, "fault": None}
    return json.dumps(event | fields).encode()


@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        ("silent for 60 s, twice runtime.liveness_wall_s", "silent"),
        ("silent for 120 s, four times runtime.liveness_wall_s", "silent"),
        ("its connection was closed", "disconnected"),
        ("its process was restarted", "restarted"),
        ("left after 2 rounds", "terminated"),
        ("killed by SIGKILL", "killed"),
        ("killed by SIGTERM", "other"),
        ("ValueError: silent", "other"),
    ],
)
def test_takeover_of_a_stored_log(reason, cause):
    lines = [*stored_events(RUN, (RUN / "events.jsonl").read_bytes().splitlines()), died(reason)]
    run, experiment = History(map(parse_event, lines)), stored_experiment(RUN)
    assert [(event.reason, event.cause) for event in run.died] == [(reason, cause)]
    roster = Roster(experiment, "run", "/nowhere", lay_out(experiment))
    roster.take_over(run, 0.0)
    # A dismissed device is not started again.
    assert roster.of(1).state is (State.DISMISSED if cause == "terminated" else State.LOST)
    rejoin = Rejoin(run_id="run", device=1, incarnation=0, pid=1, host="h", ready=make_ready(1))
    roster.receive(b"again", rejoin, 0.0)
    assert roster.of(1).active == (cause in ("silent", "disconnected"))


def test_text_of_a_current_log_decides_nothing():
    assert parse_event(died("silent input", cause="other")).cause == "other"


def with_former_fields(event):
    """Return an event as releases up to 0.10 wrote it with `log.former_fields`."""
    match event["kind"]:
        case "started":
            return event | {"scheme": event["radio"]}
        case "scheduled":
            return event | {"scheme": event["aggregation"]}
        case "report":
            copies = {"heard": event["links"], "spent": event["cost"], "pilot": event["calibration"]}
            return event | copies | {name: event["metrics"].get(name) for name in ("accuracy", "test_loss")}
    return event


def test_repeated_fields_are_dropped():
    lines = (STORED / "format5/group/run/events.jsonl").read_bytes().splitlines()
    former = [with_former_fields(json.loads(line)) for line in lines]
    assert {one["kind"] for one in former} >= {"started", "scheduled", "report"}
    assert [parse_event(json.dumps(one).encode()) for one in former] == list(map(parse_event, lines))


@pytest.mark.parametrize("line", [b"{", b"[]", b"\xff", b'{"kind": []}', died(None), died("", heard={})])
def test_damaged_line_is_refused(line):
    with pytest.raises(ValidationError):
        parse_event(line)
