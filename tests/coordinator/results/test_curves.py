"""Curves over several runs: from small handwritten logs, and as figures of a real sweep."""

import numpy as np
import pytest

from coordinator.results.log.event_log import EventLog
from coordinator.results.log.events import Died
from hearsay.sweeps.analysis.bands import SeedCurve
from hearsay.sweeps.analysis.curves import Curves, read_curves
from hearsay.sweeps.analysis.curves_figure import caption, draw
from protocol.errors import BadInput
from protocol.experiment.sections.runtime import Log
from tests.support.builders import make_cost, make_report
from tests.support.logs import ENDED, STARTED


@pytest.fixture
def write(tmp_path):
    """Return a function that writes a run of three devices into a new folder."""

    def write(settings, *events, **changes):
        folder = tmp_path / f"run-{len(list(tmp_path.iterdir()))}"
        folder.mkdir()
        (folder / "experiment.toml").write_text(settings)
        with EventLog.create(folder, Log()) as log:
            for event in (STARTED.model_copy(update=changes), *events, ENDED):
                log.append(event)
        return folder

    return write


def reports(slope, *, step_s=1.0, start=0.0, devices=3):
    """Return reports of three rounds in which the accuracy grows with the round."""
    return [
        make_report(
            device,
            round_,
            accuracy=start + slope * (round_ + 1),
            cost=make_cost(air_s=step_s * (round_ + 1), compute_j=step_s),
        )
        for round_ in range(3)
        for device in range(devices)
    ]


def test_interpolation_between_runs(write):
    """One run needs twice the time for a round; both are lines in the time, 0.2 apart."""
    folders = [write("seed = 1", *reports(0.1)), write("seed = 2", *reports(0.2, step_s=2.0, start=0.2))]
    [curve] = read_curves(folders, x="air_s", y="", band="seed").curves
    assert curve.x.tolist() == [2, 3, 4, 6]  # all of the slow run; the fast one keeps its 0.3 after 3 s
    assert curve.mean == pytest.approx([0.3, 0.4, 0.45, 0.55])
    # Two values and one degree of freedom: Student's 12.706 times half their distance.
    assert curve.high - curve.mean == pytest.approx(12.706 * np.array([0.1, 0.1, 0.15, 0.25]), rel=1e-4)
    assert (curve.num_runs, curve.is_cut, curve.is_held) == (2, False, True)
    [joules] = read_curves(folders, x="joules", y="", band="device").curves
    assert joules.x.tolist() == [6, 9, 12, 18]  # of all three devices
    assert [joules.low[0], joules.high[0]] == pytest.approx([0.2, 0.4])
    [rounds] = read_curves(folders, x="round", y="accuracy", band="seed").curves
    assert (rounds.x.tolist(), rounds.is_cut) == ([1, 2, 3], False)


def test_curve_ends_with_a_run_that_diverges(write):
    diverged = [make_report(device, 2, loss=float("inf")) for device in range(3)]
    folders = [write("seed = 1", *reports(0.1)), write("seed = 2", *reports(0.1)[:6], *diverged)]
    [curve] = read_curves(folders, x="round", y="accuracy", band="seed").curves
    assert (curve.x.tolist(), curve.is_cut, curve.is_held) == ([1, 2], True, False)


def test_lost_and_diverged_devices(write):
    """Lost devices count in the energy alone, and no mean hides a device that diverged."""
    last = make_report(0, 3, loss=float("inf")), make_report(1, 3, loss=1.0)
    lost = Died(device=2, rounds=1, reason="killed", wall_s=1.0)
    alone = make_report(2, 0, accuracy=0.9, cost=make_cost(compute_j=5.0))
    folder = write("seed = 1", *reports(0.1, devices=2), alone, lost, *last)
    [curve] = read_curves([folder], x="joules", y="accuracy", band="seed").curves
    assert curve.x.tolist() == [7, 9, 11]
    assert curve.mean == pytest.approx([0.1, 0.2, 0.3])
    assert np.isnan(curve.low).all()
    [loss] = read_curves([folder], x="round", y="loss", band="seed").curves
    assert loss.x.tolist() == [1, 2, 3]


RING, FULL = "[graph]\nkind = 'ring'\n", "[graph]\nkind = 'complete'\nradius_m = 5\n"


@pytest.mark.parametrize(
    ("settings", "title", "labels"),
    [
        (["seed = 1", "seed = 2"], "", {"": 2}),
        (
            [f"seed = 1\n{RING}", f"seed = 2\n{RING}", f"seed = 1\n{FULL}"],
            "graph",
            {"ring": 2, "complete": 1},
        ),
        (["name = 'a'\nrounds = 1", "name = 'b'\nrounds = 2\nseed = 2"], "", {"a": 1, "b": 1}),
        (["name = 'a'", "name = 'b'"], "", {"": 2}),  # a name changes no result
        (
            [f"[radio]\ntx_power_dbm = {p}\n{graph}" for p in (0.0, 5.5) for graph in (RING, FULL)],
            "graph, tx power (dBm)",
            {"ring, 0": 1, "complete, 0": 1, "ring, 5.5": 1, "complete, 5.5": 1},
        ),
    ],
)
def test_labels_name_what_differs(write, settings, title, labels):
    found = read_curves([write(text, *reports(0.1)) for text in settings], x="round", y="", band="seed")
    assert {curve.label: curve.num_runs for curve in found.curves} == labels
    assert found.title == title
    assert ("curves also differ in graph.radius_m" in caption(found)) == ("graph" in title)


def test_missing_values_are_refused(write, tmp_path):
    simulated, wall = write("", *reports(0.1)), write("", *reports(0.1), clock="wall")
    for folder, x, y, band, error in (
        (simulated, "round", "acuracy", "seed", "expected one of: accuracy, bytes_sent, .*, loss"),
        (simulated, "round", "consensus", "seed", "no finite value"),
        (simulated, "round", "consensus", "device", "use --band seed"),
        (wall, "joules", "loss", "seed", "use --x round or --x wall_s"),
        (tmp_path / "absent", "round", "loss", "seed", "not the folder of a run or a sweep"),
    ):
        with pytest.raises(BadInput, match=error):
            read_curves([folder], x=x, y=y, band=band)


def test_legend_of_many_curves(tmp_path):
    """Long labels need more rows, and then the figure is higher, not wider."""
    x, sizes = np.arange(1.0, 4.0), []
    for text in ("{}", "a long label of line {}"):
        curves = [SeedCurve(text.format(n), x, x + n, x, x + n, 2, False) for n in range(19)]
        file = tmp_path / "9.png"
        draw(Curves("round", "rmse", "seed", "setting", True, curves[:9]), file, width="column")
        sizes.append(np.frombuffer(file.read_bytes()[16:24], ">u4").tolist())
    assert sizes[0][0] == sizes[1][0] == 1050
    assert sizes[0][1] + 50 < sizes[1][1]
    with pytest.raises(BadInput, match="19 curves; at most 18"):
        draw(Curves("round", "rmse", "seed", "", True, curves), tmp_path / "19.png", width="column")


def test_results_over_a_setting(write):
    """Each run gives its last accuracy; the other setting that differs tells the curves apart."""
    settings = "seed = {}\nrounds = {}\nradio.snr = 'none'\nradio.packet_loss = {}"
    folders = [
        write(settings.format(seed, rounds, loss), *reports(0.1, start=start))
        for rounds in (3, 4)
        for seed, loss, start in ((1, 0.5, 0.0), (2, 0.5, 0.2), (1, 0.0, 0.4), (2, 0.0, 0.4))
    ]
    found = read_curves(folders, x="radio.packet_loss", y="", band="seed")
    assert [curve.label for curve in found.curves] == ["3", "4"]
    assert found.curves[0].x.tolist() == [0, 0.5]
    assert found.curves[0].mean == pytest.approx([0.7, 0.4])
    assert found.curves[0].high - found.curves[0].mean == pytest.approx([0, 12.706 * 0.1], rel=1e-4)
    with pytest.raises(BadInput, match=r"--x radio\.paket_loss: did you mean 'radio\.packet_loss'"):
        read_curves(folders, x="radio.paket_loss", y="", band="seed")
