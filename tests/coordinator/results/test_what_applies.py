"""Logs, tables, figures and the dashboard of a run have only what applies to it."""

import json
import re
from io import StringIO

import networkx as nx
import numpy as np
import pytest
from rich.console import Console
from scipy.spatial.distance import pdist

from coordinator.results.figures.report import draw_report
from coordinator.results.history import frames
from coordinator.results.history.graph_layout import graph_layout
from coordinator.results.history.history import history
from coordinator.results.log.events import Edge
from coordinator.results.summary.notebook import as_text
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_parts
from hearsay.sweeps.points.record import numbers_of
from hearsay.sweeps.table import runs_table
from hearsay.terminal.live_view import LiveView
from tests.support.logs import SITES, STARTED, log_of
from tests.support.pages import shown, write_run

IDEAL = {"radio": {"kind": "ideal"}}


def summary_of(settings, **link):
    experiment, events = log_of(settings, **link)
    return summarise(history(events), experiment, [], "here")


@pytest.mark.parametrize(("kind", "has_snr"), [("ideal", False), ("digital", True), ("analog", True)])
def test_only_a_simulated_radio_has_snrs(kind, has_snr):
    _, events = log_of({"radio": {"kind": kind}})
    snrs_db = frames.links(history(events))[["mean_snr_db", "mean_sinr_db"]].to_numpy()
    assert snrs_db.shape == (6, 2)
    assert (np.isfinite(snrs_db) if has_snr else np.isnan(snrs_db)).all()
    edge = json.loads(events[0].model_dump_json())["edges"][0]
    assert (edge["mean_snr_db"] == edge["mean_sinr_db"] == [None, None]) != has_snr


def test_stored_snrs_of_an_ideal_radio_stay_in_the_table_but_are_not_shown(tmp_path):
    events = [STARTED.model_copy(update={"radio": "ideal"})]
    assert list(frames.links(history(events))["mean_snr_db"]) == [12, 10]
    write_run(tmp_path, events, **IDEAL)
    assert shown(tmp_path)["links"]["snr_db"] == [None]


@pytest.mark.parametrize(
    ("settings", "link", "present", "absent"),
    [
        (SITES, {}, "bytes sent", r"packets|bit errors|simulated|airtime|\(J\)"),
        (IDEAL, {}, r"computing \(J\)", "packets|bit errors|airtime|slots|sending|receiving"),
        (IDEAL, {"packets_lost": 1}, "packets lost", "CRC|bit errors"),
        ({"radio": {"kind": "analog"}}, {}, "packets lost", "CRC|bit errors|retransmitted"),
        ({}, {"packets_corrupted": 1, "bit_errors": 3}, "bit errors", "retransmitted"),
    ],
)
def test_summary(settings, link, present, absent):
    summary = summary_of(settings, **link)
    text = as_text(summary_parts(summary))
    assert " - │" not in text
    for rendered in (text, summary._repr_html_()):
        assert re.search(present, rendered)
        assert not re.search(absent, rendered)


def test_table_of_several_runs_has_no_empty_column():
    summary = summary_of(SITES)
    table = runs_table({"sites": (summary, numbers_of(summary, digital=False))}, {})
    assert [column.header for column in table.columns] == ["run", "accuracy"]


@pytest.mark.parametrize("is_terminal", [False, True])
@pytest.mark.parametrize(
    ("settings", "lost", "is_shown"), [({}, 0, True), (SITES, 0, False), (SITES, 1, True)]
)
def test_packet_loss_in_the_live_view(settings, lost, is_shown, is_terminal):
    experiment, events = log_of(settings, packets_lost=lost)
    text = StringIO()
    with LiveView(Console(file=text, force_terminal=is_terminal, width=120), experiment, "run") as view:
        for event in events:
            view.show(event)
    assert "accuracy" in text.getvalue()
    assert ("packets lost" in text.getvalue()) == is_shown


@pytest.mark.parametrize(
    ("processors", "lines"),
    [
        ((), []),
        (("cpu", "cpu"), ["the CPU: all devices"]),
        (("cuda:1", "", "cpu", "cuda:1"), ["cuda:1: devices 0, 3", "the CPU: device 2"]),
    ],
)
def test_processors_in_the_live_view(processors, lines):
    experiment, [started, *_] = log_of({})
    text = StringIO()
    with LiveView(Console(file=text), experiment, "run") as view:
        view.show(started.model_copy(update={"processors": processors}))
    assert [line for line in text.getvalue().splitlines() if "computing" in line] == [
        f"computing on {line}" for line in lines
    ]


def test_figure_of_sites():
    _, events = log_of(SITES)
    figure = draw_report({"run": history(events)}, title="sites")
    figure.draw_without_rendering()
    panels = {axes.get_title(loc="left"): axes for axes in figure.axes}
    assert list(panels) == ["test accuracy", "training loss", "topology", "wall-clock time per round"]
    assert not panels["topology"].axison
    assert panels["topology"].get_legend() is None


@pytest.mark.parametrize(
    ("settings", "is_map"),
    [
        ({}, True),
        (IDEAL, False),
        ({"radio": {"snr": "given"}}, False),
        (IDEAL | {"graph": {"kind": "geometric", "radius_m": 150}}, True),
    ],
)
def test_only_positions_with_an_effect_make_a_map(tmp_path, settings, is_map):
    _, events = log_of(settings)
    assert events[0].has_positions == is_map
    write_run(tmp_path, events, **settings)
    assert (shown(tmp_path)["layout"] is None) == is_map


def layout_of(graph):
    values = {"weight": 0.1, "mean_snr_db": (None, None), "packet_loss": (0, 0)}
    return graph_layout(len(graph), [Edge(devices=pair, **values) for pair in graph.edges])


@pytest.mark.parametrize(
    "graph", [nx.cycle_graph(6), nx.complete_graph(8), nx.empty_graph(3), nx.cycle_graph(101)], ids=str
)
def test_layout_on_a_circle(graph):
    places = layout_of(graph)
    assert np.linalg.norm(places, axis=1) == pytest.approx(1, abs=0.01)
    assert pdist(places).min() == pytest.approx(2 * np.sin(np.pi / len(graph)), rel=0.02)


def test_layout_has_the_hub_of_a_star_in_the_middle():
    assert np.linalg.norm(layout_of(nx.star_graph(6)), axis=1) == pytest.approx([0] + [1] * 6, abs=0.01)
