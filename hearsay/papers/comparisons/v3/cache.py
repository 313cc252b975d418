"""The memory that a language model holds for each token while it generates text."""

from collections.abc import Callable, Iterator, Sequence
from weakref import WeakSet

import torch
from torch.overrides import TorchFunctionMode

from hearsay.language import Cache, DeepSeek

PROMPT = b"This function returns "
FEW, MANY = 8, 24
"""Numbers of generated tokens, between which the growth of memory is measured."""


class _Storages(TorchFunctionMode):
    """Notes the memory of each tensor that an operation returns, until it is freed."""

    def __init__(self) -> None:
        super().__init__()
        self.alive = WeakSet[torch.UntypedStorage]()

    def __torch_function__(
        self,
        func: Callable[..., object],
        types: object,
        args: Sequence[object] = (),
        kwargs: dict[str, object] | None = None,
    ) -> object:
        result = func(*args, **(kwargs or {}))
        if isinstance(result, torch.Tensor):
            self.alive.add(result.untyped_storage())
        return result


@torch.no_grad()
def generate(model: DeepSeek, prompts: torch.Tensor, number: int) -> Iterator[torch.Tensor]:
    """Yield the most likely next tokens, shape (n,), of a DeepSeek that decodes with its cache."""
    cache = Cache(model.size, len(prompts), prompts.shape[1] + number, model.embedding.weight)
    tokens = prompts
    for _ in range(number):
        tokens = model(tokens, cache)[:, -1:].argmax(-1)
        yield tokens[:, 0]


def bytes_per_token(
    model: DeepSeek, decode: Callable[[DeepSeek, torch.Tensor, int], Iterator[torch.Tensor]] = generate
) -> float:
    """Return by how much all tensors that are alive at the last generated token grow with each token."""

    def held(number: int) -> int:
        with _Storages() as storages:
            following = decode(model, torch.tensor([list(PROMPT)]), number)
            for _ in range(number):  # the generator does not end, and so keeps its cache
                next(following)
            return sum(one.nbytes() for one in storages.alive)

    return (held(MANY) - held(FEW)) / (MANY - FEW)
