"""Over-the-air FedAvg: the chosen clients send their updates at once, and the server receives a noisy sum.

    x += g_k  (sum of beta_i u_i + n) / (sum of beta_i w_i),    E||n||^2 = max of beta_i ||u_i||^2 / SNR_i

u_i = w_i (y_i - x) is the update of client i, and beta_i is 0 if it is silent in a fade. The update of the
server's own device is added without noise. protocol/radio/analog.py has the channel model.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf

import torch

from node.aggregation.mixing import WeightedSum
from node.aggregation.programs import Program
from node.aggregation.server.global_model import GlobalModel
from node.aggregation.server.phases import Gather, Round, RoundPhase, Route
from node.peers.neighbours import Stamp
from node.radio.analog_link import AnalogLink
from node.radio.radio import DeviceRadio
from node.radio.round_links import SlotTiming
from protocol.link.access.star import Star
from protocol.link.budgets.max_energy import analog_uplink_j
from protocol.wire.frame import Kind


class AnalogUpload(RoundPhase):
    """A client sends its update as amplitudes."""

    sends = True

    def __init__(self, route: Route, vector: Callable[[Round], torch.Tensor | None], x: torch.Tensor) -> None:
        """vector: returns what to send; None: nothing."""
        super().__init__(route)
        self._vector, self._analog = vector, AnalogLink(self._peers, self._radio, self.layout, x)

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for the uplink of a round [J]."""
        return analog_uplink_j(self._radio.links.grid.access, self._radio.hardware, self._max_links)

    @property
    def expected_bytes(self) -> Mapping[Kind, int]:
        """The size of the server's answer."""
        return {Kind.SCALE: AnalogLink.payload_bytes(self._radio, self.layout)[Kind.SCALE]}

    def begin(self, round_: Round) -> Program:
        """Send the update, and charge the power that the server has assigned to it."""
        star, link = self._star(round_.number), self._analog
        if self._peers.device not in star.uplinks or (vector := self._vector(round_)) is None:
            self._peers.send_void([star.server], Kind.AMPLITUDES, Stamp(0.0, self.part))
            return
        link.begin(round_.number, self.part, _uplink_grid(self._radio, star))
        link.send(star.server, link.encode(vector))
        # The answer precedes the downlink. A server that had given up this client sends none.
        yield partial(self._may_answer, star.server)
        link.receive_scale(star.server)
        self._link.end_air_s = max(self._link.end_air_s, link.end_air_s)


class AnalogGather(Gather):
    """A server receives the sum of the updates."""

    def __init__(self, route: Route, model: GlobalModel, x: torch.Tensor, weights: Sequence[float]) -> None:
        """weights: of all devices; each has scaled its update by its own."""
        super().__init__(route, model)
        self._model, self._weights = model, dict(enumerate(weights))
        self._analog = AnalogLink(self._peers, self._radio, self.layout, x)
        self._received = WeightedSum(self.layout, x)

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for the uplink of a round [J]."""
        return analog_uplink_j(self._radio.links.grid.access, self._radio.hardware, self._max_links)

    @property
    def expected_bytes(self) -> Mapping[Kind, int]:
        """The size of a client's frame."""
        return {Kind.AMPLITUDES: AnalogLink.payload_bytes(self._radio, self.layout)[Kind.AMPLITUDES]}

    def begin(self, round_: Round) -> Program:
        """Listen to all clients."""
        star = self._star(round_.number)
        self._peers.inbox.await_(star.clients, Kind.AMPLITUDES, part=self.part)
        self._analog.begin(round_.number, self.part, _uplink_grid(self._radio, star))
        return self._sum(round_, star)

    def _sum(self, round_: Round, star: Star) -> Program:
        inbox, link = self._peers.inbox, self._analog
        senders = {}
        for device in star.clients:
            self._radio.counters.add_link(device)  # a client that stays silent is in the report, too
            yield partial(inbox.may_come, device, Kind.AMPLITUDES, self.part)
            frame = inbox.get(device, Kind.AMPLITUDES, part=self.part)
            if frame is None or not frame.is_void:
                senders[device] = 1.0
        s, m = self._received.deliver()
        weights = dict(enumerate(round_.weights)) if round_.weights else self._weights
        link.receive_sum_(s, m, link.arrivals(senders, weights), wait_air_s=inf)
        round_.ready_air_s = max(round_.ready_air_s, link.end_air_s)
        self._link.end_air_s = max(self._link.end_air_s, link.end_air_s)
        self._model.begin(round_)
        self._model.add_sum_(s, m)
        self._model.step_(round_.number)


def _uplink_grid(radio: DeviceRadio, star: Star) -> SlotTiming:
    turns = {device: turn.data for device, turn in star.uplinks.items()}
    return replace(radio.links.grid, access=radio.links.grid.access.timed_uplink, turns=turns)
