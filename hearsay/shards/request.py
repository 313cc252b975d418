"""Asks a coordinator how its run splits the data, which an invitation does not say."""

from contextlib import suppress

import zmq
from pydantic import ValidationError

from hearsay.waiting import ANSWER_WALL_S, wait_for_coordinator
from node.host.addresses import needs_ipv6
from protocol.errors import BadInput
from protocol.experiment.sharding import Sharding
from protocol.host.network.connections import use_key
from protocol.host.network.invitations import ASK_SHARDING, Invitation
from protocol.host.network.keys import JoinKey


def ask_coordinator(url: str, key: JoinKey, question: bytes, wait_wall_s: float) -> bytes:
    """Wait for the coordinator, and return its answer without joining the run; empty if it gives none."""
    wait_for_coordinator(url, key, wait_wall_s)
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        use_key(dealer, key, key.coordinator)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.IPV6, needs_ipv6(url))
        dealer.connect(url)
        dealer.send(question)
        return bytes(dealer.recv()) if dealer.poll(round(1000 * ANSWER_WALL_S)) else b""


def ask_for_sharding(invitation: Invitation, wait_wall_s: float) -> Sharding:
    """Return how the coordinator's run partitions data; raises BadInput."""
    url = invitation.coordinator
    with suppress(ValidationError):
        return Sharding.model_validate_json(ask_coordinator(url, invitation.key, ASK_SHARDING, wait_wall_s))
    raise BadInput(
        f"{url}: the coordinator did not send its partition; install the same release on all hosts, or call "
        "hearsay.shard and hearsay.device_seed after hearsay.join"
    )
