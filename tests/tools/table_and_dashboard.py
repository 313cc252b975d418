"""Trains on one table in three formats and reads its dashboard, in the current folder; see quickstart.sh."""

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import numpy as np
import pandas as pd

import hearsay

WAIT_WALL_S = 120
EXPERIMENT = """devices = 2
rounds = 15
data = {kind = "table", file = "table.csv", label = "state"}
model = {kind = "mlp", hidden = [16]}
"""


def write_table():
    """Write a table whose label needs its dates, its categories and all digits of its numbers."""
    rng, size = np.random.default_rng(0), 400
    offsets_hz, days, is_fan = rng.normal(0, 30, size), rng.integers(0, 300, size), rng.random(size) < 0.5
    table = pd.DataFrame(
        {
            "carrier_hz": (2.44e9 + offsets_hz).round(),
            "serviced": pd.Timestamp("2024-01-01") + pd.to_timedelta(days, unit="D"),
            "machine": np.where(is_fan, "fan", "pump"),
            "pressure": np.where(np.arange(size) % 9, rng.normal(size=size).round(2), np.nan),
            "state": np.where(offsets_hz / 30 + (days - 150) / 87 + 2 * is_fan > 1, "worn", "fine"),
        }
    )
    table.to_csv("table.csv", index=False)
    table.to_parquet("table.parquet")
    table.to_excel("table.xlsx", index=False)
    Path("table.toml").write_text(EXPERIMENT)
    return table


def check_tables():
    """Check that all formats give the same predictions, and good ones."""
    table, predictions = write_table(), []
    for kind in ("csv", "parquet", "xlsx"):
        run = hearsay.run("table.toml", {"data.file": f"table.{kind}"}, out=f"tables/{kind}", progress=False)
        assert run.summary.accuracy_mean > 0.88, (kind, run.summary.accuracy_mean)
        predictions.append(list(run.predict(table.dropna())))
    assert predictions[0] == predictions[1] == predictions[2]


def check_dashboard():
    """Check that the server delivers the page, its chart library, a run, and the stream of events."""
    command = [Path(sys.executable).with_name("hearsay"), "serve", "tables", "--port", "0", "--attached"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        url, token = re.search(r"(http://127\.0\.0\.1:\d+)/\?(token=\S+)", server.stdout.readline()).groups()

        def get(path):
            return urlopen(f"{url}/{path}{'&' if '?' in path else '?'}{token}", timeout=WAIT_WALL_S)  # noqa: S310

        assert b"<html" in get("").read()
        assert b"Plotly" in get("static/plotly.min.js").read()
        assert len(json.load(get("api/runs"))["runs"]) == 3
        assert json.load(get("api/run?run=csv"))["score"]["name"] == "accuracy"
        with get("api/events?run=csv") as events:
            assert any(line.startswith(b"event: ") for line in events)
    assert server.returncode == 0


if __name__ == "__main__":
    check_tables()
    check_dashboard()
