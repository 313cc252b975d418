"""A trial of the guarantee before a private run.

Clipping bounds the effect of a sample only if the sample changes nothing but its own gradient. The trial
replaces samples, and compares the gradients of the others and the whole state of model and task.
"""

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import NoReturn

import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from node.learning.global_state.seeded import seeded
from node.learning.inputs import leaves, map_tensors
from node.learning.model.modes import evaluating
from node.learning.privacy.library import opacus
from node.learning.privacy.sample_gradients import SampleGradients
from node.learning.privacy.steps import read_parts, select
from node.learning.source import SampleSource
from node.learning.task import Samples, Task, overrides
from node.workloads.data.collate import have_one_shape, row_shapes
from node.workloads.privacy_state import State
from protocol.components.loader import short
from protocol.data.schema import Schema
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment

NUM_SAMPLES = 8
NUM_CANDIDATES = 32
"""Samples that are read to find some of one shape."""
NUM_COLLATIONS = 8
"""Seeds with which a collate function is tried, since it may mix only some batches."""
TOLERANCE = 1e-3
"""Relative difference that rounding explains."""
OUTLIER_FACTOR = -1000.0
NOT_PRIVATE = {
    "batches": "draws its own batches",
    "prepare": "prepares all samples together",
    "state_dict": "keeps a state beside the model",
}
"""Methods of a task through which samples get past the noise."""


def try_privacy(
    experiment: Experiment, task: Task, module: nn.Module, samples: SampleSource, schema: Schema
) -> None:
    """Raise BadInput if a sample changes more than its own gradient.

    The module must not have seen samples, and is of no use afterwards.
    """
    of_task = f"task.kind = {short(experiment.task.kind)}"
    of_model = f"model.kind = {short(experiment.model.kind)}"
    for method, what in NOT_PRIVATE.items():
        if overrides(task, method):
            _refuse(of_task, what, f"avoid {method}()")
    if schema.labels.kind == "tokens":
        _refuse(of_task, "takes a mean over tokens, not over samples", "give each sample one label")
    _check_layers(of_model, module)
    # From all over the samples, which may be sorted by class.
    rows = torch.linspace(0, len(samples) - 1, NUM_CANDIDATES).long()
    rows = rows.view(NUM_SAMPLES, -1).T.flatten()
    singles = {row: part for row in rows.tolist() for part in read_parts(task, samples, torch.tensor([row]))}
    if not singles:
        _refuse(of_task, f"has only ignored labels in {len(rows)} samples", "leave out unlabelled samples")
    if schema.form.is_collated:
        _check_collation(f"data.kind = {short(experiment.data.kind)}", samples, singles)
    try:
        _Trial(task, module, of_task, of_model).run(list(singles.values()))
    except HearsayError:
        raise
    except Exception as error:  # noqa: BLE001  # the hooks do not work with all that a user's code may do
        reason = str(error).partition("\n")[0].partition(". ")[0]
        remedy = (
            "set inplace=False in its layers" if "inplace" in reason else "use layers that Opacus supports"
        )
        _refuse(of_model, f"does not let Opacus compute per-sample gradients ({reason})", remedy)


def _check_layers(where: str, module: nn.Module) -> None:
    unsupported = opacus("validators").ModuleValidator
    for name, layer in module.named_modules():
        kind = type(layer).__name__
        if isinstance(layer, _BatchNorm) and (layer.training or layer.running_mean is None):
            _refuse(where, f"mixes the samples of a batch in {name} ({kind})", "use GroupNorm or LayerNorm")
        if isinstance(layer, nn.Embedding | nn.EmbeddingBag):  # its rows may exceed max_norm only later
            if layer.max_norm is not None:
                _refuse(where, f"rescales the rows of {name} that samples look up", "set max_norm=None")
            if layer.scale_grad_by_freq:
                _refuse(where, f"counts a batch's tokens in {name}", "set scale_grad_by_freq=False")
        is_trained = any(p.requires_grad for p in layer.parameters(recurse=False))
        if is_trained and type(layer) in unsupported.VALIDATORS and unsupported.validate(layer):
            remedy = "replace it by opacus.validators.ModuleValidator.fix(model)"
            _refuse(where, f"has {name} ({kind}), which Opacus does not support", remedy)


def _check_collation(where: str, samples: SampleSource, singles: dict[int, Samples]) -> None:
    """Refuse a collate function that mixes samples: private steps give it one at a time, to no effect."""
    first, *others = _most_alike(singles)
    for seed in range(NUM_COLLATIONS if others else 0):
        copies, again, mixed = (
            samples.batch(torch.tensor([first, *rest]), seed)
            for rest in ([first] * len(others), [first] * len(others), others)
        )
        if not have_one_shape([copies, again, mixed]) or not _begin_alike(copies, again):
            return  # it pads, or has a random generator of its own
        # It may sort its batch.
        if not any(_begin_alike(copies, select(mixed, slice(k, None))) for k in range(len(mixed.y))):
            _refuse(where, "has a `collate` function that mixes samples", "transform each sample separately")


def _begin_alike(one: Samples, other: Samples) -> bool:
    pairs = zip(leaves(tuple(one)), leaves(tuple(other)), strict=True)
    return all(_are_close(a[0].double(), b[0].double(), a[0].double().norm()) for a, b in pairs)


def _most_alike(singles: dict[int, Samples]) -> list[int]:
    """Return the keys of the largest group of samples that make a batch without padding."""
    groups: dict[Hashable, list[int]] = {}
    for key, one in singles.items():
        shapes = row_shapes(one)
        groups.setdefault(key if shapes is None else tuple(shapes), []).append(key)
    return max(groups.values(), key=len)[:NUM_SAMPLES]


@dataclass(frozen=True)
class _Outcome:
    """What a step and the following one have done."""

    gradients: torch.Tensor
    """Sketch of the gradient of each sample."""
    state: dict[str, Hashable]
    next_gradients: torch.Tensor


class _Trial:
    """Takes steps on different batches, always from the same state."""

    def __init__(self, task: Task, module: nn.Module, of_task: str, of_model: str) -> None:
        self._task, self._module, self._of_task, self._of_model = task, module, of_task, of_model
        self._gradients = SampleGradients(module, 1.0)
        generator = torch.Generator().manual_seed(0)
        self._directions = [torch.randn(p.numel(), generator=generator) for p in self._gradients.parameters]
        for p, direction in zip(self._gradients.parameters, self._directions, strict=True):
            if not p.any():  # a gate or an adapter that begins at zero would hide what lies behind it
                p.detach().copy_(0.01 * direction.view_as(p))
        self._state = State({"": module, "task": task})

    def run(self, singles: list[Samples]) -> None:
        """Try samples, each of which is a batch of its own; raises BadInput."""
        alike = [singles[k] for k in _most_alike(dict(enumerate(singles)))]
        is_stacked = have_one_shape(alike)  # other samples never share a pass through the model
        batch = _concatenated((alike * NUM_SAMPLES)[:NUM_SAMPLES]) if is_stacked else alike[0]
        if is_stacked and not self._is_mean(batch):
            what = "has a loss that is not the mean of the per-sample losses"
            _refuse(self._of_task, what, "return that mean")
        self._check_sum(batch)
        for seed, (kept, neighbour) in enumerate(_neighbours(batch) if is_stacked else ()):
            self._check_replacement(batch, neighbour, kept, seed)
        # Other lengths and fewer samples may grow a cache or be noted, as long as that has no effect.
        usual, released = self._step(batch, batch), self._module.state_dict().keys()
        by_size = sorted(singles, key=lambda one: sum(x.numel() for x in leaves(one.x) if torch.is_tensor(x)))
        for single in by_size[0], by_size[-1]:
            other = self._step(single, batch)
            self._compare_states(usual, other, [name for name in usual.state if name in released])
            self._compare_gradients(usual.next_gradients, other.next_gradients, "earlier batches")

    @torch.no_grad()
    def _is_mean(self, batch: Samples) -> bool:
        with evaluating(self._module) as module:  # without dropout
            whole = self._task.loss(module, _copy(batch))
            alone = torch.stack(
                [self._task.loss(module, select(batch, slice(k, k + 1))) for k in range(NUM_SAMPLES)]
            )
        if not alone.isfinite().all():
            _refuse(
                self._of_model,
                "has a loss that is not finite for a single sample",
                "process samples independently",
            )
        return _are_close(whole, alone.mean(), alone.abs().mean())

    def _check_sum(self, batch: Samples) -> None:
        """Check that the gradients of samples add up to that of the batch, and that no buffer changes."""
        self._state.restore_()
        buffers = {name: one.to_dense().clone() for name, one in self._module.named_buffers()}
        with seeded(0):
            gradients = self._gradients.compute(self._task, _copy(batch))[1]
        for name, now in self._module.named_buffers():
            # Even a counter shows whether a batch was empty. A buffer of another shape is a cache.
            before = buffers.get(name, now)
            if before.shape == now.shape and not torch.equal(before, now.to_dense()):
                self._refuse_state(name)
        names = {p: name for name, p in self._module.named_parameters()}
        size = torch.stack([each.norm() for each in gradients]).norm() / len(batch.y)
        for p, each in zip(self._gradients.parameters, gradients, strict=True):
            whole = torch.zeros_like(p) if p.grad is None else p.grad.to_dense()
            if len(each) != len(batch.y) or not _are_close(each.mean(0), whole, size):
                remedy = "use it only in its own layer, on inputs that begin with the samples, or freeze it"
                _refuse(
                    self._of_model, f"does not let Opacus compute per-sample gradients for {names[p]}", remedy
                )

    def _check_replacement(self, batch: Samples, neighbour: Samples, kept: int, seed: int) -> None:
        usual = self._step(batch, batch, seed)
        try:
            other = self._step(neighbour, batch, seed)
        except AssertionError, BadInput, RuntimeError, ValueError:
            return  # the model rejects values that were made up, such as pixels above 1
        # What differs between equal steps, such as a timer, does not come from the samples.
        again = self._step(batch, batch, seed) if other.state != usual.state else usual
        names = [name for name in usual.state | other.state if usual.state.get(name) == again.state.get(name)]
        self._compare_states(usual, other, names)
        self._compare_gradients(
            usual.gradients[[kept]], other.gradients[[kept]], "the other samples of its batch"
        )
        self._compare_gradients(usual.next_gradients, other.next_gradients, "earlier batches")

    def _step(self, batch: Samples, next_batch: Samples, seed: int = 0) -> _Outcome:
        self._state.restore_()
        for p in self._gradients.parameters:  # Opacus still waits for the backward pass after an error
            vars(p)["_forward_counter"] = 0
        gradients = self._sketch(batch, seed)
        return _Outcome(gradients, self._state.checksums(), self._sketch(next_batch, seed))

    def _sketch(self, batch: Samples, seed: int) -> torch.Tensor:
        """Return norm and a random projection of each gradient, shape (num_samples, 2 num_tensors).

        They change with the gradient, and take far less memory.
        """
        with seeded(seed):  # the same dropout
            gradients = [
                each.reshape(len(each), -1) for each in self._gradients.compute(self._task, _copy(batch))[1]
            ]
        projections = (each @ one.to(each) for each, one in zip(gradients, self._directions, strict=True))
        return torch.stack([*(each.norm(dim=1) for each in gradients), *projections], 1)

    def _compare_states(self, one: _Outcome, other: _Outcome, names: Sequence[str]) -> None:
        for name in names:
            if one.state.get(name) != other.state.get(name):
                self._refuse_state(name)

    def _compare_gradients(self, one: torch.Tensor, other: torch.Tensor, cause: str) -> None:
        if not _are_close(one, other, one.norm()):
            _refuse(
                self._of_model, f"lets a sample's gradient depend on {cause}", "process samples independently"
            )

    def _refuse_state(self, name: str) -> NoReturn:
        is_of_task = name.startswith("task.") and not hasattr(self._module, "task")
        where = self._of_task if is_of_task else self._of_model
        _refuse(where, f"keeps statistics of the samples in {name}", "leave it unchanged during training")


def _neighbours(batch: Samples) -> Iterator[tuple[int, Samples]]:
    """Yield batches that keep one sample, with its place; the others become copies, outliers or zeros."""
    for kept in 0, NUM_SAMPLES - 1:
        yield kept, select(batch, torch.full((NUM_SAMPLES,), kept))
    for kept, factor in (0, OUTLIER_FACTOR), (NUM_SAMPLES - 1, -OUTLIER_FACTOR), (0, 0.0):
        neighbour = _copy(batch)
        for one in leaves(neighbour.x):
            if one.is_floating_point() or not factor:
                one[torch.arange(NUM_SAMPLES) != kept] *= factor if one.is_floating_point() else False
        yield kept, neighbour


def _concatenated(batches: Sequence[Samples]) -> Samples:
    tensors = map(torch.cat, zip(*(leaves(tuple(one)) for one in batches), strict=True))
    return Samples(*map_tensors(lambda _: next(tensors), tuple(batches[0])))


def _copy(batch: Samples) -> Samples:
    """Return a copy for a model that changes its inputs in place."""
    return Samples(*map_tensors(torch.clone, tuple(batch)))


def _are_close(one: torch.Tensor, other: torch.Tensor, size: torch.Tensor) -> bool:
    return bool((one - other).norm() <= TOLERANCE * size)


def _refuse(where: str, what: str, remedy: str) -> NoReturn:
    raise BadInput(f"{where}: {what}, so its steps cannot be private; {remedy}, or leave out [privacy]")
