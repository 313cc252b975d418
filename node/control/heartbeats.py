"""Tells the coordinator that a slow device advances, so that all who wait for it go on waiting."""

from collections.abc import Callable
from time import monotonic

from node.control.supervisor import Supervisor
from node.host.turns import of_worker
from protocol.experiment.sections.runtime import HEARTBEAT_WALL_S, Runtime
from protocol.wire.messages.base import Working


class _Worker:
    """The devices of a worker, for which the running one sends heartbeats while they wait for their turn."""

    def __init__(self) -> None:
        self.devices: set[Heartbeats] = set()
        self.checked_s = monotonic()


class Heartbeats:
    """Turns the progress of one device into messages; short rounds send none."""

    def __init__(self, control: Supervisor, runtime: Runtime, *, always: bool = False) -> None:
        """Let short rounds send heartbeats, too, if always: others may then wait many rounds ahead."""
        self._control, self._interval_s, self._always = control, runtime.heartbeat_wall_s, always
        self._round, self._said_s = 0, monotonic()
        self._polled_s = self._said_s
        self.tell_neighbours: Callable[[int], object] = lambda _: None
        """Sends a heartbeat for a round over the links, while no coordinator passes it on."""
        # Each heartbeat wakes all devices of the run, so a worker sends no more than the timeouts need.
        self._worker_interval_s = min(runtime.liveness_wall_s, runtime.join_wall_s) / 4
        self._worker = of_worker(_Worker)
        if self._worker:
            self._worker.devices.add(self)

    def close(self) -> None:
        """Note that the device has ended."""
        if self._worker:
            self._worker.devices.discard(self)

    def begin(self, round_: int) -> None:
        """Begin the work that comes before the exchange of a round."""
        self._round = round_
        if not self._always:
            self._said_s = monotonic()

    def advance(self) -> None:
        """Note some progress; raises as `Control.news`, so that a stop does not wait for a long round."""
        now_s, worker = monotonic(), self._worker
        if now_s - self._said_s >= self._interval_s:
            self._said_s = now_s
            self._say([self])
        elif self._said_s <= now_s - HEARTBEAT_WALL_S >= self._polled_s:  # a stop must not wait for rare ones
            self._polled_s = now_s
            self._control.say_working(None)
        if worker and now_s - worker.checked_s >= self._worker_interval_s:
            worker.checked_s, latest_s = now_s, now_s - self._worker_interval_s
            if silent := [one for one in worker.devices if one._said_s <= latest_s]:
                self._say(silent)

    def _say(self, devices: "list[Heartbeats]") -> None:
        if self._control.absent:
            for one in devices:
                one.tell_neighbours(one._round)
        self._control.say_working(Working(round=min(one._round for one in devices)))
