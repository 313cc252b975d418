"""Tells a device when the local steps of a round are about to use up `training.local_wall_s`."""
# See docs/decisions/aggregation.md#timed-rounds

from collections import deque
from collections.abc import Iterable
from math import inf
from time import monotonic

import torch

MIN_MEASURED = 2
"""Steps that are measured before the limit applies. One alone may have been slowed down by a compiler."""
NUM_RECENT = 3


class StepTimer:
    """Adds up the wall-clock time of the local steps in a round, and predicts that of the next one.

    A script may evaluate or save before a step, and the timer sees only the ends of steps. So the first step
    of a round, and any step after `interrupt`, count at most as long as the shortest recent step. Otherwise,
    a long evaluation after each round would leave time for only one step.
    """

    def __init__(self, limit_wall_s: float, parameters: Iterable[torch.Tensor] = ()) -> None:
        """parameters: of the model; a step has ended only once their GPUs have done its work."""
        self._limit_wall_s = limit_wall_s
        self._gpus = {p.device for p in parameters if p.is_cuda}
        self._recent_wall_s = deque[float](maxlen=NUM_RECENT)
        self._was_interrupted = False
        self.begin_round()

    def begin_round(self) -> None:
        """Start from zero."""
        self._num_steps = 0
        self._measured_wall_s = 0.0
        self._interrupted_wall_s: list[float] = []
        self._is_interrupted = True
        self._marked_s = monotonic()

    def interrupt(self) -> None:
        """Note that other work comes before the next step. Work before every step is part of the steps."""
        self._is_interrupted |= not self._was_interrupted

    def end_step(self, *, is_typical: bool = True) -> None:
        """Count a step. One that is not typical may have skipped its computing, as during a rest."""
        for gpu in self._gpus:
            torch.cuda.current_stream(gpu).synchronize()
        now_s = monotonic()
        step_wall_s = now_s - self._marked_s
        self._marked_s = now_s
        self._num_steps += 1
        if self._is_interrupted:
            self._interrupted_wall_s.append(step_wall_s)
            # Rounds of a single step would otherwise never show that the device has become faster.
            is_typical &= step_wall_s < min(self._recent_wall_s, default=0.0)
        else:
            self._measured_wall_s += step_wall_s
        if is_typical:
            self._recent_wall_s.append(step_wall_s)
        self._was_interrupted = self._is_interrupted and self._num_steps > 1
        self._is_interrupted = False

    @property
    def is_last_step_due(self) -> bool:
        """Whether the next step should be the last one: no later one would end nearer to the limit."""
        if len(self._recent_wall_s) < MIN_MEASURED:
            return False
        shortest_wall_s = min(self._recent_wall_s)
        spent_wall_s = self._measured_wall_s
        spent_wall_s += sum(min(one, shortest_wall_s) for one in self._interrupted_wall_s)
        step_wall_s = spent_wall_s / self._num_steps if self._num_steps else shortest_wall_s
        return spent_wall_s + 1.5 * step_wall_s > self._limit_wall_s


def create_timer(limit_wall_s: float, parameters: Iterable[torch.Tensor]) -> StepTimer | None:
    """Return a timer; None if the rounds have no time limit."""
    return StepTimer(limit_wall_s, parameters) if limit_wall_s < inf else None
