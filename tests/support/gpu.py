"""A stand-in for the GPUs of a host, for all code of a process: the project's, torch's and the user's.

Tensors stay in the host's memory, and their storage is marked with a GPU. They then name it as their device,
and calls are refused as CUDA refuses them: tensors of two devices, numpy views, generators of the host. Each
GPU has its own random generator. Results have the bits of the CPU. The stand-in does not see the inside of
torch's own functions or of a backward pass, and knows nothing of kernels or memory.

Further rules from torch's source:

- `Work.wait` of nccl makes the default stream wait, so reads and blocking copies of all threads wait, too.
- Each thread begins on GPU 0, and must select its GPU before it polls nccl.
- nccl takes only contiguous tensors of its GPU.
- DLPack exports only tensors of the current GPU.
- `dot`, `sort` and `topk` take at most 2**31 - 1 values in a dimension.
"""

import os
import re
import sys
import threading
from contextlib import contextmanager
from types import SimpleNamespace

import torch
import torch.distributed as dist
from torch.overrides import TorchFunctionMode, _get_current_function_mode_stack

CPU, GPU = torch.device("cpu"), torch.device("cuda", 0)
NUM_GPUS = 4
INT_MAX = 2**31 - 1
NOT_SUPPORTED = 801
"""An error code of CUDA."""
TRAINS = "the stand-in trains on GPU "
"""A process prints this with the number, at its first backward pass there."""
NVIDIA_SMI = "#!/bin/sh\n" + "".join(
    f'echo "{k}, GPU-{k}, 580.0, 80000, 81920, Default, [N/A], Stand-in"\n' for k in range(NUM_GPUS)
)
_TRIAL = '{"name": "Stand-in", "uuid": "GPU-%s", "free_bytes": 83886080000, "total_bytes": 85899345920}'
PASSES_TRIAL = ("printf", _TRIAL)
"""Replaces `python -m node --try-gpu`."""

_ONLY_FIRST_COUNTS = {
    "copy_",
    "expand_as",
    "reshape_as",
    "view_as",
    "tensor_split",
    "_pack_padded_sequence",
    "_has_compatible_shallow_copy_type",
}
"""Functions whose other arguments may be anywhere."""
_TAKE_NO_SCALARS = {"cat", "stack", "equal"}
"""Other functions take a tensor of the host without dimensions as a number."""
_DRAWS = re.compile(r"dropout|rand|^normal_?$|uniform|bernoulli|multinomial|exponential|gumbel|attention")
_HAVE_32_BITS = {"dot", "vdot", "sort", "argsort", "topk"}
_READS = {"item", "tolist", "__bool__", "__float__", "__int__", "nonzero", "equal"}
_thread = threading.local()
_on_default_stream = set()
"""The transfers of nccl for which the default stream waits."""
_generators = {}
_trained_on = set()


def _storage(tensor):
    with torch._C.DisableTorchFunction():
        return (tensor._values() if tensor.is_sparse else tensor).untyped_storage()


def _where(tensor):
    return getattr(_storage(tensor), "processor", CPU)


def _tensors(value):
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, list | tuple):
        for one in value:
            yield from _tensors(one)


def _marked(result, processor):
    if processor != CPU:
        for tensor in _tensors(result):
            _storage(tensor).processor = processor
    return result


def _named(device):
    """Return a device with its number, as tensors name it."""
    device = torch.device(device)
    return torch.device("cuda", _thread.gpu) if device == torch.device("cuda") else device


def _mismatch(name, *places):
    found = " and ".join(sorted({str(place) for place in places}))
    return RuntimeError(f"Expected all tensors to be on the same device, but {name} found {found}")


def _synchronise():
    for work in list(_on_default_stream):
        work.done.wait()


def _move(tensor, processor, dtype=None, *, copy=False):
    if processor != _where(tensor):
        _synchronise()
    moved = tensor.to(dtype or tensor.dtype, copy=copy or processor != _where(tensor))
    return _marked(moved, processor)


def _to(tensor, *args, copy=False, **kwargs):
    if args and isinstance(args[0], torch.Tensor):
        return _move(tensor, _where(args[0]), args[0].dtype, copy=copy)
    device, dtype, *_ = torch._C._nn._parse_to(*args, **kwargs)
    if device is not None and device.type == "meta":
        return tensor.to(device)
    return _move(tensor, _where(tensor) if device is None else _named(device), dtype, copy=copy)


def _numpy(tensor, *, force=False):
    if _where(tensor) == CPU:
        return tensor.numpy(force=force)
    if force:
        return tensor.numpy(force=True).copy()
    raise TypeError(f"can't convert {_where(tensor)} device type tensor to numpy; use Tensor.cpu() first")


def _set_grad(tensor, grad):
    if grad is not None and _where(grad) != _where(tensor):
        raise _mismatch("grad", _where(grad), _where(tensor))
    tensor.grad = grad


def _backward(tensor, *args, **kwargs):
    if _where(tensor) not in {CPU, *_trained_on}:
        _trained_on.add(_where(tensor))
        sys.stderr.write(f"{TRAINS}{_where(tensor).index}\n")
    tensor.backward(*args, **kwargs)


_T = torch.Tensor
_REPLACED = {
    _T.device.__get__: lambda tensor: tensor.device if _where(tensor) == CPU else _where(tensor),
    _T.is_cuda.__get__: lambda tensor: _where(tensor) != CPU,
    _T.is_cpu.__get__: lambda tensor: tensor.is_cpu and _where(tensor) == CPU,
    _T.grad.__get__: lambda tensor: _marked(tensor.grad, _where(tensor)),
    _T.grad.__set__: _set_grad,
    _T.data.__set__: _T.data.__set__,
    _T.to: _to,
    _T.cpu: lambda tensor: _move(tensor, CPU),
    _T.cuda: lambda tensor, device=None: _move(tensor, _named(device or "cuda")),
    _T.type_as: lambda tensor, other: _move(tensor, _where(other), other.dtype),
    _T.numpy: _numpy,
    _T.__array__: lambda tensor, dtype=None: _numpy(tensor).astype(dtype or _numpy(tensor).dtype, copy=False),
    _T.backward: _backward,
    torch._C._nn._parse_to: torch._C._nn._parse_to,
}


def _check_indexing(name, tensor, index, value=None):
    """Allow indices on the host, and a value from anywhere for a slice, but not for listed places."""
    here, indices = _where(tensor), [one for one in _tensors(index) if one.dim()]
    if strangers := {_where(one) for one in indices} - {CPU, here}:
        raise _mismatch(name, here, *strangers)
    is_listed = indices or any(isinstance(one, list) for one in (index if type(index) is tuple else [index]))
    if is_listed and isinstance(value, torch.Tensor) and value.dim() and _where(value) != here:
        raise _mismatch(name, here, _where(value))


def _place_of_result(name, args, kwargs):
    """Return the device that computes a call; raises RuntimeError if CUDA would."""
    tensors = list(_tensors([args, list(kwargs.values())]))
    if name in ("__getitem__", "__setitem__"):
        _check_indexing(name, *args)
        return _where(args[0])
    if name in _ONLY_FIRST_COUNTS:
        return _where(tensors[0])
    if name in ("tensor", "as_tensor") and not isinstance(args[0], torch.Tensor):
        return CPU
    gpus = {_where(tensor) for tensor in tensors} - {CPU}
    if not gpus:
        return CPU
    is_in_place = re.fullmatch(r"[a-z]\w*_|__i(add|sub|mul|truediv|and|or)__", name)
    for tensor in tensors:
        is_written = tensor is kwargs.get("out") or (is_in_place and tensor is tensors[0])
        if _where(tensor) == CPU and (tensor.dim() or is_written or name in _TAKE_NO_SCALARS):
            raise _mismatch(name, CPU, *gpus)
    if len(gpus) > 1:
        raise _mismatch(name, *gpus)
    return gpus.pop()


def _generator(device):
    return _generators.setdefault(_named(device), torch.Generator())


@contextmanager
def _drawing_on(processor):
    """Let the host's generator draw the numbers of a GPU, and leave it as it was."""
    before = torch.get_rng_state()
    torch.set_rng_state(_generator(processor).get_state())
    try:
        yield
    finally:
        _generator(processor).set_state(torch.get_rng_state())
        torch.set_rng_state(before)


class StandIn(TorchFunctionMode):
    """Within this context, the calls of a thread may use GPUs."""

    def __enter__(self):
        _thread.gpu = 0
        return super().__enter__()

    def __torch_function__(self, function, types, args=(), kwargs=None):
        name, kwargs = getattr(function, "__name__", ""), dict(kwargs or {})
        if function in _REPLACED:
            return _REPLACED[function](*args, **kwargs)
        kwargs.pop("pin_memory", None)
        if kwargs.get("device") is None:
            processor = _place_of_result(name, args, kwargs)
        elif (processor := _named(kwargs["device"])).type == "meta":
            return function(*args, **kwargs)
        else:
            kwargs["device"] = CPU
            if name in ("as_tensor", "asarray"):  # they would share memory with what they get
                result = function(*args, **kwargs)
                return _move(result, processor)
        if name == "copy_" and {_where(one) for one in _tensors(args)} != {processor}:
            _synchronise()
        if processor == CPU:
            return function(*args, **kwargs)
        if name in _READS:
            _synchronise()
        if name in _HAVE_32_BITS and max(args[0].shape, default=0) > INT_MAX:
            raise RuntimeError(f"{name} on cuda takes at most INT_MAX values")
        if kwargs.get("generator") is not None:
            raise RuntimeError(f"Expected a 'cuda' device type for generator, but {name} found 'cpu'")
        if not _DRAWS.search(name):
            return _marked(function(*args, **kwargs), processor)
        with _drawing_on(processor):
            return _marked(function(*args, **kwargs), processor)


def _is_entered():
    return any(isinstance(mode, StandIn) for mode in _get_current_function_mode_stack())


def _set_device(number):
    if not _is_entered():
        StandIn().__enter__()  # for as long as the thread lives
    _thread.gpu = number


@contextmanager
def on_device(device):
    before = _thread.gpu
    _thread.gpu = device if isinstance(device, int) else _named(device).index
    try:
        yield
    finally:
        _thread.gpu = before


def _properties(device):
    device = torch.device("cuda", device) if isinstance(device, int) else device
    return SimpleNamespace(name="Stand-in", uuid=_named(device).index, is_integrated=0)


def _seed_all(seed):
    for number in range(NUM_GPUS):
        _generator(torch.device("cuda", number)).manual_seed(seed)


def from_dlpack(tensor):
    """DLPack keeps the device, but passes no TorchFunctionMode."""
    if _where(tensor) not in (CPU, _named("cuda")):
        raise BufferError(f"Can't export from {_where(tensor)}, which is not the current GPU")
    with torch._C.DisableTorchFunction():
        alias = torch.from_dlpack(tensor)
    return _marked(alias, _where(tensor))


def install(patch):
    """Let torch find GPUs in this process and its forks; `torch.cuda.set_device` starts the stand-in."""
    replaced = {
        "is_available": lambda: os.environ.get("CUDA_VISIBLE_DEVICES") != "",
        "device_count": lambda: NUM_GPUS * torch.cuda.is_available(),
        "is_initialized": _is_entered,
        "set_device": _set_device,
        "device": on_device,
        "get_device_properties": _properties,
        "is_bf16_supported": lambda: True,
        "current_device": lambda: _thread.gpu,
        "current_stream": lambda gpu=None: SimpleNamespace(synchronize=_synchronise),
        "mem_get_info": lambda gpu=None: (80_000 * 2**20, 81_920 * 2**20),
        "memory_reserved": lambda gpu=None: 0,
        "cudart": lambda: SimpleNamespace(cudaHostRegister=lambda *_: NOT_SUPPORTED),
        "manual_seed_all": _seed_all,
        "get_rng_state": lambda device="cuda": _generator(device).get_state(),
        "set_rng_state": lambda state, device="cuda": _generator(device).set_state(_as_state(state)),
    }
    for name, function in replaced.items():
        patch.setattr(torch.cuda, name, function)
    patch.setattr(torch.utils.dlpack, "from_dlpack", from_dlpack)
    patch.setattr(dist, "ProcessGroupNCCL", Nccl, raising=False)
    patch.setattr("coordinator.launch.resources.short_runs.GPU_START_WALL_S", 0)
    # A graph includes the backward pass, which only host CUDA sees.
    patch.setattr("node.builtin.assembly.StepGraphs", lambda *_, **__: None)


def _as_state(state):
    if _where(state) != CPU:
        raise TypeError("RNG state must be a torch.ByteTensor")
    return state


class Work:
    """A batch of nccl, which advances in the background."""

    def __init__(self, transfers, gpu, before_end):
        self._gpu = gpu
        self._error = ""
        self.done = threading.Event()
        threading.Thread(target=self._run, args=(transfers, before_end), daemon=True).start()

    def _run(self, transfers, before_end):
        try:
            while transfers:
                transfers.pop().wait()
            before_end()
        except RuntimeError as error:
            self._error = str(error)
        self.done.set()

    def is_completed(self):
        if self._gpu != CPU and self._gpu.index != getattr(_thread, "gpu", 0):
            raise RuntimeError("this thread would create a context on another GPU")
        return self.done.is_set()

    def wait(self, timeout=None):
        _on_default_stream.add(self)
        self.done.wait()
        _on_default_stream.discard(self)
        if self._error:
            raise RuntimeError(self._error)


class Nccl:
    """Lets gloo carry the tensors of nccl, which takes them only from its GPU, and only in batches."""

    Options = SimpleNamespace
    num_batches = 0
    """Those of this process."""

    fault = ""
    """What transfers on `faulty_path` do, unless NCCL_P2P_DISABLE is set: "hang", or deliver "zeros"."""
    faulty_path = (0, 1)

    def before_end(self):
        """Do nothing, unless a test delays the end of a batch here."""

    def __init__(self, store, rank, size, options):
        self._gloo = dist.ProcessGroupGloo(store, rank, size)
        self._rank = rank
        self._aborted = threading.Event()

    def eager_connect_single_device(self, device):
        assert device == _named("cuda")
        self._device = device

    def _start_coalescing(self):
        self._batch, self._links = [], set()

    def _use(self, tensor, *link):
        assert _where(tensor) == self._device
        assert tensor.is_contiguous()
        assert link not in self._links, "in nccl, this transfer would wait for an earlier one of its batch"
        self._links.add(link)

    def send(self, tensors, peer, tag):
        self._use(tensors[0], "to", peer)
        self._batch.append(self._gloo.send(tensors, peer, tag))

    def recv(self, tensors, peer, tag):
        self._use(tensors[0], "from", peer)
        if (
            self.fault
            and {self._rank, peer} == set(self.faulty_path)
            and "NCCL_P2P_DISABLE" not in os.environ
        ):
            tensors[0].zero_()
            tensors = [torch.empty_like(tensors[0])]
            if self.fault == "hang":
                self._batch.append(self._aborted)
        self._batch.append(self._gloo.recv(tensors, peer, tag))

    def _end_coalescing(self):
        Nccl.num_batches += 1
        return Work(self.__dict__.pop("_batch"), self._device, self.before_end)

    def abort(self):
        self._aborted.set()
        del self._gloo
