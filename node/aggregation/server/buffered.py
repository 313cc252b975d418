"""FedBuff: the server steps whenever K updates have arrived, and a client idles until its update is used.

    x += g_k  sum of s(tau_i) w_i (y_i - x_i) / sum of w_i,    s(tau) = 1 / sqrt(1 + tau)

The sums run over the buffer. Device i has trained from x_i, which is tau_i steps of the server old. It gets
the model again after the step that takes its update from the queue. A custom method gets the messages of the
buffer with their staleness instead.

Source: Nguyen et al., "Federated learning with buffered asynchronous aggregation", AISTATS 2022.
"""

from functools import partial
from math import inf

import numpy as np
import torch

from node.aggregation.heard import Age
from node.aggregation.mixing import WeightedSum
from node.aggregation.programs import Program
from node.aggregation.server.global_model import GlobalModel
from node.aggregation.server.phases import Gather, Round, Route, overwrite_
from node.host.checkpoint import State
from node.radio.buckets import Inbound
from protocol.experiment.experiment import Experiment
from protocol.link.access.update_queue import Arrival, fill_buffer
from protocol.link.bit_errors import Mask


class BufferedGather(Gather):
    """A server keeps each update from its reception on the host until its turn in simulated time."""

    def __init__(self, route: Route, model: GlobalModel, experiment: Experiment, x: torch.Tensor) -> None:
        super().__init__(route, model)
        self._model = model
        self._experiment = experiment
        self._x = x
        self._scratch = WeightedSum(self.layout, x)
        self._queue: dict[int, Arrival] = {}
        self._updates: dict[int, tuple[torch.Tensor, Mask, float]] = {}
        """The values of each update in the queue, its usable packets, and the simulated time of sending."""

    def state_dict(self) -> State:
        """Return the state of the outer optimiser, and the queue."""
        queue = [[device, *arrival, *self._updates[device]] for device, arrival in self._queue.items()]
        return super().state_dict() | {"queue": queue}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state)
        for device, air_s, round_, values, usable, *sent in state["queue"]:
            self._queue[device] = Arrival(air_s, round_)
            sent_air_s = sent[0] if sent else air_s  # formats up to 8 lack it
            self._updates[device] = values.to(self._x, copy=True), usable.copy(), sent_air_s

    def _combine(self, round_: Round, inbounds: list[Inbound]) -> Program:
        if round_.update is not None:
            self._queue[self._peers.device] = Arrival(round_.ready_air_s, round_.number)
            everything = np.ones(self.layout.num_packets, np.bool_)
            self._updates[self._peers.device] = round_.update.clone(), everything, round_.ready_air_s
        yield from self._receive(round_, inbounds, partial(self._enqueue, round_.number))
        # The link layer has seen frames that arrive in later rounds.
        full_air_s = self._step_(round_.number)
        round_.ready_air_s = max(self._radio.meter.air_s, full_air_s)
        self._links.link.end_air_s = round_.ready_air_s
        round_.busy_until_air_s = dict.fromkeys(self._queue, inf)

    def _enqueue(self, round_: int, inbound: Inbound) -> None:
        """Keep a copy of a client's update, with the simulated time of its arrival."""
        values = self._x.new_zeros(self.layout.num_values)
        overwrite_(values, inbound, self._scratch)
        self._queue[inbound.device] = Arrival(inbound.arrival_air_s, round_)
        assert inbound.header is not None
        self._updates[inbound.device] = values, inbound.usable, inbound.header.air_s

    def _step_(self, round_: int) -> float:
        """Apply the first updates of the queue; return when the last of them arrives [s]."""
        filling = fill_buffer(self._experiment, self._queue, round_)
        me = self._peers.device
        self._model.expect(list(filling.staleness_rounds))
        now_air_s = max(self._radio.meter.air_s, filling.air_s)
        for device, staleness in filling.staleness_rounds.items():
            values, usable, sent_air_s = self._updates[device]
            age = Age.of(self._queue[device].round, sent_air_s, round_=round_, air_s=now_air_s)
            self._model.add_stale_update_(device, values, usable, age)
            if device != me:
                self._radio.counters.links[device].stale_rounds = staleness
                if usable.any():  # without an age: a client gets no newer model while its update waits
                    self._radio.sources.add_uplink(device)
        self._model.step_(round_)
        for device in filling.too_stale:
            if device != me:
                self._links.link.record_missing(device, is_late=True)
        for device in (*filling.staleness_rounds, *filling.too_stale):
            del self._queue[device], self._updates[device]
        return filling.air_s
