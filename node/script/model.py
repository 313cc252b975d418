"""The model of a user's script as a flat vector, whatever the types and places of its tensors."""

import json
from collections.abc import Callable, Collection, Mapping
from fnmatch import fnmatchcase

import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.nn.parameter import is_lazy
from torch.utils import dlpack

from node.host.tensor_bytes import BUCKET_BYTES, TensorBytes
from node.learning.model.flat_model import FlatModel
from node.learning.model.frozen import Frozen
from node.learning.model.names import WRAPPERS, parallel_wrappers, state_dict_names
from node.learning.model.roles import Roles, find_roles, named_tensors
from node.script.local_shards import is_sharded, whole_of
from node.script.optimiser_state import SECOND_MOMENTS, WEIGHTS, OptimiserState
from node.script.snapshot import snapshot
from node.workloads.pretrained.of_script import describe_pretrained
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model
from protocol.host.system import return_free_memory
from protocol.wire.messages.from_device import MAX_TENSOR_CHARACTERS, MAX_TENSORS

FLOATS = (torch.float32, torch.bfloat16, torch.float16, torch.float64)
"""Types that can be averaged; frames carry float32 in any case."""
ADDED = "+"
"""Begins a pattern of `model.local` for a layer that the script adds after `join`."""


class ScriptModel(FlatModel):
    """A module that the script keeps using as it likes.

    Contiguous float32 tensors on the CPU lie in x. All others are copied into x before an exchange, and back
    after it. So are averaged entries of the optimiser's state, which count as running statistics.
    """

    def __init__(
        self,
        module: nn.Module,
        roles: Roles,
        optimiser_state: OptimiserState,
        *,
        joined: nn.Module | None = None,
        on_host: bool = False,
        is_separate: bool = False,
    ) -> None:
        self._is_separate = is_separate
        """Whether the script's tensors stay outside x, so that it can train during an exchange."""
        self.joined = module if joined is None else joined
        """The module that the script calls."""
        self._saved_names = state_dict_names(self.joined)
        self._metadata, exported = describe_pretrained(self.joined, self._saved_names)
        self._of_adapters = exported.intersection(roles.frozen)
        """The names of the frozen tensors that belong in an adapter file, such as resized embeddings."""
        if wrappers := parallel_wrappers(self.joined):
            self._metadata[WRAPPERS] = json.dumps(wrappers)
        self.local_module = module
        """That module with this rank's shards in place of sharded parameters."""
        self.roles, self.optimiser_state, tensors = roles, optimiser_state, named_tensors(module)
        self._entries = {
            f"{name}.{key}": (number, key)
            for key in optimiser_state.keys
            for number, name in enumerate(roles.parameters)
        }
        size = sum(shape.numel() for shape in self._shapes_in_x(tensors).values())
        processor = "cpu" if on_host else tensors[roles.parameters[0]].device
        self._final: dict[str, torch.Tensor] = {}
        self._copied: list[tuple[torch.Tensor, torch.Tensor]] = []
        # On the CPU, x takes memory only as tensors move into it and free their own.
        x = torch.empty(size, dtype=torch.float32, device=processor)
        x[sum(tensors[name].numel() for name in roles.shared) :].zero_()  # the optimiser's entries
        super().__init__(module, x, roles)
        self._fixed = {n: one for n in roles.frozen if isinstance(one := tensors[n], nn.Parameter)}
        self._variances += [self._views[name] for name in self._entries if name.endswith(SECOND_MOMENTS)]
        self._note_variances(trained=False)

    def _shapes_in_x(self, tensors: Mapping[str, torch.Tensor]) -> dict[str, torch.Size]:
        shapes = super()._shapes_in_x(tensors)
        return shapes | {name: shapes[self.roles.parameters[n]] for name, (n, _) in self._entries.items()}

    @property
    def has_copies(self) -> bool:
        """Whether the last `gather_` has found tensors that cannot lie in x."""
        return bool(self._copied)

    def shared_tensor(self, number: int) -> torch.Tensor:
        """Return the tensor that is exchanged as `roles.shared[number]`."""
        layer, name = self._places[number]
        tensor = layer._parameters.get(name) if type(layer._parameters) is dict else None  # getattr is slow
        return getattr(layer, name) if tensor is None else tensor

    def count_writes(self) -> list[int]:
        """Return torch's count of the writes to each averaged parameter, which `load_state_dict` raises."""
        return [whole_of(self.shared_tensor(number))._version for number in range(len(self.roles.parameters))]

    def averages(self, tensor: torch.Tensor) -> bool:
        """Return whether a tensor is exchanged. One that the script has replaced may still be a view of x."""
        shared = map(self.shared_tensor, range(len(self.roles.shared)))
        return 0 <= tensor.data_ptr() - self.x.data_ptr() < self.x.nbytes or any(
            one is tensor for one in shared
        )

    def gather_(self, *, trained: bool = True) -> None:
        """End local steps: x gets the values of all shared tensors."""
        self._copied, freed_bytes = [], 0
        for place, (name, view) in zip(self._places, self._views.items(), strict=False):
            tensor = getattr(*place)
            if tensor.data_ptr() == view.data_ptr():
                continue
            if is_sharded(tensor):
                raise BadInput(f"{name}: was sharded after hearsay.join; call fully_shard before it")
            if tensor.numel() != view.numel():
                raise BadInput(
                    f"{name}: its shape has changed to {list(tensor.shape)}; resize it before hearsay.join"
                )
            view.copy_(tensor.detach())
            if self._may_move_to(view) and _is_alike(tensor, view) and not self._stays_apart(name):
                tensor.data = _with_own_storage(view)
                if (freed_bytes := freed_bytes + view.nbytes) > BUCKET_BYTES:
                    freed_bytes = 0
                    return_free_memory()
            else:
                self._copied.append((tensor, view))
        for name, (number, key) in self._entries.items():
            view = self._views[name]
            if (entry := self.optimiser_state.entry(self.shared_tensor(number), key)) is not None:
                self._gather_entry_(name, entry)
            elif key in WEIGHTS and (trained or not view.any()):  # any other keeps the last average
                view.copy_(self._views[self.roles.parameters[number]])
        self._note_variances(trained=trained)

    def revert_(self, earlier: torch.Tensor, *, trained: bool) -> None:
        """After `gather_`, give x earlier values instead; `trained` says whether steps had led to them."""
        self.x.copy_(earlier)
        self._note_variances(trained=trained)

    def gather_frozen_(self) -> None:
        """Bring the frozen tensors of `module` up to date; by default they are the script's own."""

    def _gather_entry_(self, name: str, entry: torch.Tensor) -> None:
        self._copied.append((entry, self._views[name].copy_(entry.detach())))

    def _may_move_to(self, view: torch.Tensor) -> bool:
        return view.is_cpu

    def _stays_apart(self, name: str) -> bool:
        return self._is_separate or name in self.tied  # a move would end the tie

    def scatter_(self) -> None:
        """End an exchange: the shared tensors get the values of x."""
        for tensor, view in self._copied:
            tensor.detach().copy_(view)

    def layout(self) -> tuple[str, ...]:
        """Return names and shapes of the shared tensors, as far as a message has room for them."""
        shapes = list(self._shapes.items())[:MAX_TENSORS]
        return tuple(f"{name} of shape {list(shape)}"[-MAX_TENSOR_CHARACTERS:] for name, shape in shapes)

    def state(self) -> dict[str, torch.Tensor]:
        """Return tensors by name, for the file of a trained model; NumPy could not read bfloat16."""
        state = dict(self._final or self._saved_tensors())
        for name, one in state.items():
            if one.dtype == torch.bfloat16:
                view = self._views.get(name)  # x has room for the conversion
                fits = view is not None and view.is_cpu and view.shape == one.shape
                state[name] = self._views[name].copy_(one) if fits else one.cpu().float()
        return {name: one.cpu().contiguous() for name, one in state.items()}

    def saved_names(self, name: str) -> list[str]:
        """Return the keys of a tensor in the `state_dict()` of the script's module."""
        return self._saved_names.get(name, [name])

    def describe(self) -> dict[str, str]:
        """Return what `hearsay export` needs to know of the script's module."""
        return self._metadata

    def add_metadata(self, metadata: Mapping[str, str]) -> None:
        """Extend the result of `describe`."""
        self._metadata |= metadata

    def _persistent(self) -> Collection[str]:
        return self._saved_names.keys()

    def _saved_tensors(self) -> dict[str, torch.Tensor]:
        """Return the tensors to save, including the frozen ones that are needed to load the file.

        These are the constant buffers or, if a weight is frozen or sparse, only what PEFT adapters need.
        """
        constants = self.frozen.tensors()
        if any(
            isinstance(one, torch.nn.Parameter) or one.layout != torch.strided for one in constants.values()
        ):
            needed = {name: one.detach() for name, one in constants.items() if name in self._of_adapters}
            return needed | super()._saved_tensors()
        buffers = {
            name: one
            for name, one in constants.items()
            if name in self._persistent() and not one.is_complex()
        }
        return buffers | super()._saved_tensors()

    def fix_state(self) -> None:
        """Keep the result of `state`, even if the script goes on to merge, quantise or reload its model."""
        tensors = self._saved_tensors()
        self._final = dict(zip(tensors, snapshot(list(tensors.values())), strict=True))

    def save_instead(self, x: torch.Tensor) -> None:
        """Make `state` return the flat vector `x`, shape (num_values,), instead of the live parameters."""
        parts = self.named_parts(x)
        self._final = {name: parts.get(name, one).to(one) for name, one in self._saved_tensors().items()}

    def whole(self) -> TensorBytes:
        """Return the bytes of x and of the tensors that devices may have drawn at random."""
        return TensorBytes([self.x, *self._constants().values()])

    def accept_whole_(self) -> None:
        """Continue with the model of another device, which was written into `whole`."""
        self.scatter_()
        self._note_variances(trained=False)
        if self._constants():
            self.frozen = Frozen(self.module, self.roles.frozen)

    def unshared_tensors(self) -> dict[str, torch.Tensor]:
        """Return the tensors outside x that a new process would not build by itself."""
        tensors = named_tensors(self.module)
        return self._constants() | {name: tensors[name] for name in self.roles.local}

    def restore_(self, x: torch.Tensor, unshared: Mapping[str, torch.Tensor]) -> None:
        """Load stored weights into the script's model: the averaged vector x, and the tensors outside it."""
        self.x.detach().copy_(x)
        tensors = named_tensors(self.module) | self.frozen.tensors()
        for name, saved in unshared.items():
            if name in tensors and tensors[name].shape == saved.shape:
                tensors[name].detach().copy_(saved)
        self.accept_whole_()

    def _constants(self) -> dict[str, torch.Tensor]:
        """Return the saved buffers that are not learned, and with `saves_frozen` the frozen weights."""
        saved = self._persistent()
        return {
            name: tensor
            for name, tensor in self.frozen.tensors().items()
            if name in saved and (self.saves_frozen or (name not in self._fixed and tensor.dtype in FLOATS))
        }


class FlattenedGpuModel(ScriptModel):
    """Its float32 tensors lie in x on a GPU too, as `runtime.flatten_gpu_model` asks."""

    def _may_move_to(self, view: torch.Tensor) -> bool:
        return view.is_cpu or view.data_ptr() % 16 == 0  # compiled kernels assume this alignment


def as_module(module: object, name: str = "the model") -> nn.Module:
    """Return the argument of `join` as one module, with the names of an nn.ModuleList or nn.ModuleDict."""
    if isinstance(module, list | tuple | Mapping) and not isinstance(module, nn.Module):
        container = nn.Module()
        for key, one in module.items() if isinstance(module, Mapping) else enumerate(module):
            if not str(key) or "." in str(key) or hasattr(container, str(key)):
                raise BadInput(f"hearsay.join: torch does not allow {key!r} as a module's name; use another")
            part = one if isinstance(one, nn.Parameter) else as_module(one, f"entry {key!r} of {name}")
            setattr(container, str(key), part)
        if not any(container.children()):  # list(model.parameters()) would leave out the buffers
            raise BadInput(f"hearsay.join: {name} is a {type(module).__name__} without a module; add one")
        return container
    module = getattr(module, "_orig_mod", module)  # of torch.compile, which prefixes all names
    if not isinstance(module, nn.Module):
        raise BadInput(f"hearsay.join: {name} is a {type(module).__name__}; pass a torch.nn.Module")
    return as_module(module.module) if isinstance(module, DistributedDataParallel) else module


def adopt(
    given: object,
    settings: Model,
    optimiser_state: OptimiserState | None = None,
    kind: Callable[[nn.Module, Roles, OptimiserState], ScriptModel] = ScriptModel,
) -> ScriptModel:
    """Return the flat model of a script's modules, in whatever mode; raises BadInput if they have none."""
    module = as_module(given)
    tensors = named_tensors(module)
    if empty := [name for name, tensor in tensors.items() if is_lazy(tensor) or tensor.is_meta]:
        raise BadInput(
            f"hearsay.join: {empty[0]} is not initialised yet; load it, or pass one batch through it"
        )
    statistics = [
        name
        for prefix, layer in module.named_modules()
        if getattr(layer, "track_running_stats", False)
        for name, _ in layer.named_buffers(prefix, recurse=False)
    ]
    local = [
        pattern.removeprefix(ADDED)
        for pattern in settings.local
        if not pattern.startswith(ADDED) or any(is_named_by(pattern, name) for name in tensors)
    ]
    # A local tensor without a gradient must not count as frozen: the first model would replace it.
    roles = find_roles(module, local, (*settings.shared, *local), statistics, dtypes=FLOATS)
    if not roles.parameters:
        raise BadInput("hearsay.join: the model has no trained parameter to exchange; unfreeze or share one")
    if wrong := [name for name in roles.shared if tensors[name].dtype not in FLOATS]:
        raise BadInput(
            f"hearsay.join: {wrong[0]} has the type {tensors[wrong[0]].dtype}, which cannot be averaged; use "
            f"real numbers, or name it in model.local"
        )
    return kind(module, roles, optimiser_state or OptimiserState())


def is_named_by(pattern: str, name: str) -> bool:
    """Return whether a pattern of `model.local` fits the name of a tensor, or of a layer above it."""
    return fnmatchcase(f"{name}.", f"{pattern.removeprefix(ADDED)}.*")


def _with_own_storage(view: torch.Tensor) -> torch.Tensor:
    """Return an alias of a view: safetensors refuses parts of a storage, and torch.save writes all of it."""
    if view.is_cpu:
        return torch.from_numpy(view.numpy())
    with torch.cuda.device(view.device):  # DLPack exports only from the current GPU
        return dlpack.from_dlpack(view)


def _is_alike(tensor: torch.Tensor, view: torch.Tensor) -> bool:
    kind = view.dtype, view.device, torch.strided
    return (tensor.dtype, tensor.device, tensor.layout) == kind and tensor.stride() == view.stride()
