"""The part of ZeroMQ that Hearsay uses, on simulated TCP: ROUTER, DEALER, PAIR, monitors and keys."""

import struct
from collections import deque
from functools import lru_cache
from math import inf

import zmq
from zmq.utils import z85

from protocol.host.network.connections import EXPECTED_WALL_S, HANDSHAKE_WALL_S
from tests.simulation.kernel import running
from tests.simulation.tcp import End, delay_s

POLLIN, NOBLOCK, SNDMORE = int(zmq.POLLIN), int(zmq.NOBLOCK), int(zmq.SNDMORE)
REDIAL_S, SYN_S = 0.1, 1.0
BUSY_READINGS = 2000
"""A thread that has read the clock so often without a wait is preempted at its next poll."""


@lru_cache(256)
def public_key(secret):
    return z85.decode(zmq.curve_public(z85.encode(secret)))


def poll(watched, timeout_ms=None):
    """Do what `zmq.zmq_poll` does."""
    thread = running.thread
    files = [(one, thread.world.descriptors[one] if isinstance(one, int) else one) for one, _ in watched]
    thread.clock()
    if thread.num_readings > BUSY_READINGS:
        thread.compute(0.05)
    timeout_s = None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000
    return thread.wait(lambda: [(one, POLLIN) for one, file in files if file.is_readable], timeout_s)


class Closing:
    """A context manager that calls `close`."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class Context(Closing):
    """The sockets of a process; they close when it ends."""

    def __init__(self):
        self.process = running.thread.process
        self.inproc = {}
        self.sockets = []
        self.process.on_exit.append(self._end)

    def socket(self, kind):
        return {zmq.ROUTER: Router, zmq.DEALER: Dealer, zmq.PAIR: Pair}[kind](self)

    def get(self, option):
        return 0

    def set(self, option, value):
        pass

    def close(self):
        for socket in list(self.sockets):
            socket.close()
        running.thread.wait(lambda: not self.sockets)

    term = close

    def _end(self):
        for socket in list(self.sockets):
            socket.release(is_abrupt=True)


class Frame:
    """A part of a received message."""

    def __init__(self, data, more, session):
        self.bytes, self.buffer, self.more, self._session = data, memoryview(data), more, session

    def __len__(self):
        return len(self.bytes)

    def get(self, option):
        value = self._session.user if option == "User-Id" else self._session.descriptor
        if value is None:
            raise zmq.ZMQError(zmq.EINVAL)
        return value


class Session(End):
    """A connection of a socket, with the result of its handshake and its unread messages."""

    def __init__(self, socket, port):
        get = socket.options.get
        keepalive = get(zmq.TCP_KEEPALIVE) and tuple(
            map(get, (zmq.TCP_KEEPALIVE_IDLE, zmq.TCP_KEEPALIVE_INTVL, zmq.TCP_KEEPALIVE_CNT))
        )
        super().__init__(socket, port, keepalive, get(zmq.TCP_MAXRT, inf) / 1000)
        self.user = self.routing_id = None
        self.is_ready = False
        self.unread = deque()
        socket.sessions.append(self)
        limit_s = get(zmq.HANDSHAKE_IVL, 30_000) / 1000 or inf
        self.process.after(limit_s, lambda: self.is_ready or self.shutdown())


class Socket(Closing):
    """What all kinds of sockets share: options, reading and monitoring."""

    def __init__(self, context):
        self.context, self.process = context, context.process
        self.host, self.world = self.process.host, self.process.world
        self.options = {}
        self.sessions = []
        self.closed = False
        self._descriptor = self.world.new_descriptor(self)
        self._queue = deque()
        """Sessions with unread messages, which take turns."""
        self._parts, self._source, self._unsent_parts = deque(), None, []
        self._monitor, self._monitored = None, 0
        context.sockets.append(self)

    @property
    def is_readable(self):
        return bool(self._parts or self._queue)

    def fileno(self):
        return self._descriptor

    def set(self, option, value):
        self.options[option] = value

    def set_string(self, option, value):
        self.set(option, value.encode())

    def get(self, option):
        return int(self.is_readable) if option == zmq.EVENTS else self.options.get(option, 0)

    get_string = get

    def poll(self, timeout=None):
        return len(poll([(self, POLLIN)], timeout))

    def send(self, data, flags=0, **_):
        self._unsent_parts.append(bytes(data))
        if not int(flags) & SNDMORE:
            parts, self._unsent_parts = self._unsent_parts, []
            self._send(parts)

    def send_multipart(self, parts, flags=0):
        for part in parts[:-1]:
            self.send(part, SNDMORE)
        self.send(parts[-1])

    def recv(self, flags=0, copy=True):
        if not self._parts:
            timeout_s = 0 if int(flags) & NOBLOCK else self.options.get(zmq.RCVTIMEO, inf) / 1000
            if not running.thread.wait(lambda: self._queue, timeout_s):
                raise zmq.Again
            self._source = source = self._queue.popleft()
            self._parts.extend([source.routing_id] if source.routing_id else [])
            self._parts.extend(source.unread.popleft())
            if source.unread:
                self._queue.append(source)
        part = self._parts.popleft()
        return part if copy else Frame(part, bool(self._parts), self._source)

    def recv_multipart(self, flags=0):
        return [self.recv(flags), *(self.recv() for _ in range(len(self._parts)))]

    def monitor(self, address, events):
        self._monitor, self._monitored = Pair(self.context), int(events)
        self._monitor.bind(address)

    def disable_monitor(self):
        self._monitored = 0

    def close(self, linger=None):
        if not self.closed:
            self.closed = True
            self._close(self.options.get(zmq.LINGER, inf) if linger is None else linger)

    def release(self, *, is_abrupt=False):
        if self in self.context.sockets:
            self.context.sockets.remove(self)
            while self.sessions:
                self.sessions.pop().close(is_abrupt=is_abrupt)
            self.process.notify()

    def _close(self, linger_ms):
        self.release(is_abrupt=not linger_ms)

    def _enqueue(self, source, parts):
        if not source.unread:
            self._queue.append(source)
        source.unread.append(parts)
        self.process.notify()

    def _emit(self, event, value=0):
        if self._monitored & int(event):
            self._monitor.send_multipart([struct.pack("=hi", event, value), b""])


class Pair(Socket):
    """A socket between the threads of a process."""

    routing_id = None

    def __init__(self, context):
        super().__init__(context)
        self.unread, self.other = deque(), None

    def bind(self, address):
        self.context.inproc[address] = self

    def connect(self, address):
        self.other = self.context.inproc[address]
        self.other.other = self

    def _send(self, parts):
        self.other._enqueue(self.other, parts)


class Router(Socket):
    """A socket that listens, and admits peers by their keys."""

    def __init__(self, context):
        super().__init__(context)
        self.keys = self.port = None
        self._routes = {}

    def bind(self, url):
        if url.startswith("tcp:"):
            start, _, port = url.rpartition(":")
            port = next(self.host.ports) if port in ("*", "0") else int(port)
            if port in self.host.listeners:
                raise zmq.ZMQError(zmq.EADDRINUSE)
            self.port, self.host.listeners[port], url = port, self, f"{start}:{port}"
        self.options[zmq.LAST_ENDPOINT] = url

    def release(self, *, is_abrupt=False):
        self.host.listeners.pop(self.port, None)
        super().release(is_abrupt=is_abrupt)

    def send(self, data, flags=0, **_):
        if not self._unsent_parts and self.options.get(zmq.ROUTER_MANDATORY) and data not in self._routes:
            raise zmq.ZMQError(zmq.EHOSTUNREACH)
        super().send(data, flags)

    def _send(self, parts):
        if session := self._routes.get(parts[0]):
            session.write(parts[1:])

    def on_message(self, session, parts):
        if not session.is_ready:
            self._shake_hands(session, *parts, self.world.now_s)
        elif session.routing_id:
            self._enqueue(session, parts)

    def on_close(self, session):
        if session in self.sessions:
            self.sessions.remove(session)
        if self._routes.get(session.routing_id) is session:
            del self._routes[session.routing_id]

    def _shake_hands(self, session, routing_id, server_key, key, began_s):
        secret, keys = self.options.get(zmq.CURVE_SECRETKEY), self.keys
        if not session.is_open or server_key != (public_key(secret) if secret else b""):
            session.shutdown()
            return
        if keys:
            session.user = {known: name for name, known in keys.admitted.items()}.get(key.hex())
        if keys and not session.user:
            patience_s = EXPECTED_WALL_S * (key.hex() in keys.expected.values())
            if self.world.now_s < began_s + (patience_s if keys.are_listed.is_set() else HANDSHAKE_WALL_S):
                self.process.after(0.02, self._shake_hands, session, routing_id, server_key, key, began_s)
            elif keys.refuses_for_good:
                session.write([b"400"])
            return  # ZeroMQ answers status 300 with silence, until the handshake times out
        session.is_ready = True
        session.write([b"200"])
        self._emit(zmq.Event.HANDSHAKE_SUCCEEDED)
        anonymous = struct.pack(">xI", session.descriptor)
        if old := self._routes.get(routing_id):
            if not self.options.get(zmq.ROUTER_HANDOVER):
                return
            old.routing_id = anonymous
            old.shutdown()
        session.routing_id = routing_id or anonymous
        self._routes[session.routing_id] = session


class Dealer(Socket):
    """A socket that dials one address until it is closed."""

    routing_id = user = descriptor = None

    def __init__(self, context):
        super().__init__(context)
        self.unread = deque()
        self._pending = []
        self._target = None
        self._pause_s = REDIAL_S

    def connect(self, url):
        address, _, port = url.removeprefix("tcp://").rpartition(":")
        self._target = [self.host if address == "127.0.0.1" else self.world.host(address), int(port)]
        self._dial_in(0.0)

    def disconnect(self, url):
        self._target, self._pending = None, []
        self._drop_unread()
        while self.sessions:
            self.sessions.pop().close(is_abrupt=True)

    def release(self, *, is_abrupt=False):
        self._target = None
        super().release(is_abrupt=is_abrupt)

    def _close(self, linger_ms):
        if self._pending and linger_ms:
            self.process.after(linger_ms / 1000, self.release)
        else:
            super()._close(linger_ms)

    def _send(self, parts):
        if self.sessions and self.sessions[0].is_ready:
            self.sessions[0].write(parts)
        elif self.options.get(zmq.IMMEDIATE) or len(self._pending) >= self.options.get(zmq.SNDHWM, 1000):
            raise zmq.Again
        else:
            self._pending.append(parts)

    def _dial_in(self, wait_s):
        self.process.after(wait_s + delay_s(self.host, self._target[0]), self._dial, self._target, 0.0)

    def _dial(self, target, waited_s):
        if target is not self._target:
            return
        host, port = target
        timeout_s = self.options.get(zmq.CONNECT_TIMEOUT, 127_000) / 1000
        if waited_s < timeout_s and not self.world.connects(self.host, host):
            next_s = min(2 * waited_s + SYN_S, timeout_s)
            self.process.after(next_s - waited_s, self._dial, target, next_s)
        elif waited_s < timeout_s and host.has_proxy_error:  # ZeroMQ gives up after a protocol error
            self._target, self._pending = None, []
            self._emit(zmq.Event.DISCONNECTED)
        elif waited_s >= timeout_s or port not in host.listeners:
            self._emit(zmq.Event.CLOSED)
            self._redial()
        else:
            own, other = Session(self, next(self.host.ports)), Session(host.listeners[port], port)
            own.peer, other.peer, self._pause_s = other, own, REDIAL_S
            self._emit(zmq.Event.CONNECTED, own.descriptor)
            greeting = zmq.ROUTING_ID, zmq.CURVE_SERVERKEY, zmq.CURVE_PUBLICKEY
            own.write([self.options.get(option, b"") for option in greeting])

    def _redial(self):
        self._emit(zmq.Event.CONNECT_RETRIED)
        self._dial_in(self._pause_s + REDIAL_S * self.world.random.random())
        self._pause_s = max(
            REDIAL_S, min(2 * self._pause_s, self.options.get(zmq.RECONNECT_IVL_MAX, 0) / 1000)
        )

    def on_message(self, session, parts):
        if session not in self.sessions:
            return
        if session.is_ready:
            self._enqueue(self, parts)
        elif parts == [b"400"]:
            self._emit(zmq.Event.HANDSHAKE_FAILED_AUTH, 400)
            self._target = None
            session.shutdown()
        else:
            session.is_ready, self.descriptor = True, session.descriptor
            self._emit(zmq.Event.HANDSHAKE_SUCCEEDED)
            pending, self._pending = self._pending, []
            for message in [[b""]] * self.options.get(zmq.PROBE_ROUTER, 0) + pending:
                session.write(message)
            if self.closed:
                self.release()

    def on_close(self, session):
        if session in self.sessions:
            self.sessions.remove(session)
            if self.options.get(zmq.IMMEDIATE):
                self._drop_unread()
            if self._target and not session.is_ready:
                self._emit(zmq.Event.HANDSHAKE_FAILED_NO_DETAIL)
            self._emit(zmq.Event.DISCONNECTED, session.descriptor)
            if self._target:
                self._redial()

    def _drop_unread(self):
        self.unread.clear()
        self._queue.clear()


class Pipe(Closing):
    """Both ends of a `socket.socketpair` with which one thread wakes another."""

    def __init__(self):
        self.is_readable = False
        self._descriptor = running.thread.world.new_descriptor(self)

    def fileno(self):
        return self._descriptor

    def send(self, data):
        self.is_readable = True

    def recv(self, size):
        self.is_readable = False

    def setblocking(self, blocks):
        pass

    def close(self):
        pass
