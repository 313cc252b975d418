"""What each tensor of a module is in a run: a shared parameter, a shared statistic, local, or frozen."""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

import torch
from torch import nn
from torch.nn.utils.parametrize import is_parametrized

from node.learning.model.modes import tracks_statistics
from node.learning.model.names import plain_name
from protocol.errors import BadInput, nearest

LAST_LAYER, NORMS = "<last>", "<norms>"
"""Patterns of `model.local` that fit any model."""


@dataclass(frozen=True)
class Roles:
    """Names of tensors, in the module's order; a tensor that layers share has its first name."""

    parameters: tuple[str, ...]
    """The first part of x."""
    statistics: tuple[str, ...] = ()
    """The rest of x: buffers that training changes."""
    local: tuple[str, ...] = ()
    """Learned, but never sent: personal parts, and counters."""
    frozen: tuple[str, ...] = ()
    personalised: frozenset[str] = frozenset()
    """The local and frozen tensors that match `model.local`."""

    @property
    def shared(self) -> tuple[str, ...]:
        """The tensors in x."""
        return self.parameters + self.statistics


def named_tensors(module: nn.Module) -> dict[str, torch.Tensor]:
    """Return parameters and buffers."""
    return {**dict(module.named_parameters()), **dict(module.named_buffers())}


def find_roles(
    module: nn.Module,
    local: Sequence[str],
    shared: Sequence[str],
    changing: Collection[str],
    *,
    dtypes: Collection[torch.dtype] = (torch.float32,),
    layers_called: Sequence[nn.Module] = (),
) -> Roles:
    """Classify a module's tensors as shared parameters, shared statistics, local (never sent) or frozen.

    The module must be ready to train. `local` and `shared` are the name patterns of the `[model]` settings. A
    pattern that matches nothing raises BadInput. `changing` names tensors that change without a gradient.
    Such tensors are shared only if their type is in `dtypes`. `layers_called` lists the layers in the order
    in which a forward pass uses their parameters, if that is known.
    """
    personal = _matching(module, "model.local", local, layers_called)
    learned = {*changing, *_matching(module, "model.shared", shared)}
    for prefix, layer in module.named_modules():
        if tracks_statistics(layer):
            learned.update(name for name, _ in layer.named_buffers(prefix, recurse=False))
    parameters, statistics, kept, frozen = [], [], [], []
    for name, tensor in named_tensors(module).items():
        if not tensor.requires_grad and name not in learned:
            frozen.append(name)
        elif name in personal or (not tensor.requires_grad and tensor.dtype not in dtypes):
            kept.append(name)
        elif isinstance(tensor, nn.Parameter):
            parameters.append(name)
        else:
            statistics.append(name)
    return Roles(tuple(parameters), tuple(statistics), tuple(kept), tuple(frozen), frozenset(personal))


def is_variance(name: str) -> bool:
    """Say whether the name of a statistic is that of a variance or a standard deviation."""
    words = name.rpartition(".")[2].split("_")
    return "log" not in words and not {"var", "variance", "std"}.isdisjoint(words)


def _is_norm(layer: nn.Module) -> bool:
    """Return whether a layer is a normalisation layer, judging by the names of its class and base classes."""
    is_named = any(re.search(r"Norm(ali[sz]ation)?(?![a-z])", kind.__name__) for kind in type(layer).__mro__)
    return is_named and not any(True for child in layer.children() for _ in child.parameters())


def _last_layer(layers: Iterable[nn.Module]) -> list[nn.Module]:
    """Return a list of the last layer with a trainable weight matrix, if any. Norm layers do not count."""
    trained = (one for one in layers if any(p.requires_grad and p.ndim > 1 for p in own_tensors(one)))
    return [layer for layer in trained if not _is_norm(layer)][-1:]


def own_tensors(layer: nn.Module) -> list[torch.Tensor]:
    """Return a layer's parameters and buffers, including parametrised ones but not those of sublayers."""
    parametrised = layer.get_submodule("parametrizations").parameters() if is_parametrized(layer) else ()
    return [*layer.parameters(recurse=False), *layer.buffers(recurse=False), *parametrised]


def _matching(
    module: nn.Module, key: str, patterns: Sequence[str], layers_called: Sequence[nn.Module] = ()
) -> set[str]:
    """Return the tensors that patterns name: by their own name, or by name or class of a layer above them."""
    if not patterns:
        return set()
    called: dict[str, set[torch.Tensor]] = {}
    last = _last_layer(layers_called) or _last_layer(module.modules())
    for prefix, layer in module.named_modules(remove_duplicate=False):
        for name in (prefix, type(layer).__name__):
            called.setdefault(name, set()).update(layer.parameters(), layer.buffers())
    for listed in (module.named_parameters, module.named_buffers):
        called |= {name: {tensor} for name, tensor in listed(remove_duplicate=False)}
    names, found = [name for name in called if name and called[name]], set[torch.Tensor]()
    for pattern in patterns:
        if pattern in (LAST_LAYER, NORMS):
            layers = last if pattern == LAST_LAYER else filter(_is_norm, module.modules())
            if not (tensors := [one for layer in layers for one in own_tensors(layer)]):
                raise BadInput(
                    f"{key} = {pattern}: the model has no such layer with parameters; add one to your model, "
                    "or set model.norm for a built-in one"
                )
            found.update(tensors)
            continue
        fitting = [called[name] for name in names if fnmatchcase(name, pattern)]
        fitting = fitting or [called[name] for name in names if fnmatchcase(plain_name(name), pattern)]
        if not fitting:
            hint = nearest(pattern, names)
            raise BadInput(f"{key}: no tensor, layer or class of layers is called {pattern!r}; {hint}")
        found.update(*fitting)
    return {name for name, tensor in named_tensors(module).items() if tensor in found}
