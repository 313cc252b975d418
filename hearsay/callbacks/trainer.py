"""The callback for the `Trainer` of Hugging Face's transformers."""

import os
import sys
from math import ceil
from pathlib import Path
from traceback import walk_stack
from typing import Any
from zipfile import ZipFile

import torch
import transformers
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
        """Is set if steps were skipped, since the data loader's epochs are then not the run's."""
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
        if self.peer and self.peer._may_rest:
            self._loss_sum = getattr(trainer, "_tr_loss", None)
        skipped = max(0, min(step, state.max_steps - 1) - state.global_step)
        state.global_step = self._global_step = state.global_step + skipped
        self._epoch_steps = epoch_steps if skipped else 0
        if skipped:
            advance_(given["lr_scheduler"], skipped)
            if trainer is not None:  # it divides the sum of the losses by the steps since then
                trainer._globalstep_last_logged = trainer._initial_global_step = state.global_step

    def on_step_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Note the sum of the losses so far, since a callback is not given the loss of a step."""
        if self._loss_sum is not None:
            self._sum_before_step = self._loss_sum.clone()

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Count a step of the optimiser, and end the round before an evaluation that decides something."""
        if self.peer is not None:
            batch_size = state.train_batch_size if args.auto_find_batch_size else args.train_batch_size
            loss = None if self._loss_sum is None else self._loss_sum - self._sum_before_step
            self.peer.step(loss, num_samples=batch_size * args.gradient_accumulation_steps)
        self._global_step = state.global_step
        if self._epoch_steps:
            state.epoch = state.global_step / self._epoch_steps
            control.should_epoch_stop |= state.epoch.is_integer()
        if control.should_evaluate:
            self._before_evaluation()
        if state.global_step >= state.max_steps:
            self._after_last_step()

    def on_epoch_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """End the round before an evaluation that decides something."""
        if self._epoch_steps and not (control.should_epoch_stop or control.should_training_stop):
            control.should_evaluate = control.should_save = False
        if control.should_evaluate:
            self._before_evaluation()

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
