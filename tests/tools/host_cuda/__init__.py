"""Host CUDA: a `cuda` device type that the CPU emulates, on which the GPU tests run without a GPU.

`python -m tests.tools.host_cuda COMMAND...` builds a small library once, and runs the command. Every Python
that it starts then finds two GPUs. Their tensors lie in host memory, and the CPU's kernels compute. All above
the kernels is torch's own code: the dispatcher, autograd's threads, autocast, serialisation, DDP and FSDP2.

As CUDA does, the tool refuses tensors of two devices, generators of the host, operators that only the CPU
has, and any use of a GPU in a fork of a process that has used one. It models neither the rounding of CUDA's
kernels nor streams, memory limits or NCCL. It relies on private interfaces of the pinned version of torch.

In a CUDA build of torch, its parts replace those that need NVIDIA's driver. In a CPU build, they fill gaps.

- `native/driver.cpp` registers the devices with their allocators and generators.
- `native/fallback.cpp` has the one kernel, which checks the devices of a call and passes it to the CPU.
- `bindings.py` supplies the functions of `torch._C` that need the driver.
- `operators.py` treats the operators for which that kernel does not suffice.
- `startup/` is added to PATH and PYTHONPATH, for its `nvidia-smi` and its `sitecustomize.py`.
"""
# See docs/decisions/processes.md#tests-without-a-gpu

BUILD_VARIABLE = "HOST_CUDA_BUILD"
"""The environment variable that names the folder of the build."""
LIBRARY = "libhost_cuda.so"
RULES = "rules.json"
NUM_GPUS = 2
MEMORY_BYTES = 16 * 2**30
"""The memory that each GPU reports. `startup/nvidia-smi` lists the same GPUs."""
