"""The callback for the `Trainer` of Hugging Face's transformers."""

import os
import sys
from collections.abc import Iterator
from math import ceil
from pathlib import Path
from traceback import walk_stack
from typing import Any
from zipfile import ZipFile

import torch
import transformers
from torch.optim.lr_scheduler import LRScheduler
from transformers import TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_utils import PREFIX_CHECKPOINT_DIR, has_length

from hearsay.callbacks.base import BaseCallback
from hearsay.callbacks.metrics import evaluation_metrics
from hearsay.callbacks.schedulers import advance_
from hearsay.peer import Peer
from protocol.host.notes import note, warn
from protocol.host.storage.decompression import check_size

STATE_FILE = "hearsay_peer.pt"
_SPEEDS = ("runtime", "samples_per_second", "steps_per_second", "model_preparation_time")


class TrainerCallback(BaseCallback, transformers.TrainerCallback):  # type: ignore[misc]  # untyped
    """A callback that makes a `Trainer` of transformers one device of a run.

    Pass it as `Trainer(..., callbacks=[hearsay.TrainerCallback()])`. It joins the run when training starts,
    counts the steps, logs the loss and the metrics of training and evaluations, stores the tokenizer with the
    model, and adds the peer's state to checkpoints. With an invitation, all processes of the trainer are one
    device.

    Args:
        file: An experiment file or an invitation; see `join`.
        keep_open: Whether the device stays in the run until `peer.close()` or the end of the script, so
            that evaluations after training are recorded. By default it does so under `hearsay launch`.
        **options: Keyword arguments of `join`, such as `num_samples`.
    """

    peer: Peer | None
    """The peer, while the device is in the run."""

    def __init__(
        self, file: str | os.PathLike[str] | None = None, *, keep_open: bool | None = None, **options: Any
    ) -> None:
        super().__init__(file, keep_open=keep_open, **options)
        self._global_step = 0
        self._epoch_steps = 0
        self._has_skipped = False
        """If so, the data loader's epochs are not those of the run."""
        self._is_stopping = False
        self._loss_sum: torch.Tensor | None = None
        """The Trainer's running sum, if the device may rest: logged means would include discarded steps."""
        self._sum_before_step: torch.Tensor | float = 0.0

    def on_init_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Give each copy under `hearsay launch` its own output folder, also in a baseline."""
        device, baseline = os.environ.get("HEARSAY_DEVICE"), os.environ.get("HEARSAY_COMPARE")
        own = f"device-{device}-{baseline}" if baseline else f"device-{device}"
        if device and args.output_dir and Path(args.output_dir).name != own:
            args.output_dir = str(Path(args.output_dir, own))
            Path(args.output_dir).mkdir(parents=True, exist_ok=True)
            note(f"the Trainer of device {device} writes to {args.output_dir}, unless you name a path")

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **given: Any
    ) -> None:
        """Join the run, and continue from the trainer's checkpoint, or at the round of a running run."""
        (trainer, checkpoint), loader = _caller(), given["train_dataloader"]
        epoch_steps = ceil(len(loader) / args.gradient_accumulation_steps) if has_length(loader) else 0
        if self._is_training and args.auto_find_batch_size and self.peer and self.peer._rounds:
            step = self._global_step  # the Trainer repeats its loop, with the same model and optimiser
        else:
            decides = bool(args.metric_for_best_model) and args.eval_strategy != "no"
            model = trainer.model_wrapped if trainer and args.world_size > 1 else given["model"]
            collator = getattr(trainer, "data_collator", None)  # `save_model` also falls back on it
            processor = given.get("processing_class")
            peer = self._join(
                model,
                [given["optimizer"]],
                decides=decides,
                num_ranks=args.world_size,
                has_checkpoint=state.global_step > 0,
                planned_steps=state.max_steps,
                processor=getattr(collator, "tokenizer", None) if processor is None else processor,
            )
            file = Path(checkpoint, STATE_FILE) if checkpoint else _state_file(args, state)
            saved = {}
            resumes = state.global_step and peer.rank == 0  # the first rank has the state of the device
            if resumes and file.is_file():
                with ZipFile(file) as archive:
                    check_size(sum(one.file_size for one in archive.infolist()), file.stat().st_size, file)
                saved = torch.load(file, weights_only=True)
            elif resumes and peer.num_devices > 1 and not self._has_returned:
                warn(
                    f"the checkpoint has no {STATE_FILE}, so the run begins at round 0, with one common model"
                )
            peer.load_state_dict(saved)
            step = self._steps_of_run(int(state.eval_steps) if args.eval_strategy == "steps" else epoch_steps)
            self._rejoin_at(state.global_step, step)
        if self.peer and self.peer._may_rest:
            self._loss_sum = getattr(trainer, "_tr_loss", None)
        self._epoch_steps = epoch_steps
        self._has_skipped = False
        self._is_stopping = False
        self._advance(state, given["lr_scheduler"], min(step, state.max_steps - 1) - state.global_step)
        self._global_step = state.global_step

    def _advance(self, state: TrainerState, scheduler: LRScheduler, num_steps: int) -> None:
        """Move the Trainer forward, as if it had taken so many steps."""
        if num_steps <= 0:
            return
        self._has_skipped = True
        state.global_step += num_steps
        advance_(scheduler, num_steps)
        if (trainer := _caller()[0]) is not None:  # it divides sums of losses by the steps since these
            trainer._globalstep_last_logged += num_steps
            trainer._initial_global_step = getattr(trainer, "_initial_global_step", 0) + num_steps

    def _steps_to_events(self, args: TrainingArguments, state: TrainerState) -> Iterator[int]:
        """Yield the steps until the end of training, the next evaluation and the next checkpoint."""
        yield state.max_steps - state.global_step
        for strategy, steps in (args.eval_strategy, state.eval_steps), (args.save_strategy, state.save_steps):
            if interval := {"steps": steps, "epoch": self._epoch_steps}.get(strategy):
                yield int(interval - state.global_step % interval)

    def on_step_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **given: Any
    ) -> None:
        """Skip the steps for which a round has no time, and note the sum of the losses so far."""
        if self._is_last_step_due():
            before = state.global_step
            self._advance(state, given["lr_scheduler"], self._skip_steps(self._steps_to_events(args, state)))
            if interval := {"steps": state.logging_steps, "epoch": self._epoch_steps}.get(
                args.logging_strategy
            ):
                control.should_log |= state.global_step // interval > before // interval
        if self._loss_sum is not None:  # a callback is not given the loss of a step
            self._sum_before_step = self._loss_sum.clone()

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Count a step of the optimiser, and end the round before an evaluation that decides something."""
        if self.peer is not None:
            batch_size = state.train_batch_size if args.auto_find_batch_size else args.train_batch_size
            loss = None if self._loss_sum is None else self._loss_sum - self._sum_before_step
            self.peer._step(loss, batch_size * args.gradient_accumulation_steps)
        self._global_step = state.global_step
        if self._has_skipped and self._epoch_steps:
            state.epoch = state.global_step / self._epoch_steps
            control.should_epoch_stop |= state.epoch.is_integer()
        self._prepare_model(control)
        if state.global_step >= state.max_steps:
            self._after_last_step()
        self._stop_if_preempted(args, control)

    def _prepare_model(self, control: TrainerControl) -> None:
        if control.should_evaluate or control.should_save:
            self._apply_exchange()
        if control.should_evaluate:
            self._before_evaluation()

    def _stop_if_preempted(self, args: TrainingArguments, control: TrainerControl) -> None:
        """Save and stop at once, since the Trainer's own checkpoint after SIGTERM would lack the peer."""
        if self._is_preempted:
            saves = getattr(args, "enable_jit_checkpoint", False) or args.save_strategy != "no"
            control.should_save = saves and not self._is_stopping
            control.should_evaluate = False
            control.should_training_stop = True
            self._is_stopping = True

    def on_epoch_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """End the round before an evaluation that decides something."""
        is_shifted = self._has_skipped and self._epoch_steps
        if is_shifted and not (control.should_epoch_stop or control.should_training_stop):
            control.should_evaluate = control.should_save = False
        self._prepare_model(control)
        self._stop_if_preempted(args, control)

    def on_log(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **given: Any
    ) -> None:
        """Record loss and metrics, then replace `metric_for_best_model` by its mean over the devices."""
        logs = given.get("logs") or {}
        found = evaluation_metrics(logs, "eval_", *() if self._is_training else ("test_",))
        metrics = {k: v for k, v in found.items() if not k.endswith(_SPEEDS)}
        if "loss" in logs and self._loss_sum is None:
            metrics["loss"] = logs["loss"]
        self._log(metrics)
        if not (found or any(key.endswith("samples_per_second") for key in logs)):  # of any evaluation
            self._log_training(logs)
        monitored = f"eval_{(args.metric_for_best_model or '').removeprefix('eval_')}"
        if self._is_training and monitored in logs:  # the Trainer passes this dict on to `on_evaluate`
            logs.update(self._agree({monitored: logs[monitored]}))
        elif "total_flos" in (state.log_history or [()])[-1]:  # the last log before the best model is loaded
            self._end_decisions()

    def on_save(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Add the state of the peer to the checkpoint."""
        file = _state_file(args, state)
        if self.peer is not None:
            saved = self.peer.state_dict()  # all ranks take part
            if self.peer.rank == 0 and file.parent.is_dir():
                torch.save(saved, file)

    def on_train_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Leave the run, unless it is kept open."""
        self._end_training()
        if self.peer and not self.peer._only_logs:
            self.peer = None


def _caller() -> tuple[transformers.Trainer | None, str | None]:
    """Return the running Trainer and the checkpoint that it has loaded; a callback is given neither."""
    for frame, _ in walk_stack(sys._getframe()):
        found = frame.f_locals
        if "resume_from_checkpoint" in found and isinstance(found.get("self"), transformers.Trainer):
            return found["self"], found["resume_from_checkpoint"]
    return None, None


def _state_file(args: TrainingArguments, state: TrainerState) -> Path:
    return Path(args.output_dir or "", f"{PREFIX_CHECKPOINT_DIR}-{state.global_step}", STATE_FILE)
