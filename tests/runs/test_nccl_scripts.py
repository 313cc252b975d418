"""Scripts over nccl, with buckets, groups and several neighbours: on the stand-in, and on real GPUs."""

import os
import subprocess
import sys
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from time import sleep

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel

import hearsay
from node.transport import watchdog
from protocol.experiment.files.toml_file import load_for_script
from protocol.link.buckets import gossip_buckets
from protocol.link.channel import frame_layout
from tests.support import ROOT, gpu
from tests.support.jobs import job_of
from tests.support.rehearsal import rehearse, scripted
from tests.support.runs import RUN_WALL_S, end_session
from tests.support.sampling import sampled

pytestmark = pytest.mark.processes
COMMON = """
radio.kind = "ideal"
transport.kind = "nccl"
transport.bucket_bytes = 2048
codec.packet_bytes = 1024
runtime.flatten_gpu_model = true
training.local_steps = 1
device.cycles_per_sample = 1e4
"""
SETTINGS = {
    "ring": 'graph.kind = "ring"',
    "complete": 'graph.kind = "complete"',
    "tree": 'method = "diloco"\naggregation.kind = "tree"',
    "pairs": 'graph.kind = "random_pairs"',
    "first_rank": 'method = "gradient_tracking"',
}
DELAY_WALL_S = 0.1
POLL_WALL_S = 0.002
"""At the usual interval, a rank would poll the stand-in a thousand times during each delay."""


def install_stand_in():
    patch = pytest.MonkeyPatch()
    gpu.install(patch)
    patch.setattr(watchdog, "POLL_WALL_S", POLL_WALL_S)


def new_model():
    model = nn.Linear(64, 12, bias=False)
    nn.init.normal_(model.weight, std=0.1, generator=torch.Generator().manual_seed(0))
    return model


def train(model, file=None, delay=tuple):
    """Return the outputs of the trained model. The loop of device 0 is shorter."""
    processor = next(model.parameters()).device
    optimiser = torch.optim.SGD(model.parameters(), 0.1, foreach=False)
    with hearsay.join(model, optimiser, file) as peer:
        generator = torch.Generator().manual_seed(peer.device)
        for step in range(8 if peer.device else 6):
            x = torch.randn(4, 64, generator=generator).chunk(peer.num_ranks)[peer.rank]
            optimiser.zero_grad()
            model(x.to(processor)).square().mean().backward()
            optimiser.step()
            delay()
            peer.step()
            if step == 1:
                peer.mean(step)
            elif step == 3:
                peer.average(exact=True)
        peer.average()
    with torch.no_grad():
        return model(torch.eye(64).to(processor)).cpu()


def on_stand_in(group_size, seed):
    """Ranks are late at random, with their steps and with the ends of their transfers."""
    rank = dist.get_rank()
    rng = Random(100 * seed + rank)  # noqa: S311

    def delay(*_):
        sleep(DELAY_WALL_S * (rng.random() < 0.1))

    group, _ = dist.new_subgroups(group_size)
    models = {name: new_model() for name in SETTINGS}
    if group_size > 1:
        models = {name: DistributedDataParallel(one, process_group=group) for name, one in models.items()}
    install_stand_in()
    gpu.Nccl.before_end = delay
    for name, model in models.items():
        torch.cuda.set_device(0)  # as in a script that selects no GPU
        outputs = train(model.to(f"cuda:{rank % gpu.NUM_GPUS}"), f"{name}.toml", delay)
        torch.save(outputs, f"{name}-{rank}.pt")
    assert gpu.Nccl.num_batches > 8 * len(models)
    dist.barrier()


def on_gpus(group_size, kind):
    rank = int(os.environ["RANK"])
    torch.cuda.set_device(rank)
    shape = int(os.environ["WORLD_SIZE"]) // group_size, 1, group_size
    mesh = init_device_mesh("cuda", shape, mesh_dim_names=("device", "replica", "rank"))
    mesh = mesh["replica", "rank"] if kind == "hsdp" else mesh["rank"]
    for name in SETTINGS:
        model = new_model().cuda()
        if kind == "ddp":
            model = DistributedDataParallel(model, process_group=mesh.get_group())
        elif kind != "plain":
            fully_shard(model, mesh=mesh)
        torch.save(train(model, f"{name}.toml"), f"{name}-{rank}.pt")
    dist.destroy_process_group()


def write_files(folder, devices):
    for name, settings in SETTINGS.items():
        (folder / f"{name}.toml").write_text(f"devices = {devices}\n{settings}{COMMON}")


def finish(process):
    try:
        _, errors = process.communicate(timeout=4 * RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 0, errors


@cache
def outputs_on_cpu(name, devices):
    """Return the outputs of each device in a rehearsal, which jobs with groups of any size must repeat."""
    outputs = {}

    def script(device):
        outputs[device] = train(new_model())

    with TemporaryDirectory() as folder:
        write_files(Path(folder), devices)
        experiment = load_for_script(Path(folder, f"{name}.toml"), ["transport.kind=zmq"])
    rehearse(experiment, script=script)
    return outputs


def compare_with_cpu(folder, devices, group_size):
    for name in SETTINGS:
        for rank in range(devices * group_size):
            expected = outputs_on_cpu(name, devices)[rank // group_size]
            torch.testing.assert_close(torch.load(folder / f"{name}-{rank}.pt"), expected, atol=1e-5, rtol=0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(int(os.environ.get("HEARSAY_DELAY_SEEDS", "1"))))
@pytest.mark.parametrize("group_size", sampled([1, 2], in_ci=[1]))
def test_late_ranks_never_hang(commands, tmp_path, group_size, seed):
    write_files(tmp_path, 4)
    finish(commands.python(job_of(on_stand_in, 4 * group_size, group_size, seed), cwd=tmp_path))
    compare_with_cpu(tmp_path, 4, group_size)


@pytest.mark.gpu
@pytest.mark.parametrize(
    ("devices", "kind"), [(2, "plain"), (4, "plain"), (2, "ddp"), (2, "fsdp"), (2, "hsdp"), (3, "ddp")]
)
def test_scripts_on_gpus_match_cpu(tmp_path, monkeypatch, devices, kind):
    group_size = 1 if kind == "plain" else 2
    if torch.cuda.device_count() < (num_ranks := devices * group_size):
        pytest.skip(f"nccl needs a GPU for each of {num_ranks} ranks")
    write_files(tmp_path, devices)
    (tmp_path / "train.py").write_text(f"from {__name__} import on_gpus\non_gpus({group_size}, {kind!r})")
    torchrun = [
        sys.executable,
        "-m",
        "torch.distributed.run",
        "--standalone",
        f"--nproc-per-node={num_ranks}",
    ]
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    finish(subprocess.Popen([*torchrun, "train.py"], cwd=tmp_path, start_new_session=True))
    compare_with_cpu(tmp_path, devices, group_size)


def count_batches(num_buckets):
    install_stand_in()
    torch.cuda.set_device(dist.get_rank())
    with hearsay.join(nn.Linear(256, num_buckets, bias=False).cuda(), None, "ring.toml") as peer:
        before = gpu.Nccl.num_batches
        for _ in range(2):
            peer.step()
        Path(f"batches-{peer.device}").write_text(str((gpu.Nccl.num_batches - before) / 2))


@pytest.mark.long
def test_billion_parameters_on_a_ring_take_at_most_200_batches(commands, tmp_path):
    """The run has as many buckets as that model, but small ones."""
    experiment = scripted(radio={"kind": "ideal"}, transport={"kind": "nccl"}, codec={"packet_bytes": 1024})
    num_buckets = len(gossip_buckets(experiment, frame_layout(experiment, 10**9), 2))
    assert num_buckets == 60
    write_files(tmp_path, 4)
    finish(commands.python(job_of(count_batches, 4, num_buckets), cwd=tmp_path))
    for device in range(4):
        assert num_buckets <= float((tmp_path / f"batches-{device}").read_text()) <= 200
