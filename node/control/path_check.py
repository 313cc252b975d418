"""Tells a path that loses large messages from a coordinator that is slow or unreachable."""

from contextlib import suppress
from dataclasses import dataclass
from math import inf

import zmq

from protocol.host.network.connections import Socket
from protocol.host.network.invitations import KNOCK
from protocol.host.network.large_messages import LARGE_LOST, describe_large_loss
from protocol.host.notes import warn

PATIENCE_WALL_S = 12.0
"""How long a message must be stuck before a knock, and again after its answer."""
LOOK_WALL_S = 1.0
"""Time between two looks at the connection, each of which takes several system calls."""


@dataclass
class PathCheck:
    """Knocks on the lifeline while a message is stuck on the other connection, and warns of an answer."""

    lifeline: Socket
    url: str
    next_look_s: float = -inf
    _knock_s: float | None = None
    _warn_s: float = inf

    def update(self, now_s: float, *, is_stuck: bool) -> None:
        """Take the next step; there is one warning for as long as the message stays stuck."""
        self.next_look_s = now_s + LOOK_WALL_S
        with suppress(zmq.Again):
            if not is_stuck:
                self._knock_s, self._warn_s = None, inf
            elif self._knock_s is None:
                self._knock_s = now_s + PATIENCE_WALL_S
            elif now_s >= self._knock_s:
                self.lifeline.send(KNOCK, zmq.NOBLOCK)
                self._knock_s = inf
            elif now_s >= self._warn_s:
                self._warn_s = inf
                warn(describe_large_loss(f"the coordinator at {self.url}"))
                self.lifeline.send(LARGE_LOST, zmq.NOBLOCK)
            elif self.lifeline.recv(zmq.NOBLOCK) and self._knock_s == inf:
                self._warn_s = now_s + PATIENCE_WALL_S
