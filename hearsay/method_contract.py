"""The contract test of custom methods, behind `hearsay.testing.check_method`; it needs no radio."""

from collections.abc import Iterable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from itertools import combinations
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TypeAlias

import numpy as np
import torch

from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import (
    Answers,
    GossipStep,
    Message,
    create_accumulator,
    padded,
    placeholder,
)
from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.learning.global_state.attributes import Attributes, Unstorable, has_state_dict
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sized import with_shapes
from protocol.policy.limits import Limits
from protocol.radio.logged_values import Logged
from protocol.wire.codecs.codec import Layout

Links: TypeAlias = Iterable[tuple[int, int]]

NUM_DEVICES, NUM_VALUES = 4, 50
SHAPES = {"weight": (5, 9), "bias": (5,)}


def check_contract(
    name: str,
    options: Mapping[str, object],
    *,
    server: bool,
    links: Links | None,
    seed: int,
    values: Mapping[str, float] | None = None,
    gossip_steps: int = 1,
) -> None:
    """Raise AssertionError or BadInput if a method breaks the contract."""
    aggregation = Aggregation(kind="server" if server else "gossip", method=name, gossip_steps=gossip_steps)
    experiment = with_shapes(Experiment(devices=NUM_DEVICES, aggregation=aggregation), SHAPES)
    values = values or {}
    pairs = list(combinations(range(NUM_DEVICES), 2) if links is None else links)
    if wrong := [pair for pair in pairs if len(set(pair) & set(range(NUM_DEVICES))) != 2]:
        raise BadInput(f"links: has {wrong[0]}; expected pairs of two of the devices 0 to {NUM_DEVICES - 1}")
    apart = torch.randn(NUM_DEVICES, NUM_VALUES, generator=torch.Generator().manual_seed(seed))
    equal = apart[0].repeat(NUM_DEVICES, 1)
    agreed = _Trial(experiment, options, pairs, equal, values).run(equal, range(3))
    assert torch.allclose(agreed, apart[0], atol=1e-5), (
        "parameters change although they are equal on all devices; if messages are not parameters, use only "
        "the values that arrived (`received`)"
    )
    trial, resumed = (_Trial(experiment, options, pairs, apart, values) for _ in range(2))
    # A method that sends less than its parameters may rely on the common initial model of a run.
    start = apart if trial.sends_all and not server else torch.zeros_like(apart)
    attributes = [Attributes(method.own) for method in trial.methods]
    before = trial.run(start, range(10))
    for method, changed, other in zip(trial.methods, attributes, resumed.methods, strict=True):
        _resume_(other, method, changed)
    after, again = (each.run(before, range(10, 20)) for each in (trial, resumed))
    if server:
        distances = [(xs[0] - apart.mean(0)).norm() for xs in (after, start)]
        assert distances[0] < distances[1], "20 rounds bring the global model no closer to the clients' mean"
    else:
        assert after.var(0).sum() < apart.var(0).sum(), "20 gossip steps bring the devices no closer"
    assert torch.equal(after, again), "a resumed run differs; return its whole state from state_dict"


def _resume_(new: CustomMethod, old: CustomMethod, attributes: Attributes) -> None:
    """Copy the state of gossip method `old` into `new` through a checkpoint file, as resuming a run does."""
    try:
        changes = {} if has_state_dict(old.own) else attributes.changes({})
    except Unstorable as error:
        raise AssertionError(f"no checkpoint can store {error}; define state_dict") from error
    with TemporaryDirectory() as folder:
        write_checkpoint(Path(folder) / "state", {"state": old.state_dict(), "changes": changes})
        saved = deepcopy(read_checkpoint(Path(folder) / "state", torch.device("cpu")))
    of_new = Attributes(new.own)
    new.load_state_dict(saved["state"])
    of_new.restore(saved["changes"], {})


@dataclass
class _Surroundings:
    """Made-up positions, and SNRs from 0 to 30 dB that change with the round."""

    device: int
    neighbours: Iterable[int]
    method_log: Logged = field(default_factory=dict)

    def link_snrs_db(self, round_: int) -> dict[int, float]:
        return {
            other: inf if other == self.device else 10.0 * ((round_ + self.device + other) % 4)
            for other in self.neighbours
        }

    def points_m(self, round_: int) -> Floats:
        return np.random.default_rng(0).uniform(0, 100, (NUM_DEVICES, 3))


def _quadratic_loss(device: int, parameters: torch.Tensor, _round: int, _num_samples: int | None) -> float:
    """Return a made-up loss for `GossipStep.evaluate`, whose minimum differs between the devices."""
    return float((parameters - device / NUM_DEVICES).square().mean())


class _Trial:
    """The methods of all devices. In each round another packet is lost on all links."""

    def __init__(
        self,
        experiment: Experiment,
        options: Mapping[str, object],
        links: Links,
        trained: torch.Tensor,
        values: Mapping[str, float],
    ) -> None:
        """trained: the parameters after the local steps, of the first round or with a server of all."""
        self.methods = [CustomMethod(experiment, options) for _ in range(NUM_DEVICES)]
        decided = {**Limits.of(experiment, inf).default(0)._asdict(), **values}
        for method in self.methods:
            method.loss, method.decisions = 1.0, dict.fromkeys(range(NUM_DEVICES), decided)
        self._has_server, self._trained = experiment.aggregation.kind == "server", trained
        self._gossip_steps = experiment.aggregation.gossip_steps
        declared, *others = (method.declare(NUM_VALUES) for method in self.methods)
        assert all(one == declared for one in others), "message_spec differs between devices"
        assert not (self._has_server and declared.per_neighbour), "a server cannot have per_neighbour=True"
        self.sends_all = not (
            declared.num_values or declared.per_neighbour or declared.optional or declared.variable
        )
        self._is_variable = declared.variable
        self._layout = Layout("float32", declared.num_values or NUM_VALUES, 64, checked=False)
        self._weights: list[dict[int, float]] = [{} for _ in self.methods]
        for a, b in links:
            self._weights[a][b] = self._weights[b][a] = 1 / NUM_DEVICES
        for device, method in enumerate(self.methods):
            in_star = range(NUM_DEVICES) if device == 0 else [0]
            neighbours = in_star if self._has_server else self._weights[device]
            method.surroundings = _Surroundings(device, neighbours)
            method.evaluator = partial(_quadratic_loss, device)

    def run(self, start: torch.Tensor, rounds: range) -> torch.Tensor:
        """Return the parameters after some rounds, one row for each device."""
        xs = start.clone()
        for round_ in rounds:
            (self._average if self._has_server else self._gossip)(xs, round_)
        return xs

    def _gossip(self, xs: torch.Tensor, round_: int) -> None:
        for method, x, trained in zip(self.methods, xs, self._trained, strict=True):
            method.begin_round(x)
            if round_ == 0:
                x.copy_(trained)
        for number in range(self._gossip_steps):
            steps = [GossipStep(d, round_, number, 1.0, row, row) for d, row in enumerate(self._weights)]
            messages = [self._message(x, step) for x, step in zip(xs, steps, strict=True)]
            for x, step in zip(xs, steps, strict=True):
                self._update_(x, messages[step.device], messages, step)

    def _average(self, xs: torch.Tensor, round_: int) -> None:
        for method, x in zip(self.methods, xs, strict=True):
            method.begin_round(x)
        steps = [GossipStep(d, round_, 0, 1.0, {}) for d in range(NUM_DEVICES)]
        messages = [self._message(y.clone(), step) for y, step in zip(self._trained, steps, strict=True)]
        weights = dict.fromkeys(range(NUM_DEVICES), 1 / NUM_DEVICES)
        self._update_(xs[0], None, messages, GossipStep(0, round_, 0, 1.0, weights))
        xs[1:] = xs[0]

    def _message(self, x: torch.Tensor, step: GossipStep) -> Message:
        """Return a copy of a device's message."""
        return deepcopy(self.methods[step.device].message(x, step))

    def _update_(self, x: torch.Tensor, own: Message, messages: list[Message], step: GossipStep) -> None:
        layout, method = self._layout, self.methods[step.device]
        # A message of one packet is lost in every third round.
        intact = np.arange(layout.num_packets) != step.round % max(layout.num_packets, 3)
        arrived = create_accumulator(method, layout, x, step.weights, variable=self._is_variable)
        arrived.clear_()
        for other, weight in step.weights.items():
            if (received := _part_for(step.device, messages[other])) is not None:
                arrived.of(other).add_(received, weight, intact)
            if (sent := _part_for(other, own)) is not None:
                arrived.record_length(other, len(sent))
                arrived.record_delivery(other, intact)
        common = own if isinstance(own, torch.Tensor) else placeholder(x, layout.num_values)
        method.update_(x, Answers(padded(common, x, layout.num_values), arrived, step.round), step)


def _part_for(device: int, message: Message) -> torch.Tensor | None:
    return message.get(device) if isinstance(message, Mapping) else message
