"""Estimated resources of a run, by hand and against real runs."""

from dataclasses import dataclass, replace

import psutil
import pytest

from coordinator.launch.resources.footprint import (
    COORDINATOR_BYTES,
    CUDA_BUILD_BYTES,
    FOLDER_BYTES,
    FORK_SERVER_BYTES,
    FORKED_BYTES,
    STANDALONE_BYTES,
    TURN_BYTES,
    footprint,
    memory_limit_bytes,
    run_limit_bytes,
)
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from node.commands.survey import survey
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.wire.node_calls import Survey
from tests.support import ROOT
from tests.support.runs import SMALL, session

MIB = 2**20
# Packets of 127 numbers and a CRC.
VECTOR, FRAME = 4 * 1270, 4 * 1270 + 4 * 10
SURVEY = Survey(
    num_parameters=1270,
    sample_bytes=100,
    activation_bytes=1000,
    num_samples=(50, 10, 20, 20),
    num_test=7,
    torch="2.13.0",
)
ALL = 107 * 100
"""Bytes of all samples, which every process holds at its start."""


def of(**settings):
    plain = {"devices": 4, "aggregation": {"correction": "none"}}
    return footprint(Experiment.model_validate(plain | settings), SURVEY)


def test_device_memory():
    """On a ring: two own frames and two of each neighbour. A batch has 32 samples, or all of the device's."""
    same = 3 * VECTOR + 6 * FRAME + ALL
    assert of().device_bytes == tuple(same + n * 100 + min(n, 32) * 2200 for n in (50, 10, 20, 20))
    run = of()
    assert run.container_bytes == tuple(STANDALONE_BYTES + own for own in run.device_bytes)
    assert run.memory_bytes == (
        COORDINATOR_BYTES + FORK_SERVER_BYTES + 4 * FORKED_BYTES + sum(run.device_bytes)
    )


@pytest.mark.parametrize(
    ("settings", "more"),
    [
        ({"training": {"momentum": 0.9}}, VECTOR),
        ({"training": {"optimiser": "adamw"}}, 2 * VECTOR),
        ({"graph": {"kind": "complete"}}, 2 * FRAME),
        # Decoded parameters of each neighbour; six frames with half the bytes per value and five CRCs fewer.
        ({"codec": {"kind": "float16"}}, 2 * VECTOR - 6 * (VECTOR // 2 + 5 * 4)),
        ({"aggregation": {"kind": "none"}}, -4 * FRAME),
        ({"aggregation": {"correction": "exact_diffusion"}}, 2 * VECTOR),
        ({"aggregation": {"correction": "own:momentum"}}, 3 * VECTOR),
        ({"aggregation": {"rule": "own:median"}}, 2 * 3 * VECTOR),
        ({"aggregation": {"staleness_rounds": 3}, "radio": {"symmetric": False}}, 12 * FRAME),
        ({"data": {"kind": "fashion_mnist"}}, -ALL),
        ({"transport": {"kind": "memory"}}, TURN_BYTES - ALL - 32 * 2200 - 4 * FRAME),
    ],
)
def test_device_memory_by_setting(settings, more):
    assert of(**settings).device_bytes[0] == of().device_bytes[0] + more


@pytest.mark.parametrize(
    ("aggregation", "first", "last"),
    [
        ({"correction": "none"}, 2, 2),
        ({"correction": "exact_diffusion"}, 4, 4),
        ({"kind": "tree", "correction": "outer"}, 4, 4),
        ({"kind": "server"}, 4, 3),
        ({"kind": "server", "correction": "outer", "outer_adam": True}, 6, 3),
    ],
)
def test_vectors_with_buckets(aggregation, first, last):
    experiment = Experiment(devices=4, radio={"kind": "ideal"}, aggregation=aggregation)
    run = footprint(experiment, SURVEY.model_copy(update={"num_parameters": 2 * 10**9}))
    assert [run.device_bytes[device] / 8e9 for device in (0, 3)] == pytest.approx([first, last], abs=0.02)
    assert run.peak_bytes == max(run.container_bytes)


def test_cuda_build_counts_once_and_not_in_images():
    experiment, with_cuda = Experiment(devices=4), SURVEY.model_copy(update={"torch_cuda": "13.0"})
    plain, run = footprint(experiment, SURVEY), footprint(experiment, with_cuda)
    assert run.memory_bytes - plain.memory_bytes == run.peak_bytes - plain.peak_bytes == CUDA_BUILD_BYTES
    assert run.container_bytes == plain.container_bytes
    assert run_limit_bytes(experiment, run) == memory_limit_bytes(run.memory_bytes)


def test_plan_and_doctor_predict_the_same(small):
    experiment = load(small)
    plan = make_plan(experiment, describer=describe, costs_only=True)
    assert plan.device_memory_bytes == footprint(experiment, survey(experiment)).peak_bytes > STANDALONE_BYTES
    assert "peak memory" in str(plan)


def test_device_memory_for_analog_differences():
    models, differences = (
        of(radio={"kind": "analog", "analog": {"payload": payload}}).device_bytes[0]
        for payload in ("models", "differences")
    )
    # Differences: four frames sent, two of refreshes, four received. Models: six frames without CRCs.
    assert differences - models == 3 * VECTOR + 10 * FRAME - 6 * VECTOR


def test_device_memory_of_an_analog_server():
    digital, analog = (
        of(aggregation={"kind": "server"}, radio={"kind": kind}).device_bytes[0]
        for kind in ("digital", "analog")
    )
    assert analog - digital == VECTOR - 8 * (FRAME - VECTOR)  # its eight frames have no CRCs


def test_memory_transport_uses_one_process():
    hosted, forked = of(transport={"kind": "memory"}), of()
    assert (forked.num_processes, hosted.num_processes) == (4, 1)
    once = FORKED_BYTES + ALL + 32 * 2200
    assert hosted.memory_bytes == forked.shared_bytes + once + sum(hosted.device_bytes)
    assert hosted.threads_per_process == forked.threads_per_process


def test_image_files_are_shared():
    files = of(data={"kind": "fashion_mnist"})
    assert files.shared_bytes - of().shared_bytes == 7 * 100 + 100 * 25  # pixels are a byte, not four


def test_footprint_without_survey():
    blind = footprint(Experiment(devices=4), None)
    assert (blind.device_bytes, blind.disk_bytes) == (None, None)
    assert (blind.mean_device_bytes, blind.container_bytes) == (0, ())
    known = replace(of(), device_bytes=None, disk_bytes=None, peak_bytes=0)
    assert blind == known


@dataclass(frozen=True)
class Taken:
    """Measured resources of a run's processes."""

    memory_bytes: int
    coordinator_descriptors: int
    device_threads: int


def taken(run):
    """Measure the processes of a run once all devices have reported some rounds, then end it."""
    devices = run.wait_for_round(5)
    processes = [psutil.Process(pid) for pid in session(run.process)]
    assert {run.process.pid, *devices} < {process.pid for process in processes}
    seen = Taken(
        memory_bytes=sum(process.memory_full_info().pss for process in processes),
        coordinator_descriptors=psutil.Process(run.process.pid).num_fds(),
        device_threads=max(psutil.Process(pid).num_threads() for pid in devices),
    )
    run.process.terminate()
    return seen


ENDLESS = ("rounds=1000000", "training.evaluate_every=0")
HEAVY = (
    "devices=6",
    "data.num_features=784",
    "model.hidden=[600,400]",
    "training.momentum=0.9",
    "graph.kind=complete",
    "radio.kind=ideal",
    f"aggregation.rule={ROOT}/examples/lab/mixing_rule.py:trimmed_mean",
)


@pytest.mark.release
@pytest.mark.processes
def test_estimate_against_real_runs(small, hearsay):
    """Within a factor of two, for two runs and for the difference between them.

    Resident memory depends on the allocator, on versions, and on the moment: eight runs of other models, data
    and transports were within a third. A fork server that does not share memory would take five times as
    much.
    """
    assert small.read_text() == SMALL
    both = (ENDLESS, ENDLESS + HEAVY)
    runs = [
        hearsay(small, *settings, out=f"run-{number}", preloaded=False)
        for number, settings in enumerate(both)
    ]
    experiments = [load(small, settings) for settings in both]
    ours = [footprint(experiment, survey(experiment)) for experiment in experiments]
    theirs = [taken(run) for run in runs]
    for run, seen in zip(ours, theirs, strict=True):
        assert seen.memory_bytes / 2 < run.memory_bytes < seen.memory_bytes * 2
        assert seen.coordinator_descriptors <= run.descriptors
        assert seen.device_threads <= run.threads_per_process <= 2 * seen.device_threads
    more = ours[1].memory_bytes - ours[0].memory_bytes
    seen_more = theirs[1].memory_bytes - theirs[0].memory_bytes
    assert seen_more / 2 < more < seen_more * 2


@pytest.mark.processes
def test_disk_estimate_against_real_run(small, whole_run):
    """Within a factor of two, without figures, whose size does not grow with the run."""
    out, experiment = whole_run().out, load(small)
    run = footprint(experiment, survey(experiment))
    left = sum((out / name).stat().st_size for name in ("events.jsonl", *out.rglob("*.safetensors")))
    assert left / 2 < run.disk_bytes - FOLDER_BYTES < left * 2
    assert sum(file.stat().st_size for file in out.rglob("*") if file.is_file()) < run.disk_bytes
