"""Worst-case energy of one device for each way to average, without idling [J].

Devices reserve it before an exchange, and plans predict with it when they leave.
"""

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, max_links
from protocol.link.access.medium_access import Access
from protocol.link.access.star import Signalling
from protocol.radio.hardware import Hardware, fleet
from protocol.wire.messages.from_coordinator import RingPosition, TreePosition


def digital_step_j(access: Access, hardware: Hardware, degree: int, *, receives: int) -> float:
    """Return the energy to send a frame to all neighbours, and to receive so many frames."""
    return access.max_energy_j(hardware, sends=_num_sends(access, degree), to=degree, receives=receives)


def digital_gossip_j(access: Access, hardware: Hardware, degree: int, *, num_steps: int) -> float:
    """Return the energy of a synchronous round of so many gossip steps."""
    return num_steps * digital_step_j(access, hardware, degree, receives=degree)


def analog_gossip_j(
    access: Access, hardware: Hardware, degree: int, *, num_steps: int, refresh: Access | None
) -> float:
    """Return the energy of so many gossip steps, of which the last may be a digital refresh."""
    # Each receiver has its own slot, so a device sends once for each neighbour.
    one = last = access.max_energy_j(hardware, sends=degree, to=degree, receives=degree)
    if refresh is not None:
        tx_w, rx_w = min(degree, 1) * hardware.tx_power_w, degree * hardware.rx_power_w
        bitmaps_j = (tx_w + rx_w) * refresh.ack_turn_s
        last = max(one, digital_step_j(refresh, hardware, degree, receives=degree) + bitmaps_j)
    return (num_steps - 1) * one + last


def tree_j(access: Access, hardware: Hardware, place: TreePosition, *, num_chunks: int) -> float:
    """Return the energy to pass all chunks up and down a tree."""
    up, down = int(place.parent is not None), len(place.children)
    sends = up + _num_sends(access, down)
    return num_chunks * access.max_energy_j(hardware, sends=sends, to=up + down, receives=up + down)


def ring_j(access: Access, hardware: Hardware, place: RingPosition) -> float:
    """Return the energy of the 2 (N - 1) steps of a ring."""
    return 2 * (place.members - 1) * access.max_energy_j(hardware, sends=1, to=1, receives=1)


def server_round_j(experiment: Experiment, access: Access, device: int, *, num_vectors: int) -> float:
    """Return the energy of the uplinks and downlinks of a round, for the server or for a sampled client."""
    own, num_links = fleet(experiment)[device], max_links(experiment, device)
    signalling_j = sum(Signalling.at_most(experiment, access).tx_rx_j(own, device))
    if access.uplink:
        sent_to, receives = (num_links, 0) if device == SERVER else (0, 1)
        downlink_j = digital_step_j(access, own, sent_to, receives=receives)
        return analog_uplink_j(access, own, num_links) + downlink_j + signalling_j
    if access.has_ideal_downlink:
        sent_to, receives = (0, num_links) if device == SERVER else (1, 0)
        return num_vectors * digital_step_j(access, own, sent_to, receives=receives) + signalling_j
    return digital_gossip_j(access, own, num_links, num_steps=num_vectors) + signalling_j


def analog_uplink_j(access: Access, hardware: Hardware, num_links: int) -> float:
    """Return the energy of a server's analog uplink, at an end that has so many links."""
    uplink = access.timed_uplink
    num_turns = min(num_links, uplink.data_turns)
    return num_turns * uplink.data_turn_s * max(hardware.tx_power_w, hardware.rx_power_w)


def _num_sends(access: Access, num_receivers: int) -> int:
    return num_receivers if access.radio.cast == "unicast" else min(num_receivers, 1)
