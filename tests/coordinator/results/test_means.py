"""Metrics of local test sets count by their samples, wherever a mean over devices is shown."""

from io import StringIO

import pytest
from rich.console import Console

from coordinator.results.figures.series import over_devices
from coordinator.results.history.history import history
from coordinator.results.log.events import Consensus, Died, Ended, Left
from coordinator.results.sink import metrics_by_round
from coordinator.results.summary.summary import summarise
from hearsay.sweeps.analysis.curves import _trace
from hearsay.terminal.live_view import LiveView
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.resolve import parse
from protocol.wire.messages.from_device import ClientScore, Scored
from tests.support.builders import make_report
from tests.support.logs import STARTED

THREE = Experiment(devices=3)


def shown(events, experiment=THREE):
    text = StringIO()
    with LiveView(Console(file=text), experiment, "run") as view:
        for event in events:
            view.show(event)
    return text.getvalue()


@pytest.mark.parametrize(("num_test", "mean"), [((), 0.75), ((50, 10, 30), (10 + 15) / 40)])
def test_every_mean_weights_the_survivors(num_test, mean):
    events = [
        STARTED.model_copy(update={"num_test": num_test}),
        Died(device=0, rounds=0, reason="killed", wall_s=1.0),
        make_report(2, 0, accuracy=0.5, loss=3.0),
        make_report(1, 0, accuracy=1.0, loss=1.0),
        Consensus(round=0, distance=0.0, devices=2),
        Ended(how="finished", rounds=(0, 1, 1), wall_s=9.0),
    ]
    run = history(events)
    summary, [of_sink] = summarise(run, THREE, [], "here"), metrics_by_round(events)
    assert (summary.score_mean, summary.metrics_mean["accuracy"], summary.loss_mean) == (mean, mean, 2.0)
    for name, expected in (("accuracy", mean), ("loss", 2.0)):
        assert of_sink[name] == expected
        assert over_devices(run, name).mean.tolist() == [expected]
        assert _trace(run, "round", name).over_devices[0].tolist() == [expected]
    assert f"accuracy {mean:.3f}" in shown(events)


def test_progress_does_not_wait_for_idle_clients():
    sampled = parse({"devices": 3, "aggregation": {"kind": "server", "participation": 0.3}}, source="test")
    events = [STARTED, make_report(0, 0, accuracy=0.2), make_report(0, 1, accuracy=0.6)]
    assert f"round 2 of {sampled.rounds}, accuracy 0.600" in shown(events, sampled)
    assert "round 2" not in shown(events)


def client(number, num_test, accuracy):
    metrics = {"accuracy": accuracy}
    return ClientScore(client=number, name="", device=0, num_samples=1, num_test=num_test, metrics=metrics)


@pytest.mark.parametrize(
    ("later", "rounds", "mean"),
    [
        ([make_report(0, 1, accuracy=1.0)], 1, 0.2),
        (
            [
                Left(device=2, rounds=1, reason="no energy"),
                *(make_report(k, 1, accuracy=0.5) for k in (0, 1)),
            ],
            2,
            0.4,
        ),
        ([Scored(device=1, metrics={"accuracy": 0.5})], 1, 0.3),
        ([Scored(device=0, clients=(client(0, 3, 1.0), client(7, 1, 0.0)))], 1, 0.75),
    ],
    ids=["device ahead", "device left", "final score", "clients"],
)
def test_progress_has_the_score_of_its_round(later, rounds, mean):
    events = [STARTED, *(make_report(device, 0, accuracy=0.2) for device in range(3)), *later]
    assert f"round {rounds} of 30, accuracy {mean:.3f}" in shown(events)


def test_progress_has_no_score_before_a_round_is_complete():
    assert "accuracy" not in shown([STARTED, make_report(0, 0, accuracy=0.2)])


def test_notes_stay_plain_text():
    started = STARTED.model_copy(update={"warnings": ("[/b] :cat: \x1b[2J",)})
    assert "hearsay: warning: [/b] :cat: \\x1b[2J\n" in shown([started])
