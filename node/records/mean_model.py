"""A device's side of `training.evaluate = "mean"`; coordinator/control/mean_model/ has the other side.

Parameters travel over the connection to the coordinator, so radio, ledger and simulated time never see them.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic

import numpy as np
import torch

from node.control.control import Control
from node.learning.model.flat_model import FlatModel
from node.learning.training import Trainer
from protocol.experiment.evaluation import averaged_devices, next_evaluation
from protocol.experiment.experiment import Experiment
from protocol.host.progress import on_progress, report_progress
from protocol.host.running_clock import RunningClock
from protocol.wire.messages.from_coordinator import FromCoordinator
from protocol.wire.messages.from_device import Waiting
from protocol.wire.messages.mean_model import PIECE_VALUES, MeanMetrics, MeanModel, ModelPiece, Receipt


@dataclass
class MeanModelClient:
    """Sends the parameters of a device to the coordinator, and evaluates the means that it gets."""

    experiment: Experiment
    device: int
    control: Control
    model: FlatModel
    trainer: Trainer
    wait: Callable[[float], None]
    """Waits for a message of the coordinator, at most for so many seconds."""
    _means: deque[tuple[int, bytes]] = field(default_factory=deque)
    _receipt: Receipt | None = None
    _is_unanswered: bool = False
    """Whether the coordinator has been silent since a piece got no receipt; it may be stopped."""
    _said_s: float = 0.0

    def __post_init__(self) -> None:
        """Listen to the coordinator."""
        self._is_averaged = self.device in averaged_devices(self.experiment)
        self.control.on_message = self._receive

    def end_round(self, round_: int, on_sent: Callable[[], None] = lambda: None) -> None:
        """Send the parameters if an evaluation is due, and evaluate the means that wait; raises Leave."""
        if next_evaluation(self.experiment, round_) == round_:
            self._send(round_, is_final=False)
            on_sent()
        self._evaluate()

    def leave(self, rounds_done: int) -> None:
        """Send the final parameters of a device that leaves early; raises Leave."""
        self._send(rounds_done, is_final=True)

    def evaluate_after_run(self) -> None:
        """Evaluate the means that wait, while the device waits for the end of the run."""
        with on_progress(self._send_heartbeat):  # the usual one would read the message that ends the wait
            self._evaluate()

    def _receive(self, message: FromCoordinator, payload: bytes) -> None:
        self._is_unanswered = False
        if isinstance(message, Receipt):
            self._receipt = message
        elif isinstance(message, MeanModel):
            self._means.append((message.round, payload))

    def _send(self, round_: int, *, is_final: bool) -> None:
        if not self._is_averaged:
            return
        self.wait(0.0)  # rejoins a coordinator that has returned
        for offset in range(0, len(self.model.x), PIECE_VALUES):
            if self.control.absent or self._is_unanswered:
                return
            values = self.model.x[offset : offset + PIECE_VALUES].cpu().numpy().astype("<f4", copy=False)
            piece = ModelPiece(round=round_, offset=offset, is_final=is_final)
            if not (self.control.send(piece, values.tobytes()) and self._wait_for_receipt(piece)):
                return

    def _wait_for_receipt(self, piece: ModelPiece) -> bool:
        """Return whether a piece has arrived; the wait ends well before neighbours give up on this device."""
        clock, patience_s = RunningClock(monotonic), self.experiment.runtime.liveness_wall_s / 2
        deadline_s = clock() + patience_s
        while not self.control.absent:
            self.wait(max(0.0, deadline_s - clock()))
            report_progress()
            receipt, self._receipt = self._receipt, None
            if receipt is not None and receipt.piece == piece:
                if not receipt.must_wait:
                    return True
                deadline_s = clock() + patience_s
            elif clock() >= deadline_s:
                self._is_unanswered = True
                break
        return False

    def _evaluate(self) -> None:
        while self._means:
            round_, payload = self._means.popleft()
            mean = torch.from_numpy(np.frombuffer(payload, dtype="<f4").copy())
            self.control.send(MeanMetrics(round=round_, metrics=self.trainer.evaluate_aside(round_, mean)))

    def _send_heartbeat(self) -> None:
        if monotonic() - self._said_s >= self.experiment.runtime.heartbeat_wall_s:
            self._said_s = monotonic()
            self.control.send(Waiting())
