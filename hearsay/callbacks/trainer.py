"""The callback for the `Trainer` of Hugging Face's transformers."""

import os
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import torch
import transformers
from transformers import TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_utils import PREFIX_CHECKPOINT_DIR

from hearsay.callbacks.metrics import evaluation_metrics
from hearsay.peer import Peer, join
from protocol.errors import BadInput
from protocol.host.notes import note
from protocol.host.storage.decompression import check_size

STATE_FILE = "hearsay_peer.pt"
_SPEEDS = ("runtime", "samples_per_second", "steps_per_second", "model_preparation_time")


class TrainerCallback(transformers.TrainerCallback):  # type: ignore[misc]  # its types are skipped
    """A callback that makes a `Trainer` of transformers one device of a run.

    Pass it as `Trainer(..., callbacks=[hearsay.TrainerCallback()])`. It joins the run when training starts,
    counts the steps, logs the loss and the metrics of evaluations, and adds the peer's state to checkpoints.

    Args:
        file: An experiment file or an invitation; see `join`.
        **options: Keyword arguments of `join`.
    """

    def __init__(self, file: str | os.PathLike[str] | None = None, **options: Any) -> None:
        self._file, self._options = file, options
        self.peer: Peer | None = None
        """The peer, while the trainer trains."""

    def on_init_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Give each copy under `hearsay launch` its own output folder, also in a baseline."""
        if args.world_size > 1:
            raise BadInput(
                "hearsay.TrainerCallback: under torchrun the Trainer already averages gradients; start the "
                "script with hearsay launch"
            )
        device, baseline = os.environ.get("HEARSAY_DEVICE"), os.environ.get("HEARSAY_COMPARE")
        own = f"device-{device}-{baseline}" if baseline else f"device-{device}"
        if device and args.output_dir and Path(args.output_dir).name != own:
            args.output_dir = str(Path(args.output_dir, own))
            Path(args.output_dir).mkdir(parents=True, exist_ok=True)
            note(f"the Trainer of device {device} writes to {args.output_dir}, unless you name a path")

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **given: Any
    ) -> None:
        """Join the run, and continue from the checkpoint from which the trainer does."""
        self.peer = join(given["model"], given["optimizer"], self._file, **self._options)
        if state.global_step and (file := _state_file(args, state)).is_file():
            with ZipFile(file) as archive:
                check_size(sum(one.file_size for one in archive.infolist()), file.stat().st_size, file)
            self.peer.load_state_dict(torch.load(file, weights_only=True))

    def on_step_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Count a step of the optimiser."""
        if self.peer is not None:
            self.peer.step(num_samples=args.train_batch_size * args.gradient_accumulation_steps)

    def on_log(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **given: Any
    ) -> None:
        """Record the training loss and the metrics of an evaluation."""
        logs = given.get("logs") or {}
        if self.peer is not None:
            metrics = {k: v for k, v in evaluation_metrics(logs, "eval_").items() if not k.endswith(_SPEEDS)}
            self.peer.log(**metrics, **({"loss": logs["loss"]} if "loss" in logs else {}))

    def on_save(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Add the state of the peer to the checkpoint."""
        file = _state_file(args, state)
        if self.peer is not None and file.parent.is_dir():
            torch.save(self.peer.state_dict(), file)

    def on_train_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        """Leave the run."""
        peer, self.peer = self.peer, None
        if peer is not None:
            peer.close()


def _state_file(args: TrainingArguments, state: TrainerState) -> Path:
    return Path(args.output_dir or "", f"{PREFIX_CHECKPOINT_DIR}-{state.global_step}", STATE_FILE)
