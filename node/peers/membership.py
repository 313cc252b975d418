"""Neighbours that die and return, and the return of this device itself."""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from time import monotonic

from node.control.control import SLICE_WALL_S, Leave
from node.control.supervisor import Supervisor
from node.host.tensor_bytes import TensorBytes
from node.peers.frame_filter import Frame, signed_frame
from node.peers.inbox import Inbox
from node.peers.model_transfer import Download, Signal, Upload, answer
from node.peers.neighbours import Peers
from node.transport.transport import Delivery, Outlook, Transport
from protocol.errors import FrameError, RunError
from protocol.host.progress import report_progress
from protocol.host.running_clock import RunningClock
from protocol.wire.frame import (
    Header,
    Kind,
    run_number,
)
from protocol.wire.messages.base import Working
from protocol.wire.messages.from_coordinator import DeviceDied, DeviceReturned, ResetCorrections, Welcome
from protocol.wire.messages.from_device import Waiting

MAX_EARLY_MESSAGES = 16
"""Messages per neighbour that a device keeps while it waits for its first parameters."""
MAX_HELD_MESSAGES = 256
"""Those that a donor keeps while it sends its model; its neighbours are in the exchange of that round."""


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
        self._have_model: list[int] = []
        """Neighbours that have offered the first model; they may be training, and answer no offer."""
        peers.on_model = self._answer
        self.on_donated: Callable[[list[int]], None] = lambda _: None
        """Is called with the neighbours to which the parameters have been sent."""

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

    def send_parameters(self, whole: Callable[[], TensorBytes], round_: int, air_s: float) -> None:
        """Send all parameters at the start of a round to neighbours that have returned and need them."""
        if self._in_need:
            upload = Upload(self._peers, whole(), round_, air_s)
            reached = upload.offer(dict.fromkeys(self._in_need))
            self._in_need = [d for d in self._in_need if d not in reached and not self._inbox.is_dead(d)]
            while self._have_model:
                upload.requests.pop(self._have_model.pop(), None)
            with suppress(Leave):  # the next wait finds the reason again; a final model must still be saved
                self._serve(upload)
            self.on_donated(reached)

    def _serve(self, upload: Upload) -> None:
        """Send buckets until each receiver is done, dead, or has made no progress for too long."""
        clock, progressed_s = RunningClock(monotonic), dict.fromkeys(upload.requests, 0.0)
        held = deque[Delivery](maxlen=MAX_HELD_MESSAGES * len(self._peers.neighbours))
        while upload.requests:
            if frame := self._receive_model(held):
                if frame.header.attempt == Signal.PROGRESS:
                    progressed_s[frame.header.sender] = clock()
                if frame.header.sender in upload.requests:
                    upload.feed(frame.header)
                if frame.header.sender not in upload.requests:
                    self._answer(frame.header)
            upload.send()
            self.handle_news()
            report_progress()
            for device in list(upload.requests):
                is_gone = self._inbox.is_dead(device) or device in self._peers.left
                if is_gone or clock() > progressed_s[device] + self._liveness_wall_s:
                    del upload.requests[device]
        self._peers.put_back(held)

    def _answer(self, header: Header) -> None:
        """Decline an offer, or serve a neighbour again that was given up; this device has its model."""
        if header.run == self._run and header.sender in self._peers.neighbours:
            if header.attempt == Signal.OFFER:
                answer(self._peers, header, Signal.DONE)
            elif header.attempt == Signal.REQUEST and header.sender not in self._in_need:
                self._in_need.append(header.sender)

    def receive_parameters_(self, model: TensorBytes, *, is_awaited: bool = False) -> Header:
        """Overwrite a model with that of a neighbour, and drop frames that come earlier.

        Other neighbours are awaited only once they were heard: their frames of this round may be gone.
        The coordinator ends the wait if no neighbour is left: raises Leave as `handle_news`. Without a
        coordinator, raises RunError after the time for a silent device. Arriving bytes are progress.

        is_awaited: all neighbours begin the run with this device, which thus keeps their frames of round 0.
        """
        clock, timeout_s = RunningClock(monotonic), 2 * self._liveness_wall_s
        download, told_s = Download(self._peers, model, self._liveness_wall_s), 0.0
        early = deque[Delivery](maxlen=is_awaited * MAX_EARLY_MESSAGES * len(self._peers.neighbours))
        while True:
            self.handle_news()
            if download.progressed_s > told_s + self._liveness_wall_s / 8:
                told_s = download.progressed_s
                if not self._control.absent:
                    self._control.send(Waiting())  # not Working: no other device waits for this one
            if self._control.absent and clock() > download.progressed_s + timeout_s:
                raise RunError(f"no neighbour sent its parameters within {timeout_s:g} s")
            if header := self._advance(download, clock, early):
                if is_awaited and header.round == 0 and len(early) != early.maxlen:
                    self._peers.put_back(early)
                    return header
                for device, neighbour in self._peers.neighbours.items():
                    if device != header.sender and not self._inbox.is_dead(device):
                        self._inbox.returned(device, neighbour.incarnation)
                return header

    def receive_first_model_(self, model: TensorBytes) -> int | None:
        """Overwrite a model with the one with which a neighbour begins a run, and return that neighbour.

        Each device passes that model to its neighbours before any other frame, so that none is dropped here.
        Returns None if all neighbours are lost and may join later: they then take this device's model.
        Raises RunError after `runtime.join_wall_s` without progress, or as `handle_news`.
        """
        clock, download = RunningClock(monotonic), Download(self._peers, model, self._liveness_wall_s)
        while (header := self._advance(download, clock)) is None:
            self.handle_news()
            report_progress()
            is_alone = all(map(self._inbox.is_dead, self._peers.neighbours))
            if is_alone and self._has_late_devices and not download.has_written:
                return None
            if is_alone or clock() > download.progressed_s + self._join_wall_s:
                why = "all were lost" if is_alone else f"runtime.join_wall_s = {self._join_wall_s:g}"
                rest = "; a part of it has overwritten this model, so start again" * download.has_written
                raise RunError(f"no neighbour sent the first model ({why}){rest}")
        if header.round and download.has_written:  # memories of compressed links assume the model of round 0
            raise RunError(
                f"device {header.sender} began without this one, since the first model stalled; start again, "
                "or raise runtime.liveness_wall_s"
            )
        self._have_model = [device for device in download.donors if device != header.sender]
        return header.sender

    def _advance(
        self, download: Download, clock: RunningClock, others: deque[Delivery] | None = None
    ) -> Header | None:
        """Wait a moment for a part of the model; return the header of the frame that completes it."""
        if (frame := self._receive_model(others)) and download.feed(frame, clock()):
            return frame.header
        is_due = clock() > download.progressed_s + min(self._liveness_wall_s, self._join_wall_s) / 8
        if is_due and self._transport.look(self._inbox.round) is Outlook.ARRIVING:
            download.note_progress(clock())
        download.recover(clock())
        return None

    def send_first_model(self, whole: Callable[[], TensorBytes], source: int | None) -> None:
        """Pass the first model to all neighbours but the one from which it came."""
        self.donate_to(device for device in self._peers.neighbours if device != source)
        self.send_parameters(whole, 0, 0.0)
        self._peers.settle()

    def _receive_model(self, others: deque[Delivery] | None = None) -> Frame | None:
        """Wait a moment for a frame; return it if it is of kind MODEL, else add it to `others`."""
        delivery = self._transport.receive(SLICE_WALL_S)
        try:
            frame = None if delivery is None else signed_frame(delivery)
        except FrameError:
            frame = None
        is_model = frame is not None and frame.header.kind is Kind.MODEL and frame.header.run == self._run
        if delivery is not None and others is not None and not is_model:
            others.append(delivery)
        return frame if frame and is_model and frame.header.sender in self._peers.neighbours else None

    def join(self, round_: int) -> None:
        """Begin in the middle of a run."""
        self._inbox.join(round_)
