"""The phases of a server and its clients with a codec that compresses differences.

    uplink      client i sends q_i = compress(u_i + e_i), and keeps e_i <- u_i + e_i - q_i
    downlink    the server sends compress(x - h_i) to client i; both add it to h_i, from which i trains

The server's x is never quantised. Each client has a memory h_i and a frame of its own, since clients take
part in different rounds and lose different packets. ACKs keep both copies equal (protocol/link/memory.py).
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial

import numpy as np
import torch

from node.aggregation.programs import Program
from node.aggregation.server.links import ServerLinks
from node.aggregation.server.phases import (
    Broadcast,
    Combiner,
    Gather,
    Overwrite,
    Round,
    RoundPhase,
    Route,
    Upload,
    downlink_route,
)
from node.host.checkpoint import State
from node.host.processor import bring
from node.radio.differences import (
    differences_of,
    receipt,
    sections_reader,
    step_of,
    update_reader,
    write_sections,
)
from node.radio.link_layer import Inbound, Outbound
from node.radio.packets import spread, take_packets
from protocol.arrays import Bytes, Float32s
from protocol.experiment.experiment import Experiment
from protocol.link.access.star import Turn
from protocol.link.bit_errors import Mask
from protocol.link.coding_cost import coding_cycles
from protocol.link.error_feedback import Residual
from protocol.link.memory import Copy, Sender, Step
from protocol.wire.codecs.codec import Selection
from protocol.wire.frame import Header


def client_phases(
    experiment: Experiment, route: Route, update: Callable[[Round], torch.Tensor | None], x: torch.Tensor
) -> list[RoundPhase]:
    """Return the phases of a client; update: returns what it sends in a round."""
    route.links.acknowledged = True
    cycles = coding_cycles(experiment, route.frame_format.layout, 1)
    if experiment.aggregation.has_ideal_downlink:
        return [CompressedUpload(route, update, cycles), Overwrite(downlink_route(experiment, route), x)]
    return [CompressedUpload(route, update, cycles), CompressedOverwrite(route, x)]


def server_phases(
    experiment: Experiment, route: Route, method: Combiner, x: torch.Tensor
) -> list[RoundPhase]:
    """Return the phases of a server; method: applies the updates to x."""
    route.links.acknowledged = True
    cycles = coding_cycles(experiment, route.frame_format.layout, 1)
    if experiment.aggregation.has_ideal_downlink:
        down = Broadcast(downlink_route(experiment, route), x, is_last=True)
        return [CompressedGather(route, method, cycles), down]
    return [CompressedGather(route, method, cycles), CompressedDownlinks(route, x)]


def _charge(links: ServerLinks, round_: Round, cycles: float) -> None:
    """Charge the compression of a round; it comes before the first frame of this device."""
    links.radio.charge_coding(cycles)
    round_.ready_air_s = max(round_.ready_air_s, links.radio.air_s)
    links.link_layer.end_air_s = max(links.link_layer.end_air_s, links.radio.air_s)


class CompressedUpload(Upload):
    """A client sends its update with error feedback."""

    def __init__(self, route: Route, vector: Callable[[Round], torch.Tensor | None], cycles: float) -> None:
        """cycles: of compressing an update and reading a model."""
        super().__init__(route, vector)
        self._residual, self._cycles = Residual(differences_of(self.layout)), cycles

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for this phase in a round [J]."""
        return super().max_energy_j + self._radio.hardware.compute_j(self._cycles)

    def state_dict(self) -> State:
        """Return the residual."""
        return {"residual": self._residual.values}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        np.copyto(self._residual.values, state["residual"])

    def _send(self, round_: Round, vector: torch.Tensor, turns: Mapping[int, Turn]) -> Outbound:
        _charge(self._links, round_, self._cycles)
        [outgoing], drawn = self._buffers.take(1), step_of(self.layout, self._radio.seed, round_.number).drawn
        self._radio.values_out_of_range += write_sections(
            vector.cpu().numpy(),
            self.layout,
            outgoing.payload,
            lambda update, payload: self._residual.write(update, drawn, payload),
        )
        data_turns = {device: turn.data for device, turn in turns.items()}
        return self._links.link_layer.send(self._format, outgoing, data_turns, ready_air_s=round_.ready_air_s)


class CompressedGather(Gather):
    """A server receives compressed updates."""

    def __init__(self, route: Route, method: Combiner, cycles: float) -> None:
        """cycles: of reading an update and compressing a model, for one client."""
        super().__init__(route, method)
        self._cycles = cycles

    @property
    def max_energy_j(self) -> float:
        """Energy that the budget reserves for this phase in a round [J]."""
        return super().max_energy_j + self._radio.hardware.compute_j(self._max_links * self._cycles)

    def begin(self, round_: Round) -> Program:
        """Charge the compression for all sampled clients, and listen."""
        _charge(self._links, round_, self._cycles * len(self._star(round_.number).uplinks))
        self._step = step_of(self.layout, self._radio.seed, round_.number)
        return super().begin(round_)

    def _listen(self, round_: Round, device: int, turn: Turn, fallback: torch.Tensor) -> Inbound:
        inbound = super()._listen(round_, device, turn, fallback)
        inbound.reader = update_reader(self.layout, self._step, fallback)
        return inbound


class CompressedDownlinks(Broadcast):
    """A server sends each client the difference between the model and that client's memory."""

    def __init__(self, route: Route, vector: torch.Tensor) -> None:
        super().__init__(route, vector, is_last=True)
        self._senders: dict[int, Sender] = {}
        self._incarnations: dict[int, int] = {}

    def state_dict(self) -> State:
        """Return the memory of each client."""
        return {"downlinks": {device: sender.state_dict() for device, sender in self._senders.items()}}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._admit(state["downlinks"])
        for device, sender in self._senders.items():
            sender.load_state_dict(state["downlinks"][device])

    def begin(self, round_: Round) -> Program:
        """Begin the memories of new clients before the model changes, since they have started from it."""
        self._admit(self._star(round_.number).clients)
        return self._send_each(round_)

    def _admit(self, clients: Iterable[int]) -> None:
        layout = differences_of(self.layout)
        for device in clients:
            if self._incarnations.get(device) != (incarnation := self._peers.neighbours[device].incarnation):
                self._incarnations[device] = incarnation
                self._senders[device] = Sender(
                    layout, self._vector[: layout.num_values].cpu().numpy(), [device]
                )
                self._senders[device].keep_first_memory()

    def _send_each(self, round_: Round) -> Program:
        star = self._star(round_.number)
        turns = {d: turn for d, turn in star.downlinks.items() if self._is_free(round_, d, turn)}
        x, step = self._vector.cpu().numpy(), step_of(self.layout, self._radio.seed, round_.number)
        sent = {}
        for (device, turn), outgoing in zip(turns.items(), self._buffers.take(len(turns)), strict=True):
            write = partial(_write, self._senders[device], step)
            self._radio.values_out_of_range += write_sections(x, self.layout, outgoing.payload, write)
            sent[device] = self._links.link_layer.send(
                self._format, outgoing, {device: turn.data}, ready_air_s=round_.ready_air_s
            )
        for device, outbound in sent.items():
            yield outbound
            self._senders[device].conclude({device: receipt(outbound, device, has_ended=False)})
        self._send_void([device for device in star.clients if device not in turns], self._links.end())


def _write(sender: Sender, step: Step, x: Float32s, payload: Bytes) -> None:
    sender.write(x, step, payload)


class CompressedOverwrite(Overwrite):
    """A client replaces its model by its memory plus the server's difference."""

    def __init__(self, route: Route, vector: torch.Tensor) -> None:
        super().__init__(route, vector)
        self._incarnation: int | None = None

    def state_dict(self) -> State:
        """Return the memory."""
        return {"downlink": self._copy.state_dict()}

    def load_state_dict(self, state: State) -> None:
        """Continue from a checkpoint."""
        self._copy.load_state_dict(state["downlink"])

    @cached_property
    def _copy(self) -> Copy:
        """The memory; it begins in the first round, since a client that returns gets its model late."""
        layout = differences_of(self.layout)
        return Copy(layout, self._vector[: layout.num_values].cpu().numpy())

    def _listen(self, round_: Round, device: int, turn: Turn, fallback: torch.Tensor) -> Inbound:
        inbound = super()._listen(round_, device, turn, fallback)
        read = partial(self._read, self._copy, step_of(self.layout, self._radio.seed, round_.number))
        inbound.reader = sections_reader(self.layout, read, fallback)
        return inbound

    def _read(
        self, copy: Copy, step: Step, header: Header, sent: Selection, intact: Mask
    ) -> tuple[torch.Tensor, Mask]:
        if self._incarnation not in (None, header.incarnation):
            copy.forget()
        self._incarnation = header.incarnation
        proposal, readable = copy.read(sent, intact, step)
        values = bring(proposal, self._vector.device)
        if (is_settling := copy.is_settling[sent.packets]).any():  # the client keeps its older values
            own = take_packets(self._vector[: self.layout.coded.num_values], sent.packets, self.layout.coded)
            values = torch.where(spread(bring(is_settling, own.device), sent.layout), own, values)
        return values, readable
