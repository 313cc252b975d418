"""The progress line of the live view."""

from io import StringIO

from rich.console import Console

from coordinator.results.log.events import Thinned
from coordinator.results.log.totals import DeviceTotals
from hearsay.terminal import live_view
from protocol.experiment.experiment import Experiment
from protocol.host.status import keeping_status
from tests.support.builders import make_link, make_report
from tests.support.logs import STARTED


def test_line_for_each_new_number_of_ready_devices(monkeypatch):
    monkeypatch.setattr(live_view, "PLAIN_WALL_S", 0.0)
    text = StringIO()
    with (
        keeping_status(None) as keeper,
        live_view.LiveView(Console(file=text), Experiment(devices=3, rounds=5), "run") as view,
    ):
        for number in (0, 2, 2):
            keeper.update(active_devices=number)
            view.tick()
        view.show(STARTED)
    assert text.getvalue().splitlines() == [
        "starting 3 devices: 0 ready",
        "starting 3 devices: 2 ready",
        "run: round 0 of 5",
    ]


def test_packet_loss_of_a_server_that_is_ahead_of_its_clients():
    view = live_view.LiveView(Console(file=StringIO()), Experiment(devices=3, rounds=8), "run")
    view.show(STARTED)
    server, *clients = view._state.devices
    server.round, server.packets_lost = 8, 80
    for client in clients:
        client.round, client.packets_sent = 1, 50
    assert "packets lost 10.0%" in view._line(1)


def test_packet_loss_includes_the_rounds_before_a_resume():
    view = live_view.LiveView(Console(file=StringIO()), Experiment(devices=3, rounds=8), "run")
    view.show(STARTED)
    earlier = DeviceTotals()
    earlier.add(make_report(0, 0, links={1: make_link(packets_sent=10, packets_lost=10)}))
    view.show(Thinned(device=0, totals=earlier))
    view.show(make_report(0, 1, links={1: make_link(packets_sent=10)}))
    assert "packets lost 50.0%" in view._line(2)
