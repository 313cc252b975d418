"""Clients of a worker that sleep through the rounds in which they neither send nor receive.

Both ends draw these idle rounds from the seed, so their link needs no void frames. The client only lacks the
simulated times at which the rounds end. The server sends several of them at once, and the client then runs
and reports these rounds one after the other.
"""
# See docs/decisions/aggregation.md#the-server

from collections import deque
from functools import cached_property, partial
from time import monotonic

import numpy as np

from node.aggregation.server.phases import Broadcast, Round, Upload
from node.aggregation.server.role import Role
from node.control.control import FLUSH_WALL_S, Leave
from node.host.turns import pause
from node.peers.frame_filter import SCHEDULED
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, is_sampled
from protocol.experiment.workers import worker_size
from protocol.host.running_clock import RunningClock
from protocol.wire.frame import FLAG_FINAL, MAX_ROUND_ENDS, ROUND_END, Kind

MAX_SLEEP_WALL_S = 10.0
"""The reports of idle clients are late by at most this time and one round."""
LOOK_WALL_S = 0.1
"""Time between two looks for the last frame of a server that stops."""


def lets_clients_sleep(experiment: Experiment) -> bool:
    """Say whether unsampled clients may skip their rounds, and report them later."""
    aggregation = experiment.aggregation
    needs_every_round = (
        experiment.radio.kind == "analog",
        experiment.radio.contends,  # the server's listening is charged to all its links
        experiment.has_decisions,
        experiment.budget.limited,
        experiment.training.is_adaptive,
        experiment.device.compute == "wall",
        aggregation.is_secure,
        aggregation.server_skips_stragglers,
        experiment.has_server_deadline,
        experiment.has_late_devices,
        experiment.fault,
    )
    is_sampled_by_one = aggregation.num_servers == 1 and aggregation.participation < 1
    return is_sampled_by_one and worker_size(experiment) > 1 and not any(needs_every_round)


def is_idle(experiment: Experiment, client: int, round_: int) -> bool:
    """Say whether a client that may sleep has neither an uplink nor a downlink in a round."""
    if round_ + 1 >= experiment.rounds:  # all devices end together, and may take a final average
        return False
    return not (is_sampled(experiment, client, round_) or is_sampled(experiment, client, round_ + 1))


class _SparingRole(Role):
    @cached_property
    def max_energy_j(self) -> float:
        """Energy that a budget would reserve for a round [J]; without a policy, it is constant."""
        return super().max_energy_j

    def _record_idle_link(self, device: int, *, is_missing: bool) -> None:
        """Report a link as if it had carried its void frames, so that reports do not depend on workers."""
        self._links.radio.counters.add_link(device)
        if is_missing:
            self._links.link.record_missing(device)
        if not self._peers.inbox.is_dead(device):
            self._peers.count_void_frames(self._num_vectors)

    @cached_property
    def _num_vectors(self) -> int:
        return sum(isinstance(phase, Upload | Broadcast) for phase in self._phases)


class WakingServer(_SparingRole):
    """A server that tells its idle clients when their rounds have ended."""

    _rounds_done = 0

    @cached_property
    def _ends_air_s(self) -> deque[float]:
        return deque(maxlen=MAX_ROUND_ENDS)

    @cached_property
    def _woken_s(self) -> float:
        return monotonic()

    def break_off(self) -> None:
        """Let the clients complete the rounds that this device has completed."""
        self._peers.send_round_ends(self._peers.neighbours, self._rounds_done, self._ends_air_s, final=True)

    def _exchange(self, round_: Round) -> None:
        super()._exchange(round_)
        self._ends_air_s.append(self._links.link.end_air_s)
        self._rounds_done = round_.number + 1
        idle = self._phases[-1].idle_clients(round_.number)
        for client in idle:
            self._record_idle_link(client, is_missing=self._peers.inbox.has_ended(client))
        if self._is_time_to_wake_all():
            self._woken_s = monotonic()
        else:
            idle -= self._phases[-1].idle_clients(self._rounds_done)
        self._peers.send_round_ends(sorted(idle), self._rounds_done, self._ends_air_s)

    def _is_time_to_wake_all(self) -> bool:
        """Say whether a frame is full, a checkpoint is due, or sleepers would soon count as lost."""
        intervals = (MAX_ROUND_ENDS, self._loop.checkpoint_every)
        sleep_wall_s = min(MAX_SLEEP_WALL_S, self._experiment.runtime.liveness_wall_s / 3)
        is_overdue = monotonic() - self._woken_s >= sleep_wall_s
        return is_overdue or any(every and self._rounds_done % every == 0 for every in intervals)


class SleepingClient(_SparingRole):
    """A client that runs its idle rounds once the server has told it when they ended."""

    _has_server_stopped = False
    _leave: Leave | None = None
    """Why this device leaves once it has run the idle rounds that the server has completed."""
    _slept_wall_s = 0.0
    """The part of its last sleep that is not yet in the report of a round."""

    @cached_property
    def _ends_air_s(self) -> dict[int, float]:
        return {}

    def is_idle(self, round_: int) -> bool:
        """Say whether this client has nothing to send or to receive in a round."""
        return is_idle(self._experiment, self._peers.device, round_)

    def begin_round(self, round_: int) -> None:
        """Keep the model from which this device trains; raises Leave if it was stopped in its sleep."""
        if self._leave and not (self.is_idle(round_) and round_ in self._ends_air_s):
            raise self._leave
        super().begin_round(round_)

    def _exchange(self, round_: Round) -> None:
        number = round_.number
        if not self.is_idle(number):
            super()._exchange(round_)
            return
        self._peers.inbox.begin(number, SCHEDULED)
        self._read_ends()
        if number not in self._ends_air_s:
            self._sleep(number)
        # Each round gets an equal share of the sleep, so that its wall-clock time is about the server's.
        share_wall_s = self._slept_wall_s / max(len(self._ends_air_s), 1)
        self._slept_wall_s -= share_wall_s
        self._loop.watch.add("wait", share_wall_s)
        self._record_idle_link(SERVER, is_missing=number not in self._ends_air_s)
        radio = self._links.radio
        radio.end_exchange(max(radio.meter.air_s, self._ends_air_s.pop(number, 0.0)))

    def _sleep(self, round_: int) -> None:
        """Wait until the server has ended a round, or is given up as in any other round; raises Leave."""
        inbox = self._peers.inbox
        part = self._phases[0].part
        if inbox.may_be_awaited:  # a server awaits a client that has returned only once it has heard it
            self._links.link.send_void(self._phases[0].buckets[0], [SERVER], 0.0)
        inbox.await_((SERVER,), Kind.PARAMETERS, part=part)
        is_pending = partial(inbox.may_come, SERVER, Kind.PARAMETERS, part)
        try:
            self._slept_wall_s += self._loop.sleep_while(is_pending, partial(inbox.give_up_round, SERVER))
        except Leave as leave:
            self._leave = leave
            self._await_stop_of_server()
        self._read_ends()
        if self._leave and round_ not in self._ends_air_s:
            raise self._leave

    def _await_stop_of_server(self) -> None:
        """Wait until a stopping server has sent the end times of its last rounds."""
        clock = RunningClock(monotonic)
        while clock() < FLUSH_WALL_S:
            self._peers.drain()
            self._read_ends()
            if self._has_server_stopped or self._peers.inbox.has_ended(SERVER):
                return
            pause(LOOK_WALL_S)

    def _read_ends(self) -> None:
        """Take the times that have arrived, from this round on."""
        inbox = self._peers.inbox
        while inbox.round_ends:
            frame = inbox.round_ends.popleft()
            ends = np.frombuffer(frame.payload, ROUND_END).tolist()
            known = self._ends_air_s | dict(enumerate(ends, frame.header.round - len(ends)))
            self._ends_air_s = {round_: air_s for round_, air_s in known.items() if round_ >= inbox.round}
            self._has_server_stopped = bool(frame.header.flags & FLAG_FINAL)
