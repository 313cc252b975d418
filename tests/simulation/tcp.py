"""TCP as the kernel provides it: ordered delivery, retransmission with backoff, keepalives and resets."""

import errno
from collections import deque
from math import inf

from protocol.host.system import TcpState

LOOPBACK_S, NETWORK_S = 1e-4, 4e-3
"""Mean one-way delays."""
FIRST_RETRY_S, MAX_RETRY_S = 0.2, 120.0
UNWRITTEN_S = 1e-3
"""A message may still be in the memory of its sender for so long."""
MTU_BYTES = 1300
FIN = None


def delay_s(one, other):
    return one.world.random.expovariate(1 / (LOOPBACK_S if one is other else NETWORK_S))


class End:
    """One end of a connection. Its owner has `on_message(end, parts)` and `on_close(end)`."""

    def __init__(self, owner, port, keepalive=None, max_retry_s=inf):
        """keepalive: the idle time before probes, their interval, and how many may remain unanswered."""
        self.owner, self.process, self.port = owner, owner.process, port
        self.host, self.world = self.process.host, self.process.world
        self.descriptor = self.world.new_descriptor(self)
        self.peer = None
        self.is_open = True
        self._keepalive, self._max_retry_s = keepalive, max_retry_s
        self._unacknowledged = deque()
        self._bytes_acked = self._bytes_received = self._num_retries = self._num_probes = 0
        self._heard_s = self.world.now_s
        self._is_probing = False
        self.world.on_cut.append(self._begin_probing)

    def write(self, parts):
        if self.is_open:
            self._unacknowledged.append((self.world.now_s, parts))
            if len(self._unacknowledged) == 1:
                self.world.after(delay_s(self.host, self.peer.host), self._transmit)

    def close(self, *, is_abrupt=False):
        """is_abrupt: whether the newest messages may be lost, as at a kill."""
        queue, world = self._unacknowledged, self.world
        while is_abrupt and queue and queue[-1][0] > world.now_s - UNWRITTEN_S * world.random.random():
            queue.pop()
        self.write(FIN)
        self.is_open = False
        if not self.host.is_on:
            queue.clear()

    def shutdown(self, _how=None):
        if self.is_open:
            self.close()
            self.process.after(0.0, self.owner.on_close, self)

    def getsockname(self):
        if not self.is_open:
            raise OSError(errno.EBADF, "closed")
        return self.host.address, self.port

    def getpeername(self):
        self.getsockname()
        return self.peer.host.address, self.peer.port

    def state(self):
        is_answered = self._keepalive and not self._is_probing
        return TcpState(
            bytes_acked=self._bytes_acked,
            bytes_received=self._bytes_received,
            round_trip_wall_s=2 * NETWORK_S,
            silent_wall_s=(self.world.now_s - self._heard_s) % (self._keepalive[0] if is_answered else inf),
            is_unanswered=self._num_retries > 0 or self._num_probes > 1,
            has_unacknowledged=bool(self._unacknowledged),
            num_retransmissions=self._num_retries,
        )

    def _transmit(self):
        queue, peer, world = self._unacknowledged, self.peer, self.world
        if not queue:
            return
        if not world.connects(self.host, peer.host) or self._is_too_large():
            if world.now_s - queue[0][0] > self._max_retry_s:
                self._abort()
            world.after(min(FIRST_RETRY_S * 2**self._num_retries, MAX_RETRY_S), self._transmit)
            self._num_retries += 1
            return
        if not peer.is_open:
            if not peer._num_retries:  # what it has sent before is ahead of its reset
                peer._deliver()
            self._abort()
            return
        self._deliver()

    def _is_too_large(self):
        is_limited = self.host.has_wrong_mtu or self.peer.host.has_wrong_mtu
        return is_limited and sum(map(len, self._unacknowledged[0][1] or ())) > MTU_BYTES

    def _deliver(self):
        peer = self.peer
        self._heard_s = peer._heard_s = self.world.now_s
        self._num_retries = self._num_probes = peer._num_probes = 0
        while self._unacknowledged and peer.is_open:
            if self._is_too_large():
                self.world.after(0.0, self._transmit)
                return
            _, parts = self._unacknowledged.popleft()
            if parts is FIN:
                peer._abort()
            else:
                size = sum(map(len, parts))
                self._bytes_acked += size
                peer._bytes_received += size
                peer.process.perform(peer.owner.on_message, peer, parts)

    def _abort(self):
        self._unacknowledged.clear()
        if self.is_open:
            self.is_open = False
            self.process.perform(self.owner.on_close, self)

    def _begin_probing(self):
        """Keepalives are simulated only while they can have an effect."""
        is_due = self.is_open and self._keepalive and not self._is_probing
        if is_due and not self.world.connects(self.host, self.peer.host):
            idle_s = self.state().silent_wall_s
            self._is_probing, self._heard_s = True, self.world.now_s - idle_s
            self.world.after(self._keepalive[0] - idle_s, self._probe)

    def _probe(self):
        _, interval_s, max_probes = self._keepalive
        if not self.is_open:
            return
        if not self._unacknowledged:  # else the retransmission timer runs instead
            is_connected = self.world.connects(self.host, self.peer.host)
            if self._num_probes >= max_probes or (is_connected and not self.peer.is_open):
                self._abort()
            elif is_connected:
                self._is_probing, self._num_probes, self._heard_s = False, 0, self.world.now_s
                return
            self._num_probes += 1
        self.world.after(interval_s, self._probe)
