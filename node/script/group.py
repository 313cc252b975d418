"""The ranks of a model in DDP or FSDP2, which are one device.

With an experiment file, the k-th ranks of all groups form a run of their own, over the tensors that they
hold. Mixing treats each value alone, so the result is that of whole models. `hearsay report` joins the logs
and the shards. In all other cases, the first rank takes part for its group (`node.script.first_rank`).
"""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

from node.learning.model.roles import named_tensors
from node.script.local_shards import is_sharded
from protocol.errors import BadInput
from protocol.experiment.base.codec_specs import codec_kinds
from protocol.experiment.experiment import Experiment


@dataclass(frozen=True)
class Group:
    """The ranks of one device; by default, a single process."""

    process_groups: tuple[Any, ...] = ()
    """The group of the script, or with HSDP one for each dimension of its mesh."""
    ranks: tuple[int, ...] = ()
    """Their numbers in the world."""
    processor: torch.device = field(default_factory=lambda: torch.device("cpu"))
    is_sharded: bool = False
    rank: int = 0
    """The position of this process in `ranks`."""

    @property
    def size(self) -> int:
        """The number of processes."""
        return len(self.ranks) or 1

    @property
    def is_open(self) -> bool:
        """Whether there are other ranks, and the script has not destroyed their process groups."""
        return self.size > 1 and all(
            one in dist.distributed_c10d._world.pg_map for one in self.process_groups
        )

    def gather(self, value: float) -> list[float]:
        """Return a number of each rank; only its own once the script has destroyed the group."""
        return [row[0] for row in self.gather_rows([value])] if self.is_open else [value]

    def gather_rows(self, values: list[float]) -> list[list[float]]:
        """Return equally many numbers of each rank, as `gather` does."""
        if not (self.is_open and values):
            return [values]
        rows = torch.tensor([values], dtype=torch.float64, device=self.processor)
        for process_group in reversed(self.process_groups):
            found = [torch.empty_like(rows) for _ in range(process_group.size())]
            dist.all_gather(found, rows, process_group)
            rows = torch.cat(found)
        return rows.tolist()


def find_group(given: object) -> Group:
    """Return the group of the model in the argument of `join`; raises BadInput for one that is no device."""
    modules = list(_modules_in(given))
    groups = []
    for wrapper in modules:
        if isinstance(wrapper, DistributedDataParallel):
            ranks = dist.get_process_group_ranks(wrapper.process_group)
            groups.append(Group((wrapper.process_group,), tuple(ranks), wrapper.device))
    for mesh in dict.fromkeys(shard.device_mesh for module in modules for shard in _shards_of(module)):
        ranks = mesh.mesh.flatten().tolist()
        processor = torch.device(mesh.device_type)
        groups.append(Group(tuple(mesh.get_all_groups()), tuple(ranks), processor, is_sharded=True))
    if not groups:
        return Group()
    if len({group.ranks for group in groups}) > 1:
        raise BadInput("hearsay.join: the parts of the model have different process groups; use the same one")
    return replace(groups[-1], rank=groups[-1].ranks.index(dist.get_rank()))


def require_several_devices(group: Group, world_size: int) -> None:
    """Raise BadInput unless groups like this one can be the devices of an experiment file."""
    if group.ranks and (group.size == world_size or world_size % group.size):
        what = "sharded by FSDP2" if group.is_sharded else "a DistributedDataParallel"
        how = "fully_shard(..., mesh=mesh)" if group.is_sharded else "process_group=mesh.get_group()"
        raise BadInput(
            f"hearsay.join: the model is {what} over {group.size} of {world_size} ranks, and each group is "
            "one device; pass an invitation to make this job one site, start the script with hearsay launch "
            f"for a device in each process, or form equal groups by {how} with one row of a 2D device mesh"
        )


def _modules_in(given: object) -> Iterator[nn.Module]:
    if isinstance(given, nn.Module):
        yield getattr(given, "_orig_mod", given)
    elif isinstance(given, list | tuple | Mapping):
        for one in given.values() if isinstance(given, Mapping) else given:
            yield from _modules_in(one)


def _shards_of(module: nn.Module) -> Iterator[Any]:
    """Yield the parameters that FSDP2 has sharded; raises BadInput for other ways of splitting a model."""
    fsdp = sys.modules.get("torch.distributed.fsdp")
    if has_fsdp := any(isinstance(one, getattr(fsdp, "FSDPModule", ())) for one in module.modules()):
        from node.script.sharded_model import reshard

        reshard(module)
    tensors: dict[str, Any] = named_tensors(module)
    for name, tensor in tensors.items():
        if hasattr(tensor, "_is_flat_param") or hasattr(tensor, "_fsdp_flattened"):
            raise BadInput("hearsay.join: FullyShardedDataParallel is not supported; use fully_shard (FSDP2)")
        if is_sharded(tensor):
            is_simple = [one.is_replicate() for one in tensor.placements] in ([False], [True, False])
            if not (
                has_fsdp
                and is_simple
                and tensor.placements[-1].is_shard()
                and isinstance(tensor, nn.Parameter)
            ):
                raise BadInput(
                    f"hearsay.join: {name} is a DTensor with {tensor.placements}; pass the module of "
                    "fully_shard, since tensor parallelism is not supported"
                )
            yield tensor


def exchanges_shards(group: Group, experiment: Experiment) -> bool:
    """Return whether each rank can exchange its own tensors, since all of them will mix alike."""
    aggregation = experiment.aggregation
    return group.size == 1 or (
        len(group.process_groups) == 1
        and experiment.radio.kind == "ideal"
        and experiment.codec.kind in codec_kinds(lambda spec: spec.is_elementwise)
        and experiment.codec.parameters == "all"
        and aggregation.kind in ("gossip", "tree", "none")
        and aggregation.method == "mixing"
        and aggregation.rule == "weighted_mean"
        and aggregation.correction in ("auto", "none", "exact_diffusion", "outer")
        and not aggregation.staleness_rounds
        and aggregation.round_deadline_air_s == inf
        and experiment.runtime.round_deadline_wall_s == inf
        and not (experiment.has_decisions or experiment.attack or experiment.fault)
        and not experiment.has_late_devices
        and not (experiment.training.is_timed or experiment.overlap_steps)
    )
