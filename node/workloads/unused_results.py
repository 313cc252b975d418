"""Finds results of a custom model, task, optimiser or number format that a run does not use."""

from collections.abc import Iterator, Mapping, Sized
from contextlib import suppress

import numpy as np
import torch
from torch.optim.lr_scheduler import LRScheduler

from node.learning.global_state.seeded import seeded
from node.learning.model.flat_model import FlatModel
from node.learning.model.modes import on_trial
from node.learning.optimiser import custom_optimiser
from node.learning.source import SampleSource
from node.learning.supervised import Supervised
from node.learning.task import Task, overrides
from node.workloads.tasks import create_task
from node.workloads.trained import build_untrained
from protocol.components.loader import call, short
from protocol.data.schema import Schema
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Training
from protocol.host.progress import report_progress
from protocol.wire.codecs.number_format import NumberFormat

MAX_BATCHES = 1000
"""A task that yields more batches in a round than this, or than it has samples, counts as endless."""


def unused_results(
    experiment: Experiment, task: Task, samples: SampleSource, schema: Schema
) -> tuple[str, ...]:
    """Return a warning for each result of a custom component that is dropped; task: that of the device.

    The components are created anew, so the run is not affected.
    """
    training, lines = experiment.training, list[str]()
    reads_logits = (
        is_custom(experiment.model.kind)
        and isinstance(task, Supervised)
        and not is_custom(experiment.task.kind)
    )
    has_batches = is_custom(experiment.task.kind) and overrides(task, "batches") and not training.is_adaptive
    # The rounds explain errors in a user's code, with their context.
    with seeded(experiment.seed), suppress(Exception):
        if is_custom(experiment.codec.kind):
            lines += _wide_codes(experiment)
        if reads_logits or has_batches or is_custom(training.optimiser):
            model = build_untrained(experiment, schema)
            lines += _scheduler(model, training) if is_custom(training.optimiser) else ()
            with on_trial(model.module):  # a function may return the same layers to the run
                lines += _other_outputs(experiment, model, samples) if reads_logits else ()
                lines += _surplus_batches(experiment, model, samples) if has_batches else ()
    return tuple(lines)


def _wide_codes(experiment: Experiment) -> Iterator[str]:
    codec = experiment.codec
    own = call("codec.kind", codec.kind, {}, thaw(codec.options))
    assert isinstance(own, NumberFormat)
    codes = np.asarray(own.encode(np.linspace(-1, 1, 1001, dtype=np.float32), np.random.default_rng(0)))
    if (codes % 1).any() or int(codes.max()) - int(codes.min()) > np.iinfo(np.uint8).max:
        yield (
            f"codec.kind = {short(codec.kind)}: encode returns {codes.dtype} from {codes.min():g} to "
            f"{codes.max():g}, of which only the lowest byte of the integer part is sent; return uint8"
        )


def _scheduler(model: FlatModel, training: Training) -> Iterator[str]:
    optimiser = custom_optimiser(training.optimiser, model, training)
    has_scheduler = any("initial_lr" in group for group in optimiser.param_groups)  # each of torch's sets it
    is_of_torch = type(optimiser).__module__.startswith("torch.")
    may_step_it = (
        optimiser._optimizer_step_pre_hooks
        or optimiser._optimizer_step_post_hooks
        or (not is_of_torch and any(isinstance(one, LRScheduler) for one in vars(optimiser).values()))
    )
    if has_scheduler and not may_step_it:
        yield (
            f"training.optimiser = {short(training.optimiser)}: its scheduler is not used, and leaves the "
            f"learning rate at {float(optimiser.param_groups[0]['lr']):g}; use training.schedule and "
            f"training.warmup_steps, or step it in a hook of register_step_post_hook"
        )


def _other_outputs(experiment: Experiment, model: FlatModel, samples: SampleSource) -> Iterator[str]:
    returned: list[object] = []
    batch = samples.batch(torch.arange(min(len(samples), 2)))
    with model.module.register_forward_hook(lambda _module, _x, outputs: returned.append(outputs)):
        create_task(experiment.task).loss(model.module, batch)
    outputs = returned[-1]
    if isinstance(outputs, torch.Tensor):
        return
    fields = outputs if isinstance(outputs, Mapping) else getattr(outputs, "_asdict", lambda: vars(outputs))()
    if names := [name for name, value in fields.items() if name != "logits" and _has_gradient(value)]:
        yield (
            f"model.kind = {short(experiment.model.kind)}: its outputs {', '.join(names)} are not used: "
            f"task.kind = {experiment.task.kind} reads only logits; a custom task can add them to its loss"
        )


def _has_gradient(value: object) -> bool:
    if isinstance(value, list | tuple):
        return any(map(_has_gradient, value))
    return isinstance(value, torch.Tensor) and value.requires_grad


def _surplus_batches(experiment: Experiment, model: FlatModel, samples: SampleSource) -> Iterator[str]:
    """Yield a line if a round has a finite number of batches, and more of them than local steps."""
    task, generator = create_task(experiment.task), torch.Generator().manual_seed(experiment.seed)
    copied = samples.batch(torch.arange(len(samples)))  # a task may change its data in place
    data, steps = task.prepare(copied, generator), experiment.training.steps_per_round(len(samples))
    passes, count = list[None](), 0
    with model.module.register_forward_pre_hook(lambda *_: passes.append(None)):
        batches = task.batches(model.module, data, generator)
        if isinstance(batches, Sized):
            count = len(batches)
        else:
            for count, _ in enumerate(batches or (), 1):
                report_progress()
                # Counting the batches that the model draws would take too long.
                if count > max(steps, 0 if passes else min(len(data.y), MAX_BATCHES)):
                    return
    if count > steps:
        yield (
            f"task.kind = {short(experiment.task.kind)}: batches yields {count:,} batches in a round, of "
            f"which only the first {steps:,} are used; raise training.local_steps, or yield fewer"
        )
