"""A model whose shared state is one flat vector.

Trained parameters, then running statistics, are views of one contiguous float32 vector x. A local step
updates x, mixing x updates the model, and sending the model means sending x. There is no copy to keep in
sync. Frozen and local tensors lie outside x.
"""
# See docs/decisions/aggregation.md#one-flat-vector

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from math import isfinite, sqrt
from typing import Any

import torch
from torch import nn

from node.host.tensor_bytes import TensorBytes
from node.learning.model.aliases import find_tied
from node.learning.model.frozen import Frozen
from node.learning.model.modes import begin_training_
from node.learning.model.roles import Roles, find_roles, is_variance, named_tensors
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model

EMBEDDING_STD = 0.3
"""Initial deviation of embeddings: the usual 0.02 drowns in what the first layers add."""
MAX_DOT_VALUES = 2**31 - 1
"""cuBLAS takes no longer vectors."""
ROUNDING = 1e-6
"""Relative error of a few float32 additions."""


class FlatModel:
    """A module, and the vector x, shape (num_values,), that its shared tensors are views of."""

    def __init__(
        self, module: nn.Module, x: torch.Tensor, roles: Roles | None = None, *, saves_frozen: bool = False
    ) -> None:
        """Move the shared tensors into x. roles: by default, all parameters are shared.

        saves_frozen: whether the file of the trained model has the frozen tensors, too.
        """
        self.module, self.saves_frozen = module, saves_frozen
        self.roles = roles or Roles(tuple(name for name, _ in module.named_parameters()))
        self.frozen = Frozen(module, self.roles.frozen)
        self.personalised_earlier = frozenset[str]()
        """Tensors that were personalised in the run of `model.start_from`, and are still not averaged."""
        self.no_longer_personalised = frozenset[str]()
        """Tensors in x that have kept their personalised values of that run."""
        self.tied = find_tied(named_tensors(module)).intersection(self.roles.shared)
        """The shared tensors that the module has created in the memory of another tensor."""
        self._move_into(x)

    def _shapes_in_x(self, tensors: Mapping[str, torch.Tensor]) -> dict[str, torch.Size]:
        return {name: tensors[name].shape for name in self.roles.shared}

    def _move_into(self, x: torch.Tensor) -> None:
        self.x, tensors = x, named_tensors(self.module)
        self._shapes = self._shapes_in_x(tensors)
        self.parameters = x[: sum(tensors[name].numel() for name in self.roles.parameters)]
        """The part of x that has gradients."""
        self.trained_parameters = self.parameters
        """The vector in which the module's parameters lie; it differs only within `training_in`."""
        self._views = self.named_parts(x)
        places = [name.rpartition(".") for name in self.roles.shared]
        self._places = [(self.module.get_submodule(layer), attribute) for layer, _, attribute in places]
        self._variances = [self._views[name] for name in self.roles.statistics if is_variance(name)]
        self.gather_(trained=False)

    @property
    def schema_hash(self) -> str:
        """Hash of names, shapes and frozen weights; devices with different hashes must not mix parameters."""
        return self._hash_with(self.frozen.hash)

    @property
    def layout_hash(self) -> str:
        """Hash of the names and shapes of the shared tensors."""
        return self._hash_with("")

    def _hash_with(self, more: str) -> str:
        schema = [(name, tuple(shape)) for name, shape in self._shapes.items()]
        return hashlib.blake2b((repr(schema) + more).encode(), digest_size=8).hexdigest()

    @property
    def is_finite(self) -> bool:
        """Whether all parameters are finite, and their range, maximum minus minimum, fits into float32."""
        # The fastest test, but it fails above 1e19.
        if self.x.shape[0] <= MAX_DOT_VALUES and isfinite(self.x.dot(self.x).item()):
            return True
        least, greatest = torch.aminmax(self.x)  # one pass; NaN propagates to both
        return bool((greatest - least).isfinite())

    def on(self, processor: torch.device) -> "FlatModel":
        """Move the model to the processor of a device, and return it."""
        if self.x.device == processor:
            self.frozen.share_()
        else:
            self.frozen.share_on_(processor)
            self.module.to(processor)
            self._move_into(torch.empty_like(self.x, device=processor))
        return self

    @property
    def unshared_bytes(self) -> int:
        """The size of what the files of the model may contain besides x."""
        names = [name for name in self.roles.shared for _ in self.saved_names(name)[1:]]
        names += [name for name in self.roles.local + self.roles.frozen for _ in self.saved_names(name)]
        tensors = named_tensors(self.module)
        widened = [name for name in names if tensors[name].dtype == torch.bfloat16]  # files have float32
        return self.num_bytes(names + widened)

    def num_bytes(self, names: Collection[str]) -> int:
        """Return the size of some tensors."""
        tensors = named_tensors(self.module)
        return sum(tensors[name].numel() * tensors[name].element_size() for name in names)

    def named_parts(self, vector: torch.Tensor) -> dict[str, torch.Tensor]:
        """Return the parts of a vector, shape (num_values,), as views in the shapes of the shared tensors."""
        parts = torch.split(vector, [shape.numel() for shape in self._shapes.values()])
        return {
            name: part.view(shape) for (name, shape), part in zip(self._shapes.items(), parts, strict=True)
        }

    def split(self, vector: torch.Tensor) -> Iterator[tuple[nn.Parameter, torch.Tensor]]:
        """Yield each shared parameter with its part of a vector like `parameters`, as a view of its shape."""
        parameters = [getattr(*place) for place in self._places[: len(self.roles.parameters)]]
        parts = vector.split_with_sizes([p.numel() for p in parameters])  # torch.split has slow wrappers
        for p, part in zip(parameters, parts, strict=True):
            yield p, part.view_as(p)

    def gather_(self, *, trained: bool = True) -> None:
        """End local steps: tensors that own code has replaced, as by `p.data = ...`, become views again."""
        for place, view in zip(self._places, self._views.values(), strict=True):
            tensor = getattr(*place)
            if tensor.data_ptr() != view.data_ptr():
                tensor.data = view.copy_(tensor.detach())
        self._note_variances(trained=trained)

    @contextmanager
    def training_in(self, vector: torch.Tensor) -> Iterator[None]:
        """Make the shared tensors views of another vector for a while, so that steps leave x alone."""
        views = list(self.named_parts(vector).values())
        for place, view in zip(self._places, views, strict=True):
            getattr(*place).data = view
        self.trained_parameters = vector[: len(self.parameters)]
        try:
            yield
        finally:
            self.trained_parameters = self.parameters
            for place, view, own in zip(self._places, views, self._views.values(), strict=True):
                tensor = getattr(*place)
                if tensor.data_ptr() != view.data_ptr():
                    view.copy_(tensor.detach())
                tensor.data = own

    def change_since_(self, before: torch.Tensor, after: torch.Tensor) -> None:
        """Overwrite `before` with its change to `after`. That of a variance that has shrunk is relative."""
        variances = self._variance_slices()
        earlier = [before[part].clone() for part in variances]
        torch.sub(after, before, out=before)
        for part, old in zip(variances, earlier, strict=True):
            before[part] = torch.where(before[part] < 0, before[part] / old, before[part])

    def add_change_(self, change: torch.Tensor) -> None:
        """Apply a result of `change_since_` to x. A relative decrease cannot make a variance negative."""
        variances = self._variance_slices()
        scaled = [self.x[part] * (1 + change[part]) for part in variances]
        self.x.add_(change)
        for part, values in zip(variances, scaled, strict=True):
            self.x[part] = torch.where(change[part] < 0, values, self.x[part])

    def _variance_slices(self) -> list[slice]:
        starts = [view.storage_offset() - self.x.storage_offset() for view in self._variances]
        return [slice(at, at + view.numel()) for at, view in zip(starts, self._variances, strict=True)]

    def _note_variances(self, *, trained: bool) -> None:
        self._own_variances = [variance.clone() for variance in self._variances]
        self._has_measured = trained

    def whole(self) -> TensorBytes:
        """Return all that a device needs of this one to join it, without a copy."""
        return TensorBytes([self.x])

    def accept_whole_(self) -> None:
        """Continue with the model of another device, which was written into `whole`."""

    def keep_variances_positive_(self) -> None:
        """End an exchange: a variance that is no longer positive gets the value that the device had before.

        Clipping at zero would make the layer multiply by 1 / sqrt(eps). However, a server that adds updates
        rounds a fall from 1 to 1e-8 to zero. Without a measurement of its own, a device follows such a fall.
        """
        for mixed, own in zip(self._variances, self._own_variances, strict=True):
            if not self._has_measured:
                own.copy_(torch.where(mixed.abs() <= ROUNDING * own, ROUNDING * own, own))
            torch.where(mixed > 0, mixed, own, out=mixed)
            own.copy_(mixed)
        self._has_measured = False

    @property
    def has_personalised(self) -> bool:
        """Whether `personalised` may ever return a tensor."""
        return bool(self.roles.personalised or self.personalised_earlier)

    def personalised(self) -> frozenset[str]:
        """Return the tensors that no other device may get from the file of this model."""
        constant = self.roles.personalised.intersection(self.roles.frozen)
        if constant:
            constant = constant.difference(self.frozen.changed())
        return (self.roles.personalised - constant) | self.personalised_earlier

    def thawed(self) -> str:
        """Return a frozen parameter that a user's code has changed; empty if there is none."""
        return min(dict(self.module.named_parameters()).keys() & self.frozen.changed(), default="")

    def state_dict(self) -> dict[str, Any]:
        """Return all that has been learned, for a checkpoint."""
        tensors = named_tensors(self.module)
        local = {name: tensors[name] for name in (*self.roles.local, *self.frozen.changed())}
        return {"x": self.x, "local": local, "frozen_hash": self.frozen.hash}

    def copy_state(self) -> dict[str, Any]:
        """Return a `state_dict` that further training does not change."""
        state = self.state_dict()
        local = {name: tensor.detach().clone() for name, tensor in state["local"].items()}
        return state | {"x": self.x.clone(), "local": local}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint; raises BadInput if it belongs to other frozen weights."""
        if state.get("frozen_hash", self.frozen.hash) != self.frozen.hash:
            raise BadInput(
                "model: its frozen weights have changed since the checkpoint; restore the original weights"
            )
        self.x.copy_(state["x"])
        tensors = named_tensors(self.module)
        for name, saved in state.get("local", state.get("buffers", {})).items():  # format 2 has "buffers"
            tensors[name].data = saved.clone()
        self.gather_(trained=False)

    def state(self) -> dict[str, torch.Tensor]:
        """Return tensors by name, for the file of a trained model."""
        return {name: one.cpu().contiguous() for name, one in self._saved_tensors().items()}

    def saved_names(self, name: str) -> list[str]:
        """Return the names under which that file has a tensor."""
        return [name]

    def describe(self) -> dict[str, str]:
        """Return further metadata for that file."""
        return {}

    def _persistent(self) -> Collection[str]:
        """Return the tensors that the module's `state_dict()` has."""
        return self.module.state_dict().keys()

    def _saved_tensors(self) -> dict[str, torch.Tensor]:
        wanted = {*self.roles.shared, *self.roles.local, *self.frozen.replaced, *self.frozen.changed()}
        if self.saves_frozen:
            wanted |= self.frozen.tensors().keys() & self._persistent()
        tensors = named_tensors(self.module)
        return {name: one.detach() for name, one in tensors.items() if name in wanted}


def flatten(
    module: nn.Module,
    model: Model,
    *,
    changing: Collection[str] = (),
    saves_frozen: bool = False,
    layers_called: Sequence[nn.Module] = (),
) -> FlatModel:
    """Wrap a module as a `FlatModel`, whose exchanged tensors are views of one vector.

    The module is put in training mode. Raises BadInput if devices cannot average it. `changing` names the
    tensors that change without a gradient, besides the running statistics of normalisation layers. For
    `layers_called`, see `find_roles`.
    """
    begin_training_(module)
    roles = find_roles(module, model.local, model.shared, changing, layers_called=layers_called)
    tensors = named_tensors(module)
    where = f"model.kind = {short(model.kind)}"
    if wrong := [name for name in roles.shared if tensors[name].dtype != torch.float32]:
        raise BadInput(f"{where}: {wrong[0]} has the type {tensors[wrong[0]].dtype}; use torch.float32")
    if not roles.parameters and model.local:
        raise BadInput(
            'model.local: leaves no parameter to exchange; for that, set aggregation.kind = "none"'
        )
    if not roles.parameters:
        raise BadInput(f"{where}: has no parameters that are trained")
    x = torch.empty(sum(tensors[name].numel() for name in roles.shared), dtype=torch.float32)
    return FlatModel(module, x, roles, saves_frozen=saves_frozen)


def as_begun(model: FlatModel, num_values: int) -> FlatModel:
    """Return the model for a run whose x has this length; 0: a new run. Raises BadInput if it has none.

    Runs of format 2 have frozen parameters in x, and so in their corrections and frames. They end that way.
    """
    if num_values in (0, len(model.x)):
        return model
    parameters = dict(model.module.named_parameters())
    if num_values != sum(p.numel() for p in parameters.values()):
        raise BadInput(
            f"model: shares {len(model.x):,} values, but the run has shared {num_values:,} so far; undo the "
            "change to the model"
        )
    roles = Roles(tuple(parameters), local=tuple(name for name, _ in model.module.named_buffers()))
    return FlatModel(model.module, model.x.new_empty(num_values), roles)


class SelfInitialising(nn.Module, ABC):
    """A layer with parameters of its own kind, for which `initialise_` has no rule."""

    @abstractmethod
    def initialise_(self, generator: torch.Generator) -> None:
        """Set the parameters of this layer, but not those of its children, to their initial values."""


def initialise_(module: nn.Module, generator: torch.Generator) -> None:
    """Draw weights and biases uniformly in +-1/sqrt(fan_in), torch's own default; norms start as identity.

    Embeddings are normal, and the other layers of the built-in networks draw their own parameters.
    """
    for layer in module.modules():
        if isinstance(layer, nn.Linear | nn.Conv2d):
            bound = 1 / sqrt(layer.weight[0].numel())
            nn.init.uniform_(layer.weight, -bound, bound, generator=generator)
            if layer.bias is not None:
                nn.init.uniform_(layer.bias, -bound, bound, generator=generator)
        elif isinstance(layer, nn.GroupNorm | nn.LayerNorm):
            nn.init.ones_(layer.weight)
            nn.init.zeros_(layer.bias)
        elif isinstance(layer, SelfInitialising):
            layer.initialise_(generator)
        elif isinstance(layer, nn.Embedding):
            nn.init.normal_(layer.weight, std=EMBEDDING_STD, generator=generator)
        elif isinstance(layer, nn.RMSNorm):
            nn.init.ones_(layer.weight)
        else:
            assert not list(layer.parameters(recurse=False)), f"no initialiser for {layer}"
