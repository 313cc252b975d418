"""A simulated network: the seed sets the order of arrival, and waiting takes no time."""

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue

import numpy as np
import pytest
import torch
from greenlet import greenlet

from node.peers.bundles import BUNDLE, unbundle
from node.transport.payloads import in_host_memory
from node.transport.transport import Delivery, Outlook
from protocol.wire.frame import unpack

PATIENCE_S = 30.0
"""Timeout of each wait on the host's clock, far above normal durations."""
MOST_TIMEOUTS = 20_000
"""After more timeouts the devices are considered deadlocked."""


@contextmanager
def short_run():
    """Yield a MonkeyPatch; devices draw two rounds of receptions at once, as most later ones go unused."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("node.radio.receptions.MAX_ROUNDS", 2)
        yield patch


class Stuck(Exception):
    """The devices are deadlocked."""


class Gone(Exception):
    """Raised within a device's program to end it, as if its process had died."""


class _Turn(greenlet):
    """A device that shares a thread with the others. It waits for an answer as a thread does, by `get`."""

    def __init__(self, program, due):
        super().__init__()
        self.future = Future()
        self._program, self._due = program, due

    def run(self):
        try:
            self.future.set_result(self._program())
        except BaseException as error:  # noqa: BLE001  # `Ether.run` raises it once all devices have ended
            self.future.set_exception(error)

    def put(self, answer):
        self._due.append(partial(self.switch, answer))

    def get(self, timeout=None):
        with torch.enable_grad():  # the mode belongs to the thread
            return self.parent.switch()


class Ether:
    """Carries frames without sockets, in order per sender; the seed sets the order between senders.

    If no waiting device has a frame to receive, the clock jumps to the next deadline. During a run,
    `ExchangeLoop` reads the time from this clock.
    """

    def __init__(self, num_devices, seed=0):
        self.wall_s = 0.0
        self.arrivals = []
        self._timeouts = 0
        self._rng = np.random.default_rng(seed)
        self._wires = {}
        self._not_started, self._waiting = deque(), {}
        self._answers = [SimpleQueue() for _ in range(num_devices)]

    def send(self, receiver, delivery):
        self._wires.setdefault((receiver, int(delivery.peer)), deque()).append(delivery)

    def ask(self, device, timeout_s, *, deaf):
        """Let other devices run until a frame arrives or the time is up; a deaf device receives no frame."""
        self._waiting[device] = (self.wall_s + timeout_s, deaf)
        self._pass_on()
        answer = self._answers[device].get(timeout=PATIENCE_S)
        if isinstance(answer, Stuck):
            raise answer
        return answer

    def run(self, programs, *, threads=False):
        """Run a program per device, device -> function without arguments; return their results.

        threads: whether each has a thread, for thread-local state. Switching between threads is slower.
        """
        self._not_started.extend(self._rng.permutation(sorted(programs)).tolist())
        with short_run() as patch, ThreadPoolExecutor(len(programs)) as pool:
            patch.setattr("node.aggregation.exchange_loop.monotonic", lambda: self.wall_s)
            patch.setattr("node.aggregation.collective.reduction.monotonic", lambda: self.wall_s)
            lives = {one: partial(self._to_the_end, one, programs[one]) for one in sorted(programs)}
            if threads:
                futures = {one: pool.submit(life) for one, life in lives.items()}
                self._pass_on()
            else:  # not in the test's thread, whose state devices would change
                futures = pool.submit(self._take_turns, lives).result()
        return {device: future.result() for device, future in futures.items()}

    def _take_turns(self, lives):
        queues, due = self._answers, deque()
        self._answers = turns = {one: _Turn(life, due) for one, life in lives.items()}
        for turn in turns.values():
            turn.switch()
        self._pass_on()
        while due:
            due.popleft()()
        self._answers = queues
        return {one: turn.future for one, turn in turns.items()}

    def _to_the_end(self, device, program):
        self._answers[device].get()
        try:
            return program()
        except Gone:
            return None
        finally:
            self._waiting.pop(device, None)
            self._pass_on()

    def _pass_on(self):
        """Wake the next device. The one that stops does this itself, which saves a switch of threads."""
        if self._not_started:
            self._answers[self._not_started.popleft()].put(None)
        elif self._waiting:
            self._answer_one(self._waiting)

    def _answer_one(self, waiting):
        ready = sorted(
            (receiver, sender)
            for receiver, sender in self._wires
            if receiver in waiting and not waiting[receiver][1]
        )
        if self._timeouts > MOST_TIMEOUTS:
            receiver, answer = min(waiting), Stuck(f"devices {sorted(waiting)} wait for ever")
        elif ready:
            receiver, sender = ready[self._rng.integers(len(ready))]
            self.arrivals.append((receiver, sender))
            answer = self._wires[receiver, sender].popleft()
            if not self._wires[receiver, sender]:
                del self._wires[receiver, sender]
        else:
            receiver = min(waiting, key=lambda device: waiting[device][0])
            self.wall_s = max(self.wall_s, waiting[receiver][0])
            self._timeouts += 1
            answer = None
        del waiting[receiver]
        self._answers[receiver].put(answer)


class Port:
    """A device's transport over the simulated network; records the frames sent."""

    def __init__(self, ether, device):
        self.bytes_sent = 0
        self.said = []
        """Receiver, header and payload of every frame."""
        self._ether = ether
        self._device = device
        self._forgotten = set()

    def send(self, device, header, outgoing):
        if device in self._forgotten:
            return False
        message = Delivery(str(self._device), header, outgoing.payload.copy())
        for frame in frames_in(message):
            fields = unpack(frame.header)
            self.said.append((device, fields, frame.payload))
            if self.lets_through(device, fields):
                self._ether.send(device, frame)
        self.bytes_sent += len(header) + len(message.payload)
        return True

    def lets_through(self, device, header):
        """Return whether a frame is delivered; may raise Gone to end the device first."""
        return True

    def receive(self, timeout_s):
        return self._ether.ask(self._device, timeout_s, deaf=False)

    def allocate(self, num_bytes):
        return in_host_memory(num_bytes)

    def look(self, round_):
        return Outlook.QUIET

    def traffic(self):
        return {}

    def settle(self):
        pass

    def forget(self, device):
        self._forgotten.add(device)

    def stall(self, wall_s):
        self._ether.ask(self._device, wall_s, deaf=True)


def frames_in(message):
    return unbundle(message) if message.header == BUNDLE else [message]


class Faulty(Port):
    """A port with another `lets_through`."""

    def __init__(self, ether, device, lets_through):
        super().__init__(ether, device)
        self.lets_through = lets_through


class Script:
    """A transport on which only these frames arrive, in this order."""

    def __init__(self, *deliveries):
        self.bytes_sent = 0
        self.said = []
        self._deliveries = deque(deliveries)

    def send(self, device, header, outgoing):
        self.said.append((device, unpack(header), outgoing.payload.copy()))
        return True

    def receive(self, timeout_s):
        assert self._deliveries or timeout_s <= 0, "it still waits"
        return self._deliveries.popleft() if self._deliveries else None

    def allocate(self, num_bytes):
        return in_host_memory(num_bytes)

    def look(self, round_):
        return Outlook.QUIET

    def traffic(self):
        return {}

    def settle(self):
        pass

    def forget(self, device):
        pytest.fail("no device died")
