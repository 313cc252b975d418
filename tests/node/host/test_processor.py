"""GPU selection of a device, and no use of CUDA before its settings have arrived."""

import json
import os
import subprocess
import sys
import warnings

import pytest
import torch

from node.host import gpu_trial, processor
from node.host.process_info import TorchrunEnv
from node.host.processor import CPU, choose_gpu, name_processors, select_processor, warn_of_unused_gpus
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Device
from protocol.experiment.sections.resources import Resources
from protocol.experiment.sections.runtime import Transport
from protocol.host.notes import take_warnings
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.node_calls import GpuTrial
from tests.support import ROOT
from tests.support.gpu import GPU, StandIn, install
from tests.support.runs import RUN_WALL_S

FORK = """\
import json, multiprocessing, sys
from coordinator.launch import fork_server

def tell(connection):
    import torch
    from tests.support import cuda_spy
    state = torch.cuda.is_initialized(), torch.cuda._is_in_bad_fork()
    connection.send(["node.process" in sys.modules, cuda_spy.woken, *state])

if __name__ == "__main__":
    fork_server.PRELOAD.insert(0, "tests.support.cuda_spy")
    fork_server.PRELOAD += sys.argv[1:]
    fork_server.warm_up()
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("forkserver").Process(target=tell, args=(theirs,))
    process.start()
    print(json.dumps(ours.recv()))
"""


def make_welcome(gpu, *, device=0, wanted="auto", kind="zmq", compute="modelled"):
    experiment = Experiment(
        resources=Resources(gpus=wanted), transport=Transport(kind=kind), device=Device(compute=compute)
    )
    return Welcome(
        run_id="r",
        correction_epoch=0,
        device=device,
        incarnation=0,
        experiment=experiment,
        run_dir="",
        gpu=gpu,
    )


@pytest.mark.processes
@pytest.mark.parametrize(
    "preloads",
    [pytest.param((), id="as it is"), pytest.param(("wakes_cuda_up",), id="broken", marks=pytest.mark.long)],
)
def test_fork_server_does_not_initialise_cuda(tmp_path, preloads):
    """A process cannot use a GPU if CUDA was initialised before the fork.

    The case "broken" checks that the test would detect it.
    """
    (tmp_path / "fork.py").write_text(FORK)
    (tmp_path / "wakes_cuda_up.py").write_text("import torch\ntorch.cuda.is_available()\n")
    path = os.pathsep.join([str(ROOT), str(tmp_path), os.environ.get("PYTHONPATH", "")])
    asked = subprocess.run(
        [sys.executable, tmp_path / "fork.py", *preloads],
        capture_output=True,
        text=True,
        env=os.environ | {"PYTHONPATH": path},
        timeout=RUN_WALL_S,
    )
    has_loaded, woken, *state = json.loads(asked.stdout)
    assert has_loaded
    assert (woken == []) is not bool(preloads)
    assert state == [False, bool(preloads and torch.version.cuda)]  # only a CUDA build notices the fork


@pytest.mark.parametrize(
    "welcome",
    [make_welcome(None), make_welcome("seen", wanted="none"), make_welcome("seen", compute="measured")],
)
def test_device_without_a_gpu_ignores_cuda(monkeypatch, welcome):
    monkeypatch.setattr(processor.torch, "cuda", None)
    assert select_processor(welcome, None) == CPU


def test_device_without_a_visible_gpu(monkeypatch):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 0)
    assert select_processor(make_welcome("seen"), None) == CPU
    assert not torch.are_deterministic_algorithms_enabled()


RANKED = TorchrunEnv(rank=6, world_size=8, local_rank=2)


@pytest.mark.parametrize(
    ("welcome", "among", "num_seen", "gpu"),
    [
        (make_welcome(3, device=9), None, 4, 3),  # assigned by the local launcher
        (make_welcome(3), RANKED, 4, 3),
        (make_welcome("seen", device=6), None, 1, 0),  # a container with one GPU
        (make_welcome("seen", device=6), None, 4, 2),  # a host with four, devices started by hand
        (make_welcome("seen", device=6), RANKED, 4, 2),  # the local rank of torchrun
        (make_welcome("seen", device=6), RANKED, 2, 0),
        (make_welcome("seen", device=6, wanted="all"), RANKED, 2, 0),
        (make_welcome("seen", device=6, wanted=(1, 3)), None, 4, 1),
        (make_welcome("seen", device=7, wanted=(1, 3)), None, 4, 3),
        (make_welcome("seen", device=7), None, 0, None),
        (make_welcome("seen", device=7, wanted="all"), None, 0, None),
        (make_welcome("seen", device=6, kind="nccl"), RANKED, 3, 2),
        (make_welcome("seen", device=6, kind="nccl"), None, 1, 0),
    ],
)
def test_choice_of_gpu(welcome, among, num_seen, gpu):
    assert choose_gpu(welcome, among, num_seen) == gpu


@pytest.mark.parametrize(
    ("welcome", "among", "num_seen", "message"),
    [
        (
            make_welcome(1, device=3),
            None,
            1,
            "device 3 needs GPU 1, but the number of visible GPUs is 1; list",
        ),
        (make_welcome(0), None, 0, "device 0 needs GPU 0, but the number of visible GPUs is 0"),
        (
            make_welcome("seen", wanted=(0, 4)),
            None,
            4,
            "needs GPU 4, but the number of visible GPUs is 4",
        ),
        (
            make_welcome("seen", kind="nccl"),
            None,
            0,
            "nccl: each device needs a GPU of its own, and device 0",
        ),
        (
            make_welcome("seen", kind="nccl", device=6),
            RANKED,
            2,
            "device 6, number 2 on its host, sees 2; use zmq",
        ),
    ],
)
def test_missing_gpus(welcome, among, num_seen, message):
    with pytest.raises(BadInput, match=message) as refused:
        choose_gpu(welcome, among, num_seen)
    assert "\n" not in str(refused.value)


@pytest.fixture
def two_gpus(monkeypatch):
    """Let torch list two GPUs, of which the second fails its trial; return those that become current."""
    current = []
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(torch.cuda, "set_device", current.append)
    monkeypatch.setattr(processor, "_compute_as_on_a_cpu", lambda: None)
    monkeypatch.setattr(gpu_trial, "fault_of", ["", "driver too old"].__getitem__)
    return current


def test_auto_tries_a_visible_gpu(two_gpus, capsys):
    assert select_processor(make_welcome("seen", device=0), None) == GPU
    assert select_processor(make_welcome("seen", device=1), None) == CPU
    assert (two_gpus, os.environ["CUDA_VISIBLE_DEVICES"]) == ([0], "")
    assert (
        "device 1 cannot compute on GPU 1 (driver too old): it computes on the CPU" in capsys.readouterr().err
    )


@pytest.mark.parametrize("settings", [{"wanted": "all"}, {"wanted": (1,)}, {"kind": "nccl"}])
def test_required_gpu_that_fails_its_trial(two_gpus, settings):
    with pytest.raises(BadInput, match=r"^device 1 cannot compute on GPU 1 \(driver too old\); "):
        select_processor(make_welcome("seen", device=1, **settings), None)


def test_trial_of_a_gpu(monkeypatch):
    def refuse(*_):
        raise RuntimeError("CUDA error: no kernel image is available\nFor debugging consider")

    conv2d = gpu_trial.conv2d
    with StandIn():
        install(monkeypatch)
        assert gpu_trial.try_gpu(1) == GpuTrial(
            name="Stand-in", uuid="GPU-1", free_bytes=80_000 * 2**20, total_bytes=81_920 * 2**20
        )
        monkeypatch.setattr(gpu_trial, "conv2d", lambda x, w: conv2d(x, w) * (1.1 if x.is_cuda else 1))
        with pytest.raises(RunError, match="differs from that of the CPU"):
            gpu_trial.try_gpu(1)
        monkeypatch.setattr(gpu_trial, "conv2d", refuse)
        with pytest.raises(RunError, match=r"^CUDA error: no kernel image is available$"):
            gpu_trial.try_gpu(1)


@pytest.mark.parametrize(
    ("script", "fault"),
    [
        ('test "$*" = "-P -m node --try-gpu 3"', ""),
        ("echo a warning >&2; echo node: busy >&2; exit 1", "busy"),
        ("kill -9 $$", "exit code -9"),
        ("exec tail -f /dev/null", "timed out"),
    ],
)
def test_process_of_a_trial(tmp_path, monkeypatch, script, fault):
    (tmp_path / "python").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "python").chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setattr(gpu_trial, "TRIAL_WALL_S", 0.1 if "tail" in script else RUN_WALL_S)
    assert gpu_trial.fault_of.__wrapped__(3) == fault


def test_names_of_processors(monkeypatch):
    install(monkeypatch)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    second = torch.device("cuda", 1)
    assert name_processors([CPU, CPU]) == "cpu"
    assert (
        name_processors([second, CPU, GPU, second]) == "cuda:0 (Stand-in, GPU-0) + cuda:1 (Stand-in, GPU-1)"
    )


@pytest.mark.parametrize(
    ("welcome", "where", "warns"),
    [
        (make_welcome("seen", wanted="all"), "cpu", True),
        (make_welcome("seen", wanted=(1,)), "cpu", True),
        (make_welcome("seen", wanted="all"), "cuda:0", False),
        (make_welcome("seen"), "cpu", False),
        (make_welcome("seen", wanted="none"), "cpu", False),
        (make_welcome(None, wanted="all"), "cpu", False),  # the launcher has warned
    ],
)
def test_unused_gpus(monkeypatch, welcome, where, warns):
    install(monkeypatch)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    take_warnings()
    warn_of_unused_gpus(welcome, where)
    line = 'resources.gpus asks for GPUs, but the model is on the CPU: move it to "cuda" before hearsay.join'
    assert take_warnings() == (line,) * warns


@pytest.mark.parametrize(
    ("cuda", "error", "expected"),
    [
        (None, "Torch not compiled with CUDA enabled", "is built without CUDA; install a build with CUDA"),
        (
            "13.0",
            "The NVIDIA driver on your system is too old (found version 12040). Please update it.",
            "(CUDA 13.0); update the driver, or install a torch for an older CUDA",
        ),
        ("13.0", "Found no NVIDIA driver. Please check.", "cannot start CUDA: Found no NVIDIA driver; check"),
    ],
)
def test_why_torch_has_no_gpus(monkeypatch, recwarn, cuda, error, expected):
    def refuse():
        raise RuntimeError(error)

    monkeypatch.setattr(torch.version, "cuda", cuda)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: bool(warnings.warn(error, stacklevel=1)))
    monkeypatch.setattr(torch.cuda, "init", refuse)
    why = gpu_trial.why_no_gpus()
    assert expected in why
    assert why.startswith("the NVIDIA driver is too old") == ("too old" in error)
    with pytest.raises(RunError) as trial:
        gpu_trial.try_gpu(0)
    warn_of_unused_gpus(make_welcome("seen", wanted="all"), "cpu")
    assert str(trial.value) == why
    assert take_warnings()[-1].endswith(why)
    assert not recwarn
