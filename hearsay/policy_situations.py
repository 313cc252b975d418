"""Calls a policy as the devices of a run do, without training or frames, in ordinary and extreme rounds."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from math import inf, isfinite
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np
import torch

from coordinator.network.network import lay_out
from coordinator.schedule.pricing.grid import SlotGrid
from node.host.checkpoint import read_checkpoint, write_checkpoint
from protocol.arrays import Bools, Floats
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, learners
from protocol.link.budgets.battery import charge_and_capacity_j
from protocol.link.channel import frame_layout
from protocol.policy.channels import Channels
from protocol.policy.decider import Decider
from protocol.policy.decision import Decisions
from protocol.policy.frames import Frames
from protocol.policy.limits import Limits
from protocol.policy.state import Private, RoundState
from protocol.radio.hardware import fleet
from protocol.topology.places import Places

MAX_ROUNDS = 8
MAX_CALLERS = 8
"""In gossip every device calls the policy; this many of them are tried."""
NUM_VALUES = 1000
DEEP_FADE = 1e-12


@dataclass(frozen=True)
class Situation:
    """What happens to some devices in every second round, from round 1 on."""

    name: str
    faded: slice | None = None
    empty: slice | None = None
    absent: slice | None = None
    has_converged: bool = False


ONE, ALL = slice(-1, None), slice(None)
SITUATIONS = (
    Situation("ordinary rounds"),
    Situation("one device in a deep fade", faded=ONE),
    Situation("all devices in deep fades", faded=ALL),
    Situation("one empty battery", empty=ONE),
    Situation("all batteries empty", empty=ALL),
    Situation("a device without links", absent=ONE),
    Situation("losses and updates of 0", has_converged=True),
)


class _FadedChannels(Channels):
    """Channels on which the links of some devices can be put into a deep fade."""

    faded: tuple[int, ...] = ()

    def fading_gain(self, round_: int, links: Bools) -> Floats:
        is_faded = np.isin(np.arange(len(links)), self.faded)
        return super().fading_gain(round_, links) * np.where(is_faded | is_faded[:, None], DEEP_FADE, 1.0)


@dataclass
class _Devices:
    """The state of a run between two rounds."""

    deciders: dict[int | None, Decider]
    """By the device that calls; a server has the key None."""
    trained: dict[int, Private]


class _Call(NamedTuple):
    round: int
    decided: Decisions


class PolicyTrial:
    """The policy of an experiment on the network of that experiment."""

    def __init__(self, experiment: Experiment) -> None:
        self._experiment, self._has_server = experiment, experiment.aggregation.kind == "server"
        network = lay_out(experiment)
        layout = frame_layout(experiment, NUM_VALUES)
        access = SlotGrid(experiment, layout, network).of_gossip
        edges = network.graph.edges(data=True)
        snrs_db = [(a, b, link["mean_sinr_db"][b], link["mean_sinr_db"][a]) for a, b, link in edges]
        places = Places(experiment, network.measured.replay if network.measured else None)
        self._channels = _FadedChannels(experiment, Frames(access, layout), snrs_db, places)
        self._limits = Limits.of(experiment, access.bandwidth_hz)
        graph = experiment.graph
        changes = graph.has_edges_by_round or graph.sleep_share > 0 or experiment.devices_leave
        self._can_isolate = self._has_server or changes
        self._num_rounds = min(experiment.rounds, MAX_ROUNDS)

    def check(self) -> None:
        """Raise BadInput for a decision that a run would refuse, and AssertionError if runs would differ."""
        kind = "with a server" if self._has_server else "in gossip"
        if self._experiment.has_step_policy:
            kind = "on a tree or a ring"
        for situation in SITUATIONS:
            if situation.absent and not self._can_isolate:
                continue
            try:
                self._check(situation)
            except (BadInput, AssertionError) as error:
                raise type(error)(f"{error} ({kind}, {situation.name})") from None

    def _check(self, situation: Situation) -> None:
        half, end = self._num_rounds // 2, self._num_rounds
        devices = self._start()
        before = list(self._decide(situation, devices, range(half)))
        resumed = self._resume(devices)
        after = list(self._decide(situation, devices, range(half, end)))
        # Values outside the memory have moved on by now, so the resumed run shows whether they matter.
        again = self._decide(situation, resumed, range(half, end))
        _compare(after, again, "a resumed run")
        again = self._decide(situation, self._start(), range(half))
        _compare(before, again, "a second run")

    @cached_property
    def _callers(self) -> list[int | None]:
        if self._has_server:
            return [None]
        return [*range(self._experiment.devices)[-MAX_CALLERS:]]

    def _start(self) -> _Devices:
        return _Devices({caller: Decider(self._experiment, self._limits) for caller in self._callers}, {})

    def _resume(self, devices: _Devices) -> _Devices:
        resumed = _Devices(self._start().deciders, dict(devices.trained))
        with TemporaryDirectory() as folder:
            file = Path(folder) / "state"
            for caller, decider in devices.deciders.items():
                try:
                    write_checkpoint(file, decider.state_dict())
                except (RunError, TypeError) as error:
                    raise AssertionError(f"state.memory: {error}") from None
                resumed.deciders[caller].load_state_dict(read_checkpoint(file, torch.device("cpu")))
        return resumed

    def _decide(self, situation: Situation, devices: _Devices, rounds: range) -> Iterator[_Call]:
        """Yield the result of each call in some rounds."""
        for round_ in rounds:
            now = situation if round_ % 2 else SITUATIONS[0]
            private, common = self._private(now, devices, round_), None
            for caller, decider in devices.deciders.items():
                known = private if caller is None else {caller: private[caller]}
                call = _Call(round_, decider.decide(self._state(now, round_, known), device=caller))
                if not decider.is_private:
                    common = common or call
                    _compare([common], [call], "another device")
                for device in known.keys() & set(np.flatnonzero(call.decided.local_steps).tolist()):
                    size = 0.0 if now.has_converged else (1 + device % 3) / (1 + round_)
                    devices.trained[device] = Private(loss=size, update_norm=size / 10)
                yield call

    def _private(self, now: Situation, devices: _Devices, round_: int) -> dict[int, Private]:
        empty, found = self._devices(now.empty), {}
        for device, hardware in enumerate(fleet(self._experiment)):
            share = 0.0 if device in empty else (1 - round_ / self._num_rounds) ** (1 + device % 3)
            charge_j, _ = charge_and_capacity_j(self._experiment, device)
            initial_j = min(hardware.budget_j, charge_j)
            left_j = share * initial_j if isfinite(initial_j) else inf
            spent_j = initial_j - left_j if isfinite(left_j) else round_ * hardware.local_step_j
            trained = devices.trained.get(device, Private())
            found[device] = trained._replace(energy_left_j=left_j, energy_spent_j=spent_j)
        return found

    def _state(self, now: Situation, round_: int, private: dict[int, Private]) -> RoundState:
        self._channels.faded = self._devices(now.faded)
        absent = [device for device in self._devices(now.absent) if device != SERVER]
        if self._has_server:
            private = {device: own for device, own in private.items() if device not in absent}
        training = learners(self._experiment)
        return RoundState(
            self._experiment,
            self._limits,
            self._channels,
            round_,
            private=private,
            num_samples=[(100 + 10 * (d % 4)) * (d in training) for d in range(training.stop)],
            absent=absent,
        )

    def _devices(self, some: slice | None) -> tuple[int, ...]:
        return tuple(range(self._experiment.devices)[some]) if some else ()


def _compare(calls: list[_Call], others: Iterable[_Call], who: str) -> None:
    """Raise AssertionError with the first value in which two sequences of calls differ."""
    for call, other in zip(calls, others, strict=True):
        for name, values, again in zip(Decisions._fields, call.decided, other.decided, strict=True):
            for device in np.flatnonzero(values != again)[:1].tolist():
                raise AssertionError(
                    f"round {call.round}: device {device}: {name} = {values[device]}, but {who} decides "
                    f"{again[device]}; draw from state.rng, and keep values in state.memory"
                )
