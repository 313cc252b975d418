"""Jobs of several ranks, as torchrun starts them, but forked from a process that has imported torch."""

import multiprocessing
import os
import sys
from datetime import timedelta
from importlib import import_module

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel

from node.host.addresses import interface_of
from protocol.host.garbage import freeze_objects
from tests.support.peers import free_ports

EXIT_CODES = "exit codes of the ranks: "


def run_job(main, num_ranks, *arguments, backend="gloo"):
    """Call a function on each rank, and print their exit codes. Unlike torchrun, this kills no rank."""
    for module in ("torch._dynamo", "hearsay.standalone.ranks", "node.script.processes"):
        import_module(module)
    freeze_objects()  # or each rank would visit the objects of all modules, and so copy their memory
    variables = {
        "MASTER_ADDR": "127.0.0.1",
        "MASTER_PORT": free_ports(1),
        "WORLD_SIZE": num_ranks,
        "LOCAL_WORLD_SIZE": num_ranks,
        "GLOO_SOCKET_IFNAME": interface_of("127.0.0.1"),
        "OMP_NUM_THREADS": 1,
    }

    def run(rank):
        os.environ.update({k: str(v) for k, v in (variables | {"RANK": rank, "LOCAL_RANK": rank}).items()})
        torch.set_num_threads(1)
        dist.init_process_group(backend, timeout=timedelta(minutes=3))
        main(*arguments)

    ranks = [multiprocessing.get_context("fork").Process(target=run, args=[k]) for k in range(num_ranks)]
    for rank in ranks:
        rank.start()
    for rank in ranks:
        rank.join()
    codes = [rank.exitcode for rank in ranks]
    sys.stderr.write(f"{EXIT_CODES}{codes}\n")
    sys.exit(any(codes))


def job_of(main, num_ranks, *arguments, backend="gloo"):
    """Return the code of a process that calls `run_job`."""
    return (
        f"from {__name__} import run_job\n"
        f"from {main.__module__} import {main.__name__} as main\n"
        f"run_job(main, {num_ranks}, *{arguments!r}, backend={backend!r})"
    )


def parallel(model, kind):
    """Return a model that all ranks train together, with `ddp`, `fsdp` or `hsdp`."""
    if kind == "ddp":
        return DistributedDataParallel(model)
    size = dist.get_world_size()
    device_type = next(model.parameters()).device.type
    if kind == "hsdp":
        mesh = init_device_mesh(device_type, (2, size // 2), mesh_dim_names=("replicate", "shard"))
    else:
        mesh = init_device_mesh(device_type, (size,))
    if hasattr(model, "head"):
        fully_shard(model.head, mesh=mesh)
    return fully_shard(model, mesh=mesh)
