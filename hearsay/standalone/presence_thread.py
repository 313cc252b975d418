"""The thread that exchanges presences with the neighbours, also while the device trains."""

import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from math import inf
from time import monotonic
from uuid import uuid4

import zmq

from hearsay.standalone.mesh import Contact, Mesh
from hearsay.standalone.neighbourhood import Neighbourhood
from node.transport.zmq import Context, Socket
from protocol.errors import BadInput, FrameError, HearsayError
from protocol.host.running_clock import RunningClock
from protocol.host.threads import start_thread
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import News
from protocol.wire.presence import Presence, read_presence

HEARTBEAT_WALL_S = 1.0
"""Longest time between two presences, unless links are metered, and between two looks at the revocations."""
TICK_WALL_S = 0.25
"""Longest time between two looks at the connections."""


class PresenceThread:
    """Connects a `Neighbourhood` to a `Mesh` and a clock."""

    def __init__(
        self,
        mesh: Mesh,
        contacts: Mapping[int, Contact],
        revoked: Callable[[], Collection[int]],
        bell: Socket,
        ringer: Socket,
    ) -> None:
        self._mesh, self._contacts, self._revoked, self._ringer = mesh, contacts, revoked, ringer
        self.bell = bell
        """Is readable while news wait."""
        self.has_advanced = threading.Event()
        """Is set whenever the state may have changed."""
        self.now_s = 0.0
        self.failure: HearsayError | None = None
        self._has_rung = self._is_closed = False
        self._lock = threading.Lock()
        self._state: Neighbourhood | None = None
        self._thread: threading.Thread | None = None
        self._sent: dict[int, tuple[int, float, Presence | None]] = {}
        """For each neighbour: the number of changes in its last presence, and its time and state."""

    @classmethod
    @contextmanager
    def open(
        cls,
        context: Context,
        mesh: Mesh,
        contacts: Mapping[int, Contact],
        revoked: Callable[[], Collection[int]],
    ) -> Iterator["PresenceThread"]:
        """Prepare the thread; context: that of the device's frames, whose waits the bell ends."""
        with context.socket(zmq.PAIR) as bell, context.socket(zmq.PAIR) as ringer:
            ringer.set(zmq.LINGER, 0)
            bell.bind(address := f"inproc://news-{uuid4()}")
            ringer.connect(address)
            opened = cls(mesh, contacts, revoked, bell, ringer)
            try:
                yield opened
            finally:
                opened._is_closed = True
                if opened._thread:
                    mesh.wake()
                    opened._thread.join()

    def start(self, state: Neighbourhood) -> None:
        """Connect to the neighbours, once the device is ready."""
        self._state = state
        self._thread = start_thread("presence", self._run, state)

    @contextmanager
    def locked(self, *, changes: bool = False) -> Iterator[Neighbourhood]:
        """Yield the state to another thread; changes: whether the neighbours must learn of it at once."""
        assert self._state is not None, "the device has not sent Ready"
        with self._lock:
            yield self._state
        if changes:
            self._mesh.wake()

    def take_news(self) -> list[News]:
        """Return the news since the last call."""
        if self._state is None or not (self._state.news or self._has_rung):
            return []
        with self.locked() as state:
            if self._has_rung:
                self.bell.recv()
            news, state.news, self._has_rung = state.news, [], False
        return news

    def _run(self, state: Neighbourhood) -> None:
        clock, revoked_s, mesh = RunningClock(monotonic), 0.0, self._mesh
        mesh.connect({device: self._contacts[device] for device in state.links})
        self._revoke(state)
        while True:
            is_last, messages = self._is_closed, mesh.receive(0.0 if self._is_closed else TICK_WALL_S)
            self.now_s = now_s = clock()
            if now_s >= revoked_s + HEARTBEAT_WALL_S:
                revoked_s = now_s
                self._revoke(state)
            with self._lock:
                for device in mesh.find_closed():
                    state.lose(device, "has closed its connections")
                for device, message in messages:
                    with suppress(FrameError):  # a neighbour that sends nothing else counts as silent
                        state.receive(device, read_presence(message, state.version), now_s)
                state.advance(now_s)
                self._send(state, now_s)
                if state.news and not self._has_rung:
                    self._has_rung = True
                    self._ringer.send(b"")
                notices, state.notices = state.notices, []
                self.failure = self.failure or state.failure
            self.has_advanced.set()
            for line in notices:
                sys.stderr.write(f"hearsay: {line}\n")
            if is_last:
                return

    def _revoke(self, state: Neighbourhood) -> None:
        revoked = self._revoked()
        if state.device in revoked:
            self.failure = BadInput(f"the invitation of device {state.device} was revoked")
        for device in revoked:
            self._mesh.cut(device)
        with self._lock:
            state.revoke(revoked)

    def _send(self, state: Neighbourhood, now_s: float) -> None:
        keepalive_s = state.experiment.runtime.keepalive_wall_s
        while keepalive_s and self._mesh.rerouted:
            self._sent.pop(self._mesh.rerouted.pop(), None)
        for device in filter(self._mesh.reaches, state.links):
            num_changes, sent_s, sent = self._sent.get(device, (-1, -inf, None))
            has_changed = num_changes != state.num_changes
            if has_changed or now_s >= sent_s + HEARTBEAT_WALL_S:
                presence = state.presence_for(device, now_s)
                lasting = presence.model_copy(update={"working": {}})
                is_due = has_changed or lasting != sent or now_s >= sent_s + 2 * keepalive_s
                if is_due and self._mesh.send(device, pack(presence)):
                    self._sent[device] = state.num_changes, now_s, lasting
