"""Collective calls. A first reduction shows who has called what; an exact average adds one per bucket."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from typing import NamedTuple

import numpy as np
import torch

from node.aggregation.collective.costs import charge_model, charge_number
from node.aggregation.collective.reduction import Combine, Reducer
from node.aggregation.collective.spanning_tree import Place
from node.host.pieces import in_pieces
from node.host.processor import bring
from node.peers.outage import Outage
from node.radio.packets import is_finite
from node.radio.radio import DeviceRadio
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn
from protocol.link.buckets import bucket_bytes_of
from protocol.wire.codecs.codec import Layout
from protocol.wire.notice import Notice, Position, Status


class Call(IntEnum):
    """If devices meet in different calls, the first of these is served, and the others keep waiting."""

    MEAN = 0
    AVERAGE = 1
    EXACT = 2
    LEAVE = 3


class Meeting(NamedTuple):
    """The result of a call, which is the same on all devices."""

    callers: dict[Call, tuple[int, int]]
    """For each call: the most steps that a device in it has taken, and that device."""
    mean: float
    has_averaged: bool
    """Whether the devices now have the same model."""
    cut: int = 0
    """The edges to devices that were left out, as in a notice."""


@dataclass
class Collective:
    """The collective calls of one device."""

    experiment: Experiment
    device: int
    reducer: Reducer
    radio: DeviceRadio
    x: torch.Tensor
    weight: float
    """Of this device's model; 0 for a client, since the global model is that of its server."""
    outage: Outage | None
    _has_warned: bool = False
    _unused: int = 0
    """The edges that the current call leaves out from the start, as in the cut of a notice."""

    def call(self, call: Call, value: float = 0.0, num_steps: int = 0) -> Meeting | dict[int, Notice]:
        """Meet all devices and serve one call, unless neighbours have passed, as in `Reducer.reduce`."""
        with self.radio.meter.communicating():
            return self._serve(call, value, num_steps)

    def _serve(self, call: Call, value: float, num_steps: int) -> Meeting | dict[int, Notice]:
        reducer, radio, num_devices = self.reducer, self.radio, self.experiment.devices
        marks = [num_steps * num_devices + self.device if one is call else -1 for one in Call]
        result = reducer.reduce(_pack(value, call is Call.MEAN, radio.meter.air_s, *marks), _add_numbers)
        if isinstance(result, dict):
            return result
        total, count, air_s, *marks = result.values.view("<f8").tolist()
        callers = {one: divmod(int(marks[one]), num_devices) for one in Call if marks[one] >= 0}
        served, is_final = min(callers), self.experiment.has_final_average
        averages = served is Call.EXACT or (served is Call.LEAVE and is_final)
        if served is Call.MEAN:
            place = self._place_in(result)
            air_s += 2 * (len(place.members) - 1) * charge_number(radio, place.links)
        elif averages:
            air_s += self._average_(result)
        else:
            air_s = 0.0
        radio.meter.advance_clock(max(radio.meter.air_s, air_s))
        reducer.move_to(Position(reducer.position.round, reducer.position.call + 1))
        return Meeting(callers, total / max(count, 1), averages, result.cut)

    def hand_out_(self, rounds_done: int) -> bool:
        """Give all clients the model of their server, at no simulated cost; return whether it has arrived."""
        num_servers = self.experiment.aggregation.num_servers
        backhaul = (rank for rank, edge in enumerate(self.reducer.edges) if max(edge) < num_servers)
        self._unused = sum(1 << rank for rank in backhaul)
        try:
            return self._hand_out_in_cluster_(rounds_done)
        finally:
            self._unused = 0

    def _hand_out_in_cluster_(self, rounds_done: int) -> bool:
        reducer = self.reducer
        if reducer.joined_round == rounds_done:  # it has just got that model, and the others have gone on
            return True
        reducer.move_to(max(reducer.position, Position(rounds_done)))
        met = reducer.reduce(_pack(0.0), _add_numbers, self._unused)
        if isinstance(met, dict) and self.device < self.experiment.aggregation.num_servers:
            # Its budget has ended after its last frame, so its clients notice that only in the next round.
            reducer.move_to(Position(rounds_done + 1))
            met = reducer.reduce(_pack(0.0), _add_numbers, self._unused)
        if isinstance(met, dict):  # the server goes on, since its budget lasts longer
            return False
        if reducer.source is None and not reducer.place(self.device, met.cut).links:
            return False
        # The server is the root. It adds nothing of its clients, which could otherwise bypass a robust rule.
        result = self._mix_(met, lambda own, _: own, lambda _: None)
        self._continue(met.position._replace(stage=2), result.cut, _pack(0.0), _add_numbers)
        reducer.move_to(Position(met.position.round, met.position.call + 1))
        return len(self._model_in(result)) > 0

    def _mix_(self, met: Notice, combine: Combine, on_bucket: Callable[[Notice], None]) -> Notice:
        """Replace x by a combination of all finite models; return the result for the last bucket."""
        me, x, result = self.device, self.x.detach(), met
        counts = self.weight and (is_finite(x) or all(one.isfinite().all() for (one,) in in_pieces(x)))
        had_company = self.reducer.source is not None or self.reducer.place(me, met.cut).links
        is_alone = False
        for number, bucket in enumerate(self._layout.buckets(self._bucket_bytes)):
            own, position = x[bucket.values], met.position._replace(stage=1, bucket=number)
            share = _weighted(self.weight, own.clone()) if counts else _weighted(0.0, None)
            result = self._continue(position, result.cut, share, combine, asks_again=not is_alone)
            if len(mean := self._model_in(result)):
                own.copy_(mean)
            on_bucket(result)
            is_alone = self.reducer.source is None and not self._place_in(result).links
        if is_alone and had_company and result.position.bucket:
            warn(
                "this device lost all others during an exact average, and kept its own values for the rest "
                "of the model; if they still run, check its link, or raise runtime.liveness_wall_s"
            )
        return result

    @property
    def _layout(self) -> Layout:
        experiment = self.experiment
        return Layout(
            "float32", len(self.x), experiment.codec.packet_bytes, experiment.radio.kind == "digital"
        )

    def _average_(self, met: Notice) -> float:
        """Replace x by the mean of all finite models; return the simulated time of all transfers [s]."""
        me, layout = self.device, self._layout
        num_senders = self.experiment.aggregation.num_servers or self.experiment.devices
        result = self._mix_(met, self._add_models, lambda result: self._note_sources(result, num_senders))
        place = self._place_in(result)
        sending_s = 0.0
        for neighbour in place.links:
            child, parent = (me, neighbour) if neighbour == place.parent else (neighbour, me)
            for link in [(child, parent)] * (child < num_senders) + [(parent, child)]:
                took_s = charge_model(self.radio, layout, result.position, link, sends=link[0] == me)
                sending_s += took_s * (link[0] == me)
        # This also keeps each device in the run until all have the model.
        total = self._continue(met.position._replace(stage=2), result.cut, _pack(sending_s), _add_numbers)
        return float(total.values.view("<f8")[0])

    @cached_property
    def _bucket_bytes(self) -> int:
        """The size of a bucket. A device holds one of each child, so they share the large ones of GPUs."""
        size = bucket_bytes_of(self.experiment)
        degrees = Counter(device for edge in self.reducer.edges for device in edge)
        return max(size // max(degrees.values(), default=1), self.experiment.transport.bucket_bytes)

    def _note_sources(self, result: Notice, num_senders: int) -> None:
        experiment, place = self.experiment, self._place_in(result)
        at_root = 4 * experiment.devices + experiment.aggregation.gossip_steps + 4  # after a round's steps
        steps = {child: at_root - place.depth for child in place.children if child < num_senders}
        if (source := self.reducer.source) is not None:  # its parent, unless it was left out
            steps[source] = at_root + (place.depth if source == place.parent else experiment.devices)
        for neighbour, step in steps.items():
            self.radio.sources.add(neighbour, step)
            self.radio.sources.has_effect = True
        if steps and self.outage:  # a site that has the common model has not ended alone
            self.outage.add_round(result.position.round - 1, dict.fromkeys(steps, ""), ())

    def _model_in(self, notice: Notice) -> torch.Tensor:
        return bring(notice.values.view("<f4")[1:], self.x.device) if notice.model is None else notice.model

    def _add_models(self, first: Notice, second: Notice) -> Notice:
        """Join two weighted means; unlike a sum, this leaves equal models as they are."""
        weight_a, weight_b = first.values.view("<f4")[0], second.values.view("<f4")[0]
        if not (weight_a and weight_b):
            return first if weight_a else second
        a, b, total = self._model_in(first), self._model_in(second), weight_a + weight_b
        return _weighted(total, (b - a).mul_(float(weight_b / total)).add_(a))

    def _continue(
        self, position: Position, cut: int, own: Notice, combine: Combine, *, asks_again: bool = True
    ) -> Notice:
        """Run the next reduction of a call; a device that was left out may ask its neighbours again."""
        self.reducer.move_to(position)
        starts_anew = asks_again and not self.reducer.place(self.device, cut).links
        result = self.reducer.reduce(own, combine, self._unused if starts_anew else cut)
        assert isinstance(result, Notice)
        return result

    def _place_in(self, result: Notice) -> Place:
        """Return this device's place in a reduction; warn of devices that it has missed."""
        edges, place = self.reducer.edges, self.reducer.place(self.device, result.cut)
        if result.cut != self._unused and not self._has_warned:
            near = {end for edge in edges if not place.members.isdisjoint(edge) for end in edge}
            if beyond := self.reducer.place(self.device, self._unused).members - near:
                self._has_warned = True
                remedy = "set aggregation.final_average = true to keep finished ones in the run, or "
                warn(
                    f"a common mean or model could not reach device {min(beyond)}, since the devices in "
                    f"between had finished or were lost; {remedy * (not self.experiment.has_final_average)}"
                    "use a denser graph"
                )
            elif silent := self.reducer.silent - place.members:
                self._has_warned = True
                warn(
                    f"a common mean or model left out device {min(silent)}, which was restarting or did not "
                    "answer, so its result may differ; check its link, or raise runtime.liveness_wall_s"
                )
        return place


def _pack(*numbers: float, dtype: str = "<f8") -> Notice:
    return Notice(Position(0), Status.WAITING, values=np.array(numbers, dtype=dtype).view(np.uint8))


def _weighted(weight: float, model: torch.Tensor | None) -> Notice:
    return _pack(weight, dtype="<f4")._replace(model=model)


def _add_numbers(first: Notice, second: Notice) -> Notice:
    """Return the sums of the first two numbers, and the maxima of the others."""
    pairs = list(zip(first.values.view("<f8").tolist(), second.values.view("<f8").tolist(), strict=True))
    return _pack(*(a + b for a, b in pairs[:2]), *map(max, pairs[2:]))
