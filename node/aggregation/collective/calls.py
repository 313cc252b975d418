"""Collective calls. A first reduction shows who has called what; an exact average has two more."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

import numpy as np
import torch

from node.aggregation.collective.costs import charge_model, charge_number
from node.aggregation.collective.reduction import Reducer
from node.aggregation.collective.spanning_tree import Place
from node.peers.outage import Outage
from node.radio.radio import RadioState
from protocol.arrays import Bytes
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn
from protocol.wire.codecs.codec import Layout
from protocol.wire.notice import Notice, Position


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


@dataclass
class Collective:
    """The collective calls of one device."""

    experiment: Experiment
    device: int
    reducer: Reducer
    radio: RadioState
    x: torch.Tensor
    weight: float
    """Of this device's model; 0 for a client, since the global model is that of its server."""
    outage: Outage | None
    _has_warned: bool = False

    def call(self, call: Call, value: float = 0.0, num_steps: int = 0) -> Meeting | dict[int, Notice]:
        """Meet all devices and serve one call, unless neighbours have passed, as in `Reducer.reduce`."""
        reducer, radio, num_devices = self.reducer, self.radio, self.experiment.devices
        marks = [num_steps * num_devices + self.device if one is call else -1 for one in Call]
        result = reducer.reduce(_pack(value, call is Call.MEAN, radio.air_s, *marks), _add_numbers)
        if isinstance(result, dict):
            return result
        total, count, air_s, *marks = result.values.view("<f8").tolist()
        callers = {one: divmod(int(marks[one]), num_devices) for one in Call if marks[one] >= 0}
        served, is_final = min(callers), self.experiment.aggregation.final_average
        averages = served is Call.EXACT or (served is Call.LEAVE and is_final)
        if served is Call.MEAN:
            place = self._place_in(result)
            air_s += 2 * (len(place.members) - 1) * charge_number(radio, place.links)
        elif averages:
            air_s += self._average_(result)
        else:
            air_s = 0.0
        radio.advance_clock(max(radio.air_s, air_s))
        reducer.move_to(Position(reducer.position.round, reducer.position.call + 1))
        return Meeting(callers, total / max(count, 1), averages)

    def _average_(self, met: Notice) -> float:
        """Replace x by the mean of all finite models; return the simulated time of all transfers [s]."""
        experiment, me, own = self.experiment, self.device, self.x.detach().cpu().numpy()
        counts = self.weight and np.isfinite(own).all()
        values = np.concatenate(([self.weight], own), dtype="<f4") if counts else np.zeros(1, dtype="<f4")
        result = self._continue(met, values.view(np.uint8), _add_models)
        if len(mean := result.values.view("<f4")[1:]):
            self.x.copy_(torch.from_numpy(mean.copy()))
        place, num_senders = self._place_in(result), experiment.aggregation.num_servers or experiment.devices
        layout = Layout(
            "float32", len(own), experiment.codec.packet_bytes, experiment.radio.kind == "digital"
        )
        at_root = 4 * experiment.devices + experiment.aggregation.gossip_steps + 4  # after a round's steps
        sending_s = 0.0
        for neighbour in place.links:
            child, parent = (me, neighbour) if neighbour == place.parent else (neighbour, me)
            for link in [(child, parent)] * (child < num_senders) + [(parent, child)]:
                took_s = charge_model(self.radio, layout, result.position, link, sends=link[0] == me)
                sending_s += took_s * (link[0] == me)
        steps = {child: at_root - place.depth for child in place.children if child < num_senders}
        if (source := self.reducer.source) is not None:  # its parent, unless it was left out
            steps[source] = at_root + (place.depth if source == place.parent else experiment.devices)
        for neighbour, step in steps.items():
            self.radio.sources.add(neighbour, step)
            self.radio.sources.has_effect = True
        if steps and self.outage:  # a site that has the common model has not ended alone
            self.outage.add_round(result.position.round - 1, dict.fromkeys(steps, ""), ())
        # This also keeps each device in the run until all have the model.
        return float(self._continue(result, _pack(sending_s), _add_numbers).values.view("<f8")[0])

    def _continue(self, last: Notice, own: Bytes, combine: Callable[[Bytes, Bytes], Bytes]) -> Notice:
        """Run the next stage of a call; a device that was left out asks its neighbours again."""
        reducer = self.reducer
        reducer.move_to(last.position._replace(stage=last.position.stage + 1))
        result = reducer.reduce(own, combine, last.cut if reducer.place(self.device, last.cut).links else 0)
        assert isinstance(result, Notice)
        return result

    def _place_in(self, result: Notice) -> Place:
        """Return this device's place in a reduction; warn of devices that it has missed."""
        edges, place = self.reducer.edges, self.reducer.place(self.device, result.cut)
        if result.cut and not self._has_warned:
            near = {end for edge in edges if not place.members.isdisjoint(edge) for end in edge}
            if beyond := self.reducer.place(self.device, 0).members - near:
                self._has_warned = True
                warn(
                    f"a common mean or model could not reach device {min(beyond)}, since the devices in "
                    "between had finished or were lost; set aggregation.final_average = true to keep "
                    "finished ones in the run, or use a denser graph"
                )
            elif silent := self.reducer.silent - place.members:
                self._has_warned = True
                warn(
                    f"a common mean or model left out device {min(silent)}, which was restarting or did not "
                    "answer, so its result may differ; check its link, or raise runtime.liveness_wall_s"
                )
        return place


def _pack(*numbers: float) -> Bytes:
    return np.array(numbers, dtype="<f8").view(np.uint8)


def _add_numbers(first: Bytes, second: Bytes) -> Bytes:
    """Return the sums of the first two numbers, and the maxima of the others."""
    pairs = list(zip(first.view("<f8").tolist(), second.view("<f8").tolist(), strict=True))
    return _pack(*(a + b for a, b in pairs[:2]), *map(max, pairs[2:]))


def _add_models(first: Bytes, second: Bytes) -> Bytes:
    """Join two means, each preceded by its weight; unlike a sum, this leaves equal models as they are."""
    a, b = first.view("<f4"), second.view("<f4")
    if not (a[0] and b[0]):
        return first if a[0] else second
    mean = a + (b - a) * (b[0] / (a[0] + b[0]))
    mean[0] = a[0] + b[0]
    return np.asarray(mean).view(np.uint8)
