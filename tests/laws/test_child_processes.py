"""The workers of a `DataLoader` see what their parent sees, with every start method."""

import subprocess
import sys

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S

pytestmark = pytest.mark.processes

ROWS = """\
import hearsay

class Rows:
    def read(self):
        return hearsay.device_seed(7)
"""
PARENT = """\
import multiprocessing
from pathlib import Path

from node.script.shard_record import Position, shard_record
from protocol.components.loader import load
from protocol.experiment.sharding import Sharding

def report(rows, results, depth):
    results.put(rows.read())
    if depth:
        run(report, rows, results, depth - 1)

def run(function, *arguments):
    process = multiprocessing.Process(target=function, args=arguments)
    process.start()
    process.join()
    assert process.exitcode == 0

if __name__ == "__main__":
    rows = load("data.kind", f"{Path('my.rows.py').resolve()}:Rows")()
    for device, method in enumerate(multiprocessing.get_all_start_methods()):
        multiprocessing.set_start_method(method, force=True)
        run(int)  # a fork server starts before the script has joined
        shard_record().confirm(Position(device, Sharding(devices=3)))
        results = multiprocessing.SimpleQueue()
        run(report, rows, results, 1)
        assert results.get() == results.get() == rows.read() != 7, method
        shard_record().end()
"""


def test_children_and_their_children_get_the_position_and_the_files_of_their_parent(tmp_path, monkeypatch):
    (tmp_path / "my.rows.py").write_text(ROWS)
    (tmp_path / "parent.py").write_text(PARENT)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = [sys.executable, "parent.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=RUN_WALL_S)
    assert done.returncode == 0, done.stderr
