"""Whole runs on the stand-in for GPUs, against the same runs on the CPU."""

import json
import os
import re
import signal
import sys
from itertools import count
from typing import Literal, get_args, get_origin

import numpy as np
import pytest
from pydantic import BaseModel

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import Gpu, Seen
from hearsay.doctor import gpu_runs
from protocol.experiment.base.custom_component import CustomComponent, is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.experiment.horizon import depends_on_rounds
from tests.support.gpu import NVIDIA_SMI, TRAINS
from tests.support.gpu_cases import CASES, ROUNDS, TEACHER, VECTORS, write_files, write_models
from tests.support.preloaded import HEARSAY, TRANSFORMERS, WARM_UP, preloading
from tests.support.rendering import SURVEY
from tests.support.run_settings import GOES_ON
from tests.support.runs import Run, Shell, end_session, events, parameters
from tests.support.sampling import sampled

ON_STAND_IN = """\
import dataclasses, pytest
from coordinator.launch.resources import gpus
from tests.support import gpu
gpu.install(pytest.MonkeyPatch())
real = gpus.TRIAL
gpus.TRIAL = dataclasses.replace(real, words=gpu.PASSES_TRIAL)  # a new Python would not have the stand-in
"""
NOTES_WAITS = """\
import os, pathlib, torch, types
def synchronize():
    pathlib.Path(f"waited-{os.getpid()}").touch()
    gpu._synchronise()
torch.cuda.current_stream = lambda number: types.SimpleNamespace(synchronize=synchronize)
"""
WITHOUT_BASELINE = """\
from hearsay.bench import figure, latency, record
times = dict.fromkeys(("baseline_wall_s", "zmq_wall_s", "gloo_wall_s", "copy_wall_s"), 1.0)
latency.measure_limits = lambda size, repeat, **_: record.Limits(repeat=repeat, **times)
figure.draw = lambda record, path: None
"""
"""The baseline and the figure of a benchmark use no GPU, and would take seconds."""
LIBRARIES = """\
import node.workloads.pretrained.preload, opacus, sklearn.datasets
from transformers import BertModel, LlamaModel, ResNetModel
"""
"""Each device would take seconds to import them."""
SHORT_SAMPLE = """\
from node.workloads.language import tasks
tasks.SAMPLE_BYTES = 20
"""
"""A sample that still exceeds the context of the case; the stand-in is slow at generating text."""

WATCHED = (
    r"(model|task|training|codec|aggregation|radio\.analog)\..*"
    r"|(data|transport|radio)\.kind|radio\.(arq|bad_packets)"
)
"""Settings whose choices change what is done with tensors."""
LEFT_OUT = {
    "data.kind": {"python", "shakespeare", "fashion_mnist", "cifar10"},  # as `text` and `image_folder`
    # On the stand-in in tests/node/aggregation/test_attacks.py.
    "aggregation.rule": {"trimmed_mean", "krum", "clipping", "nearest_neighbours"},
    "codec.bits": {1, 4},  # compressed on the host, as 2
    "model.size": {"small", "50m"},
    "training.allow_divergence": {True},  # for the coordinator
    "training.channels_last": {False},  # only for the CPU
    "training.precision": {"tf32", "bfloat16"},  # in tests/node/learning/test_precision.py
    "training.loop": {"script"},  # on the stand-in in tests/node/script/test_rounds.py
}


class Host:
    """A host with stand-ins for GPUs, and a folder with the files of all cases."""

    def __init__(self, commands, folder):
        self._commands, self.folder, self._numbers = commands, folder, count()
        write_files(folder)
        (folder / "nvidia-smi").write_text(NVIDIA_SMI)
        (folder / "nvidia-smi").chmod(0o755)
        self.first = ON_STAND_IN

    def start(self, *arguments, program=HEARSAY, cwd=None):
        """Start a command, as `Commands.start` does."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PATH", str(self.folder), prepend=os.pathsep)
            patch.setenv("HEARSAY_CACHE", str(self.folder / "cache"))
            patch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
            return self._commands.python(f"{self.first}\n{WARM_UP}\n{program}", *arguments, cwd=self.folder)

    def arguments(self, settings):
        """Return the arguments of `hearsay run` for settings that are apart by spaces."""
        return ["common.toml", *(part for setting in settings.split() for part in ("--set", setting))]

    def new_folder(self):
        return self.folder / "runs" / str(next(self._numbers))


@pytest.fixture(scope="module")
def host(commands, tmp_path_factory):
    return Host(commands, tmp_path_factory.mktemp("gpus"))


@pytest.fixture(scope="module")
def gpu_shell(host):
    shell = Shell(host, host.folder)
    yield shell
    end_session(shell.process)


@pytest.fixture(scope="module")
def stocked_shell(commands, tmp_path_factory):
    """Yield a host that also has pretrained models and a teacher, and its shell."""
    host = Host(commands, tmp_path_factory.mktemp("gpus"))
    write_models(host.folder)
    host.first += SHORT_SAMPLE + LIBRARIES
    with preloading(TRANSFORMERS):
        shell = Shell(host, host.folder)
    train(host, shell, f"{TEACHER} resources.gpus=none").rename(host.folder / "teacher")
    yield host, shell
    end_session(shell.process)


@pytest.fixture
def start(host):
    """Yield a function that starts a run in the background."""
    runs = []

    def start(settings):
        runs.append(Run(host.start, host.arguments(settings), host.new_folder()))
        return runs[-1]

    yield start
    for run in runs:
        end_session(run.process)


def logs(out):
    return "".join(log.read_text() for log in out.glob("logs/*.log"))


def train(host, shell, settings):
    out = host.new_folder()
    code, stdout, stderr = shell("run", *host.arguments(settings), "--out", out, "--no-figure", "--json")
    assert code == 0, stderr + logs(out)
    assert json.loads(stdout)["devices_lost"] == [], logs(out)
    assert stderr.count("is faster") == (TRAINS in logs(out) and "precision" not in settings)
    return out


def compare_with_cpu(host, shell, case):
    """On GPUs, the last round follows a checkpoint, unless the settings cannot get more rounds."""
    experiment = load(host.folder / "common.toml", case.split())
    if depends_on_rounds(experiment):
        there = train(host, shell, case)
    else:
        there = train(host, shell, f"{case} rounds={ROUNDS - 1}")
        code, _, stderr = shell("resume", there, "--rounds", ROUNDS, "--no-figure")
        assert code == 0, stderr + logs(there)
        assert [event["round"] for event in events(there, "resumed")] == [ROUNDS - 1]
    assert events(there, "died") == []
    assert len(set(re.findall(rf"{TRAINS}(\d)", logs(there)))) >= 2  # a base station does not train
    assert not re.search(r"no checkpoint|Warning", logs(there))
    here = train(
        host, shell, f"{case.replace('nccl', 'gloo')} resources.gpus=none training.channels_last=false"
    )
    assert TRAINS not in logs(here)
    [on_gpus], [on_cpu] = events(there, "started"), events(here, "started")
    assert (on_gpus["uses_gpus"], on_cpu["uses_gpus"], set(on_cpu["processors"])) == (True, False, {"cpu"})
    assert {"cuda:0 (Stand-in, GPU-0)", "cuda:1 (Stand-in, GPU-1)"} <= set(on_gpus["processors"])
    found, expected = parameters(there), parameters(here)
    assert found.keys() == expected.keys()
    # Only attention is computed in another order.
    is_exact = experiment.model.kind not in ("vit", "deepseek", "pretrained")
    for name, x in expected.items():
        np.testing.assert_allclose(found[name], x, rtol=0, atol=0 if is_exact else 1e-4)
    found, expected = ({(e["device"], e["round"]): e for e in events(out, "report")} for out in (there, here))
    for key, report in expected.items():
        assert found[key]["loss"] == pytest.approx(report["loss"], abs=1e-4)
        assert found[key]["metrics"] == pytest.approx(report["metrics"], abs=1e-4)
    found, expected = ([file.read_text() for file in out.glob("sample.*")] for out in (there, here))
    assert found == expected


@pytest.mark.smoke
@pytest.mark.processes
def test_custom_components_on_gpus_match_cpu(host, gpu_shell):
    compare_with_cpu(host, gpu_shell, CASES["custom components"])


OTHER_CASES = [name for name in CASES if name != "custom components"]


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("name", sampled(OTHER_CASES, in_ci=OTHER_CASES[::3]))
def test_run_on_gpus_matches_cpu(stocked_shell, name):
    compare_with_cpu(*stocked_shell, CASES[name])


@pytest.mark.processes
def test_planted_mismatch_ends_run(host, gpu_shell):
    """The task has a tensor of the host in its loss, which no run on the CPU can notice."""
    settings = "data.kind=parts:items model.kind=parts:model task.kind=parts:Careless runtime.restarts=0"
    code, _, stderr = gpu_shell("run", *host.arguments(settings), "--out", host.new_folder(), "--no-figure")
    assert code != 0
    assert (
        "custom components receive tensors on a GPU; if they do not support that, set resources.gpus to none"
        in stderr
    )
    assert "Expected all tensors to be on the same device, but cross_entropy found cpu and cuda:" in stderr


@pytest.mark.long
@pytest.mark.processes
def test_auto_leaves_gpus_that_fail_their_trial(host, start, monkeypatch):
    """The trial is the real one, in a new Python, which finds no GPU that is called 0."""
    hidden = 'gpus.TRIAL = dataclasses.replace(real, variables={"CUDA_VISIBLE_DEVICES": ""})'
    monkeypatch.setattr(
        host, "first", f"{ON_STAND_IN}{hidden}\nimport os; os.environ['CUDA_VISIBLE_DEVICES'] = '0'"
    )
    run = start(VECTORS)
    code, _, stderr = run.finish()
    assert code == 0, stderr
    assert re.search(r"warning: GPU 0, Stand-in, cannot compute \(.+\): devices compute on the CPU\n", stderr)
    assert TRAINS not in logs(run.out)


def choices(annotation):
    """Return the values that a setting can have, if they are few; "own" for a part of the user."""
    if annotation == CustomComponent:
        return {"own"}
    if annotation is bool:
        return {False, True}
    if get_origin(annotation) is Literal:
        return set(get_args(annotation))
    return set().union(*map(choices, get_args(annotation)))


def settings_of(section, prefix=""):
    """Yield key, type and value of all settings."""
    for name, field in type(section).model_fields.items():
        if isinstance(value := getattr(section, name), BaseModel):
            yield from settings_of(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", field.annotation, value


def test_every_kind_has_a_case(host):
    """A new kind of task, model, codec or correction needs a run in gpu_cases.py."""
    missing = {
        key: choices(annotation) - LEFT_OUT.get(key, set())
        for key, annotation, _ in settings_of(Experiment())
        if re.fullmatch(WATCHED, key)
    }
    assert missing["task.kind"] > {"grpo", "own"}
    for case in (*CASES.values(), TEACHER):
        for key, _, value in settings_of(load(host.folder / "common.toml", case.split())):
            if key in missing:
                missing[key].discard("own" if isinstance(value, str) and is_custom(value) else value)
    assert {key: left for key, left in missing.items() if left} == {}


@pytest.mark.long
@pytest.mark.processes
def test_killed_device_returns_to_its_gpu(hold, start):
    hold.after(3)
    run = start(f"{VECTORS} devices=3 rounds=30 runtime.checkpoint_every=2 training.momentum=0.5 {GOES_ON}")
    os.kill(run.wait_for_round(3)[1], signal.SIGKILL)
    run.wait_until(lambda: run.events("returned"))
    hold.release()
    code, stdout, stderr = run.finish()
    assert code == 0, stderr + logs(run.out)
    assert json.loads(stdout)["devices_lost"] == []
    for kind in ("died", "returned"):
        assert [event["device"] for event in run.events(kind)] == [1]
    assert logs(run.out).count(f"{TRAINS}1") == 2


FROZEN_WITH_DROPOUT = """
import torch

def net(sample_shape, num_classes):
    frozen = torch.nn.Linear(sample_shape[0], 8).requires_grad_(False)
    frozen.register_forward_hook(lambda *_: print("frozen at", frozen.weight.data_ptr(), flush=True))
    return torch.nn.Sequential(frozen, torch.nn.Dropout(), torch.nn.Linear(8, num_classes))
"""


@pytest.mark.long
@pytest.mark.processes
def test_one_worker_per_gpu(host, gpu_shell):
    (host.folder / "frozen.py").write_text(FROZEN_WITH_DROPOUT)
    case = f"{VECTORS} devices=4 resources.gpus=[0,1] model.kind=frozen:net resources.devices_per_process="
    alone, together = (train(host, gpu_shell, case + size) for size in ("1", "auto"))
    np.testing.assert_equal(parameters(together), parameters(alone))
    texts = [log.read_text() for log in together.glob("logs/*.log")]
    assert sorted(re.findall(rf"{TRAINS}(\d)", text) for text in texts) == [["0"], ["1"]]
    for text in texts:
        assert len(set(re.findall(r"frozen at \d+", text.partition(TRAINS)[2]))) == 1


@pytest.mark.long
@pytest.mark.processes
def test_rank_of_nccl_leaves_without_the_others(hold, start):
    hold.after(1)
    run = start(f"{VECTORS} rounds=8 transport.kind=nccl runtime.restarts=0")
    os.kill(run.wait_for_round(1)[1], signal.SIGTERM)
    code, _, stderr = run.finish()
    assert code == 1, stderr
    assert "device 1: left after " in stderr
    assert (run.out / "device-1.safetensors").exists()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("fault", ["hang", "zeros"])
def test_faulty_path_between_two_of_the_gpus(host, start, monkeypatch, fault):
    """The healthy device waits for the others meanwhile, and must not be the one that explains the end."""
    monkeypatch.setattr(
        host, "first", f"{ON_STAND_IN}gpu.Nccl.fault, gpu.Nccl.faulty_path = {fault!r}, (1, 2)"
    )
    run = start(f"{VECTORS} devices=3 graph.kind=complete transport.kind=nccl runtime.liveness_wall_s=5")
    code, _, stderr = run.finish()
    assert code == 1, stderr
    assert "computing on cuda:2 (Stand-in, GPU-2): device 2\n" in stderr
    pair = "between device 1 on cuda:1 (Stand-in, GPU-1), device 2 on cuda:2 (Stand-in, GPU-2)"
    assert f"{pair}; NCCL_P2P_DISABLE=1 avoids" in stderr.splitlines()[-1]
    assert run.events("report") == run.events("resumed") == []


ON_THE_CPU = """\
import torch, hearsay
with hearsay.join(torch.nn.Linear(2, 1), None) as peer:
    for _ in range(100):
        peer.step()
"""


@pytest.mark.long
@pytest.mark.processes
def test_benchmark_refuses_a_script_on_the_cpu(host, gpu_shell):
    (host.folder / "on_cpu.py").write_text(ON_THE_CPU)
    options = ["--devices", "2", "--radio", "ideal", "--processor", "gpu", "--rounds", "2", "--repeats", "1"]
    out = host.new_folder()
    code, stdout, stderr = gpu_shell(
        "bench", "latency", *options, "--out", out, "--", sys.executable, "on_cpu.py"
    )
    assert (code, stdout) == (2, ""), stderr
    assert "resources.gpus asks for GPUs, but the model is on the CPU" in stderr
    assert "hearsay: --processor gpu: the model of devices 0, 1 is on the CPU; " in stderr
    assert not out.exists()


@pytest.mark.long
@pytest.mark.processes
def test_doctor_trains_on_gpus(host, gpu_shell, monkeypatch):
    """Only the start of its runs is replaced, since a new Python would not have the stand-in."""
    runs = []

    def run_once(settings, folder, *_):
        (folder / "trial.toml").write_text(settings)
        code, _, stderr = gpu_shell("run", folder / "trial.toml", "--out", folder / "run", "--no-figure")
        runs.append(
            (
                load(folder / "trial.toml").transport.kind,
                set(re.findall(rf"{TRAINS}(\d)", logs(folder / "run"))),
            )
        )
        return stderr if code else ""

    monkeypatch.setattr(gpu_runs, "run_once", run_once)
    gpus = [Gpu(k, f"GPU-{k}", 2**33, 2**33, "Stand-in", is_exclusive=k == 1) for k in range(2)]
    findings = list(gpu_runs.check_gpus(Seen(tuple(gpus)), SURVEY, "", Interrupt()))
    assert [(one.check, one.status) for one in findings] == [
        (check, "green") for check in ("versions", "cpu", "gpu 0", "gpu 1", "cnn", "nccl")
    ]
    assert runs == [
        ("zmq", set()),
        ("zmq", {"0"}),
        ("memory", {"1"}),
        *[("zmq", {"0"})] * 2,
        ("nccl", {"0", "1"}),
    ]


@pytest.mark.long
@pytest.mark.processes
def test_benchmark_on_gpus(commands, tmp_path):
    """Devices wait for their GPUs with every transport, but not in a later run of the same process."""
    host = Host(commands, tmp_path)
    host.first += NOTES_WAITS + WITHOUT_BASELINE
    shell = Shell(host, tmp_path)
    cases = "--devices 3 --params 2k --radio ideal --processor gpu --transport zmq,tcp,gloo,nccl,memory"
    try:
        code, stdout, stderr = shell(
            "bench", "latency", *cases.split(), "--rounds=2", "--repeats=1", "--json"
        )
        assert code == 0, stderr
        train(host, shell, VECTORS)
    finally:
        end_session(shell.process)
    assert [case["measurements"][0]["uses_gpus"] for case in json.loads(stdout)["cases"]] == [True] * 5
    assert len(list(tmp_path.glob("waited-*"))) == 4 * 3 + 1
