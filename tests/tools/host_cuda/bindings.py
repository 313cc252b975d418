"""The functions of `torch._C` that need NVIDIA's driver. The Python code of `torch.cuda` runs on them."""

import ctypes
import logging
import os
from collections import defaultdict
from contextlib import nullcontext
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace

import torch

from tests.tools.host_cuda import MEMORY_BYTES, NUM_GPUS
from tests.tools.host_cuda.graphs import GraphSafeGenerator, RecordedGraph, WaitReports
from tests.tools.host_cuda.library import native

SUCCESS = 0
WRAP_GENERATOR = "_Z17THPGenerator_WrapRKN2at9GeneratorE"
"""The symbol of `THPGenerator_Wrap(const at::Generator&)`, which makes a `torch.Generator`."""


def count_visible_gpus() -> int:
    """Return the number of GPUs that the environment shows now. Like NVML, this starts no driver."""
    return len(visible_gpus())


def visible_gpus() -> list[int]:
    """Return the host's numbers of the GPUs that the environment shows; each is also a MIG slice."""
    shown = os.environ.get("CUDA_VISIBLE_DEVICES")
    if shown is None:
        return list(range(NUM_GPUS))
    names = {f"{prefix}{gpu}": gpu for gpu in range(NUM_GPUS) for prefix in ("", "GPU-", "MIG-")}
    # CUDA ignores all entries from the first invalid one on.
    return [names[name] for name in takewhile(names.__contains__, map(str.strip, shown.split(",")))]


class Driver:
    """The state of CUDA in a process. It reads the environment once, and is unusable in later forks."""

    def __init__(self) -> None:
        self._pid: int | None = None
        self._num_gpus = 0

    def device_count(self) -> int:
        if self._pid is None:
            self._pid = os.getpid()
            self._num_gpus = count_visible_gpus()
            native.set_device_count(self._num_gpus)
        return self._num_gpus

    def is_in_bad_fork(self) -> bool:
        return self._pid not in (None, os.getpid())

    def initialise(self) -> None:
        if not self.device_count():
            raise RuntimeError("No CUDA GPUs are available")
        wrap = ctypes.PyDLL(str(Path(torch.__file__).parent / "lib/libtorch_python.so"))[WRAP_GENERATOR]
        wrap.restype = ctypes.py_object
        wrap.argtypes = (ctypes.c_void_p,)
        generators = [wrap(native.default_generator(gpu)) for gpu in range(self._num_gpus)]
        torch.cuda.default_generators = tuple(map(GraphSafeGenerator, generators))

    def exchange_device(self, gpu: int) -> int:
        """Select a GPU for this thread, and return the previous one. A negative number selects none."""
        if gpu < 0:
            return -1
        torch.cuda._lazy_init()
        if gpu >= self._num_gpus:
            raise RuntimeError("CUDA error: invalid device ordinal")
        previous = native.current_device()
        native.set_device(gpu)
        return previous


class Runtime:
    """The functions of `torch.cuda.cudart()`."""

    def cudaHostRegister(self, address: int, num_bytes: int, flags: int) -> int:  # noqa: N802
        native.pin(address, num_bytes)
        return SUCCESS

    def cudaHostUnregister(self, address: int) -> int:  # noqa: N802
        native.unpin(address)
        return SUCCESS

    def cudaMemGetInfo(self, gpu: int) -> tuple[int, int]:  # noqa: N802
        return MEMORY_BYTES, MEMORY_BYTES


def do_nothing(*args: object, **kwargs: object) -> None:
    """Replace a function that waits for kernels or frees caches, of which there are none."""


class Event:
    """An event that has always happened, since each kernel has ended when its call returns."""

    __init__ = do_nothing
    record = do_nothing
    wait = do_nothing
    synchronize = do_nothing

    def query(self) -> bool:
        return True


class Stream(torch.Stream):
    """The only stream of the current GPU."""

    cuda_stream = 0
    wait_event = do_nothing
    wait_stream = do_nothing

    def __new__(cls, device: object = None, priority: int = 0) -> "Stream":
        return super().__new__(cls, "cuda")

    def record_event(self, event: Event | None = None) -> Event:
        return event or Event()


def memory_stats(device: torch.device | int | None = None) -> dict[str, int]:
    """Count no memory, except one reserved byte on each GPU that this process has used."""
    gpu = torch.cuda._get_device_index(device, optional=True)
    return defaultdict(int, {"reserved_bytes.all.current": int(native.has_context(gpu))})


def new_storage(cls: type, *args: object, **kwargs: object) -> torch.UntypedStorage:
    """Create a storage. For a GPU it comes from a tensor, since the constructor needs the driver."""
    device = torch.device(kwargs.get("device") or "cpu")
    if device.type != "cuda":
        return torch._C.StorageBase.__new__(cls, *args, **kwargs)
    return torch.empty(args or 0, dtype=torch.uint8, device=device).untyped_storage()


def resize_storage_(storage: torch.UntypedStorage, num_bytes: int) -> torch.UntypedStorage:
    """Resize a storage, as FSDP2 does. That of a GPU grows through a tensor, and so never shrinks."""
    if storage.device.type != "cuda":
        return torch._C.StorageBase.resize_(storage, num_bytes)
    torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage).resize_(num_bytes)
    return storage


def install() -> None:
    """Complete the `torch` module, which has just been imported."""
    _install_devices()
    _install_memory()
    _install_streams()
    _hide_libraries()
    torch.version.cuda = torch.version.cuda or "13.0"
    torch.cuda._queued_calls.clear()  # checks of the card, and the registration of Triton's kernels
    logging.getLogger("torch.utils.flop_counter").disabled = True  # with a CPU build, it would miss Triton


def _hide_libraries() -> None:
    """Keep torch from choosing NCCL, cuDNN and the fused kernels of attention, which need a real GPU."""
    torch.distributed.is_nccl_available = lambda: False
    torch._C._has_cudnn = False
    torch.backends.cudnn.version = do_nothing
    torch.backends.cuda.enable_cudnn_sdp(False)
    torch.backends.cuda.enable_flash_sdp(False)
    torch.backends.cuda.enable_mem_efficient_sdp(False)


def _install_devices() -> None:
    driver = Driver()
    properties = SimpleNamespace(
        name="Host CUDA",
        major=8,
        minor=0,
        total_memory=MEMORY_BYTES,
        multi_processor_count=108,
        is_integrated=0,
    )
    native.set_device_count(count_visible_gpus())
    torch._C._cuda_init = driver.initialise
    torch._C._cuda_getDeviceCount = driver.device_count
    torch._C._cuda_getDevice = lambda: native.current_device()  # torch._dynamo cannot hash a C function
    torch._C._cuda_setDevice = driver.exchange_device
    torch._C._cuda_hasPrimaryContext = lambda gpu: native.has_context(gpu)
    torch._C._cuda_getArchFlags = do_nothing
    torch.cuda._exchange_device = driver.exchange_device
    torch.cuda._maybe_exchange_device = driver.exchange_device
    torch.cuda._is_in_bad_fork = driver.is_in_bad_fork
    torch.cuda._device_count_nvml = count_visible_gpus
    torch.cuda._get_device_properties = lambda gpu: SimpleNamespace(
        **vars(properties), uuid=visible_gpus()[gpu]
    )


def _install_memory() -> None:
    torch._C._cuda_emptyCache = do_nothing
    torch._C._cuda_clearCublasWorkspaces = do_nothing
    torch._C._cuda_resetPeakMemoryStats = do_nothing
    torch.cuda._cudart = Runtime()
    torch.cuda.memory.memory_stats = memory_stats
    torch.UntypedStorage.__new__ = staticmethod(new_storage)
    torch.UntypedStorage.resize_ = resize_storage_


def _install_streams() -> None:
    torch._C._cuda_synchronize = do_nothing
    torch._C._cuda_getCurrentRawStream = lambda gpu: Stream.cuda_stream
    torch.cuda.graphs._cuda_isCurrentStreamCapturing = lambda: False
    torch.cuda.Event = Event
    torch.cuda.Stream = Stream
    torch.cuda.current_stream = Stream
    torch.cuda.default_stream = Stream
    torch.cuda.set_stream = do_nothing
    torch.cuda.stream = nullcontext
    torch.cuda.CUDAGraph = RecordedGraph
    torch.cuda.graph_pool_handle = do_nothing
    reports = WaitReports()
    torch.cuda.get_sync_debug_mode = reports.get_mode
    torch.cuda.set_sync_debug_mode = reports.set_mode
