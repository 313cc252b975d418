"""Four ranks form two devices in FSDP2. They save a checkpoint halfway, and continue from it if there is one."""

from pathlib import Path

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

import hearsay


def train(rank):
    dist.init_process_group("gloo", store=dist.FileStore("store"), rank=rank, world_size=4)
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("device", "rank"))["rank"]
    torch.manual_seed(0)
    x = torch.linspace(0, 200, 320).sin().reshape(5, 16, 4)
    y = (x[..., 0] > x[..., 2]).long()
    model = fully_shard(torch.nn.Linear(4, 2), mesh=mesh)
    optimiser = torch.optim.SGD(model.parameters(), lr=0.2)
    file = Path(f"checkpoint-{rank}.pt")
    first = 0
    with hearsay.join(model, optimiser, "network.toml") as peer:
        if file.exists():
            peer.load_state_dict(torch.load(file, weights_only=True))
            first = 4
        for step in range(first, 8):
            loss = torch.nn.functional.cross_entropy(model(x[rank]), y[rank])
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            peer.step(loss)
            if step == 3:
                torch.save(peer.state_dict(), file)
        with torch.no_grad():
            peer.log(accuracy=(model(x[4]).argmax(1) == y[4]).float().mean())
    dist.destroy_process_group()


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.multiprocessing.start_processes(train, nprocs=4, start_method="fork")
