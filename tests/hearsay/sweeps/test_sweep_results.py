"""Results of a sweep: record, table, progress and figure."""

import json
from io import StringIO
from pathlib import Path

import numpy as np
import pytest
from matplotlib.figure import Figure
from rich.console import Console

from coordinator.results.summary.reach import Reach
from coordinator.results.summary.summary import Summary
from hearsay.sweeps.analysis.figure import MAX_LINES, draw, draw_key, draw_quantity, missing_figure_reason
from hearsay.sweeps.analysis.quantities import axis_label, quantities
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.folder import PICTURE
from hearsay.sweeps.points.grid import lay_out_grid
from hearsay.sweeps.points.point import Point, Result
from hearsay.sweeps.points.record import SweepRecord, make_record
from hearsay.sweeps.progress import SweepView
from hearsay.sweeps.recorder import SweepResult
from hearsay.sweeps.table import print_results, results_table
from protocol.experiment.experiment import Experiment
from tests.support.builders import make_report

NAN = float("nan")


def summary(**changes):
    """Return the summary of a run, by default with 10 % packet loss."""
    usual = {
        name: field.default if not field.is_required() else 0 for name, field in Summary.model_fields.items()
    }
    usual |= {"run_id": "r", "run_dir": "d", "how": "finished", "transport": "zmq", "clock": "virtual"}
    usual |= {"valid": True, "invalid_reason": "", "devices_lost": (), "pids": (), "joules_per_device": ()}
    usual |= {"joules_per_link": {}, "score_mean": 0.9, "packets_sent": 100, "packets_lost": 10}
    return Summary(**(usual | {"joules": 5.0, "air_s": 2.0, "consensus_distance": 0.5} | changes))


@pytest.fixture
def sweep(small):
    """Return a function that makes the record of a sweep; came: settings -> result of a run."""

    def sweep(*axes, came, sets=()):
        grid = lay_out_grid(small, sets, parse_axes(axes))
        results = {}
        for number, point in enumerate(grid.points):
            result = came(*point.settings.values())
            if result is not None:
                results[number] = result if isinstance(result, Result) else Result(summary(**result))
        return make_record(grid, results, [point.name for point in grid.points])

    return sweep


def panel(record, name):
    axes = Figure().add_subplot()
    draw_quantity(axes, record, next(q for q in quantities(record) if q.name == name))
    return axes


def shown(table, width=160):
    console = Console(file=StringIO(), width=width)
    console.print(table)
    return console.file.getvalue()


# The record


def test_cells_average_over_seeds(sweep):
    record = sweep(
        "seed=1:3",
        "radio.tx_power_dbm=0:5:5",
        came=lambda seed, power: {"score_mean": 0.5 + 0.1 * seed + 0.01 * power},
    )
    assert [cell.settings for cell in record.cells] == [
        {"radio.tx_power_dbm": 0.0},
        {"radio.tx_power_dbm": 5.0},
    ]
    for cell, mean in zip(record.cells, (0.7, 0.75), strict=True):
        assert (cell.num_points, cell.num_finished) == (3, 3)
        found = cell.estimates["score_mean"]
        # s = 0.1, and Student's table has 4.303 for two degrees of freedom.
        assert found.mean == pytest.approx(mean)
        assert found.half_width == pytest.approx(4.303 * 0.1 / 3**0.5, rel=1e-3)
        assert found.n == 3


def test_missing_values_are_not_averaged(sweep):
    record = sweep("seed=1:3", came=lambda seed: {"joules": None if seed == 2 else float(seed)})
    assert record.cells[0].estimates["joules"].n == 2
    assert record.cells[0].estimates["joules"].mean == 2.0
    nothing = sweep("seed=1:3", came=lambda seed: {"joules": None})
    assert "joules" not in nothing.cells[0].estimates


@pytest.mark.parametrize(("scheme", "loss"), [("digital", 0.1), ("analog", None), ("ideal", None)])
def test_packet_loss_of_digital_radio_only(sweep, scheme, loss):
    record = sweep("seed=1", came=lambda seed: {}, sets=[f"radio.kind={scheme}"])
    assert record.points[0].numbers.packet_loss == loss


@pytest.mark.parametrize(
    "fault", [{"devices_lost": (1,)}, {"frames_missing_wall": 3}, {"valid": False, "invalid_reason": "slow"}]
)
def test_host_faults_are_reported(sweep, fault):
    record = sweep("seed=1:2", came=lambda seed: fault if seed == 2 else {})
    assert [point.sound for point in record.points] == [True, False]
    assert "undelivered frames or invalid results: 1" in shown(results_table(record))


def test_record_round_trip_of_diverged_runs(sweep):
    record = sweep(
        "seed=1:2",
        "radio.symmetric=true,false",
        came=lambda seed, symmetric: {"consensus_distance": NAN, "loss_mean": float("inf")},
    )
    text = record.model_dump_json()
    json.loads(text, parse_constant=pytest.fail)  # JSON has neither NaN nor Infinity
    assert SweepRecord.model_validate_json(text).model_dump_json() == text
    assert record.base["devices"] == 4
    assert "seed" not in record.base
    assert "symmetric" not in record.base["radio"]


# The table


def test_table_of_means_and_intervals(sweep):
    record = sweep(
        "graph.kind=ring,complete",
        "seed=1:3",
        came=lambda kind, seed: (
            {"score_mean": 0.5 + 0.1 * seed} if kind == "ring" or seed < 3 else Result(None, "boom")
        ),
    )
    text = shown(results_table(record))
    assert "small: 5 of 6 points finished" in text
    ring, complete = (line for line in text.splitlines() if line.startswith("│ "))
    assert ring.split() == [
        *("│", "ring", "│", "3", "│", "0.70", "±", "0.25", "│", "5", "±", "0", "│", "2", "±", "0"),
        *("│", "0.5", "±", "0", "│", "0.1", "±", "0", "│"),
    ]
    assert complete.split()[:9] == ["│", "complete", "│", "2", "of", "3", "│", "0.65", "±"]
    assert "mean and 95 % interval by Student's t, n = 2 to 3 seeds" in text


def test_narrow_table_is_complete(sweep):
    axes = ("radio.tx_power_dbm=0,5", "aggregation.kind=gossip,tree", "seed=1:2")
    table = results_table(sweep(*axes, came=lambda power, scheme, seed: {"joules": 0.3 + seed / 7}))
    assert "…" not in shown(table, width=80)


def test_table_row_without_finished_runs(sweep):
    came = {"ring": {}, "star": Result(None, "boom")}
    text = shown(results_table(sweep("graph.kind=ring,star", "seed=1:2", came=lambda kind, seed: came[kind])))
    assert "n = 2 seeds" in text
    [star] = (line for line in text.splitlines() if "star" in line)
    assert star.split() == ["│", "star", "│", "0", "of", "2", *["│", "-"] * 5, "│"]


def test_table_for_one_seed(sweep):
    text = shown(results_table(sweep("graph.kind=ring,complete", came=lambda kind: {})))
    assert "±" not in text
    assert "one seed: no interval" in text


def test_rounding_error_has_no_interval(sweep):
    text = shown(results_table(sweep("seed=1:2", came=lambda seed: {"joules": 5 + seed * 1e-15})))
    assert "5 ± 0 " in text


def test_table_with_missing_values(sweep):
    text = shown(
        results_table(sweep("seed=1:2", came=lambda seed: {"air_s": None, "consensus_distance": NAN}))
    )
    assert "simulated" not in text
    assert "not finite" in text


def printed(record, no_picture=""):
    console = Console(file=StringIO(), width=300)
    print_results(SweepResult(record, Path("/here"), no_picture), console)
    return console.file.getvalue()


def test_final_output(sweep):
    record = sweep(
        "seed=1:15",
        came=lambda seed: Result(None, f"[red]boom {seed}") if seed < 13 else {} if seed < 15 else None,
    )
    text = printed(record)
    assert "FAILED: seed=1: [red]boom 1\n" in text
    assert "boom 11" not in text
    assert "FAILED: 2 more; their reasons are in sweep.json" in text
    assert f"figure: /here/{PICTURE}" in text
    assert text.endswith("to resume, repeat the command with --out /here\n")
    done = printed(sweep("seed=1", came=lambda seed: {}), "seeds alone")
    assert done.endswith("no figure: seeds alone\nsweep folder: /here\n")


def test_points_that_did_not_learn_together_are_named(sweep):
    reach = Reach(devices=(1, 1), last_mixed_round=(None, None), warnings=("split",))
    record = sweep("seed=1:3", came=lambda seed: {"reach": reach} if seed > 1 else {})
    assert "warning: devices did not learn together in 2 of 3 runs, first in seed=2: split" in printed(record)


def test_means_of_points_that_did_not_learn_together_are_marked(sweep):
    reach = Reach(devices=(1, 1), last_mixed_round=(None, None), warnings=("split",))
    record = sweep(
        "rounds=1,2", "seed=1:2", came=lambda *values: {"reach": reach} if values == (2, 1) else {}
    )
    table = results_table(record)
    assert list(table.columns[2].cells) == ["0.9000 ± 0", "0.9000 ± 0†"]
    assert "† includes runs whose devices did not learn together" in table.caption
    assert [(mark.get_text(), mark.xy) for mark in panel(record, "score_mean").texts] == [("†", (2, 0.9))]


# Progress


def running(console, num_points=3):
    return SweepView(console, "sweep of x", num_points), Point(
        "seed=1", Experiment(devices=2, rounds=4), Path()
    )


def test_progress_without_terminal():
    console = Console(file=StringIO(), width=40)
    view, point = running(console)
    with view:
        view.ended(point, Result(summary(), before=True))
        with view.watch(point) as run:
            run.show(make_report())
            view.tick()
        view.ended(point, Result(summary(score_mean=0.5, wall_s=2.25)))
        view.ended(point, Result(None, "no link can deliver packets, and this is a long line"))
    assert console.file.getvalue().splitlines() == [
        "2 of 3: seed=1: accuracy 0.500, 2.2 s",
        "3 of 3: seed=1: failed: no link can deliver packets, and this is a long line",
    ]


def test_progress_in_terminal(monkeypatch):
    monkeypatch.setattr("hearsay.sweeps.progress.REFRESH_WALL_S", 0.0)
    console = Console(file=StringIO(), width=100, force_terminal=True)
    view, point = running(console)
    with view:
        view.ended(point, Result(summary(), before=True))
        view.ended(point, Result(None, "boom"))
        with view.watch(point) as run:
            for device, round_ in ((0, 0), (1, 0), (0, 1)):
                run.show(make_report(device, round_))
            view.tick()
            drawn = console.file.getvalue()
        view.tick()
    assert "seed=1: failed: boom" in drawn
    assert "2 of 3 points, 1 failed" in drawn
    assert "seed=1: round 1 of 4" in drawn
    assert run.share == 3 / 8
    assert "round" not in console.file.getvalue()[len(drawn) :]


# The figure


def test_figure_of_numeric_axis(sweep):
    record = sweep(
        "radio.tx_power_dbm=10,0,5",
        "seed=1:2",
        came=lambda power, seed: {"score_mean": 0.5 + 0.01 * power + 0.01 * seed},
    )
    axes = panel(record, "score_mean")
    assert axes.get_xlabel() == "radio.tx_power_dbm [dBm]"
    assert axes.get_ylabel() == "accuracy"
    (line,) = axes.lines
    assert list(line.get_xdata()) == [0, 5, 10]  # sorted
    assert line.get_ydata() == pytest.approx([0.515, 0.565, 0.615])
    (band,) = axes.collections
    corners = band.get_paths()[0].vertices
    at_five = corners[corners[:, 0] == 5][:, 1]
    # Two seeds: 12.706 times half their distance.
    assert (at_five.min(), at_five.max()) == pytest.approx((0.565 - 0.06353, 0.565 + 0.06353), abs=1e-5)
    assert list(axes.get_xticks()) == [0, 5, 10]


def test_lines_differ_in_colour_and_marker(sweep):
    record = sweep(
        "radio.tx_power_dbm=0:10:5",
        "graph.kind=ring,complete,star",
        came=lambda power, kind: {"joules": 1 + power + len(kind)},
    )
    axes = panel(record, "joules")
    assert [line.get_label() for line in axes.lines] == ["ring", "complete", "star"]
    assert axes.lines[1].get_ydata() == pytest.approx([9, 14, 19])
    for look in (lambda line: line.get_color(), lambda line: line.get_marker()):
        assert len({look(line) for line in axes.lines}) == 3
    key = Figure().add_subplot()
    draw_key(key, [axes], axis_label("graph.kind"))
    assert [text.get_text() for text in key.get_legend().get_texts()] == ["ring", "complete", "star"]
    assert key.get_legend().get_title().get_text() == "graph.kind"


def test_figure_of_categorical_axis(sweep):
    record = sweep(
        "graph.kind=ring,complete,star",
        "codec.kind=int8,float32",
        "seed=1:2",
        came=lambda kind, codec, seed: {"score_mean": 0.5 + 0.01 * seed},
    )
    axes = panel(record, "score_mean")
    axes.figure.draw_without_rendering()
    assert [label.get_text() for label in axes.get_xticklabels()] == ["ring", "complete", "star"]
    int8, float32 = axes.lines
    assert int8.get_linestyle() == "None"
    assert int8.get_xdata() == pytest.approx(np.arange(3) - 0.125)
    assert float32.get_xdata() == pytest.approx(np.arange(3) + 0.125)
    assert len(axes.collections[0].get_segments()) == 3
    (x, low), (_, high) = axes.collections[0].get_segments()[0]
    assert (x, low, high) == pytest.approx((-0.125, 0.515 - 0.06353, 0.515 + 0.06353), abs=1e-5)


def test_figure_of_special_values(sweep):
    axes = panel(sweep("radio.symmetric=true,false", came=lambda symmetric: {}), "joules")
    assert [label.get_text() for label in axes.get_xticklabels()] == ["true", "false"]
    endless = panel(sweep("budget.joules=inf,1", came=lambda joules: {}), "joules")
    assert [label.get_text() for label in endless.get_xticklabels()] == ["inf", "1"]
    lone = panel(sweep("devices=4", "seed=1:2", came=lambda n, seed: {"joules": 1.0 * seed}), "joules")
    assert list(lone.get_xticks()) == [4]
    assert len(lone.collections[0].get_segments()) == 1


def test_failed_and_diverged_points_are_gaps(sweep):
    record = sweep(
        "radio.tx_power_dbm=0:15:5",
        came=lambda power: (
            Result(None, "boom") if power == 5 else {"consensus_distance": NAN if power == 10 else 1}
        ),
    )
    axes = panel(record, "consensus_distance")
    assert np.array_equal(axes.lines[0].get_ydata(), [1, NAN, NAN, 1], equal_nan=True)
    assert axes.get_title(loc="right") == "not finite at 1 point"
    assert panel(record, "joules").get_title(loc="right") == ""


def test_figure_has_only_measured_quantities(sweep, monkeypatch):
    record = sweep(
        "radio.tx_power_dbm=0:5:5",
        came=lambda power: {"joules": None, "consensus_distance": NAN},
        sets=["radio.kind=analog"],
    )
    figures = []
    monkeypatch.setattr("hearsay.sweeps.analysis.figure.save_whole", lambda figure, _: figures.append(figure))
    draw(record, "sweep.png")
    panels = figures[0].axes
    titles = [axes.get_title(loc="left") for axes in panels]
    assert titles == ["test accuracy", "simulated time", "consensus distance"]
    assert [text.get_text() for text in panels[-1].texts] == ["no mean is finite"]
    assert not panels[-1].lines


def test_costs_to_a_target_without_a_simulated_clock(sweep):
    record = sweep("rounds=1:2", came=lambda _: {"joules": None, "air_s": None})
    headers = [column.header for column in results_table(record.model_copy(update={"target": 0.5})).columns]
    assert [header for header in headers if header.endswith("to 0.5")] == ["rounds to 0.5", "bytes to 0.5"]


def test_logarithmic_scales(sweep):
    def came(size, seed):
        return {"joules": size**1.5, "packets_lost": 0 if size == 64 else 50, "air_s": 2.0 + seed}

    record = sweep("codec.packet_bytes=64,256,1024", "seed=1:2", came=came)
    joules, loss, time = (panel(record, name) for name in ("joules", "packet_loss", "air_s"))
    assert (joules.get_xscale(), joules.get_yscale()) == ("log", "log")
    assert list(joules.get_xticks()) == [64, 256, 1024]
    assert loss.get_yscale() == "linear"  # a log scale cannot show 0
    assert loss.get_ylim() == pytest.approx((0, 0.575))
    assert time.get_yscale() == "linear"
    assert time.get_ylim()[0] == 0
    total = panel(
        sweep("devices=4,8,16", came=lambda n: {"packets_lost": 0 if n == 4 else 100}), "packet_loss"
    )
    assert total.get_ylim() == pytest.approx((0, 1.02))
    assert total.get_xscale() == "linear"
    even = panel(sweep("codec.packet_bytes=64:1024:240", came=lambda size: {}), "joules")
    assert even.get_xscale() == "linear"


def test_wide_interval_on_log_scale(sweep):
    record = sweep(
        "radio.tx_power_dbm=0:10:5",
        "seed=1:2",
        came=lambda power, seed: {"consensus_distance": 10.0 ** (-power / 5) * (1 + 0.5 * seed)},
    )
    axes = panel(record, "consensus_distance")
    assert axes.get_yscale() == "log"
    assert axes.get_ylim()[0] > 0.001
    corners = axes.collections[0].get_paths()[0].vertices
    assert corners[:, 1].min() == pytest.approx(axes.get_ylim()[0])


def test_axis_limit_of_shares(sweep):
    record = sweep(
        "radio.tx_power_dbm=0:5:5", "seed=1:2", came=lambda power, seed: {"score_mean": 0.5 + 0.2 * seed}
    )
    assert panel(record, "score_mean").get_ylim() == pytest.approx((0, 1.02))


def test_reasons_for_missing_figure(sweep):
    assert missing_figure_reason(sweep("seed=1:3", came=lambda seed: {})) == "no axis except the seed"
    three = sweep("devices=4", "graph.kind=ring", "radio.symmetric=true", came=lambda *_: {})
    assert missing_figure_reason(three) == "3 axes besides the seed; at most two can be drawn"
    many = ("devices=4,8", "radio.tx_power_dbm=1:10")
    assert f"10 lines; at most {MAX_LINES} can be distinguished" in missing_figure_reason(
        sweep(*many, came=lambda *_: {})
    )
    assert missing_figure_reason(sweep(*reversed(many), came=lambda *_: {})) == ""
    assert missing_figure_reason(sweep("devices=4", came=lambda n: None)) == "no finished points"


def test_figure_is_written(sweep, tmp_path):
    record = sweep(
        "radio.tx_power_dbm=0:10:5",
        "graph.kind=ring,complete",
        "seed=1:2",
        came=lambda power, kind, seed: Result(None, "boom") if power == 5 else {},
    )
    draw(record, tmp_path / PICTURE)
    assert (tmp_path / PICTURE).read_bytes().startswith(b"\x89PNG")
    assert [path.name for path in tmp_path.iterdir() if path.suffix != ".toml"] == [PICTURE]
