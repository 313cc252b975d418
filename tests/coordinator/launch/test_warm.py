"""The fork server has loaded all that its processes need, and is safe to fork."""

import subprocess
import sys

import pytest

from tests.support import ROOT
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
from protocol.host.storage.text_file import decode_text

decode_text(b"rounds = 1", "experiment.toml")
print(*set(sys.modules) - before, threading.active_count(), defaults.cache_info().currsize > 0)
"""


@pytest.mark.processes
def test_forked_processes_import_nothing_more():
    done = subprocess.run(
        [sys.executable, "-c", PROBE], capture_output=True, text=True, timeout=RUN_WALL_S, check=True
    )
    assert done.stdout.split() == ["node.__main__", "1", "True"]


BUILT_IN_RUNS = """\
import sys
from node.workloads.models.build import NETWORKS, build
from protocol.experiment.sections.learning import Model
from tests.support.rehearsal import experiment_of, rehearse

for optimiser in ("sgd", "adamw"):
    settings = {"training": {"optimiser": optimiser}, "device": {"cycles_per_sample": "auto"}}
    rehearse(experiment_of(devices=2, rounds=1, **settings))
for kind in NETWORKS:
    build(Model(kind=kind), (1, 8, 8), 10, seed=1)
print(*{"sympy", "torch._dynamo"} & set(sys.modules))
"""


@pytest.mark.processes
def test_built_in_components_need_no_compiler():
    command = [sys.executable, "-c", BUILT_IN_RUNS]
    assert subprocess.check_output(command, cwd=ROOT, text=True, timeout=RUN_WALL_S) == "\n"
