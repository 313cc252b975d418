"""Checkpoints: all that a device keeps from one round to the next, in one safetensors file.

Each part of a device has `state_dict` and `load_state_dict`, like torch's modules and optimisers. A state is
made of tensors, arrays, and Python's plain values. Its tensors are those of the file, and the rest is
JSON in the file's metadata, so nothing is ever unpickled.
"""

import json
from collections import Counter, deque
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Protocol, TypeAlias

import numpy as np
import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save_file

from protocol.errors import RunError
from protocol.host.storage.checksums import UNSEALED, is_intact, seal
from protocol.stored.version import FORMAT, refuse_newer

State: TypeAlias = dict[str, Any]
"""State of one part of a device, by name."""
Forms: TypeAlias = dict[str, tuple[torch.Size, torch.dtype]]

ON_HOST = "on_host"
"""In the metadata of a checkpoint from a GPU: the names of the tensors that were not on it."""
_DTYPES = {str(one): one for one in vars(torch).values() if isinstance(one, torch.dtype)}
_TYPES: dict[str, tuple[type, Callable[[Any], object], Callable[[Any], object]]] = {
    "numpy": (np.generic, lambda v: [v.item(), v.dtype.str], lambda p: np.array(*p)[()]),
    "size": (torch.Size, list, torch.Size),
    "tuple": (tuple, list, tuple),
    "set": (set, list, set),
    "frozenset": (frozenset, list, frozenset),
    "deque": (deque, lambda v: [list(v), v.maxlen], lambda p: deque(*p)),
    "counter": (Counter, dict, Counter),
    "bytes": (bytes, bytes.hex, bytes.fromhex),
    "complex": (complex, str, complex),
    "dtype": (torch.dtype, str, _DTYPES.__getitem__),
    "device": (torch.device, str, torch.device),
    "sparse": (torch.Tensor, lambda v: [v.to_dense(), v.sparse_dim()], lambda p: p[0].to_sparse(p[1])),
}
"""Types that JSON lacks, with a function that takes a value apart, and one that puts it together."""


class DamagedCheckpoint(RunError):
    """A checkpoint cannot be read."""


class Stateful(Protocol):
    """A part of a device that keeps something between rounds."""

    def state_dict(self) -> State:
        """Return what a checkpoint must contain for this part to continue as if nothing had happened."""

    def load_state_dict(self, state: State) -> None:
        """Continue from a state."""


def write_checkpoint(file: Path, state: State, metadata: Mapping[str, str] | None = None) -> None:
    """Save a state dict as a safetensors file, with `metadata` readable without torch; raises OSError."""
    tensors: dict[str, torch.Tensor] = {}
    rest = json.dumps(_without_tensors(state, tensors))
    metadata = {"hearsay_format": str(FORMAT), "state": rest, **(metadata or {}), **UNSEALED}
    if not all(tensor.is_cpu for tensor in tensors.values()):
        metadata[ON_HOST] = json.dumps([name for name, tensor in tensors.items() if tensor.is_cpu])
    dense = {name: one.cpu().resolve_conj().resolve_neg().contiguous() for name, one in tensors.items()}
    uses = Counter(one.untyped_storage().data_ptr() for one in dense.values())  # safetensors refuses aliases
    dense |= {name: one.clone() for name, one in dense.items() if uses[one.untyped_storage().data_ptr()] > 1}
    try:
        save_file(dense, file, metadata=metadata)
    except SafetensorError as error:
        raise OSError(str(error)) from error
    seal(file)


def read_checkpoint(file: Path, processor: torch.device) -> State:
    """Return the state in a file, with its tensors on a processor; raises RunError if it cannot be read.

    Tensors that a device on a GPU had kept on the host return to the host.
    """
    try:
        with safe_open(file, framework="pt") as opened:
            metadata = opened.metadata() or {}
            refuse_newer(file, int(metadata.get("hearsay_format", 2)))
            if not is_intact(file):
                raise ValueError("wrong checksum")
            on_host = set(json.loads(metadata.get(ON_HOST, "[]")))
            state = _with_tensors(
                json.loads(metadata["state"]),
                lambda name: opened.get_tensor(name).to("cpu" if name in on_host else processor),
            )
    except (OSError, SafetensorError, KeyError, ValueError) as error:
        raise DamagedCheckpoint(f"{file}: not a complete checkpoint ({error})") from error
    assert isinstance(state, dict)
    return state


def forms_of(state: State) -> Forms:
    """Return the shape and type of each tensor in a state."""
    tensors: dict[str, torch.Tensor] = {}
    _without_tensors(state, tensors)
    return {name: (tensor.shape, tensor.dtype) for name, tensor in tensors.items()}


def plain_state(state: State, forms: Forms) -> State:
    """Return a copy of a state as strings and tensors, which `torch.load` reads with `weights_only`.

    torch.distributed.checkpoint loads only into the tensors that a new object has, but replaces a tuple
    whole. So `tensors` always has the `forms` of a new state, and any others are in a tuple with the rest.
    """
    tensors: dict[str, torch.Tensor] = {}
    rest = json.dumps(_without_tensors(state, tensors))
    on_host = [name for name, tensor in tensors.items() if tensor.is_cpu]
    others = {name: tensor.to("cpu", copy=True) for name, tensor in tensors.items()}
    fixed = {}
    for name, (shape, dtype) in forms.items():
        if name in others and (others[name].shape, others[name].dtype) == (shape, dtype):
            fixed[name] = others.pop(name)
        else:
            fixed[name] = torch.zeros(shape, dtype=dtype, device="cpu")
    return {"hearsay_format": FORMAT, "state": (rest, others), "tensors": fixed, ON_HOST: on_host}


def from_plain_state(plain: Mapping[str, Any], processor: torch.device) -> State:
    """Undo `plain_state`; raises KeyError, TypeError or ValueError for anything else."""
    # Up to format 5, all tensors are in one place.
    rest, others = (plain["state"], {}) if isinstance(plain["state"], str) else plain["state"]
    tensors = {**plain["tensors"], **others}
    on_host = set(plain[ON_HOST])
    state = _with_tensors(
        json.loads(rest),
        lambda name: tensors[name].to("cpu" if name in on_host else processor, copy=True),
    )
    assert isinstance(state, dict)
    return state


def _without_tensors(value: object, tensors: dict[str, torch.Tensor]) -> object:
    """Move the tensors of a state to `tensors`; return the rest as JSON has it, with the names of types."""
    if isinstance(value, str | int | float | None) and not isinstance(value, np.generic):
        return value
    pack = partial(_without_tensors, tensors=tensors)
    match value:
        case np.ndarray():
            is_usable = value.flags.carray and all(stride > 0 for stride in value.strides)
            return pack(torch.from_numpy(value if is_usable else value.copy())) | {"array": True}  # type: ignore[operator]
        case torch.Tensor(dtype=torch.complex128):  # NumPy's default complex type, which safetensors lacks
            return pack(torch.view_as_real(value.resolve_conj())) | {"complex": True}  # type: ignore[operator]
        case torch.Tensor() if not value.is_sparse:
            name = str(len(tensors))
            tensors[name] = value.detach()
            return {"tensor": name}
        # JSON has no keys but strings, and optimisers have numbers.
        case Mapping() if not isinstance(value, Counter):
            return {"items": [[pack(key), pack(one)] for key, one in value.items()]}
        case list():
            return [one if type(one) is int else pack(one) for one in value]  # most are words of generators
    for name, (kind, take_apart, _) in _TYPES.items():
        if isinstance(value, kind):
            return {"type": name, "of": pack(take_apart(value))}
    raise RunError(f"a checkpoint cannot contain a {type(value).__name__}; return tensors or numbers")


def _with_tensors(value: object, tensor_of: Callable[[str], torch.Tensor]) -> object:
    """Undo `_without_tensors`."""
    unpack = partial(_with_tensors, tensor_of=tensor_of)
    if isinstance(value, list):
        return [unpack(one) for one in value]
    if not isinstance(value, dict):
        return value
    if "items" in value:
        return {unpack(key): unpack(one) for key, one in value["items"]}
    if "type" in value:
        return _TYPES[value["type"]][2](unpack(value["of"]))
    tensor = tensor_of(value["tensor"])
    if "complex" in value:
        tensor = torch.view_as_complex(tensor)
    return tensor.cpu().numpy() if "array" in value else tensor
