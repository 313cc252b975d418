"""Neighbours that die and return, and the return of this device itself."""

from collections import deque
from collections.abc import Callable, Iterable
from time import monotonic

import numpy as np
import torch

from node.control.control import SLICE_WALL_S
from node.control.supervisor import Supervisor
from node.peers.frame_filter import Frame, signed_frame
from node.peers.inbox import Inbox
from node.peers.neighbours import Peers
from node.transport.payloads import SendBuffer
from node.transport.transport import Delivery, Outlook, Transport
from protocol.errors import FrameError, RunError
from protocol.host.running_clock import RunningClock
from protocol.wire.frame import (
    Kind,
    run_number,
)
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import DeviceDied, DeviceReturned, ResetCorrections, Welcome
from protocol.wire.messages.from_device import Waiting

MAX_EARLY_MESSAGES = 16
"""Messages per neighbour that a device keeps while it waits for its first parameters."""


class Membership:
    """Keeps the neighbours of one device up to date with the coordinator's news."""

    def __init__(
        self, welcome: Welcome, peers: Peers[Inbox], transport: Transport, control: Supervisor
    ) -> None:
        self._peers = peers
        self._inbox = peers.inbox
        self._epoch = peers.epoch
        self._transport = transport
        self._control = control
        self._run = run_number(welcome.run_id)
        self._liveness_wall_s = welcome.experiment.runtime.liveness_wall_s
        self._join_wall_s = welcome.experiment.runtime.join_wall_s
        self._has_late_devices = welcome.experiment.has_late_devices
        self._in_need: list[int] = []
        """Neighbours that have returned and need parameters."""

    def handle_news(self, round_: int = 0) -> bool:
        """Stop waiting for neighbours that have died, and admit those that have returned.

        Returns whether a slow device advances that this round, or the given later one, may depend on.
        Raises Leave as `Control.news`.
        """
        is_slow = False
        for message in self._control.news():
            match message:
                case DeviceDied():
                    if self._inbox.died(message.device, message.incarnation):
                        self._transport.forget(message.device)
                case DeviceReturned():
                    self._admit(message)
                case ResetCorrections():
                    self._epoch.hear(message.correction_epoch)
                case Working():
                    is_slow |= message.round <= max(self._inbox.round, round_)
        return is_slow

    def _admit(self, message: DeviceReturned) -> None:
        neighbour = message.neighbour
        is_known = neighbour == self._peers.neighbours[neighbour.device]
        if not is_known or self._inbox.is_dead(neighbour.device):  # else it only needs a new donor
            self._peers.neighbours[neighbour.device] = neighbour
            self._inbox.returned(neighbour.device, neighbour.incarnation)
            self._transport.readmit(neighbour)
            self._peers.unheard.add(neighbour.device)
        if message.needs_parameters:
            self._in_need.append(neighbour.device)

    def wait(self, wall_s: float) -> None:
        """Wait for news, for at most wall_s and often less, and handle them; raises as `handle_news`."""
        self._control.wait(min(wall_s, SLICE_WALL_S))
        self.handle_news()

    def begin_epoch(self) -> bool:
        """At the start of a round, say whether corrections begin anew, since devices have gone or come."""
        return self._epoch.advance()

    def donate_to(self, devices: Iterable[int]) -> None:
        """Let the next `send_parameters` serve these neighbours, too."""
        self._in_need += devices

    def send_parameters(self, whole: Callable[[], torch.Tensor], round_: int, air_s: float) -> None:
        """Send all parameters at the start of a round to neighbours that have returned and need them."""
        if self._in_need:
            model = SendBuffer(whole().detach().cpu().clone().numpy().view(np.uint8), expires=False)
            reached = self._peers.send_model(self._in_need, model, round_, air_s)
            self._in_need = [d for d in self._in_need if d not in reached and not self._inbox.is_dead(d)]

    def receive_parameters(self, *, is_awaited: bool = False) -> Frame:
        """Wait for the parameters of a neighbour, and drop frames that come earlier.

        Other neighbours are awaited only once they were heard: their frames of this round may be gone.
        The coordinator ends the wait if no neighbour is left: raises Leave as `handle_news`. Without a
        coordinator, raises RunError after the time for a silent device. Arriving bytes are progress.

        is_awaited: all neighbours begin the run with this device, which thus keeps their frames of round 0.
        """
        clock, timeout_s = RunningClock(monotonic), 2 * self._liveness_wall_s
        progressed_s = 0.0
        early = deque[Delivery](maxlen=is_awaited * MAX_EARLY_MESSAGES * len(self._peers.neighbours))
        while True:
            self.handle_news()
            is_due = clock() > progressed_s + self._liveness_wall_s / 4
            if is_due and self._transport.look(self._inbox.round) is Outlook.ARRIVING:
                progressed_s = clock()
                if not self._control.absent:
                    self._control.send(Waiting())  # not Working: no other device waits for this one
            if self._control.absent and clock() > progressed_s + timeout_s:
                raise RunError(f"no neighbour sent its parameters within {timeout_s:g} s")
            if frame := self._receive_model(early):
                if is_awaited and frame.header.round == 0 and len(early) != early.maxlen:
                    self._peers.put_back(early)
                    return frame
                for device, neighbour in self._peers.neighbours.items():
                    if device != frame.header.sender and not self._inbox.is_dead(device):
                        self._inbox.returned(device, neighbour.incarnation)
                return frame

    def receive_first_model(self, attend: Callable[[], object]) -> Frame | None:
        """Wait for the model with which a neighbour begins a run; attend: is called meanwhile.

        Each device passes that model to its neighbours before any other frame, so that none is dropped here.
        Returns None if all neighbours are lost and may join later: they then take this device's model.
        Raises RunError after `runtime.join_wall_s` without progress, or as `handle_news`.
        """
        clock, progressed_s = RunningClock(monotonic), 0.0
        while (frame := self._receive_model()) is None:
            self.handle_news()
            attend()
            if self._transport.look(self._inbox.round) is Outlook.ARRIVING:
                progressed_s = clock()
            is_alone = all(map(self._inbox.is_dead, self._peers.neighbours))
            if is_alone and self._has_late_devices:
                break
            if is_alone or clock() > progressed_s + self._join_wall_s:
                why = "all were lost" if is_alone else f"runtime.join_wall_s = {self._join_wall_s:g}"
                raise RunError(f"no neighbour sent the first model ({why})")
        return frame

    def send_first_model(self, whole: Callable[[], torch.Tensor], source: int | None) -> None:
        """Pass the first model to all neighbours but the one from which it came."""
        self.donate_to(device for device in self._peers.neighbours if device != source)
        self.send_parameters(whole, 0, 0.0)
        self._peers.settle()

    def _receive_model(self, others: deque[Delivery] | None = None) -> Frame | None:
        """Wait a moment for a frame; return it if it has a neighbour's model, else add it to `others`."""
        delivery = self._transport.receive(SLICE_WALL_S)
        try:
            frame = None if delivery is None else signed_frame(delivery)
        except FrameError:
            frame = None
        is_model = frame is not None and frame.header.kind is Kind.MODEL and frame.header.run == self._run
        if delivery is not None and others is not None and not is_model:
            others.append(delivery)
        return frame if is_model else None

    def join(self, round_: int) -> None:
        """Begin in the middle of a run."""
        self._inbox.join(round_)
