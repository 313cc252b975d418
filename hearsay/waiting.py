"""Waits, without torch, until a coordinator admits an invitation."""

import socket
import sys
from collections.abc import Callable
from time import monotonic, sleep
from urllib.parse import urlsplit

import zmq
from zmq.utils.monitor import recv_monitor_message

from protocol.errors import BadInput
from protocol.host.network.connections import monitored, use_key
from protocol.host.network.invitations import KNOCK, REVOKED
from protocol.host.network.keys import JoinKey
from protocol.host.status import own_status

PAUSE_WALL_S = 1.0
ANSWER_WALL_S = 10.0
REJECTION_WALL_S = 3.0
"""A handshake that fails sooner was rejected; a later failure may be a timeout."""
MAX_REJECTIONS = 3
"""Rejected handshakes in a row that mean another key; a coordinator that is ending rejects one, too."""
_REJECTED = "the handshake failed"
_ZMTP_SIGNATURE = b"\xff"


def wait_for_coordinator(
    url: str,
    key: JoinKey,
    wait_wall_s: float,
    pause_wall_s: float = 0,
    *,
    has_joined: bool = False,
    is_stopped: Callable[[], bool] = bool,
) -> None:
    """Return once the coordinator at url has admitted the key, and say why until then; raises BadInput.

    has_joined: whether the key has worked before. A coordinator with another key is then the one at fault.
    is_stopped: returns whether to give up waiting.
    """
    deadline, said, num_rejections = monotonic() + wait_wall_s, "", 0
    while not is_stopped() and (reason := _knock(url, key)):
        if has_joined and reason == _REJECTED:
            reason = "the coordinator there is ending, or uses other invitations"
        num_rejections = num_rejections + 1 if reason == _REJECTED else 0
        if num_rejections == MAX_REJECTIONS:
            raise BadInput(
                f"the coordinator at {url} has another key: this invitation is not for its run; ask its "
                f"owner for a current one, or correct the address with --coordinator HOST:PORT"
            )
        if not num_rejections:
            if monotonic() >= deadline:
                raise BadInput(
                    f"no coordinator at {url} within {wait_wall_s:g} s ({reason}); start hearsay run there, "
                    f"or correct the address with --coordinator HOST:PORT"
                )
            if reason != said:
                sys.stderr.write(f"hearsay: waiting for hearsay run at {url} ({reason})\n")
                own_status().update(state="waiting", detail=f"for the coordinator at {url} ({reason})")
                own_status().update(coordinator_connected=False)
                said = reason
        sleep(max(PAUSE_WALL_S, 0 if num_rejections else min(pause_wall_s, deadline - monotonic())))


def _knock(url: str, key: JoinKey) -> str:
    """Return why the coordinator did not answer; empty if it did. Raises BadInput for a revoked key."""
    parts = urlsplit(url)
    try:  # ZeroMQ would not tell why a connection fails, nor a tunnel without a server from a wrong key
        with socket.create_connection((parts.hostname, parts.port or 0), ANSWER_WALL_S) as stream:
            if stream.recv(1) != _ZMTP_SIGNATURE:
                return "another program responds"
            is_ipv6 = stream.family == socket.AF_INET6
    except (OSError, UnicodeError) as error:
        return str(getattr(error, "strerror", "") or error).lower()
    ends = zmq.Event.HANDSHAKE_FAILED_AUTH | zmq.Event.HANDSHAKE_FAILED_NO_DETAIL | zmq.Event.DISCONNECTED
    with (
        zmq.Context() as context,
        context.socket(zmq.DEALER) as dealer,
        monitored(dealer, ends | zmq.Event.HANDSHAKE_SUCCEEDED) as monitor,
    ):
        use_key(dealer, key, key.coordinator)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.IPV6, is_ipv6)
        dealer.connect(url)
        began_s = monotonic()
        poller = zmq.Poller()
        poller.register(dealer, zmq.POLLIN)
        poller.register(monitor, zmq.POLLIN)
        while ready := dict(poller.poll(round(1000 * ANSWER_WALL_S))):
            if dealer in ready:
                return ""
            event = recv_monitor_message(monitor)["event"]
            if event == zmq.Event.HANDSHAKE_FAILED_AUTH:
                raise BadInput(REVOKED)
            if event != zmq.Event.HANDSHAKE_SUCCEEDED:
                # A server with another key hangs up. After a foreign answer, ZeroMQ itself disconnects.
                has_hung_up = event == zmq.Event.HANDSHAKE_FAILED_NO_DETAIL
                is_rejected = has_hung_up and monotonic() - began_s < REJECTION_WALL_S
                return _REJECTED if is_rejected else "connection closed"
            dealer.send(KNOCK)
    return "no response"
