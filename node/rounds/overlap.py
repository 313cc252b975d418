"""`aggregation.overlap_steps`: the exchange of a round runs in a thread, while the next round's steps begin.

    after the local steps   g = y + the part of the outer step that needs no message
    in the thread           z = the result of the unchanged exchange of y
    meanwhile               w = the model after `overlap_steps` steps from g
    then                    x = z + (w - g)

So every method still sees its own start z plus one round of local steps. The result is applied at a fixed
step, so bits do not depend on timing. Until the thread has ended, it alone uses x and the sockets.
"""
# See docs/decisions/aggregation.md#overlap

from contextlib import AbstractContextManager, nullcontext
from contextvars import copy_context
from functools import partial
from threading import Event
from time import perf_counter
from typing import get_args

import torch

from node.aggregation.aggregator import Outcome
from node.host.stopwatch import Stage
from node.learning.training import Trainer
from node.records.outputs import LocalUpdate
from node.rounds.averager import Averager
from protocol.host.notes import keep_warnings, take_warnings
from protocol.host.progress import on_progress
from protocol.host.threads import start_thread


def end_round_overlapped(
    averager: Averager, trainer: Trainer, round_: int, learned: LocalUpdate, overlap_steps: int
) -> Outcome:
    """Call `averager.end_round`, while the built-in trainer takes the first steps of the next round."""
    head_start = trainer.head_start
    assert head_start is not None
    head_start.trained = None  # a device that catches up drops its steps
    num_steps = min(overlap_steps, learned.trained.local_steps if learned.trained else 0)
    if not num_steps or averager.planner.is_last(round_):
        return averager.end_round(round_, learned)
    averager.corrector.add_known_step_(head_start.vector[: len(averager.model.parameters)])
    bias = None if averager.bias is None else averager.bias.clone()  # the exchange changes it
    exchange = BackgroundExchange(averager, round_, learned)

    def attend() -> None:
        if exchange.has_failed:
            exchange.result(num_steps)
        if exchange.has_ended:  # until then, the thread sends the heartbeats
            averager.heartbeats.advance()

    exchange.start()
    try:
        with on_progress(attend):
            trainer.train_ahead(num_steps, bias, round_ + 1)
    finally:
        exchange.wait()
    return exchange.result(num_steps)


class BackgroundExchange:
    """One call of `Averager.end_round` in a thread of its own."""

    def __init__(self, averager: Averager, round_: int, learned: LocalUpdate) -> None:
        self._averager = averager
        self.round = round_
        self.learned = learned
        self._has_ended = Event()
        self._result: Outcome | Exception = Outcome()
        self._warnings: tuple[str, ...] = ()
        self._stages_before = averager.watch.stages()
        self._began_air_s = averager.radio.meter.air_s

    def start(self, sockets: AbstractContextManager[None] | None = None) -> None:
        """Begin the exchange; sockets: a context that keeps other threads from using them."""
        _synchronise(self._averager.model.x)
        start_thread("exchange", partial(copy_context().run, self._run, sockets or nullcontext()))

    @property
    def has_ended(self) -> bool:
        """Whether the thread no longer uses x and the sockets."""
        return self._has_ended.is_set()

    @property
    def has_failed(self) -> bool:
        """Whether the exchange has ended with an error."""
        return isinstance(self._result, Exception)

    def wait(self) -> None:
        """Wait for the end of the thread, and count the time that training has hidden as training."""
        began_s = perf_counter()
        self._has_ended.wait()
        waited_wall_s = perf_counter() - began_s
        keep_warnings(self._warnings)
        self._warnings = ()
        watch = self._averager.watch
        spent_wall_s = {name: now - self._stages_before[name] for name, now in watch.stages().items()}
        total_wall_s = sum(spent_wall_s.values())
        hidden_share = max(0.0, 1 - waited_wall_s / total_wall_s) if total_wall_s else 0.0
        for stage in get_args(Stage):
            watch.set_aside(stage, -hidden_share * spent_wall_s[stage])
        watch.lap("train")
        radio = self._averager.radio
        if radio.meter.wall_time:  # the hidden steps cost energy, but no further time
            radio.meter.ledger.compute(radio.hardware.cpu_hz * hidden_share * total_wall_s)

    def result(self, num_steps: int) -> Outcome:
        """After `wait`, return the outcome or raise the error; num_steps: those that overlap the exchange."""
        if isinstance(self._result, Exception):
            raise self._result
        radio = self._averager.radio
        radio.meter.record_overlap(radio.meter.air_s - self._began_air_s, num_steps)
        return self._result

    def _run(self, sockets: AbstractContextManager[None]) -> None:
        averager = self._averager
        x = averager.model.x
        take_warnings()  # the training thread reports these
        try:
            # The current GPU belongs to a thread, and a negative number selects none.
            with sockets, torch.cuda.device(x.device if x.is_cuda else -1):
                with on_progress(averager.heartbeats.advance):
                    self._result = averager.end_round(self.round, self.learned)
                _synchronise(x)
                averager.watch.lap("mix")
        except Exception as error:  # noqa: BLE001  # the training thread raises it
            self._result = error
        finally:
            self._warnings = take_warnings()
            self._has_ended.set()


def _synchronise(x: torch.Tensor) -> None:
    """Complete this thread's kernels before it hands x over, since the other may use another stream."""
    if x.is_cuda:
        torch.cuda.current_stream(x.device).synchronize()
