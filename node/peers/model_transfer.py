"""The two ends of the transfer of a whole model: the first one of a script, or that for a returning device.

A model of one bucket is simply sent. A larger one is offered, and the receiver requests its buckets from one
donor, a few at a time. Neither end has a second copy, so the donor waits until the receiver is done.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum

import numpy as np

from node.host.tensor_bytes import TensorBytes
from node.peers.frame_filter import Frame
from node.peers.inbox import Inbox
from node.peers.neighbours import NOTHING, Peers, Stamp
from node.transport.payloads import SendBuffer
from protocol.errors import RunError
from protocol.wire.frame import Header

WINDOW = 2
"""Buckets in flight to one receiver."""


class Signal(IntEnum):
    """The field `attempt` of a frame of kind MODEL."""

    WHOLE = 0
    OFFER = 1
    REQUEST = 2
    BUCKET = 3
    PROGRESS = 4
    """The receiver is getting the model, maybe from another donor."""
    DONE = 5


def answer(peers: Peers[Inbox], offer: Header, signal: Signal, bucket: int = 0) -> None:
    """Send a signal to a donor."""
    peers.send_model([offer.sender], NOTHING, offer.round, Stamp(0.0, attempt=signal, bucket=bucket))


@dataclass
class Upload:
    """The donor's end, for the model at the start of a round."""

    peers: Peers[Inbox]
    model: TensorBytes
    round: int
    air_s: float
    requests: dict[int, list[int]] = field(default_factory=dict)
    """The buckets to send to each receiver that is not done."""

    def offer(self, devices: Iterable[int]) -> list[int]:
        """Send the model or its size; return the neighbours whose queue accepted that."""
        is_small = self.model.num_buckets == 1
        payload = self.model.read(0) if is_small else np.array([self.model.num_bytes], "<u8").view(np.uint8)
        stamp = Stamp(self.air_s, attempt=Signal.WHOLE if is_small else Signal.OFFER)
        outgoing = SendBuffer(payload, expires=False)
        reached = self.peers.send_model(devices, outgoing, self.round, stamp, counts_as=self.model.num_bytes)
        self.requests = {} if is_small else {device: [] for device in reached}
        return reached

    def feed(self, header: Header) -> None:
        """Note the signal of a receiver; one that offers a model has one."""
        wanted = self.requests[header.sender]
        is_new = header.bucket < self.model.num_buckets and header.bucket not in wanted
        if header.attempt in (Signal.DONE, Signal.OFFER):
            del self.requests[header.sender]
        elif is_new and (header.attempt, header.round) == (Signal.REQUEST, self.round):
            wanted.append(header.bucket)

    def send(self) -> None:
        """Send the requested buckets, as far as the queues take them."""
        for device, wanted in self.requests.items():
            while wanted:
                bucket = SendBuffer(self.model.read(wanted[0]))
                stamp = Stamp(self.air_s, attempt=Signal.BUCKET, bucket=wanted[0])
                is_sent = self.peers.send_model([device], bucket, self.round, stamp)
                self.peers.settle()  # or a link to another host would keep all buckets
                if not is_sent:
                    break
                del wanted[0]


@dataclass
class Download:
    """The receiver's end. It writes into the model, and begins again whenever the donor changes."""

    peers: Peers[Inbox]
    model: TensorBytes
    liveness_wall_s: float
    has_written: bool = False
    progressed_s: float = 0.0
    _offers: dict[int, Header] = field(default_factory=dict)
    _chosen: Header | None = None
    _next: int = 0
    _asked_s: float = 0.0
    _chosen_s: float = 0.0

    @property
    def donors(self) -> list[int]:
        """The neighbours that have offered their model."""
        return list(self._offers)

    def feed(self, frame: Frame, now_s: float) -> bool:
        """Take a frame of kind MODEL, and say whether the model is complete; raises RunError."""
        header, model, chosen = frame.header, self.model, self._chosen
        if header.attempt in (Signal.WHOLE, Signal.OFFER):
            is_whole = header.attempt == Signal.WHOLE
            size = len(frame.payload) if is_whole else int.from_bytes(frame.payload[:8].tobytes(), "little")
            if size != model.num_bytes:
                raise RunError(f"a neighbour's model has {size:,} bytes, and this one {model.num_bytes:,}")
            if is_whole:
                model.write_(0, frame.payload)
                return True
            self._offers[header.sender] = header
            if chosen is None or chosen.sender == header.sender:
                self._choose(header, now_s)
        elif (
            chosen
            and (header.sender, header.incarnation) == (chosen.sender, chosen.incarnation)
            and (header.attempt, header.round, header.bucket) == (Signal.BUCKET, chosen.round, self._next)
            and len(frame.payload) == model.size_of(self._next)
        ):
            model.write_(self._next, frame.payload)
            self._next, self.has_written = self._next + 1, True
            self._request(self._next + WINDOW - 1, now_s)
            self.note_progress(now_s)
        return self._next == model.num_buckets

    def note_progress(self, now_s: float) -> None:
        """Keep all donors waiting, since the chosen one may die, or release them at the end."""
        self.progressed_s = self._asked_s = now_s
        for offer in self._offers.values():
            answer(self.peers, offer, Signal.PROGRESS if self._next < self.model.num_buckets else Signal.DONE)

    def recover(self, now_s: float) -> None:
        """Replace a donor that is dead or silent, or repeat requests that may have been lost."""
        if (chosen := self._chosen) is None:
            return
        is_dead = self.peers.inbox.is_dead
        other = next((o for d, o in self._offers.items() if d != chosen.sender and not is_dead(d)), None)
        is_silent = now_s > max(self.progressed_s, self._chosen_s) + self.liveness_wall_s / 2
        if other and (is_silent or is_dead(chosen.sender)):
            self._offers[chosen.sender] = self._offers.pop(chosen.sender)  # it is now the last choice
            self._choose(other, now_s)
        elif now_s > self._asked_s + self.liveness_wall_s / 4:
            self._request(self._next, now_s)

    def _choose(self, offer: Header, now_s: float) -> None:
        self._chosen, self._chosen_s, self._next = offer, now_s, 0
        self._request(0, now_s)

    def _request(self, first: int, now_s: float) -> None:
        assert self._chosen is not None
        self._asked_s = now_s
        for bucket in range(first, min(self._next + WINDOW, self.model.num_buckets)):
            answer(self.peers, self._chosen, Signal.REQUEST, bucket)
