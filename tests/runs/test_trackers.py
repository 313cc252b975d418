"""The sinks `wandb` and `trackio` with the real packages, offline and on a host without a network."""

import json
import os
import sqlite3
import struct
import subprocess
import sys
from contextlib import ExitStack, closing
from importlib.util import find_spec

import pytest

from tests.support.hosts import Network
from tests.support.runs import RUN_WALL_S

pytestmark = [pytest.mark.release, pytest.mark.processes]

OFFLINE = {
    "WANDB_MODE": "offline",
    "WANDB_ERROR_REPORTING": "false",
    "HF_HUB_OFFLINE": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
}


@pytest.fixture
def run_with_sink(small, tmp_path):
    """Return a function that runs the small experiment with a sink, and returns the final accuracy."""

    def run(sink):
        if not find_spec(sink):
            pytest.skip(f"the package {sink} is not installed")
        command = [sys.executable, "-m", "coordinator", "run", small, "--set", f"log.sinks=['{sink}']"]
        with ExitStack() as stack:
            host = Network(stack, tmp_path).new_host(stack, "localhost")
            done = subprocess.run(
                host.command(*command, "--json", "--no-figure", "--out", tmp_path / "run"),
                env=os.environ | OFFLINE | {"HOME": str(tmp_path), "TRACKIO_DIR": str(tmp_path / "trackio")},
                capture_output=True,
                text=True,
                timeout=RUN_WALL_S,
            )
        assert done.returncode == 0, done.stderr
        assert "log.sinks" not in done.stderr
        return json.loads(done.stdout)["accuracy_mean"]

    return run


def wandb_records(file):
    """Yield the records of an offline run, for which W&B has no reader.

    The file is a log of LevelDB, whose headers have a checksum, a length and a type.
    """
    from wandb.proto.wandb_internal_pb2 import Record

    header = struct.Struct("<IHB")
    assert file.stat().st_size < 2**15  # in a single block, no record is split
    with file.open("rb") as stream:
        assert stream.read(7).startswith(b":W&B")
        while found := stream.read(header.size):
            _, num_bytes, _ = header.unpack(found)
            yield Record.FromString(stream.read(num_bytes))


def test_wandb(run_with_sink, tmp_path):
    accuracy = run_with_sink("wandb")
    [file] = (tmp_path / "run/wandb").glob("offline-run-*/*.wandb")
    rows = [
        {item.key or item.nested_key[0]: json.loads(item.value_json) for item in record.history.item}
        for record in wandb_records(file)
        if record.HasField("history")
    ]
    assert [row["_step"] for row in rows] == list(range(6))
    assert rows[-1]["accuracy"] == pytest.approx(accuracy)


def test_trackio(run_with_sink, tmp_path):
    accuracy = run_with_sink("trackio")
    with closing(sqlite3.connect(tmp_path / "trackio/small.db")) as database:
        rows = database.execute("SELECT step, metrics FROM metrics ORDER BY step").fetchall()
    assert [step for step, _ in rows] == list(range(6))
    assert json.loads(rows[-1][1])["accuracy"] == pytest.approx(accuracy)
