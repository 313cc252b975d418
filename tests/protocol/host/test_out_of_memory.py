"""Work that is too large for memory ends with one line that says what to reduce."""

import mmap
from importlib.util import find_spec

import numpy as np
import pytest
import torch

import hearsay
from coordinator.launch.resources import memory
from coordinator.network.graphs import LINK_BYTES, graph_of
from protocol.errors import EXIT_BAD_INPUT, BadInput
from protocol.host.out_of_memory import CAUSES, explaining_out_of_memory
from tests.support.runs import RUN_WALL_S, end_session

HUGE = 2**60
"""More bytes than any address space has, so that nothing is allocated."""
LIMITED = """\
import resource, psutil
limit = psutil.Process().memory_info().vms + 6 * 2**30
resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
from hearsay.cli.app import app
app()
"""


def fail_in(module, allocate):
    """Call a function from a frame of the module with this name."""
    exec("allocate()", {"__name__": module, "allocate": allocate})  # noqa: S102


def wrapped():
    try:
        np.empty(HUGE, np.uint8)
    except MemoryError as error:
        raise BadInput("cannot be read; save it again") from error


def on_gpu():
    raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 20.00 MiB. GPU 0 has\n4 GiB")


@pytest.mark.parametrize(
    ("module", "allocate", "line"),
    [
        (
            "node.workloads.tables.npz_file",
            wrapped,
            r"memory for the data \(1.00 EiB could not be allocated\)",
        ),
        ("node.learning.training", lambda: torch.empty(HUGE // 4), r"a batch \(1,073,741,824.00 GiB .*_size"),
        ("node.learning.training", on_gpu, r"GPU memory for a batch \(20.00 MiB"),
        ("node.learning.source", on_gpu, "GPU memory for the data"),
        ("node.workloads.models.build", lambda: torch.empty(HUGE, HUGE), "the model; use a smaller"),
        ("coordinator.network.traces.text.table", lambda: bytes(HUGE), "the trace; .* fewer rows"),
        ("coordinator.network.graphs", lambda: np.empty((HUGE, HUGE)), "the graph; use fewer devices"),
        ("hearsay.planning.plan", lambda: mmap.mmap(-1, HUGE), "the plan; use fewer devices"),
    ],
)
def test_failed_allocation_is_explained(module, allocate, line):
    with pytest.raises(BadInput, match=rf"^not enough .*{line}.*\Z") as raised, explaining_out_of_memory():
        fail_in(module, allocate)
    assert isinstance(raised.value, MemoryError)


def test_other_errors_pass():
    with pytest.raises(RuntimeError, match="size"), explaining_out_of_memory():
        torch.ones(2) + torch.ones(3)


def test_causes_name_existing_modules():
    assert [module for module in CAUSES if find_spec(module) is None] == []


@pytest.mark.parametrize("graph", ["complete", "erdos_renyi", "geometric", "watts_strogatz", "ring"])
def test_graph_is_refused_before_it_is_built(small, monkeypatch, graph):
    settings = {"devices": 100, "graph.kind": graph, "data.min_samples_per_device": 1}
    settings |= {"geometric": {"graph.area_m": 100, "graph.radius_m": 50}}.get(graph, {})
    experiment = hearsay.load_experiment(small, settings)
    needed = LINK_BYTES * graph_of(experiment).number_of_edges()
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: needed)
    memory.require_memory_for_graph(experiment)
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: needed // 2)
    for start in (hearsay.plan, hearsay.run):
        with pytest.raises(BadInput, match="links among 100 devices need about"):
            start(small, settings)


def test_python_api_raises_one_line(small, monkeypatch):
    monkeypatch.setattr("coordinator.network.graphs.first_places_m", lambda *_: np.empty(HUGE, np.uint8))
    with pytest.raises(BadInput, match=r"^not enough memory for the graph"):
        hearsay.plan(small)


@pytest.mark.processes
def test_batch_beyond_a_limit_of_the_address_space(commands, small, tmp_path):
    settings = ["devices=1", "data.num_samples=40000", "training.batch_size=30000", "model.hidden=[100000]"]
    settings += ["data.num_features=1", "data.num_classes=2", "data.max_test_samples=8"]
    options = [part for one in settings for part in ("--set", one)]
    large_host = "from protocol.host import memory; memory.free_memory_bytes = lambda: 2**40\n"
    run = commands.python(large_host + LIMITED, "run", small, *options, "--out", tmp_path / "run")
    try:
        _, stderr = run.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(run)
    assert run.returncode == EXIT_BAD_INPUT, stderr
    assert (
        "not enough memory for a batch (11.18 GiB could not be allocated); lower" in stderr.splitlines()[-1]
    )
    assert "Traceback" not in stderr + "".join(log.read_text() for log in tmp_path.rglob("*.log"))
