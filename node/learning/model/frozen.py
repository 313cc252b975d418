"""The tensors of a model that are not learned: known by their hashes, and once in the memory of a host."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from hashlib import sha256
from itertools import accumulate

import numpy as np
import numpy.typing as npt
import psutil
import torch
from torch import nn

from node.host.array_cache import Arrays, cached
from node.host.turns import of_worker
from node.learning.model.roles import named_tensors
from protocol.errors import BadInput
from protocol.host.system import return_free_memory

MIN_MAPPED_BYTES = 2**22
"""Less is not worth a file."""
ALIGNMENT_BYTES = 64
"""As in torch's own memory; the rounding of a matrix product may depend on it."""


class _OnGpus(dict[tuple[torch.device, str, str], torch.Tensor]):
    """The frozen parameters of a worker, by GPU, name and hash."""


class Frozen:
    """The frozen tensors of a module."""

    def __init__(self, module: nn.Module, names: Collection[str]) -> None:
        self._module, self._names = module, frozenset(names)
        tensors = self.tensors()
        self._hashes = {name: _hash(tensor) for name, tensor in tensors.items()}
        # Buffers of floats, such as tables of sines, may differ in their last bit between processors.
        weights = [n for n, t in tensors.items() if isinstance(t, nn.Parameter) or not t.is_floating_point()]
        self.hash = self._hash_of(weights) if weights else ""
        """Hash of the weights that the model was built with; empty if there are none."""
        self.replaced: set[str] = set()
        """Tensors that a file has given other values."""
        self._lent: dict[str, torch.Tensor] = {}
        """Weights on a GPU that other devices of the worker use, too."""

    def tensors(self) -> dict[str, torch.Tensor]:
        """Return the tensors by name."""
        every = named_tensors(self._module) if self._names else {}
        return {
            name: one for name, one in every.items() if name in self._names and one.layout == torch.strided
        }

    def changed(self) -> list[str]:
        """Return the tensors that a user's code has changed all the same; reads all of them.

        Raises BadInput if that has changed them for other devices as well.
        """
        changed = [name for name, tensor in self.tensors().items() if _hash(tensor) != self._hashes[name]]
        for name in self._lent.keys() & changed:
            if _hash(self._lent[name]) != self._hashes[name]:
                raise BadInput(
                    f"model: {name!r} was frozen at the start but has changed, and the devices of a worker "
                    "share it on their GPU; list it in model.local, or set resources.devices_per_process = 1"
                )
        return changed

    def share_on_(self, gpu: torch.device) -> None:
        """In a worker, move the frozen parameters to a GPU on which each is stored once."""
        if (shared := of_worker(_OnGpus)) is None:
            return
        for name, tensor in self.tensors().items():
            if isinstance(tensor, nn.Parameter):
                if (key := (gpu, name, self._hashes[name])) not in shared:
                    shared[key] = tensor.detach().to(gpu)
                tensor.data = self._lent[name] = shared[key]

    def replace_(self, saved: Mapping[str, torch.Tensor]) -> None:
        """Take the values of those tensors that were saved; equal ones stay in shared memory."""
        for name, tensor in self.tensors().items():
            if name in saved and (found := _hash(saved[name].to(tensor.dtype))) != self._hashes[name]:
                tensor.data, self._hashes[name] = saved[name].to(tensor, copy=True), found
                self.replaced.add(name)

    def share_(self) -> None:
        """Move the tensors into a cached file that all devices map, unless they lie in a file already."""
        private = _private(self.tensors())
        if sum(tensor.nbytes for tensor in private.values()) < MIN_MAPPED_BYTES:
            return
        *starts, end = accumulate(
            (t.nbytes + -t.nbytes % ALIGNMENT_BYTES for t in private.values()), initial=0
        )

        def join() -> Arrays:
            joined = np.zeros(end, np.uint8)
            for start, tensor in zip(starts, private.values(), strict=True):
                joined[start : start + tensor.nbytes] = _bytes(tensor)
            return {"frozen": joined}

        mapped = cached(f"frozen {self._hash_of(private)}", join)["frozen"]
        for start, tensor in zip(starts, private.values(), strict=True):
            part = mapped[start : start + tensor.nbytes]
            if np.array_equal(part, _bytes(tensor)):  # a damaged cache must not change the model
                tensor.data = torch.from_numpy(part).view(tensor.dtype).view(tensor.shape)
        return_free_memory()

    def _hash_of(self, names: Collection[str]) -> str:
        return sha256("".join(self._hashes[name] for name in names).encode()).hexdigest()[:32]


def _private(tensors: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Return the tensors that could lie in a mapped file, and do not."""
    files = []
    with suppress(AttributeError, psutil.Error, OSError):  # not every system tells
        maps = psutil.Process().memory_maps(grouped=False) if tensors else []
        files = [range(*(int(end, 16) for end in m.addr.split("-"))) for m in maps if m.path.startswith("/")]
    plain = {n: t for n, t in tensors.items() if t.is_cpu and t.numel() and t.is_contiguous()}
    return {name: one for name, one in plain.items() if not any(one.data_ptr() in file for file in files)}


def _hash(tensor: torch.Tensor) -> str:
    return f"{tensor.dtype} {tuple(tensor.shape)} {sha256(_bytes(tensor).data).hexdigest()}"


def _bytes(tensor: torch.Tensor) -> npt.NDArray[np.uint8]:
    """Return the bytes of a tensor of any type; a contiguous one on the CPU is not copied."""
    dense = tensor.detach().cpu().contiguous()
    return dense.as_strided((dense.numel(),), (1,)).view(torch.uint8).numpy()
