"""`resources.devices_per_process`: whole runs whose devices take turns in workers."""

import json
import os
import signal

import numpy as np
import pytest
import torch

from coordinator.launch.resources.footprint import CUDA_BUILD_BYTES
from tests.support.runs import RUN_WALL_S, node_arguments, parameters

pytestmark = [pytest.mark.processes, pytest.mark.long]

IN_WORKERS = "resources.devices_per_process={}".format
NOISY = """
import random, hearsay, numpy, torch

rng = numpy.random.default_rng(0)
first = torch.nn.Linear(16, 1024)  # frames of over 64 KiB

def data():
    x = rng.standard_normal((200, 16), dtype="float32")
    return hearsay.Dataset(x, x[:, 0] > 0)

class Noise(torch.nn.Module):
    def forward(self, x):
        if self.training:
            return x + 0.1 * (numpy.random.randn() + random.random() + rng.random())
        return x.mul_(1.1)  # changes the test set

def net(sample_shape, num_classes):
    return torch.nn.Sequential(Noise(), first, torch.nn.Dropout(), torch.nn.Linear(1024, num_classes))
"""


def finished(run):
    code, stdout, stderr = run.finish()
    assert code == 0, stderr + "".join(log.read_text() for log in run.out.glob("logs/*"))
    return json.loads(stdout)


def test_same_results_also_after_a_resume_with_other_workers(hearsay, small):
    """No checkpoint has the file's own generator, so both runs are resumed."""
    small.with_name("own.py").write_text(NOISY)
    small.write_text('devices = 4\nrounds = 3\ndata.kind = "own:data"\nmodel.kind = "own:net"\n')
    for rounds, size in ((3, 4), (6, 3)):
        alone, together = runs = [
            hearsay(small, f"rounds={rounds}", IN_WORKERS(number), out=out, options=("--resume",))
            for out, number in (("alone", 1), ("together", size))
        ]
        for run in runs:
            finished(run)
    starts = *together.events("started"), *together.events("resumed")
    assert [len(set(one["pids"])) for one in starts] == [1, 2]
    reported = [
        {(one["device"], one["round"]): (one["loss"], one["metrics"]) for one in run.events("report")}
        for run in runs
    ]
    assert reported[0] == reported[1]
    np.testing.assert_equal(parameters(together.out), parameters(alone.out))


def test_a_custom_method_draws_from_the_generators_of_its_device(hearsay, small):
    small.with_name("own.py").write_text(
        "import hearsay, torch\n"
        "class Noisy(hearsay.Method):\n"
        "    def update_(self, x, answers, step):\n"
        "        answers.mix_(x, float(torch.rand(())))\n"
    )
    runs = [hearsay(small, "aggregation.method=own:Noisy", IN_WORKERS(n), out=f"by{n}") for n in (1, 3)]
    for run in runs:
        finished(run)
    np.testing.assert_equal(*(parameters(run.out) for run in runs))


def test_rounds_of_a_device_include_the_turns_of_the_others(hearsay, small):
    run = hearsay(small, "devices=6", "rounds=16", "training.local_steps=30", IN_WORKERS(6))
    finished(run)
    reports = run.events("report")
    amid_s = sum(one["stages_wall_s"]["train"] for one in reports if 1 <= one["round"] < 15)
    for device in range(6):
        assert sum(one["wall_s"] for one in reports if one["device"] == device) > amid_s


def test_devices_of_a_killed_worker_return(hold, hearsay, small):
    """Devices 1 and 2 have no neighbour outside their worker."""
    hold.after(3)
    run = hearsay(small, "devices=6", "graph.kind=ring", "rounds=30", IN_WORKERS(4), "runtime.clock=wall")
    os.kill(run.wait_for_round(3)[0], signal.SIGKILL)
    run.wait_until(lambda: len(run.events("returned")) == 4)
    hold.release()
    assert finished(run)["devices_lost"] == []
    for kind in ("died", "returned"):
        assert sorted(event["device"] for event in run.events(kind)) == [0, 1, 2, 3]
    last = [report for report in run.events("report") if report["round"] == 29]
    assert len(last) == 6
    assert not any(link["missing"] in ("dead", "wall") for one in last for link in one["links"].values())


def test_external_workers_and_an_interruption(hold, hearsay, node, small):
    """As under Slurm and Kubernetes, the launcher starts a dead worker again."""
    hold.after(3)
    options = ("--listen", "tcp://127.0.0.1:*")
    run = hearsay(small, "devices=5", "graph.kind=ring", "rounds=1000", IN_WORKERS(3), options=options)
    arguments = node_arguments(run)
    second = node([*arguments, "--worker", "1"])
    node([*arguments, "--worker", "0"])
    pids = run.wait_for_round(3)
    assert [pids.count(pid) for pid in pids] == [3, 3, 3, 2, 2]
    second.kill()
    node([*arguments, "--worker", "1"])
    run.wait_until(lambda: len(run.events("returned")) == 2)
    hold.after(8)
    run.wait_for_round(8)
    run.process.send_signal(signal.SIGINT)
    run.finish()
    assert run.events("ended")[0]["how"] == "stopped"
    assert len(list(run.out.glob("device-*.safetensors"))) == 5


@pytest.mark.parametrize("asked", [(), ("--set", IN_WORKERS(1))], ids=["open", "asked"])
def test_a_resume_on_a_smaller_host_chooses_workers_unless_processes_were_asked_for(
    commands, small, tmp_path, asked
):
    out = tmp_path / "run"
    first = commands.start(
        "run", small, "--set=devices=4", "--set=rounds=1", *asked, "--out", out, "--no-figure"
    )
    assert "share worker" not in first.communicate(RUN_WALL_S)[1]
    free_bytes = 5e8 + CUDA_BUILD_BYTES * bool(torch.version.cuda)
    small_host = (
        f"from protocol.host import memory; memory.free_memory_bytes = lambda: {free_bytes}\n"
        "from coordinator.launch.resources import host_share; host_share.usable_cores = lambda: 1"
    )
    second = commands.start("resume", out, "--rounds=2", "--no-figure", before=small_host)
    _, stderr = second.communicate(RUN_WALL_S)
    assert second.returncode == 0, stderr
    assert ("share worker" in stderr) == (not asked)
    assert ("warning: model.kind" in stderr) == bool(asked)
