"""The lines of `hearsay join`."""

import pytest

from node.host import site_progress, stopwatch
from node.host.site_progress import SiteProgress
from protocol.experiment.experiment import Experiment
from protocol.host import notes
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.from_device import LinkReport
from tests.support.builders import make_report

SILENT = LinkReport(
    **{name: 0 for name, one in LinkReport.model_fields.items() if one.is_required()}, missing="wall"
)


def progress(**fields):
    experiment = Experiment(devices=4, rounds=1)
    fields |= {"run_id": "a-run", "correction_epoch": 0, "device": 2, "incarnation": 0, "run_dir": ""}
    return SiteProgress(Welcome(experiment=experiment, **fields))


@pytest.mark.parametrize(
    ("silent", "named"), [([3], "device 3"), ([0, 3], "devices 0, 3"), ([0, 1, 3], "devices 0, 1, 3")]
)
def test_missing_frames_are_named(capsys, silent, named):
    progress().report(make_report(2).model_copy(update={"links": dict.fromkeys(silent, SILENT)}))
    assert capsys.readouterr().err.endswith(f", no frame from {named}\n")


def test_late_site_says_what_happens_to_it(capsys, monkeypatch):
    addresses = iter(["10.0.0.2", "10.0.0.9", "10.0.0.9"])
    monkeypatch.setattr(site_progress, "own_address", lambda _: next(addresses))
    monkeypatch.setattr(notes, "_program", ["hearsay"])
    site = progress(is_running=True)
    site.joined("127.0.0.1")
    site.coordinator_changed(True)
    site.coordinator_changed(False)
    joined, moved, gone, back = capsys.readouterr().err.splitlines()
    assert "then copying the model of a neighbour" in joined
    assert moved.startswith("hearsay: this host's address has changed from 10.0.0.2 to 10.0.0.9")
    assert gone.startswith("hearsay: the coordinator is down")
    assert back == "hearsay: the coordinator is back"


@pytest.mark.parametrize(("train_s", "wait_s", "says"), [(1, 3, True), (10, 3, False), (0.1, 0.3, False)])
def test_site_says_how_long_it_has_waited_in_all_rounds(capsys, monkeypatch, train_s, wait_s, says):
    now_s = 0.0
    monkeypatch.setattr(stopwatch, "perf_counter", lambda: now_s)
    watch = stopwatch.Stopwatch()
    for _ in range(4):
        watch.restart()
        for stage, wall_s in ("train", train_s), ("wait", wait_s):
            now_s += wall_s
            watch.lap(stage)
    site_progress.say_waiting(watch.totals())
    said = capsys.readouterr().err
    assert "75% of its rounds' 16 s" in said if says else not said
