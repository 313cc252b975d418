"""The callback for Lightning's `Trainer`."""

import os
import sys
from collections.abc import Callable, Mapping
from importlib.util import find_spec
from math import ceil, inf, isfinite
from typing import TYPE_CHECKING, Any

import torch

from hearsay.callbacks.base import BaseCallback
from hearsay.callbacks.lightning_steps import (
    has_fixed_order,
    skip_to,
    skip_within_epoch,
    steps_to_events,
    stride_of,
)
from hearsay.callbacks.metrics import evaluation_metrics
from hearsay.peer import Peer
from protocol.host.notes import warn

# Lightning has two packages, and a trainer takes only the callbacks of its own.
if TYPE_CHECKING or (
    "lightning" in sys.modules or ("pytorch_lightning" not in sys.modules and find_spec("lightning"))
):
    from lightning.pytorch import Callback, LightningModule, Trainer
    from lightning.pytorch.callbacks import Checkpoint, EarlyStopping, Timer
else:
    from pytorch_lightning import Callback, LightningModule, Trainer
    from pytorch_lightning.callbacks import Checkpoint, EarlyStopping, Timer

_AVERAGING = ("WeightAveraging", "StochasticWeightAveraging")
"""The callbacks that end with an average over time, by name, since older releases lack the first."""


class LightningCallback(BaseCallback, Callback):
    """A callback that makes a `Trainer` of Lightning one device of a run.

    Pass it as `Trainer(..., callbacks=[hearsay.LightningCallback()])`. It joins the run when training
    starts, counts the steps, logs the loss and the metrics of training and validation, and adds the peer's
    state to checkpoints. With an invitation, all processes of the trainer are one device.

    Args:
        file: An experiment file or an invitation; see `join`.
        keep_open: Whether the device stays in the run until `peer.close()` or the end of the script, so
            that evaluations after training are recorded. By default it does so under `hearsay launch`.
        **options: Keyword arguments of `join`, such as `num_samples`.
    """

    peer: Peer | None
    """The peer, from the start of training on."""

    def __init__(
        self, file: str | os.PathLike[str] | None = None, *, keep_open: bool | None = None, **options: Any
    ) -> None:
        super().__init__(file, keep_open=keep_open, **options)
        self._saved: dict[str, Any] = {}
        self._monitored = set[str]()
        self._has_skipped = False
        self._global_step = self._num_samples = self._first_step = 0

    def on_train_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Join the run, and continue from the checkpoint from which the trainer does."""
        callbacks = trainer.callbacks  # type: ignore[attr-defined]
        monitors = [one for one in callbacks if isinstance(getattr(one, "monitor", None), str)]
        plateaus = [one for one in trainer.lr_scheduler_configs if one.reduce_on_plateau and one.monitor]
        self._monitored = {one.monitor for one in monitors + plateaus} - {"step", "epoch"}
        model = pl_module
        if trainer.world_size > 1:
            model = trainer.model  # type: ignore[assignment]
        peer = self._join(
            model,
            trainer.optimizers,
            decides=bool(self._monitored),
            num_ranks=trainer.world_size,
            has_checkpoint=bool(self._saved) or trainer.global_step > 0,
            planned_steps=_planned_steps(trainer),
        )
        has_average = any(kind.__name__ in _AVERAGING for one in callbacks for kind in type(one).__mro__)
        self._ends_exactly = has_average and peer._can_average_exactly
        saved, self._saved = self._saved, {}
        peer.load_state_dict(saved)
        interval = (trainer.val_check_batch or 0) / trainer.accumulate_grad_batches
        interval = ceil(interval) * (trainer.check_val_every_n_epoch or 1) if isfinite(interval) else 0
        self._global_step, self._first_step = trainer.global_step, self._steps_of_run(interval)
        self._rejoin_at(trainer.global_step // stride_of(trainer), self._first_step)
        if self._agrees:  # early stopping must find the mean, wherever the user has listed it
            own = callbacks.index(self) + 1
            callbacks[:own] = sorted(callbacks[:own], key=monitors.__contains__)

    def on_train_batch_start(
        self, trainer: Trainer, pl_module: LightningModule, batch: object, batch_idx: int
    ) -> None:
        """Skip the steps that a restarted trainer has missed, or for which a round has no time."""
        if self._first_step:  # until now, the trainer would have reset its counters
            skip_to(trainer, self._first_step)
            self._first_step = 0
        begins_step = trainer.fit_loop.epoch_loop.batch_idx % trainer.accumulate_grad_batches == 0
        is_due = begins_step and self._is_last_step_due()
        if is_due and (num_steps := self._skip_steps(steps_to_events(trainer))):
            skip_within_epoch(trainer, num_steps)
            if not self._has_skipped and has_fixed_order(trainer):
                warn(
                    "training.local_wall_s shortens the epochs of this device, and its data loader does not "
                    "shuffle, so the last batches are never used; pass shuffle=True"
                )
            self._has_skipped = True
        self._global_step = trainer.global_step

    def on_train_batch_end(
        self, trainer: Trainer, pl_module: LightningModule, outputs: object, batch: object, batch_idx: int
    ) -> None:
        """Count a step, unless the trainer has only accumulated gradients."""
        self._num_samples += _batch_size(batch)
        if self.peer is None or trainer.global_step == self._global_step:
            return
        loss = outputs.get("loss") if isinstance(outputs, Mapping) else outputs
        # The trainer has divided the loss by the number of batches in a step.
        loss = loss * trainer.accumulate_grad_batches if isinstance(loss, torch.Tensor) else None
        has_ended = self.peer._step(loss, self._num_samples or None)
        self._global_step, self._num_samples = trainer.global_step, 0
        is_last = (
            trainer.current_epoch + 1 == trainer.max_epochs
            and trainer.fit_loop.epoch_loop._num_ready_batches_reached()
        )
        if is_last or 0 <= trainer.max_steps <= trainer.global_step:
            self._after_last_step()
            has_ended = True
        if has_ended:
            self._record_training(trainer, of_epoch=False)
        if self._is_preempted and not trainer.received_sigterm:  # only another rank got the signal
            trainer.should_stop = True

    def on_train_epoch_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Record the training metrics of the last epoch, to which the module's own hook may have added."""
        self._record_training(trainer, of_epoch=True)

    def on_validation_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """End the round, if the validation decides something."""
        self._apply_exchange()
        if self._agrees and self._monitored - _training_metrics(trainer):
            self._before_evaluation()

    def on_validation_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Record the metrics whose names begin with `val`, then replace monitored ones by their means."""
        if not trainer.sanity_checking:
            self._record(trainer, "val_", "val/", "valid_")
        if self._is_training:
            self._share(trainer, self._monitored - _training_metrics(trainer))

    def on_train_epoch_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Replace monitored training metrics by their means."""

        def share(hook: str | None = None) -> None:
            if names := self._monitored & _training_metrics(trainer, hook):
                self._before_evaluation()
                self._share(trainer, names)

        if trainer.checkpoint_callbacks:
            self._apply_exchange()
        share()
        if self._agrees or self._agreed:  # the module's own hook follows this one, and may log more
            _before_decisions(trainer, lambda: share("on_train_epoch_end"))

    def on_test_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Record the metrics whose names begin with `test`."""
        self._record(trainer, "test_", "test/")

    def on_train_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        """Leave the run, unless it is kept open. Later callbacks may still replace the weights."""
        self._record_training(trainer, of_epoch=True)
        callbacks = trainer.callbacks  # type: ignore[attr-defined]
        if callbacks[-1] is self:
            self._end_training()
        else:
            callbacks.append(_AtTrainEnd(self._end_training))  # the trainer is going through this list

    def on_exception(self, trainer: Trainer, pl_module: LightningModule, exception: BaseException) -> None:
        """Leave the run during training; the other devices continue."""
        if self.peer is not None and self._is_training:
            self._is_training = self._agrees = False
            if trainer.received_sigterm:  # its SystemExit has no code, and would count as the end of the loop
                self.peer._sigterm.terminated.set()
            self.peer.__exit__(type(exception), exception, None)

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the peer, for the trainer's checkpoint."""
        return self.peer.state_dict() if self.peer else {}

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Keep a state until training starts."""
        self._saved = state_dict

    def _record(self, trainer: Trainer, *prefixes: str) -> None:
        # With on_step, Lightning adds copies with these endings.
        logged = {k: v for k, v in trainer.callback_metrics.items() if not k.endswith(("_epoch", "_step"))}
        self._log(evaluation_metrics(logged, *prefixes))

    def _record_training(self, trainer: Trainer, *, of_epoch: bool) -> None:
        logged = [one.meta for one in trainer.fit_loop.epoch_loop._results.values()]
        if of_epoch:
            names = [meta.forked_name(on_step=False) for meta in logged if meta.on_epoch]
        else:
            names = [meta.name for meta in logged if meta.on_step]
        values = trainer.callback_metrics if names else {}
        self._log_training({name: values[name] for name in names if name in values})

    def _share(self, trainer: Trainer, names: set[str]) -> None:
        metrics = trainer.callback_metrics
        for name, mean in self._agree(
            {name: metrics[name].item() for name in names & metrics.keys()}
        ).items():
            metrics[name].data.fill_(mean)  # in place, since each access refills the dict from a cache


class _AtTrainEnd(Callback):
    """Calls a function after all other callbacks, once."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def on_train_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        trainer.callbacks.remove(self)  # type: ignore[attr-defined]
        self._action()


def _before_decisions(trainer: Trainer, action: Callable[[], None]) -> None:
    """Call a function once, between the module's `on_train_epoch_end` and those that decide by a metric.

    Only two classes are called there, and a further instance would become `trainer.checkpoint_callback`.
    """
    callbacks = trainer.callbacks  # type: ignore[attr-defined]
    first = next((one for one in callbacks if isinstance(one, Checkpoint | EarlyStopping)), None)
    if first is None or "on_train_epoch_end" in vars(first):
        return

    def hook(trainer: Trainer, pl_module: LightningModule) -> None:
        del vars(first)["on_train_epoch_end"]
        action()
        first.on_train_epoch_end(trainer, pl_module)

    vars(first)["on_train_epoch_end"] = hook


def _training_metrics(trainer: Trainer, hook: str | None = None) -> set[str]:
    logged = [one for one in trainer.fit_loop.epoch_loop._results.values() if hook in (None, one.meta.fx)]
    return {one.meta.name + ending for one in logged for ending in ("", "_step", "_epoch")}


def _planned_steps(trainer: Trainer) -> int | None:
    """Return the steps of the whole fit; None if a clock or a stream of data ends it."""
    if any(isinstance(one, Timer) for one in trainer.callbacks):  # type: ignore[attr-defined]
        return None
    steps = trainer.estimated_stepping_batches
    return int(steps) if 0 < steps < inf else None


def _batch_size(batch: object) -> int:
    """Return the samples in a batch, or 0 if its first tensor does not show them."""
    if isinstance(batch, torch.Tensor):
        return len(batch) if batch.ndim else 0
    parts = batch.values() if isinstance(batch, Mapping) else batch if isinstance(batch, list | tuple) else ()
    return next(filter(None, map(_batch_size, parts)), 0)
