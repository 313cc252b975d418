"""FedBuff: all devices train at their own pace, and the server steps whenever K updates have arrived.

    x += g_k  sum of s(tau_i) w_i (y_i - x_i) / sum of w_i,    s(tau) = 1 / sqrt(1 + tau)

The sums run over the buffer. Device i has trained from x_i, which is tau_i steps of the server old. It gets
the model again after the step that takes its update from the queue.

Source: Nguyen et al., "Federated learning with buffered asynchronous aggregation", AISTATS 2022.
"""

from functools import partial
from math import inf, sqrt

import numpy as np
import torch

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
        self._updates: dict[int, tuple[torch.Tensor, Mask]] = {}
        """The values of each update in the queue, and its usable packets."""

    def state_dict(self) -> State:
        """Return the state of the outer optimiser, and the queue."""
        queue = [[device, *arrival, *self._updates[device]] for device, arrival in self._queue.items()]
        return super().state_dict() | {"queue": queue}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        super().load_state_dict(state)
        for device, air_s, round_, values, usable in state["queue"]:
            self._queue[device] = Arrival(air_s, round_)
            self._updates[device] = torch.empty_like(self._x).copy_(values), usable.copy()

    def _combine(self, round_: Round, inbounds: list[Inbound]) -> Program:
        if round_.update is not None:
            self._queue[self._peers.device] = Arrival(round_.ready_air_s, round_.number)
            everything = np.ones(self.layout.num_packets, np.bool_)
            self._updates[self._peers.device] = round_.update.clone(), everything
        yield from self._receive(round_, inbounds, partial(self._enqueue, round_.number))
        # The link layer has seen frames that arrive in later rounds.
        full_air_s = self._step_(round_.number)
        round_.ready_air_s = max(self._radio.air_s, full_air_s)
        self._links.link.end_air_s = round_.ready_air_s
        round_.busy_until_air_s = dict.fromkeys(self._queue, inf)

    def _enqueue(self, round_: int, inbound: Inbound) -> None:
        """Keep a copy of a client's update, with the simulated time of its arrival."""
        values = torch.zeros_like(self._x)
        overwrite_(values, inbound, self._scratch)
        self._queue[inbound.device] = Arrival(inbound.arrival_air_s, round_)
        self._updates[inbound.device] = values, inbound.usable

    def _step_(self, round_: int) -> float:
        """Apply the first updates of the queue; return when the last of them arrives [s]."""
        filling = fill_buffer(self._experiment, self._queue, round_)
        me = self._peers.device
        self._model.expect(list(filling.staleness_rounds))
        for device, staleness in filling.staleness_rounds.items():
            values, usable = self._updates[device]
            self._model.add_update_(device, values / sqrt(1 + staleness), usable)
            if device != me:
                self._radio.counters(device).stale_rounds = staleness
                if usable.any():  # without an age: a client gets no newer model while its update waits
                    self._radio.sources.add_uplink(device)
        self._model.step_(round_)
        for device in filling.too_stale:
            if device != me:
                self._links.link.record_missing(device, is_late=True)
        for device in (*filling.staleness_rounds, *filling.too_stale):
            del self._queue[device], self._updates[device]
        return filling.air_s
