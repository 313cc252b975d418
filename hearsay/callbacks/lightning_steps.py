"""Moves a `Trainer` of Lightning past steps that it does not take. Lightning has no interface for that."""

import sys
from collections.abc import Iterator
from math import ceil, isfinite
from typing import TYPE_CHECKING

from torch.utils.data import SequentialSampler

from hearsay.callbacks.schedulers import advance_

if TYPE_CHECKING:
    from lightning.pytorch import Trainer


def stride_of(trainer: "Trainer") -> int:
    """Return by how much a step raises `global_step`, which counts for each optimiser."""
    return 1 if trainer.lightning_module.automatic_optimization else len(trainer.optimizers)


def skip_to(trainer: "Trainer", step: int) -> None:
    """Advance counters and schedulers, so that the batch that has begun follows this step."""
    accumulated = trainer.accumulate_grad_batches
    stride = stride_of(trainer)
    epoch_steps = ceil(_epoch_batches(trainer) / accumulated)
    limits = trainer.max_steps // stride, (trainer.max_epochs or 0) * epoch_steps
    step = min([step, *(limit - 1 for limit in limits if limit > 0)])
    if (steps := step - trainer.global_step // stride) > 0:
        epochs = max(0, step // epoch_steps - trainer.current_epoch)
        batches = step % epoch_steps * accumulated - trainer.fit_loop.epoch_loop.batch_idx
        _advance(trainer, steps=steps, epochs=epochs, batches=batches)


def skip_within_epoch(trainer: "Trainer", num_steps: int) -> None:
    """Advance counters and schedulers by so many steps, which precede the batch that has begun."""
    _advance(trainer, steps=num_steps, epochs=0, batches=num_steps * trainer.accumulate_grad_batches)


def steps_to_events(trainer: "Trainer") -> Iterator[int]:
    """Yield the steps until the end of the epoch and of training, the next validation and each checkpoint."""
    loop = trainer.fit_loop.epoch_loop
    accumulated = trainer.accumulate_grad_batches
    stride = stride_of(trainer)
    yield ceil((_epoch_batches(trainer) - loop.batch_idx) / accumulated)
    if trainer.max_steps > 0:
        yield ceil((trainer.max_steps - trainer.global_step) / stride)
    if (interval := trainer.val_check_batch) and isfinite(interval):
        batch = loop.total_batch_idx if trainer.check_val_every_n_epoch is None else loop.batch_idx
        yield ceil((interval - batch % interval) / accumulated)
    for callback in trainer.checkpoint_callbacks:
        if every := getattr(callback, "_every_n_train_steps", 0):
            yield ceil((every - trainer.global_step % every) / stride)


def has_fixed_order(trainer: "Trainer") -> bool:
    """Return whether each epoch is known to begin with the same batches."""
    sampler = getattr(trainer.train_dataloader, "sampler", None)
    is_sorted = isinstance(sampler, SequentialSampler) or getattr(sampler, "shuffle", None) is False
    return is_sorted and getattr(trainer.train_dataloader, "batch_size", None) is not None


def _epoch_batches(trainer: "Trainer") -> int:
    return int(min(trainer.num_training_batches, sys.maxsize))


def _advance(trainer: "Trainer", *, steps: int, epochs: int, batches: int) -> None:
    fit = trainer.fit_loop
    loop = fit.epoch_loop
    optimised = loop.manual_optimization.optim_step_progress
    if trainer.lightning_module.automatic_optimization:
        optimised = loop.automatic_optimization.optim_progress.optimizer.step
    for tracker, number in (
        (fit.epoch_progress.total, epochs),
        (fit.epoch_progress.current, epochs),
        (loop.batch_progress.total, epochs * _epoch_batches(trainer) + batches),
        (loop.batch_progress.current, batches),
        (optimised.total, steps * stride_of(trainer)),
    ):
        tracker.load_state_dict({name: count + number for name, count in tracker.state_dict().items()})
    loop._batches_that_stepped += steps
    if (fetcher := fit._data_fetcher) and fetcher.length:
        fetcher.fetched += batches
        fetcher.done = loop.batch_progress.is_last_batch = fetcher.fetched >= fetcher.length
    for one in trainer.lr_scheduler_configs:
        advance_(one.scheduler, (steps if one.interval == "step" else epochs) // one.frequency)
