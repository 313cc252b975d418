"""Asks a coordinator how its run splits the data, which an invitation does not say."""

from contextlib import suppress

import zmq
from pydantic import ValidationError

from coordinator.commands.fleet.waiting import ANSWER_WALL_S, wait_for_coordinator
from node.host.addresses import needs_ipv6
from protocol.errors import BadInput
from protocol.experiment.sharding import Sharding
from protocol.host.network.connections import use_key
from protocol.host.network.invitations import ASK_SHARDING, Invitation


def ask_for_sharding(invitation: Invitation, wait_wall_s: float) -> Sharding:
    """Wait for the coordinator, and return its answer without joining the run; raises BadInput."""
    url, key = invitation.coordinator, invitation.key
    wait_for_coordinator(url, key, wait_wall_s)
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer, suppress(ValidationError):
        use_key(dealer, key, key.coordinator)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.IPV6, needs_ipv6(url))
        dealer.connect(url)
        dealer.send(ASK_SHARDING)
        if dealer.poll(round(1000 * ANSWER_WALL_S)):
            return Sharding.model_validate_json(dealer.recv())
    raise BadInput(
        f"{url}: the coordinator did not send its partition; install the same release on all hosts, or call "
        "hearsay.shard and hearsay.device_seed after hearsay.join"
    )
