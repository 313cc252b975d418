"""The rounds of a script with `aggregation.overlap_steps`; node/rounds/overlap.py has the rule."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import torch

from node.aggregation.collective.calls import Meeting
from node.host.checkpoint import State
from node.host.pieces import in_pieces
from node.rounds.overlap import BackgroundExchange
from node.script.plain_torch import plain_torch
from node.script.rounds import ScriptRounds
from protocol.errors import HearsayError


class OverlappedRounds(ScriptRounds):
    """Lets `step` return as soon as the exchange has begun. None of the script's tensors lies in x.

    An exchange is first *collected*: its thread ends, it is reported, and the averager begins the next round.
    It is then *applied* to the script's model. Only that changes bits, so any call may collect early.
    """

    _exchange_under_way: BackgroundExchange | None = None
    _guess: torch.Tensor | None = None
    """The model from which the script has continued, until the result of the exchange is applied."""
    _old_bias: torch.Tensor | None = None
    """A copy of the bias for the steps until then, since the exchange changes it."""

    def _after_step(self) -> None:
        if self._guess is not None and self._steps.position >= self._experiment.aggregation.overlap_steps:
            self.apply_exchange()
        elif self._exchange_under_way and self._exchange_under_way.has_failed:
            self._collect()

    def apply_exchange(self) -> None:
        """Wait for any exchange that is under way, and give the script's model its result."""
        if self._guess is not None:
            self._collect()
            with self._heartbeat_thread, self._heartbeats, plain_torch():
                self._apply_()

    def average(self, *, exact: bool) -> Meeting | None:
        """Apply the last exchange, end the round, and wait for all devices."""
        self.apply_exchange()
        return super().average(exact=exact)

    def mean(self, value: float) -> float:
        """Return the mean of a number over all devices."""
        self._collect()
        return super().mean(value)

    def close(self) -> None:
        """Apply the last exchange unless the script has loaded its final weights, and leave."""
        self._collect()
        with plain_torch():
            if self._guess is not None and any(self._checks.find_other_weights()):
                self._guess = None
        self.apply_exchange()
        super().close()

    def end(self, *, is_stopped: bool) -> None:
        """End after the thread has; a stopped script keeps its own model."""
        self._break_off()
        super().end(is_stopped=is_stopped)

    def abandon(self, *, is_interrupted: bool = False) -> None:
        """End after an error."""
        self._break_off()
        super().abandon(is_interrupted=is_interrupted)

    def state_dict(self) -> State:
        """Return the state, with an exchange that has ended but is not applied yet."""
        self._collect()
        return super().state_dict()

    def _state(self) -> State:
        state = super()._state()
        if self._guess is None:
            return state
        if not self._steps.number:  # outside a call, the first rank cannot gather the shards
            state["x"] = self._guess
        return state | {"guess": self._guess, "old_bias": self._old_bias}

    def load_state_dict(self, plain: Mapping[str, Any]) -> bool:
        """Continue from such a state."""
        if plain:
            self.apply_exchange()
        return super().load_state_dict(plain)

    def _load_steps(self, state: State) -> None:
        super()._load_steps(state)
        self._guess = state.get("guess")
        self._old_bias = state.get("old_bias")
        if self._guess is not None:
            self._steps.use_bias(self._old_bias)

    def _end_full_round(self) -> None:
        """Begin the exchange, and let the script continue from a guess of its result."""
        averager = self._averager
        if not self.trains or averager.peers.can_catch_up(self.rounds_done + 1):
            super()._end_full_round()
            return
        trained = self._steps.summarise()
        self._reports.send()
        self._end_beginning()
        guess = torch.empty_like(self._model.x)
        learned = self._steps.finish_(self.rounds_done, trained, unscaled=guess)
        self._continue_from_(guess)
        self._old_bias = None if averager.bias is None else averager.bias.clone()
        self._steps.begin_early(self._old_bias)
        self._guess = guess
        self._received = None
        self._num_followed = 0
        averager.peers.begin_exchange(self._calls.reducer.position)
        averager.watch.lap("train")
        self._exchange_under_way = BackgroundExchange(averager, self.rounds_done, learned)
        self._exchange_under_way.start(self._heartbeat_thread)
        self.rounds_done += 1

    def _continue_from_(self, guess: torch.Tensor) -> None:
        """Turn the trained model into the guess, and give it to the script; x stays as it is."""
        model = self._model
        has_moved = self._averager.corrector.add_known_step_(guess[: len(model.parameters)])
        _swap_(model.x, guess)
        if has_moved:
            model.scatter_()
            model.gather_()  # the script's tensors may have rounded it
        if steps_hash := self._checks.after_exchange():
            self._reports.fields["steps_hash"] = steps_hash
        _swap_(model.x, guess)

    def _collect(self) -> None:
        """Wait for the thread, report its round, and begin the next one; raises the thread's error."""
        if (exchange := self._exchange_under_way) is None:
            return
        self._waits.begin("peer.step()")
        exchange.wait()
        self._waits.end()
        self._exchange_under_way = None
        try:
            outcome = exchange.result(self._experiment.aggregation.overlap_steps)
        except Exception:
            self.rounds_done = exchange.round
            self._guess = None
            raise
        self._reports.prepare(exchange.round, exchange.learned, outcome)
        try:
            with self._heartbeat_thread, self._heartbeats, plain_torch():
                self._steps.set_work(self._open_round())
        except HearsayError:
            self._guess = None  # without the start of the round, the result cannot be applied
            raise

    def _apply_(self) -> None:
        """Move the script's model by the difference between the result of the exchange and its guess."""
        model = self._model
        guess = self._guess
        self._guess = None
        self._old_bias = None
        if guess is None:
            return
        model.gather_(trained=False)
        model.change_since_(guess, model.x)
        assert self._steps.start is not None
        model.x.copy_(self._steps.start)
        model.add_change_(guess)
        model.scatter_()
        self._steps.use_bias(self._averager.bias)
        self._checks.after_late_result()
        # A result that is applied early has hidden fewer steps.
        exchange_air_s, num_steps = self._averager.radio.meter.overlap
        self._averager.radio.meter.record_overlap(exchange_air_s, min(num_steps, self._steps.number))

    def _follow(self) -> None:
        self._apply_()
        super()._follow()

    def _restart_round(self) -> None:
        self._guess = None  # an exact average has replaced the result
        super()._restart_round()

    def _break_off(self) -> None:
        if self._exchange_under_way:
            self._terminated.set()  # or the thread would go on waiting for its neighbours
            with suppress(Exception):  # the reason for leaving is known already
                self._collect()


def _swap_(first: torch.Tensor, second: torch.Tensor) -> None:
    for one, other in in_pieces(first, second):
        kept = one.clone()
        one.copy_(other)
        other.copy_(kept)
