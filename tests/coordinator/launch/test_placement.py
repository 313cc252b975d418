"""Assignment of devices to GPUs: by free memory and within limits, or an error."""

import json
import os
import re
import stat
from dataclasses import replace

import pytest
import tomli_w
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources import gpus as gpus_module
from coordinator.launch.resources.footprint import ACTIVATIONS, CUDA_HOST_BYTES, footprint
from coordinator.launch.resources.gpus import MIB, Gpu, Seen, parse_gpus, query_gpus, tried, visible
from coordinator.launch.resources.host_share import HostShare
from coordinator.launch.resources.memory import why_no_processes
from coordinator.launch.resources.placement import (
    CONTEXT_BYTES,
    GIB,
    USABLE,
    Need,
    candidates,
    need_of,
    place,
    without_gpus,
)
from coordinator.launch.resources.programs import Answer
from coordinator.launch.resources.short_runs import is_faster_on_cpu
from coordinator.launch.resources.workers import IN_WORKERS
from node.commands.survey import survey, survey_for_placement
from node.workloads.data.datasets import forget_data
from protocol.errors import EXIT_BAD_INPUT, BadInput, Interrupted
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump, load
from protocol.experiment.sections.learning import Data, Model, Training
from protocol.experiment.sections.radio import Device
from protocol.experiment.sections.resources import Resources
from protocol.experiment.sections.runtime import Transport
from protocol.wire.node_calls import GpuTrial, Survey

CSV = """\
0, GPU-aaaa-1, 550.54, 81000, 81559, Default, Disabled, NVIDIA H100 80GB HBM3
1, GPU-aabb-2, 550.54, 40000, 40960, Default, [N/A], A card, and a comma
2, GPU-cccc-3, 550.54, [N/A], [N/A], Default, Enabled, A card with MIG slices
"""


def parse(lines):
    return parse_gpus(Answer(0, lines, ""), {}).gpus


BIG, SMALL = parse(CSV)
NOTHING = Seen((), "no nvidia-smi")


def gpu(index, free_gib):
    return Gpu(index, f"GPU-{index}", int(free_gib * GIB), 100 * GIB, "a card")


def surveyed(**found):
    """Return the survey of a device that needs memory only for CUDA itself."""
    nothing = dict.fromkeys(("num_parameters", "sample_bytes", "activation_bytes", "num_test"), 0)
    return Survey.model_validate(
        nothing | {"num_samples": (0,) * 400, "torch": "2.13.0", "num_gpus": 64} | found
    )


def run_of(devices, wanted="all", kind="zmq", **resources):
    return Experiment(
        devices=devices, resources=Resources(gpus=wanted, **resources), transport=Transport(kind=kind)
    )


def test_nvidia_smi_output():
    assert Gpu(0, "GPU-aaaa-1", 81000 * MIB, 81559 * MIB, "NVIDIA H100 80GB HBM3") == BIG
    assert (SMALL.index, SMALL.free_bytes, SMALL.name) == (1, 40000 * MIB, "A card, and a comma")
    assert parse("") == parse("No devices were found\n") == ()


@pytest.mark.parametrize(
    ("shown", "uuids"),
    [
        (None, ["GPU-aaaa-1", "GPU-aabb-2"]),
        ("1,0", ["GPU-aabb-2", "GPU-aaaa-1"]),
        (" 1 ", ["GPU-aabb-2"]),
        ("GPU-aab", ["GPU-aabb-2"]),
        ("", []),
        ("-1", []),
        ("NoDevFiles", []),
        ("1,7,0", ["GPU-aabb-2"]),
        ("GPU-aa", []),  # ambiguous, for CUDA as well
    ],
)
def test_cuda_visible_devices(shown, uuids):
    found = visible((BIG, SMALL), shown)
    assert [g.uuid for g in found] == uuids
    assert [g.index for g in found] == list(range(len(uuids)))


@pytest.fixture
def driver(tmp_path, monkeypatch):
    """Yield a function that replaces nvidia-smi by a shell script."""

    def write_script(script):
        program = tmp_path / "nvidia-smi"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(program.stat().st_mode | stat.S_IXUSR)
        words = (str(program), *gpus_module.QUERY.words[1:])
        monkeypatch.setattr(gpus_module, "QUERY", replace(gpus_module.QUERY, words=words))

    return write_script


def seen(**environment):
    return query_gpus(environment, Interrupt())


def test_nvidia_smi_query(driver, tmp_path):
    driver(f'echo "$@" > {tmp_path}/asked; printf "%s" "{CSV}"')
    assert seen() == Seen((BIG, SMALL), driver="550.54")
    asked = (
        "--query-gpu=index,uuid,driver_version,memory.free,memory.total,compute_mode,mig.mode.current,name "
        "--format=csv,noheader,nounits"
    )
    assert (tmp_path / "asked").read_text().strip() == asked
    assert seen(CUDA_VISIBLE_DEVICES="1").gpus == (replace(SMALL, index=0),)
    assert seen(CUDA_VISIBLE_DEVICES="") == Seen(
        (), "CUDA_VISIBLE_DEVICES =  hides all GPUs", driver="550.54"
    )


@pytest.mark.parametrize(
    ("script", "why", "broken"),
    [
        ("echo one; echo cannot talk to the driver; exit 9", "nvidia-smi: cannot talk to the driver", True),
        ("exit 1", "nvidia-smi: exit code 1", True),
        ("true", "nvidia-smi lists no GPU with known memory", False),
        ("exec tail -f /dev/null", "nvidia-smi: timed out", True),
    ],
)
def test_failing_nvidia_smi(driver, monkeypatch, script, why, broken):
    monkeypatch.setattr(gpus_module, "QUERY", replace(gpus_module.QUERY, wall_s=0.3))
    driver(script)
    assert seen() == Seen((), why, broken)


def test_missing_nvidia_smi(monkeypatch):
    monkeypatch.setattr(gpus_module, "QUERY", replace(gpus_module.QUERY, words=("no-such-program-here",)))
    assert seen() == NOTHING


def test_ctrl_c_during_nvidia_smi(driver):
    driver("exec tail -f /dev/null")
    interrupt = Interrupt()
    interrupt.count = 1
    with pytest.raises(Interrupted):
        query_gpus({}, interrupt)


@pytest.mark.parametrize(
    ("training", "vectors"),
    [
        (Training(), 10),
        (Training(momentum=0.9), 11),
        (Training(optimiser="adamw"), 10),
    ],
)
def test_memory_of_a_device_by_hand(training, vectors):
    """Vectors: parameters, gradients, optimiser moments, one per neighbour and four temporary ones.

    With SGD also two of exact diffusion. A number takes 4 bytes. Data: the largest share and the test set,
    with 12 bytes per sample and 8 per label. Activations: a batch of 32, or all samples if there are fewer.
    """
    answer = surveyed(
        num_parameters=1000, sample_bytes=12, activation_bytes=50, num_samples=(5, 40), num_test=7
    )
    need = need_of(Experiment(training=training), answer)
    assert need == Need(CONTEXT_BYTES, 4 * 1000 * vectors, 20 * 47, 2 * 50 * 32)
    assert need.total_bytes == CONTEXT_BYTES + 4000 * vectors + 940 + 3200
    few = answer.model_copy(update={"num_samples": (5, 4)})
    assert need_of(Experiment(training=training), few).activations_bytes == 2 * 50 * 5


def test_equal_gpus_are_filled_evenly():
    made = place(run_of(5), (gpu(0, 50), gpu(1, 50)), surveyed())
    assert made.gpus == (0, 1, 0, 1, 0)
    need, first, second = made.lines
    assert need == (
        "each device needs 0.75 GiB (CUDA 0.75 GiB, model 0.00 GiB, data 0.00 GiB, a batch 0.00 GiB) and "
        "gets the GPU with the most free memory"
    )
    assert first == "GPU 0, a card, 50.00 GiB of 100.00 GiB free: devices 0, 2, 4, which leaves 47.75 GiB"
    assert second == "GPU 1, a card, 50.00 GiB of 100.00 GiB free: devices 1, 3, which leaves 48.50 GiB"


def test_gpus_with_unequal_free_memory():
    made = place(run_of(4), (gpu(0, 3), gpu(1, 4.8)), surveyed())
    assert made.gpus == (1, 1, 1, 0)
    assert "no device" in place(run_of(1), (gpu(0, 2), gpu(1, 3)), surveyed()).lines[1]


@settings(derandomize=True, deadline=None)
@given(
    free_gib=st.lists(st.floats(0, 40), min_size=1, max_size=5),
    devices=st.integers(1, 64),
    most=st.integers(0, 8),
)
def test_placement_within_capacity(free_gib, devices, most):
    chosen = [gpu(index, free) for index, free in enumerate(free_gib)]
    capacities = [int(USABLE * g.free_bytes) // CONTEXT_BYTES for g in chosen]
    fit = [min(capacity, most or devices) for capacity in capacities]
    experiment = run_of(devices, devices_per_gpu=most)
    if sum(fit) < devices:
        with pytest.raises(BadInput, match=rf"^{sum(fit)} of {devices} devices .* fit: {fit[0]} on GPU 0 "):
            place(experiment, chosen, surveyed())
        return
    made = place(experiment, chosen, surveyed()).gpus
    assert len(made) == devices
    assert all(made.count(g.index) <= fit[g.index] for g in chosen)
    left = {g.index: g.free_bytes - made.count(g.index) * CONTEXT_BYTES for g in chosen}
    for g in chosen:  # no other GPU had more free memory at that time
        others = [left[o.index] for o in chosen if made.count(o.index) < fit[o.index]]
        assert not made.count(g.index) or left[g.index] + CONTEXT_BYTES >= max(others, default=0)


def test_too_little_gpu_memory():
    with pytest.raises(BadInput) as refused:
        place(run_of(4, devices_per_gpu=1), (gpu(0, 50), gpu(1, 0.1)), surveyed())
    assert str(refused.value) == (
        "1 of 4 devices of 0.75 GiB (CUDA 0.75 GiB, model 0.00 GiB, data 0.00 GiB, a batch 0.00 GiB) fit: "
        "1 on GPU 0 (50.00 GiB free), 0 on GPU 1 (0.10 GiB free); use fewer devices, other "
        "resources.gpus, or none"
    )


def test_auto_falls_back_to_the_cpu():
    made = place(run_of(4, "auto"), (gpu(0, 1.0),), surveyed())
    assert made.gpus == (None,) * 4
    [line] = made.warnings
    assert line.startswith("1 of 4 devices of ")
    assert line.endswith(
        f"1 on GPU 0 (1.00 GiB free) (workers fit: {IN_WORKERS}): devices compute on the CPU"
    )


def test_torch_that_cannot_start_cuda():
    survey = surveyed(num_gpus=0).model_copy(update={"why_no_gpus": "the driver is too old; update it"})
    made = place(run_of(2, "auto"), (gpu(0, 50),), survey)
    assert made.gpus == (None, None)
    assert made.warnings == ("devices compute on the CPU: the driver is too old; update it",)
    with pytest.raises(BadInput, match=r"^the driver is too old; update it$"):
        place(run_of(2, "all"), (gpu(0, 50),), survey)


OLD = replace(gpu(0, 50), fault="no kernel image")


def test_gpu_that_cannot_compute():
    fault = "GPU 0, a card, cannot compute (no kernel image)"
    alone = place(run_of(2, "auto"), (OLD,), surveyed())
    assert (alone.gpus, alone.warnings) == ((None, None), (f"{fault}: devices compute on the CPU",))
    beside = place(run_of(2, "auto"), (OLD, gpu(1, 5)), surveyed())
    assert (beside.gpus, beside.lines[0]) == ((1, 1), fault)
    for wanted, gpus in (("all", (OLD,)), ((0, 1), (OLD, gpu(1, 5)))):
        with pytest.raises(BadInput, match=re.escape(f"{fault}; use ")):
            place(run_of(2, wanted), gpus, surveyed())


@pytest.fixture
def trials(monkeypatch, tmp_path):
    """Return a function that tries GPUs, and returns them with the numbers of the trials.

    GPU 2 refuses and GPU 3 crashes. The others have 10 GiB free, without the context of the trial.
    """
    asked = tmp_path / "asked"
    monkeypatch.setattr(gpus_module, "_proven", set())

    def run(listed, num_gpus, wanted="auto", **found):
        memory = {"free_bytes": 10 * GIB - CONTEXT_BYTES, "total_bytes": 20 * GIB}
        answer = GpuTrial(name="by torch", uuid="GPU-%s", **memory, **found).model_dump_json()
        script = f"test $CUDA_DEVICE_ORDER = PCI_BUS_ID && echo $0 >> {asked}; "
        script += f"case $0 in 2) echo 'node: busy'; exit 1;; 3) kill -9 $$;; esac; printf '{answer}' $0"
        monkeypatch.setattr(gpus_module, "TRIAL", replace(gpus_module.TRIAL, words=("sh", "-c", script)))
        asked.write_text("")
        seen = tried(run_of(2, wanted), listed, surveyed(num_gpus=num_gpus), Interrupt())
        return seen, sorted(map(int, asked.read_text().split()))

    return run


def test_trials_of_gpus(trials):
    """Torch does not see the last GPU. Only a success is remembered, and its free memory stays current."""
    seen, asked = trials(Seen(tuple(gpu(index, 8 + 4 * index) for index in range(5))), 4)
    assert [one.fault for one in seen.gpus] == ["", "", "busy", "exit code -9"]
    assert ([one.free_bytes for one in seen.gpus[:2]], asked) == ([8 * GIB, 10 * GIB], [0, 1, 2, 3])
    seen, asked = trials(Seen(tuple(gpu(index, 1) for index in range(5))), 4)
    assert ([one.free_bytes for one in seen.gpus[:2]], asked) == ([GIB, GIB], [2, 3])


@pytest.mark.parametrize(
    ("answer", "shown"),
    [
        (None, {}),
        (Answer(9, "", "Failed to initialize NVML"), {}),
        (Answer(0, "0, GPU-0, 580.0, [Insufficient Permissions], [N/A], Default, Enabled, A card", ""), {}),
        (Answer(0, "0, GPU-0, 580.0, 80000, 81920, Default, Enabled, A card", ""), {}),
        (Answer(0, CSV, ""), {"CUDA_VISIBLE_DEVICES": "MIG-dddd"}),
    ],
    ids=["not installed", "broken", "slice in a container", "slice of a known card", "named slice"],
)
def test_torch_describes_a_gpu_that_nvidia_smi_does_not(trials, answer, shown):
    listed = parse_gpus(answer, shown)
    for _ in range(2):
        seen, asked = trials(listed, 1)
        assert (seen, asked) == (
            Seen((Gpu(0, "GPU-0", 10 * GIB, 20 * GIB, "by torch"),), driver=listed.driver),
            [0],
        )


def test_only_listed_gpus_are_tried(trials):
    seen, asked = trials(NOTHING, 4, (1,))
    assert (asked, [one.uuid for one in candidates(run_of(2, (1,)), seen)]) == ([1], ["GPU-1"])


def test_integrated_gpu_has_the_free_memory_of_the_host(trials, monkeypatch):
    monkeypatch.setattr(gpus_module, "free_memory_bytes", lambda: 15 * GIB)
    [board] = trials(NOTHING, 1, shares_memory=True)[0].gpus
    assert (board.shares_memory, board.free_bytes) == (True, 15 * GIB)


def test_gpu_in_exclusive_mode():
    exclusive = parse("0, GPU-a, 550.54, 8000, 8192, Exclusive_Process, Disabled, A card")
    made = place(run_of(2, "auto"), exclusive, surveyed())
    assert made.gpus == (None, None)
    assert f"1 on GPU 0 (7.81 GiB free, in exclusive mode) (workers fit: {IN_WORKERS})" in made.warnings[0]
    for experiment in (run_of(2, "auto", "memory"), run_of(2, "auto", devices_per_gpu=2)):
        assert place(experiment, exclusive, surveyed()).gpus == (0, 0)


@pytest.mark.parametrize(("spare_bytes", "gpus"), [(2 * GIB, (0, 0)), (GIB, (None, None))])
def test_gpu_with_the_memory_of_the_host(monkeypatch, spare_bytes, gpus):
    experiment, answer = run_of(2, "auto"), surveyed(num_parameters=10, num_samples=(0, 0))
    processes_bytes = footprint(experiment, answer).memory_bytes + 2 * CUDA_HOST_BYTES
    monkeypatch.setattr(gpus_module, "free_memory_bytes", lambda: processes_bytes + spare_bytes)
    board = parse("0, GPU-a, 580.95, [N/A], [N/A], Default, [N/A], NVIDIA GB10")
    assert place(experiment, board, answer).gpus == gpus


def test_frozen_and_local_tensors_need_memory():
    """A local tensor has a gradient, too."""
    experiment = Experiment(training=Training(optimiser="adamw"))
    assert need_of(experiment, surveyed(frozen_bytes=1000, local_bytes=10)).vectors_bytes == 1000 + 4 * 10


def test_memory_of_attention_on_a_gpu(monkeypatch, tmp_path):
    """Unfused, it keeps at least a float for each pair of tokens."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    (tmp_path / "text.txt").write_text("some words\n" * 3000)
    sections = {
        "data": {"kind": "text", "file": str(tmp_path / "text.txt"), "context": 512},
        "model": {"kind": "deepseek", "size": "pocket"},
        "task": {"kind": "language"},
        "training": {"batch_size": 1},
    }
    experiment = Experiment.model_validate(sections | {"devices": 2})
    answer = survey(experiment)
    assert need_of(experiment, answer).activations_bytes > ACTIVATIONS * (
        answer.activation_bytes + 4 * 512**2
    )


def test_missing_gpus():
    seen = Seen((BIG, SMALL))
    assert candidates(run_of(2, (1,)), seen) == (SMALL,)
    assert candidates(run_of(2, "all"), seen) == candidates(run_of(2, "auto"), seen) == (BIG, SMALL)
    with pytest.raises(
        BadInput, match=re.escape("resources.gpus = [1, 2, 5]: GPUs [2, 5] not found, this host has [0, 1]")
    ):
        candidates(run_of(2, (1, 2, 5)), seen)
    with pytest.raises(
        BadInput, match=re.escape("GPUs [0] not found, this host has none (no nvidia-smi); list")
    ):
        candidates(run_of(2, (0,)), NOTHING)


def test_nccl_needs_a_gpu_per_device():
    chosen = (gpu(0, 50), gpu(1, 60))
    assert place(run_of(2, "auto", "nccl"), chosen, surveyed()).gpus == (1, 0)
    with pytest.raises(BadInput, match=re.escape("own, and this host has 2 for 3; use zmq or gloo")):
        candidates(run_of(3, "auto", "nccl"), Seen(chosen))
    with pytest.raises(BadInput, match=r"^1 of 2 devices"):
        place(run_of(2, "auto", "nccl"), (gpu(0, 50), gpu(1, 0)), surveyed())


@pytest.mark.parametrize(("wanted", "num_lines"), [("auto", 0), ("none", 0), ("all", 1)])
def test_message_on_a_host_without_gpus(wanted, num_lines):
    made = without_gpus(run_of(3, wanted), NOTHING)
    assert made.gpus == (None,) * 3
    assert made.warnings == ("no GPU here (no nvidia-smi): devices compute on the CPU",) * num_lines


@pytest.mark.parametrize(
    ("sections", "message"),
    [
        ({"resources": {"gpus": [1, 1]}}, "resources.gpus = [1, 1]: lists a GPU twice"),
        (
            {"resources": {"gpus": "none"}, "transport": {"kind": "nccl"}},
            "combined with resources.gpus = none",
        ),
        (
            {"resources": {"devices_per_gpu": 2}, "transport": {"kind": "nccl"}},
            "resources.devices_per_gpu = 2 (reason: by definition); set transport.kind to zmq or gloo",
        ),
        (
            {"resources": {"gpus": [0]}, "device": {"compute": "measured"}},
            "whose processor time it measures, so it cannot be combined with resources.gpus = [0]",
        ),
        (
            {"transport": {"kind": "nccl"}, "device": {"compute": "measured"}},
            "with transport.kind = nccl (reason: not implemented); set device.compute = modelled",
        ),
        ({"resources": {"gpus": 0}}, "resources.gpus"),
        ({"resources": {"gpus": []}}, "resources.gpus"),
        ({"resources": {"gpus": [-1]}}, "resources.gpus"),
        ({"resources": {"gpus": "some"}}, "resources.gpus"),
        ({"resources": {"devices_per_gpu": -1}}, "resources.devices_per_gpu"),
    ],
)
def test_invalid_gpu_settings(sections, message, write):
    with pytest.raises(BadInput) as refused:
        load(write(tomli_w.dumps(sections)))
    assert message in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    ("wanted", "compute", "may"),
    [
        ("auto", "modelled", True),
        ("auto", "measured", False),  # measuring processor time needs the CPU
        ("all", "modelled", True),
        ("none", "modelled", False),
    ],
)
def test_may_use_gpus(wanted, compute, may):
    assert run_of(2, wanted).model_copy(update={"device": Device(compute=compute)}).may_use_gpus is may


def test_resources_round_trip(write):
    for wanted in ("auto", (0, 2)):
        experiment = run_of(3, wanted, devices_per_gpu=4)
        assert load(write(dump(experiment))) == experiment


def test_memory_from_a_survey():
    """Softmax regression of 7 features saves its input."""
    data = Data(kind="synthetic", num_samples=100, num_features=7, test_fraction=0.2)
    with_graphs = Resources(cuda_graphs="auto")
    experiment = Experiment(devices=3, data=data, model=Model(kind="mlp", hidden=()), resources=with_graphs)
    answer = survey(experiment)
    need, largest = need_of(experiment, answer), max(answer.num_samples)
    assert need.data_bytes == (largest + 20) * (7 * 4 + 8)
    # An ordinary step, and its graph.
    assert need.activations_bytes == 2 * ACTIVATIONS * min(32, largest) * 4 * 7
    assert answer.num_gpus == torch.cuda.device_count()


@pytest.mark.parametrize(
    ("size", "sample_bytes", "cuda_graphs", "num_batches"),
    [(3, 1000, "auto", 6), (50, 1000, "auto", 16), (50, GIB, "auto", 1), (50, GIB, "always", 16)],
)
def test_each_stream_of_a_worker_keeps_activations(size, sample_bytes, cuda_graphs, num_batches):
    experiment = run_of(50, cuda_graphs=cuda_graphs)
    found = {"activation_bytes": sample_bytes, "num_samples": (1,) * 50}
    ordinary = need_of(experiment, surveyed(**found), size)
    replayed = need_of(experiment, surveyed(**found, may_replay_steps=True), size)
    assert ordinary.activations_bytes == ACTIVATIONS * sample_bytes
    assert replayed.activations_bytes == num_batches * ordinary.activations_bytes
    assert replayed.context_bytes > ordinary.context_bytes


@pytest.mark.parametrize(
    ("devices", "may_replay", "sample_bytes", "uses_workers"),
    [(5, True, 1, True), (4, True, 1, False), (5, False, 1, False), (5, True, GIB, False)],
)
def test_devices_with_graphs_share_workers(devices, may_replay, sample_bytes, uses_workers):
    found = surveyed(may_replay_steps=may_replay, activation_bytes=sample_bytes, num_samples=(1,) * devices)
    assert ("side by side" in why_no_processes(run_of(devices), found, [BIG])) == uses_workers


@pytest.mark.parametrize(
    ("changes", "cores", "forward_flops", "is_faster"),
    [
        ([], 2, 1e6, True),
        (["rounds=10000"], 2, 1e6, False),
        ([], 2, 1e8, False),
        ([], 1, 5e6, False),
        ([], 8, 5e6, True),
        (["training.evaluate_every=1"], 8, 5e6, False),
        (["resources.devices_per_process=8"], 8, 5e6, False),
        (["training.evaluate_every=10"], 8, 5e6, True),
        (["training.evaluate_every=10", "training.evaluate=all"], 8, 5e6, False),
        (["privacy.noise_multiplier=1"], 2, 1e6, False),
        (["resources.gpus=all"], 2, 1e6, False),
        (["transport.kind=nccl", "radio.kind=ideal"], 2, 1e6, False),
        ([], 2, 0.0, False),  # unknown
    ],
)
def test_auto_prefers_the_cpu_for_short_runs(tmp_path, monkeypatch, changes, cores, forward_flops, is_faster):
    """Eight devices pass 3 * 16,000 samples in training, and 8 * 10,000 in their last evaluation."""
    (tmp_path / "x.toml").write_text(
        "devices = 8\nrounds = 20\ntraining = {local_steps = 5, batch_size = 20, evaluate_every = 0}"
    )
    sizes = surveyed(forward_flops=forward_flops, num_samples=(1000,) * 8, num_test=10_000)
    monkeypatch.setattr(HostShare, "cores", lambda _: cores)
    assert is_faster_on_cpu(load(tmp_path / "x.toml", changes), sizes) == is_faster


def write_sites(folder, *num_rows):
    """Write a table for each site; return an experiment that reads them."""
    for site, number in enumerate(num_rows):
        rows = "".join(f"{k % 7},{k % 5},{'ab'[k % 2]}\n" for k in range(number))
        (folder / f"site-{site}.csv").write_text(f"width,height,kind\n{rows}")
    data = {"kind": "table", "file": str(folder / "site-{device}.csv"), "label": "kind"}
    file = folder / "sites.toml"
    file.write_text(tomli_w.dumps({"devices": len(num_rows), "data": data, "model": {"kind": "mlp"}}))
    return file


@pytest.mark.parametrize(
    ("overrides", "site"),
    [
        ([], 0),
        (["training.batch_size=100000"], 0),
        (["aggregation.kind=server", "aggregation.server_trains=false"], 1),
    ],
    ids=["gossip", "whole batch", "base station"],
)
def test_first_training_site_stands_for_all(tmp_path, overrides, site):
    experiment = load(write_sites(tmp_path, 100, 100, 100), overrides)
    whole = survey(experiment)
    for other in {0, 1, 2} - {site}:
        (tmp_path / f"site-{other}.csv").unlink()
    forget_data()
    found = survey_for_placement(experiment)
    assert found.num_parameters == whole.num_parameters
    assert max(found.num_samples) == found.num_samples[site] == whole.num_samples[site]
    assert found.activation_bytes == whole.activation_bytes > 0


def test_survey_without_the_data_of_the_site_still_counts_gpus(tmp_path, monkeypatch):
    experiment = load(write_sites(tmp_path, 0, 100))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 3)
    found = survey_for_placement(experiment)
    assert found.num_gpus == 3
    assert need_of(experiment, found).total_bytes == CONTEXT_BYTES


NVIDIA = """\
#!/bin/sh
echo "0, GPU-a, 550.54, 8000, 8192, Default, [N/A], A card"
"""


@pytest.mark.processes
@pytest.mark.optional
@pytest.mark.skipif(torch.cuda.device_count() > 0, reason="torch can use a GPU here")
@pytest.mark.parametrize("has_sites", [False, True], ids=["common data", "file per site"])
def test_run_with_an_unusable_gpu(hearsay, small, tmp_path, monkeypatch, has_sites):
    """With a GPU listed explicitly, the run is refused and leaves no files."""
    file = write_sites(tmp_path, 40, 60) if has_sites else small
    program = tmp_path / "nvidia-smi"
    program.write_text(NVIDIA)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    run = hearsay(file, "resources.gpus=auto", "rounds=1")
    refused = hearsay(file, "resources.gpus=[0]", out="refused")
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    start = "devices compute on the CPU: "
    [line] = (one.removeprefix(start) for one in json.loads(stdout)["warnings"] if one.startswith(start))
    assert line.startswith(f"torch {torch.__version__} ")
    assert ("cannot start CUDA" if torch.version.cuda else "is built without CUDA; install a build") in line
    code, stdout, stderr = refused.finish()
    assert (code, stdout) == (EXIT_BAD_INPUT, "")
    assert stderr == f"hearsay: {line}\n"
    assert not refused.out.exists()
