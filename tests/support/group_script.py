"""Four ranks as two devices in DDP or FSDP2; arguments: a folder, and the names of its experiment files."""

import copy
import os
import sys
from importlib import import_module

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

import hearsay
from node.host.addresses import interface_of

STEPS = 7, 11
"""Of each device; both end within a round."""


class Net(nn.Module):
    """Has uneven and empty shards, tied and frozen weights, running statistics and a random buffer."""

    def __init__(self, seed):
        super().__init__()
        torch.manual_seed(seed)
        self.norm, self.first, self.tied = nn.BatchNorm1d(5), nn.Linear(5, 5), nn.Linear(5, 5)
        self.frozen, self.head = nn.Linear(5, 3).requires_grad_(False), nn.Linear(3, 1)
        self.tied.weight = self.first.weight
        self.register_buffer("shift", torch.randn(5))

    def forward(self, x):
        # The statistics of the input are the same on both ranks, but their targets differ.
        return self.head(self.frozen(self.tied(self.first(self.norm(x) + self.shift).tanh())))


def processor_of(model):
    return next(model.parameters()).device


def evaluate(model):
    x = torch.linspace(-1, 1, 20, device=processor_of(model)).view(4, 5)
    with torch.no_grad():
        return model.eval()(x).cpu()


def train(model, file=None, saved=None, **options):
    """Return the peer and the results; saved: a checkpoint to continue from. options: of `join`."""
    optimiser, results = (
        torch.optim.SGD(model.parameters(), 0.1, momentum=0.5 * ("optimiser_state" in options)),
        {},
    )
    evaluate(model)
    with hearsay.join(model, optimiser, file, score="error", higher_is_better=False, **options) as peer:
        if saved:
            peer.load_state_dict(saved)
        for step in range(3 if saved else 0, STEPS[peer.device]):
            generator = torch.Generator().manual_seed(100 * peer.device + step)
            x = torch.randn(12, 5, generator=generator).to(processor_of(model))
            y = torch.randn(12, 1, generator=generator).to(processor_of(model))
            errors = (model.train()(x + peer.device) - y - peer.device).square()
            loss = errors.chunk(peer.num_ranks)[peer.rank].mean()
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            evaluate(model)  # FSDP2 now keeps whole parameters, which the exchange outdates
            peer.step(loss, num_samples=12 // peer.num_ranks)
            if step == 2:
                results["state"] = copy.deepcopy(peer.state_dict())
        peer.average()
        results["mean"] = peer.mean(loss)
        if peer.rank == 0:
            peer.log(error=results["mean"])
        results["shard"] = hearsay.shard(list(range(22)))
    return peer, results | {"outputs": evaluate(model)}


def main(rank):
    dist.init_process_group("gloo", store=dist.FileStore("store"), rank=rank, world_size=4)
    # Ranks 0 and 2 are one device, and 1 and 3 the other.
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("rank", "device"))["rank"]
    results = {}
    for name in sys.argv[2:]:
        model = Net(dist.get_rank() % 2)
        if name.startswith("ddp"):
            model = nn.parallel.DistributedDataParallel(model, process_group=mesh.get_group())
        else:
            fully_shard(model.head, mesh=mesh)
            fully_shard(model, mesh=mesh)
        peer, results = train(model, f"{name}.toml", results["state"] if "resumed" in name else None)
        torch.save(results, f"{name}-{peer.device}-{peer.rank}.pt")
    dist.destroy_process_group()


if __name__ == "__main__":
    for module in ("torch._dynamo", "hearsay.standalone.ranks", "node.script.device"):
        import_module(module)  # once, instead of in each process of torchrun
    os.chdir(sys.argv[1])
    os.environ["GLOO_SOCKET_IFNAME"] = interface_of("127.0.0.1")
    torch.set_num_threads(1)
    torch.multiprocessing.start_processes(main, nprocs=4, start_method="fork")
