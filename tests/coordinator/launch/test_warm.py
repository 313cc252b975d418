"""The fork server has loaded all that its processes need, and is safe to fork."""

import subprocess
import sys

import pytest

from tests.support.runs import RUN_WALL_S

PROBE = """\
import sys, threading
from importlib import import_module
from coordinator.launch.fork_server import PRELOAD

for name in PRELOAD[:-1]:  # the last one would end this process without flushing its output
    import_module(name)
before = set(sys.modules)
import coordinator.launch.describe, coordinator.launch.local
import node.__main__, node.commands.describe, node.process
from protocol.experiment.files.inactive import defaults
print(*set(sys.modules) - before, threading.active_count(), defaults.cache_info().currsize > 0)
"""


@pytest.mark.processes
def test_forked_processes_import_nothing_more():
    done = subprocess.run(
        [sys.executable, "-c", PROBE], capture_output=True, text=True, timeout=RUN_WALL_S, check=True
    )
    assert done.stdout.split() == ["node.__main__", "1", "True"]
