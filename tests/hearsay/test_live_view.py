"""The progress line of the live view."""

from io import StringIO

from rich.console import Console

from hearsay.terminal import live_view
from protocol.experiment.experiment import Experiment
from protocol.host.status import keeping_status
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
