"""Frames and heartbeats of devices that share a process."""

from contextlib import ExitStack
from types import SimpleNamespace

import numpy as np
import pytest
import zmq

from node.control import heartbeats
from node.host.turns import TurnScheduler
from node.transport.in_worker import WorkerTransport
from node.transport.shared_memory import MIN_BYTES
from node.transport.zmq import MIN_QUEUED_FRAMES
from protocol.experiment.sections.runtime import Runtime


def in_a_worker(function):
    TurnScheduler().run([function], lambda: SimpleNamespace(save=tuple, restore=tuple))


@pytest.mark.parametrize("num_bytes", [8, MIN_BYTES])
def test_mailboxes(num_bytes):
    def exchange():
        with zmq.Context() as context, ExitStack() as stack:
            sender, receiver = ends = [
                stack.enter_context(
                    WorkerTransport.open(context, f"inproc://{k}", name=str(k), frame_bytes=1, queue_bytes=1)
                )
                for k in range(2)
            ]
            for device, end in enumerate(ends):
                stack.enter_context(end.among(range(3), device))
            buffer = sender.allocate(num_bytes)
            assert not sender.send(2, b"", buffer)
            limit = 2 * MIN_QUEUED_FRAMES
            assert [sender.send(1, b"%d" % k, buffer) for k in range(limit + 1)] == [True] * limit + [False]
            frames = [receiver.receive(0) for _ in range(limit)]
            assert [(one.peer, one.header) for one in frames] == [("0", b"%d" % k) for k in range(limit)]
            assert receiver.receive(0.001) is None
            part = frames[0].payload[4:].view(np.float32)
            del frames
            assert np.shares_memory(part, buffer.payload) == (not buffer.free) == (num_bytes == MIN_BYTES)
            del part
            assert buffer.free
            assert sender.send(1, b"", buffer)

    in_a_worker(exchange)


def test_running_device_sends_heartbeats_for_those_that_wait(monkeypatch):
    now_s, rounds = [0.0], []
    monkeypatch.setattr(heartbeats, "monotonic", lambda: now_s[0])
    control = SimpleNamespace(absent=False, say_working=lambda working: rounds.append(working.round))

    def work():
        waiting, running = (heartbeats.Heartbeats(control, Runtime()) for _ in range(2))
        waiting.begin(4)
        for now_s[0] in range(20):
            running.begin(5)
            running.advance()
        assert rounds == [4, 4]  # each quarter of the liveness timeout
        waiting.close()
        now_s[0] = 100
        running.begin(6)
        running.advance()
        assert rounds == [4, 4]

    in_a_worker(work)
