"""Shields an exchange from the modes and defaults that a script has set in torch."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext

import torch
from torch.overrides import has_torch_function


def plain_torch() -> AbstractContextManager[None]:
    """Suspend the script's autocast, inference mode and defaults, which would change an exchange."""
    is_changed = (
        torch.is_autocast_enabled("cpu")
        or torch.is_autocast_enabled("cuda")
        or torch.is_inference_mode_enabled()
        or has_torch_function((None,))  # a default device is a function mode; asking for it takes long
        or torch.get_default_dtype() != torch.float32
    )
    return _suspended() if is_changed else nullcontext()


@contextmanager
def _suspended() -> Iterator[None]:
    with ExitStack() as stack:
        for kind in ("cpu", "cuda"):
            if torch.is_autocast_enabled(kind):
                stack.enter_context(torch.autocast(kind, enabled=False))
        if torch.is_inference_mode_enabled():
            stack.enter_context(torch.inference_mode(mode=False))
        if torch.get_default_device().type != "cpu":
            stack.enter_context(torch.device("cpu"))
        if (dtype := torch.get_default_dtype()) != torch.float32:
            torch.set_default_dtype(torch.float32)
            stack.callback(torch.set_default_dtype, dtype)
        yield
