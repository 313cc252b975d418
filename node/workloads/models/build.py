"""Builds the model that an experiment names, built-in or custom, with its initial parameters."""

import pickle
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

import torch
from torch import nn
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from node.host.turns import of_worker
from node.learning.global_state.seeded import seeded
from node.learning.inputs import Inputs, forward
from node.learning.model.flat_model import FlatModel, flatten, initialise_
from node.learning.model.modes import begin_training_, evaluating, on_trial, tracks_statistics
from node.learning.model.roles import LAST_LAYER, named_tensors, own_tensors
from node.workloads.language.deepseek import deepseek
from node.workloads.models.networks import cnn, mlp, vector
from node.workloads.models.resnet import resnet20
from node.workloads.models.vit import vit
from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.learning import Model
from protocol.host.memory import require_free_memory
from protocol.random_streams import Purpose, sub_seed

NETWORKS: dict[str, Callable[[Model, tuple[int, ...], int], nn.Module]] = {
    "cnn": cnn,
    "deepseek": deepseek,
    "mlp": mlp,
    "resnet20": resnet20,
    "vector": vector,
    "vit": vit,
}
MAX_COPIED_VALUES = 2**20
"""A worker keeps no copy of a larger network, and checks the free memory for each device."""


def build(
    model: Model,
    sample_shape: tuple[int, ...],
    num_outputs: int,
    *,
    seed: int,
    sample_dtype: torch.dtype = torch.float32,
    example: Callable[[], Inputs] | None = None,
    keeps_frozen_statistics: bool = True,
) -> FlatModel:
    """Build a model. With the same seed, all devices start from the same parameters.

    `example` returns a batch for models whose input is not a single tensor. Raises BadInput if the model
    cannot take that input. `keeps_frozen_statistics` keeps the running statistics of eval-mode layers fixed.
    """
    if is_custom(model.kind):
        example = example or (lambda: torch.ones(2, *sample_shape, dtype=sample_dtype))
        return _build_custom(model, sample_shape, num_outputs, example, seed, keeps_frozen_statistics)
    if example:
        raise BadInput(
            f"model.kind = {model.kind}: takes one tensor, and samples have several; use a custom model"
        )
    if model.kind in ("cnn", "resnet20", "vit") and len(sample_shape) != 3:
        raise BadInput(f"model.kind = {model.kind}: samples of shape {sample_shape} are not images; use mlp")
    module, x = _build_network(model, sample_shape, num_outputs, seed)
    if model.local:  # none is frozen: the biases of experts change without a gradient
        return flatten(module, model, changing=named_tensors(module))
    return FlatModel(module, x)


class _Networks(dict[object, tuple[bytes, torch.Tensor]]):
    """The small built-in networks of a worker: each pickled without values, and its initial parameters."""


class _SkipInitialisation(TorchFunctionMode):
    """Context manager in which the constructors of layers leave their weights uninitialised.

    On meta tensors, the functions of `nn.init` import SymPy, which takes half a second in each process.
    """

    def __torch_function__(
        self,
        func: Callable[..., object],
        types: object,
        args: tuple[object, ...] = (),
        kwargs: dict[str, object] | None = None,
    ) -> object:
        kwargs = kwargs or {}
        if getattr(func, "__module__", None) == nn.init.__name__:
            return kwargs["tensor"]
        return func(*args, **kwargs)


def _build_network(
    model: Model, sample_shape: tuple[int, ...], num_outputs: int, seed: int
) -> tuple[nn.Module, torch.Tensor]:
    """Return a built-in network and the vector of its parameters; the devices of a worker get copies."""
    built = of_worker(_Networks)
    key = (model.model_dump_json(), sample_shape, num_outputs, seed)
    if built and key in built:
        # Unpickling copies the layers without running their constructors again.
        module = pickle.loads(built[key][0])  # noqa: S301  # these bytes never leave this process
        x = built[key][1].clone()
        _become_views_(module, x.data)
        return module, x
    with torch.device("meta"), _SkipInitialisation():  # shapes only: allocates and draws nothing
        module = NETWORKS[model.kind](model, sample_shape, num_outputs)
    size = sum(p.numel() for p in module.parameters())
    subject = f"model.kind = {model.kind}: {size:,} parameters"
    require_free_memory(size * torch.float32.itemsize, subject, "use a smaller model")
    x = torch.zeros(size)
    shapes = pickle.dumps(module) if built is not None and size <= MAX_COPIED_VALUES else None
    # With `data`, autograd does not take the writes of an overlapped exchange to x for changed parameters.
    _become_views_(module, x.data)
    initialise_(module, torch.Generator().manual_seed(sub_seed(seed, Purpose.PARAMETERS)))
    if built is not None and shapes:
        built[key] = shapes, x.clone()
    return module, x


def _build_custom(
    model: Model,
    sample_shape: tuple[int, ...],
    num_outputs: int,
    example: Callable[[], Inputs],
    seed: int,
    keeps_frozen_statistics: bool,
) -> FlatModel:
    """Build the module of a user's function for such samples, with the parameters that it gave itself.

    The global generator has the experiment's seed meanwhile. Raises BadInput for a module that gossip cannot
    average.
    """
    options, where = thaw(model.options), f"model.kind = {short(model.kind)}"
    given = {"sample_shape": sample_shape, "num_classes": num_outputs, "num_outputs": num_outputs}
    with seeded(sub_seed(seed, Purpose.PARAMETERS), part=model.kind):
        module = call("model.kind", model.kind, given, options)
        if not isinstance(module, nn.Module):
            raise BadInput(f"{where}: returns {type(module).__name__}; return a torch.nn.Module")
        if any(map(is_lazy, module.parameters())):
            _size_lazy_layers_(module, example())
        begin_training_(module, keeps_frozen_statistics=keeps_frozen_statistics)
        changing = _changing_buffers(module, example)
        layers_called = _layers_called(module, example) if LAST_LAYER in model.local else []
    return flatten(module, model, changing=changing, saves_frozen=True, layers_called=layers_called)


def _layers_called(module: nn.Module, example: Callable[[], Inputs]) -> list[nn.Module]:
    """Return the layers that have weight matrices, in the order in which a forward pass uses them.

    The list is empty if the forward pass fails, as when only a custom task knows how to call the model.
    """
    layers = reversed(list(module.modules()))  # a layer comes after its parametrisations, and so owns them
    owners = {one: layer for layer in layers for one in own_tensors(layer) if one.ndim > 1}
    called: list[nn.Module] = []

    class Recorder(TorchFunctionMode):
        def __torch_function__(
            self,
            func: Callable[..., object],
            types: object,
            args: Sequence[object] = (),
            kwargs: dict[str, object] | None = None,
        ) -> object:
            result = func(*args, **(kwargs or {}))
            tensors = [one for one in (*args, *(kwargs or {}).values()) if isinstance(one, torch.Tensor)]
            used = [owners[one] for one in tensors if one in owners]
            if len(used) < len(tensors):
                called.extend(used)
            elif used and isinstance(result, torch.Tensor):  # such as a normalised or transposed weight
                owners[result] = used[0]
            return result

    with evaluating(module), on_trial(module), torch.no_grad(), suppress(Exception):
        inputs = example()
        with Recorder():
            forward(module, inputs)
        return called
    return []


def _size_lazy_layers_(module: nn.Module, x: Inputs) -> None:
    """Pass a single sample: dropout draws for each, before later lazy layers draw their weights."""
    with ExitStack() as stack:
        for norm in filter(tracks_statistics, module.modules()):
            stack.enter_context(evaluating(norm))
        stack.enter_context(on_trial(module))
        forward(module, x[:1] if isinstance(x, torch.Tensor) else x)


def _changing_buffers(module: nn.Module, example: Callable[[], Inputs]) -> set[str]:
    """Return the buffers that a batch changes, such as running means."""
    if not list(module.buffers()):
        return set()
    # A task may call its model in another way; whether they fit is for the trial of a gradient to say.
    with on_trial(module) as changed, torch.no_grad(), suppress(Exception):
        x = example()  # a trained model is also built where its data are not
        if isinstance(x, torch.Tensor) and x.is_floating_point():
            x = torch.rand_like(x)  # ones would leave a mean square of 1 as it is
        forward(module, x)
    return changed


def _become_views_(module: nn.Module, x: torch.Tensor) -> None:
    """Replace all parameters by views of x, in order; layers that share a parameter share its view."""
    start, views = 0, dict[nn.Parameter, nn.Parameter]()
    for layer in module.modules():
        for name, p in list(layer.named_parameters(recurse=False, remove_duplicate=False)):
            if p not in views:
                view = x[start : start + p.numel()].view(p.shape)
                views[p] = nn.Parameter(view, requires_grad=p.requires_grad)
                start += p.numel()
            setattr(layer, name, views[p])
