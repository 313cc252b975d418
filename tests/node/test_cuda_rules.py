"""The rules of CUDA on which the other GPU tests rely. They must hold on host CUDA as on a real GPU."""

import io

import pytest
import torch
from torch import nn

from tests.support.gpu_host import needs_gpus
from tests.support.runs import RUN_WALL_S

pytestmark = [pytest.mark.gpu, needs_gpus(1)]

MISMATCHES = {
    "sum": lambda there, here: there + here,
    "product": lambda there, here: there @ here,
    "concatenation": lambda there, here: torch.cat([there, here]),
    "written scalar": lambda there, here: here.sum().add_(there.sum()),
    "scalar of a strict operator": lambda there, here: torch.equal(there.sum(), here.sum()),
    "layer": lambda there, here: nn.functional.layer_norm(there, (2,), here[0]),
}


@pytest.mark.parametrize("name", MISMATCHES)
def test_tensors_of_gpu_and_host_do_not_mix(name):
    here = torch.ones(2, 2)
    with pytest.raises(RuntimeError, match="same device"):
        MISMATCHES[name](here.cuda(), here)


@needs_gpus(2)
def test_tensors_of_two_gpus_do_not_mix():
    with pytest.raises(RuntimeError, match="same device"):
        torch.ones(2, device="cuda:0") + torch.ones(2, device="cuda:1")


def test_host_may_give_scalars_and_indices():
    x = torch.arange(4.0, device="cuda")
    found = (x * torch.tensor(2.0))[torch.tensor([3, 1])]
    assert found.is_cuda
    assert found.tolist() == [6, 2]


def test_operator_of_the_cpu_is_refused():
    with pytest.raises(NotImplementedError, match="'CUDA' backend"):
        torch.histogram(torch.ones(2, device="cuda"), bins=2)


FUSED_LAYERS = {
    "attention": lambda x: nn.functional.scaled_dot_product_attention(x, x, x),
    "RMS norm": lambda x: nn.functional.rms_norm(x, (8,)),
}


@pytest.mark.parametrize("name", FUSED_LAYERS)
def test_gradient_of_a_fused_layer_is_near_that_of_the_cpu(name):
    x = torch.linspace(-1, 1, 32).view(1, 1, 4, 8).requires_grad_()
    [expected] = torch.autograd.grad(FUSED_LAYERS[name](x).sum(), x)
    [found] = torch.autograd.grad(FUSED_LAYERS[name](x.cuda()).sum(), x)
    torch.testing.assert_close(found, expected, atol=1e-4, rtol=0)


def test_gpu_has_a_generator_of_its_own():
    before = torch.get_rng_state()
    torch.cuda.manual_seed(1)
    first = torch.rand(4, device="cuda")
    torch.cuda.manual_seed(1)
    assert torch.equal(torch.rand(4, device="cuda"), first)
    assert torch.equal(torch.get_rng_state(), before)
    with pytest.raises(RuntimeError, match="generator"):
        first.normal_(generator=torch.Generator())


def test_saved_tensors_return_to_their_gpu():
    file = io.BytesIO()
    torch.save(torch.arange(3, device="cuda"), file)
    file.seek(0)
    loaded = torch.load(file)
    assert loaded.is_cuda
    assert loaded.tolist() == [0, 1, 2]


def test_gradient_under_autocast_is_near_that_of_the_cpu():
    weight = torch.linspace(-1, 1, 12).view(3, 4).requires_grad_()
    x = torch.linspace(0, 1, 8).view(2, 4)
    labels = torch.tensor([0, 2])
    [expected] = torch.autograd.grad(nn.functional.cross_entropy(x @ weight.T, labels), weight)
    with torch.autocast("cuda", torch.float16):
        logits = x.cuda() @ weight.cuda().T
        loss = nn.functional.cross_entropy(logits, labels.cuda())
    assert (logits.dtype, loss.dtype) == (torch.float16, torch.float32)
    [found] = torch.autograd.grad(loss, weight)
    torch.testing.assert_close(found, expected, atol=4 * 2**-11, rtol=0)  # a few roundings to float16


USES_GPU_BEFORE_FORK = """
import os, torch
torch.ones(1, device="cuda")
if os.fork():
    os.wait()
else:
    torch.ones(1, device="cuda")
"""


@pytest.mark.processes
def test_fork_cannot_use_a_gpu_after_its_parent(commands):
    _, errors = commands.python(USES_GPU_BEFORE_FORK).communicate(RUN_WALL_S)
    assert "Cannot re-initialize CUDA in forked subprocess" in errors or "initialization error" in errors
