"""Begins the rounds of a script, which may then still make collective calls, save a checkpoint, or leave."""

from collections.abc import Iterator
from contextlib import contextmanager
from copy import deepcopy

from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import Method
from node.host.checkpoint import State
from node.rounds.averager import Averager
from node.rounds.planner import LocalWork
from protocol.experiment.experiment import Experiment
from protocol.stored.personalised import ATTRIBUTES


class Opening:
    """The part of a round before its local steps, in which a server's policy sends schedule and model.

    A script opens each round as soon as the previous one has ended, since its next forward pass needs the
    model. Collective calls and checkpoints nevertheless count as coming before the opening. So a round that
    is never trained costs nothing, and a resumed round is opened again with the same result.
    """

    def __init__(self, experiment: Experiment, averager: Averager) -> None:
        self._averager = averager
        self.has_downlink = experiment.aggregation.kind == "server" and experiment.has_decisions
        self._changes_codec = self.has_downlink and experiment.codec.has_memory
        self._radio_before: dict[str, float] = {}
        self._aggregator_before: State | None = None
        self._attributes_before: State | None = None
        self._began_air_s = 0.0
        """The simulated time before the opening, and after any collective calls."""
        self._delays_air_s: list[float] = []
        """The durations of those calls."""

    def begin_round(self, round_: int) -> LocalWork:
        """Open a round, and return the device's work in it."""
        averager = self._averager
        self._began_air_s = averager.radio.meter.air_s
        self._delays_air_s = []
        if self.has_downlink:
            self._radio_before = {
                "air_s": averager.radio.meter.air_s,
                "spent_j": averager.radio.meter.spent_j,
            }
        if self._changes_codec:
            self._aggregator_before = deepcopy(averager.aggregator.state_dict())
        method = averager.aggregator.method
        calls_method = (
            isinstance(method, CustomMethod) and type(method.own).begin_round is not Method.begin_round
        )
        if calls_method or self.has_downlink:
            self._attributes_before = deepcopy(averager.components.state_dict())
        work = averager.begin_round(round_)
        assert work is not None  # scripts have no budgets
        return work

    @contextmanager
    def postponed(self) -> Iterator[None]:
        """Enclose a collective call, and move the opening behind it in simulated time."""
        radio = self._averager.radio
        opened_air_s = radio.meter.air_s
        began_air_s = self._began_air_s
        radio.meter.rewind(began_air_s)
        yield
        self._began_air_s = radio.meter.air_s
        if not (delay_air_s := radio.meter.air_s - began_air_s):
            radio.meter.rewind(opened_air_s)
            return
        radio.meter.rewind(radio.meter.air_s + (opened_air_s - began_air_s))
        self._averager.aggregator.postpone_round(delay_air_s)
        self._delays_air_s.append(delay_air_s)

    def state_dict(self) -> State:
        """Return the averager's state before the opening, and the effect of collective calls since then."""
        parts = {name: part.state_dict() for name, part in self._averager.stateful_parts.items()}
        before = self._attributes_before
        if attributes := self._averager.components.state_dict() if before is None else before:
            parts[ATTRIBUTES] = attributes
        if not self.has_downlink:
            return {"parts": parts}
        parts["radio"] |= self._radio_before
        if self._aggregator_before is not None:
            parts["aggregator"] = self._aggregator_before
        radio = self._averager.radio
        calls = [self._began_air_s, self._delays_air_s, radio.meter.air_s, radio.meter.spent_before_j]
        return {"parts": parts, "calls": calls}

    def load_parts(self, state: State) -> None:
        """Return to the state before an opening; from another device's state, take only the clock."""
        averager = self._averager
        averager.radio.begin_round()  # drops the costs of the round that `join` has opened
        for name, part in averager.stateful_parts.items():
            if state["device"] == averager.peers.device or name == "radio":
                part.load_state_dict(state["parts"][name])
        if state["device"] == averager.peers.device:
            averager.components.load_state_dict(state["parts"].get(ATTRIBUTES, {}))

    def load_calls(self, state: State) -> None:
        """Add the time and energy of the saved collective calls to the round that is open."""
        if self.has_downlink and "calls" in state:
            radio = self._averager.radio
            # The script may have made calls in this round before it loaded the state.
            self._averager.aggregator.postpone_round(-sum(self._delays_air_s))
            self._began_air_s, self._delays_air_s, air_s, spent_before_j = state["calls"]
            radio.meter.rewind(air_s, spent_before_j)
            for delay_air_s in self._delays_air_s:
                self._averager.aggregator.postpone_round(delay_air_s)
