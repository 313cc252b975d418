"""Finds what a script trains besides the exchanged tensors."""

import gc
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from node.learning.model.roles import Roles, named_tensors
from node.script.checks.probe import Probe, checksum, name_tensors
from node.script.local_shards import local_shard
from node.script.model import FLOATS, ScriptModel, is_named_by
from node.script.optimiser_state import OptimiserState
from protocol.experiment.sections.learning import Model

MAX_CACHE_CHANGES = 2
"""A buffer that the model does not save counts as a cache, unless more checks find it changed."""
SPECTRAL_NORM = ("weight_u", "weight_v", "._u", "._v")
"""Buffers that follow from the averaged weights."""
NEW = "added or replaced after hearsay.join, and not averaged; create all layers before hearsay.join"
FROZEN = (
    "changed, but not averaged, nor stored for a resume; list in model.shared, or in model.local to keep one "
    "on each device"
)
INTEGERS = "changed, but only floats are averaged; use floats and model.shared, or list in model.local"
OUTSIDE = (
    "trained by an optimiser outside the joined model, and not averaged; pass hearsay.join a list or dict "
    "of all trained modules, such as [backbone, head], and list personal parts in model.local. If these are "
    "copies or master weights, let the optimiser train the model's own parameters"
)


class Unshared:
    """The tensors that are neither averaged nor declared local."""

    def __init__(self, model: ScriptModel, settings: Model) -> None:
        self._model = model
        self._settings = settings
        self.checksums: dict[str | int, tuple[object, int]] = {}
        """Shape and type, and checksum at the last check; by name, or outside the model by identity."""
        self._changes = Counter[str | int]()
        self._named = set[str | int]()

    def watch(self, parameters: Iterable[torch.Tensor]) -> None:
        """Note parameters before the first step of their optimiser."""
        for p in parameters:
            self.checksums.setdefault(id(p), ((p.shape, p.dtype), checksum(p)))

    def warnings(self, optimisers: Iterable[Optimizer]) -> Iterator[str]:
        """Name the tensors that have changed since the last call, each only once."""
        model, found = self._model, defaultdict[str, list[str]](list)
        tensors, before, self.checksums = named_tensors(model.local_module), self.checksums, {}
        shared = {id(model.shared_tensor(number)) for number in range(len(model.roles.shared))}
        frozen = set(model.roles.frozen)

        def count_changes(key: str | int, tensor: torch.Tensor) -> int:
            form, value = self.checksums[key] = (tensor.shape, tensor.dtype), checksum(tensor)
            self._changes[key] += key in before and before[key][0] == form and before[key][1] != value
            return self._changes[key]

        for name, tensor in tensors.items():
            if id(tensor) in shared or name in self._named or nn.parameter.is_lazy(tensor):
                continue
            if is_declared_local(name, model.roles, self._settings):
                continue
            is_new = name not in frozen
            if (is_new and isinstance(tensor, nn.Parameter) and tensor.requires_grad) or (
                (count := count_changes(name, tensor)) and self._is_learned(name, tensor, count)
            ):
                self._named.add(name)
                found[NEW if is_new else FROZEN if tensor.dtype in FLOATS else INTEGERS].append(name)
        known = shared | set(map(id, tensors.values()))
        for optimiser in optimisers:
            for number, p in enumerate(parameters_of(optimiser)):
                if id(p) in known or id(p) in self._named or model.averages(p):
                    continue
                if count_changes(id(p), p):
                    self._named.add(id(p))
                    found[OUTSIDE].append(f"{type(optimiser).__name__}'s parameter {number} {list(p.shape)}")
        return (f"{name_tensors(names)}: {problem}" for problem, names in found.items())

    def _is_learned(self, name: str, tensor: torch.Tensor, num_changes: int) -> bool:
        if isinstance(tensor, nn.Parameter):
            return True
        if name.endswith(SPECTRAL_NORM) or (
            tensor.numel() == 1 and float(tensor.real).is_integer()
        ):  # a counter
            return False
        return num_changes > MAX_CACHE_CHANGES or name in self._model.module.state_dict()


def is_declared_local(name: str, roles: Roles, settings: Model) -> bool:
    """Return whether a tensor is local, or was added after `join` under a name that `model.local` lists."""
    return name in roles.local or any(is_named_by(pattern, name) for pattern in settings.local)


def parameters_of(optimiser: Optimizer) -> list[torch.Tensor]:
    """Return the parameters of all groups, except lazy and sparse ones, which have no memory to read."""
    every = (local_shard(p) for group in optimiser.param_groups for p in group["params"])
    return [p for p in every if not nn.parameter.is_lazy(p) and p.layout == torch.strided]


def is_of_torch(optimiser: object) -> bool:
    """Say whether an optimiser is one of torch's, whose steps start from the parameters as they are."""
    return type(optimiser).__module__.startswith("torch.optim.")


def copy_of_weights(
    optimiser: object, probe: Probe, rows: Collection[int], averaged: OptimiserState
) -> str | None:
    """Find a tensor of an optimiser or its wrapper that is close to the largest of these parameters.

    Return its name in the state; "" if it is kept elsewhere, and None if there is none or it is averaged.
    """
    if is_of_torch(optimiser) or not rows:
        return None
    row = max(rows, key=probe.sizes.__getitem__)
    own = {probe.tensor(one).data_ptr() for one in rows}
    entries = (averaged.entry(probe.tensor(one), key) for one in rows for key in averaged.keys)
    own |= {entry.data_ptr() for entry in entries if entry is not None}
    named = (one for state in averaged.of(probe.tensor(row)) for one in state.items())
    names = {one.data_ptr(): key for key, value in named for one in tensors_in(value, 0)}
    weights = probe.take(row, probe.tensor(row)).float()
    for tensor in tensors_in(getattr(optimiser, "__dict__", {}), depth=4):
        if tensor.numel() == probe.sizes[row] > 1 and tensor.data_ptr() not in own:
            values = probe.take(row, tensor).to(weights)
            if (values - weights).norm() < max(float(values.norm()), float(weights.norm())) / 2:
                return names.get(tensor.data_ptr(), "")
    return None


def tensors_in(value: object, depth: int) -> Iterator[torch.Tensor]:
    """Yield the float tensors in the nested containers of an optimiser."""
    value = local_shard(value)
    if type(value) is torch.Tensor and value.layout == torch.strided and value.dtype in FLOATS:
        yield value
    elif depth and isinstance(value, dict | list | tuple):
        for key, one in value.items() if isinstance(value, dict) else enumerate(value):
            # Prodigy's p0 only sets its step size, and SAM's old_p lasts for one step.
            if not (isinstance(key, str) and key in ("p0", "old_p")):
                yield from tensors_in(one, depth - 1)


def is_data_parallel(module: nn.Module) -> bool:
    """Say whether a DistributedDataParallel wraps a part of the module, which has no reference to it."""
    if not (dist.is_available() and dist.is_initialized()):
        return False
    own = set(module.parameters())
    wrappers = (one for one in gc.get_objects() if issubclass(type(one), DistributedDataParallel))
    return any(not own.isdisjoint(one.parameters()) and one.process_group.size() > 1 for one in wrappers)
