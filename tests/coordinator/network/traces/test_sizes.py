"""A trace takes a few times its size in memory, and a line that is too long is refused unsplit."""

import tracemalloc

import pytest

from coordinator.network import cells
from coordinator.network.traces.measured import measured_of
from coordinator.network.traces.text import table
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides

ROWS = range(4000)
TRACES = {
    "positions": ("positions", "".join(f"{k / 8},n{k % 4},{k * 0.37:.2f},{k * 0.11:.2f}\n" for k in ROWS)),
    "SUMO": (
        "positions",
        "timestep_time;vehicle_id;vehicle_x;vehicle_y\n"
        + "".join(f"{k // 4}.00;veh{k % 4};{k * 0.37:.2f};{k * 0.11:.2f}\n" for k in ROWS),
    ),
    "contacts": ("contacts", "".join(f"{28820 + 20 * k} {490 + k % 4} {490 + (k + 1) % 4}\n" for k in ROWS)),
    "events": (
        "contacts",
        "".join(f"{28820 + k} CONN 63 {64 + k % 3} {'down' if k % 2 else 'up'}\n" for k in ROWS),
    ),
}


def experiment_of(file, key):
    return with_overrides({"devices": 4, "rounds": 3}, [f"trace.{key}={file}"], source="f")


@pytest.mark.parametrize(("key", "text"), TRACES.values(), ids=TRACES)
def test_memory_is_below_ten_times_the_file(tmp_path, monkeypatch, key, text):
    monkeypatch.setattr(table, "_NUM_REMEMBERED", 16)  # a constant amount, which only a small file notices
    for name in ("first", "second"):
        (tmp_path / name).write_text(text)
    measured_of(experiment_of(tmp_path / "first", key))  # it imports modules
    experiment = experiment_of(tmp_path / "second", key)
    tracemalloc.start()
    try:
        assert len(measured_of(experiment).names) == 4
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10 * len(text)


def test_long_line_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(cells, "MAX_LINE_CHARACTERS", 20)
    (file := tmp_path / "long.txt").write_text("0,a,1,2\n" + "0.5," * 6)
    for read in (lambda: measured_of(experiment_of(file, "positions")), lambda: cells.read_rows(file, "f")):
        with pytest.raises(BadInput, match="line 2 has over 20 characters"):
            read()
