"""The ranks of a model in DDP or FSDP2, which are one device.

The k-th ranks of all groups form a run of their own, over the tensors that they hold. Mixing treats each
value alone, so the result is that of whole models. `hearsay report` joins the logs and the shards.
"""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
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

    process_group: Any = None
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

    def gather(self, value: float) -> list[float]:
        """Return a number of each rank; only its own once the script has destroyed the group."""
        if self.size == 1 or self.process_group not in dist.distributed_c10d._world.pg_map:
            return [value]
        own = torch.tensor([value], dtype=torch.float64, device=self.processor)
        found = [torch.empty_like(own) for _ in self.ranks]
        dist.all_gather(found, own, self.process_group)
        return torch.cat(found).tolist()


def find_group(given: object, *, is_among_ranks: bool) -> Group:
    """Return the group of the model in the argument of `join`; raises BadInput for one that is no device."""
    modules = list(_modules_in(given))
    wrappers = [one for one in modules if isinstance(one, DistributedDataParallel)]
    shards = [shard for module in modules for shard in _shards_of(module)]
    if not (wrappers or shards):
        return Group()
    what = "sharded by FSDP2" if shards else "a DistributedDataParallel"
    if not is_among_ranks:
        raise BadInput(
            f"hearsay.join: the model is {what}, which needs torchrun and an experiment file; with hearsay "
            "launch or an invitation, train the plain module"
        )
    groups = [(one.process_group, one.device) for one in wrappers]
    groups += [(mesh.get_group(), torch.device(mesh.device_type)) for mesh in {p.device_mesh for p in shards}]
    ranks, *others = {tuple(dist.get_process_group_ranks(group)) for group, _ in groups}
    if others:
        raise BadInput("hearsay.join: the parts of the model have different process groups; use the same one")
    if len(ranks) == (world_size := dist.get_world_size()) or world_size % len(ranks):
        how = "fully_shard(..., mesh=mesh)" if shards else "process_group=mesh.get_group()"
        raise BadInput(
            f"hearsay.join: the model is {what} over {len(ranks)} of {world_size} ranks, and each group is "
            f"one device; form two or more equal groups, as by {how} with one row of a 2D device mesh"
        )
    return Group(groups[0][0], ranks, groups[0][1], bool(shards), ranks.index(dist.get_rank()))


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
            is_simple = [one.is_shard() for one in tensor.placements] == [True]
            if not (has_fsdp and is_simple and isinstance(tensor, nn.Parameter)):
                raise BadInput(
                    f"hearsay.join: {name} is a DTensor with {tensor.placements}; pass the module of "
                    "fully_shard with a 1D mesh, since tensor parallelism and HSDP are not supported"
                )
            yield tensor


def require_separable(experiment: Experiment) -> None:
    """Raise BadInput for a setting with which the ranks of a device could mix differently."""
    aggregation, runtime = experiment.aggregation, experiment.runtime
    supported: dict[str, tuple[object, ...]] = {  # the value, and then those that are allowed
        "radio.kind": (experiment.radio.kind, "ideal"),
        "codec.kind": (experiment.codec.kind, *codec_kinds(lambda spec: spec.is_elementwise)),
        "codec.parameters": (experiment.codec.parameters, "all"),
        "aggregation.kind": (aggregation.kind, "gossip", "tree", "none"),
        "aggregation.method": (aggregation.method, "mixing"),
        "aggregation.rule": (aggregation.rule, "weighted_mean"),
        "aggregation.correction": (aggregation.correction, "auto", "none", "exact_diffusion", "outer"),
        "aggregation.staleness_rounds": (aggregation.staleness_rounds, 0),
        "aggregation.round_deadline_air_s": (aggregation.round_deadline_air_s, inf),
        "runtime.round_deadline_wall_s": (runtime.round_deadline_wall_s, inf),
    }
    reason = "is not supported for a device of several ranks"
    for name, (value, *allowed) in supported.items():
        if value not in allowed:
            raise BadInput(f"hearsay.join: {name} = {value}: {reason}; use {' or '.join(map(str, allowed))}")
    for name, is_set in (
        ("policy", experiment.policy.is_active),
        ("attack", experiment.attack),
        ("fault", experiment.fault),
        ("runtime.start_devices", experiment.has_late_devices),
    ):
        if is_set:
            raise BadInput(f"hearsay.join: {name}: {reason}; leave it out")
