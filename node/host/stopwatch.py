"""Measures the wall time of each stage of a round."""

from collections.abc import Callable, Iterable
from operator import add
from threading import local
from time import perf_counter
from typing import Literal, TypeAlias

import torch

from protocol.host.system import queued_wall_s
from protocol.wire.messages.from_device import Stages

Stage: TypeAlias = Literal["train", "encode", "send", "wait", "air", "decode", "mix", "pace", "checkpoint"]
_STAGES = tuple(Stages.model_fields)


class Stopwatch:
    """Adds up wall seconds per stage; a lap ends the stage that it names."""

    def __init__(self) -> None:
        self._now: Callable[[], float] = perf_counter
        self._spent = dict.fromkeys(_STAGES, 0.0)
        self._earlier: list[float] = [0.0] * len(_STAGES)
        self.restart()

    def include_pending_work(self, tensors: Iterable[torch.Tensor]) -> None:
        """From now on, wait for the GPUs of these tensors before reading the clock.

        Kernels run asynchronously, so their time would otherwise count in a later stage, or in none.
        """
        gpus = {tensor.device for tensor in tensors if tensor.is_cuda}

        def now() -> float:
            for gpu in gpus:
                # Waiting for the whole GPU would include transfers of nccl, which depend on other devices.
                torch.cuda.current_stream(gpu).synchronize()
            return perf_counter()

        if gpus:
            self._now = now

    def restart(self) -> None:
        """Reset all stages to zero for a new round."""
        self._lap = self._now()
        self._earlier = list(map(add, self._earlier, self._spent.values()))
        self._spent = dict.fromkeys(_STAGES, 0.0)
        self.evaluation_wall_s = 0.0
        """Seconds of this round's evaluations, which are in no stage."""

    def lap(self, stage: Stage) -> None:
        """Add the time since the last lap to a stage."""
        now = self._now()
        self._spent[stage] += now - self._lap
        self._lap = now

    def lap_evaluation(self) -> None:
        """Add the time since the last lap to the evaluations."""
        now = self._now()
        self.evaluation_wall_s += now - self._lap
        self._lap = now

    def lap_upload(self) -> None:
        """Count the time since the last lap, spent sending the model to the coordinator, as evaluation."""
        self.lap_evaluation()

    def set_aside(self, stage: Stage, wall_s: float) -> None:
        """Move a part of the current lap to another stage."""
        self.add(stage, wall_s)
        self._lap += wall_s

    def add(self, stage: Stage, wall_s: float) -> None:
        """Add seconds to a stage of the round, without changing the time measured since the last lap."""
        self._spent[stage] += wall_s

    def skip(self) -> None:
        """Leave out the time since the last lap."""
        self._lap = self._now()

    def stages(self) -> dict[str, float]:
        """Return the seconds of each stage so far."""
        return self._spent.copy()

    def totals(self) -> dict[str, float]:
        """Return the seconds of each stage in all rounds of this process."""
        return dict(zip(_STAGES, map(add, self._earlier, self._spent.values()), strict=True))


class OwnWorkStopwatch(Stopwatch):
    """A stopwatch that counts the time in which its thread waits for a CPU core as the stage `wait`.

    The other stages then take as long as if the device had the machine to itself. Unlike CPU time, they still
    include waiting for a GPU or a disk.
    """

    def __init__(self) -> None:
        self._of_thread = local()  # an exchange may run in the background
        super().__init__()

    def restart(self) -> None:
        """Reset all stages to zero for a new round."""
        self._take_queued_s()
        super().restart()

    def lap(self, stage: Stage) -> None:
        """Add the time since the last lap to a stage. Time spent waiting for a core counts as `wait`."""
        self.set_aside("wait", self._take_queued_s())
        super().lap(stage)

    def lap_evaluation(self) -> None:
        """Count the time since the last lap as evaluation. Time spent waiting for a core counts as `wait`."""
        self.set_aside("wait", self._take_queued_s())
        super().lap_evaluation()

    def lap_upload(self) -> None:
        """Count the upload of the model for evaluation as `wait`, since its time depends on the network."""
        self.lap("wait")

    def skip(self) -> None:
        """Leave out the time since the last lap."""
        self._take_queued_s()
        super().skip()

    def _take_queued_s(self) -> float:
        before_s: float = getattr(self._of_thread, "queued_s", 0.0)
        self._of_thread.queued_s = queued_s = queued_wall_s()
        return queued_s - before_s
