"""Warns if most of the airtime goes to side information, or to slots that frames do not fill."""

from collections.abc import Iterator
from itertools import islice

import numpy as np

from coordinator.schedule.pricing.grid import SlotGrid
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import planned_compute_s
from protocol.link.access.server_turns import uplink_layout
from protocol.link.channel import exchanges_s
from protocol.radio.shannon import mean_airtime_share

MAX_SHARE = 0.5
"""Overhead beyond this share of the airtime causes a warning."""
MIN_SHARE_OF_ROUND = 0.1
"""Overhead below this share of a round with its computing is not worth one."""
_OUTAGE_RATE = 0.01
"""The `radio.spectral_efficiency` of the profile `paper`."""
_MAX_SENDERS = 64
"""Senders whose rates stand for those of all."""


def overhead_warnings(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning for each kind of overhead that dominates the simulated time of an exchange."""
    experiment = grid.experiment
    radio = experiment.radio
    is_timed = radio.kind != "ideal" and experiment.runtime.clock != "wall"
    # Real radios and random access are chosen for their overhead.
    if not is_timed or radio.is_real or radio.contends or not grid.network.max_degree:
        return
    if experiment.aggregation.kind == "none":
        return
    access = grid.of_gossip
    exchange_s = exchanges_s(experiment, access)
    round_s = exchange_s + planned_compute_s(experiment)

    def dominates(share: float) -> bool:
        return share > MAX_SHARE and share * exchange_s > MIN_SHARE_OF_ROUND * round_s

    if dominates(side := _side_share(grid, access)):
        what = "the senders' norms" if radio.kind == "analog" else "headers and acknowledgements"
        yield (
            f"side information ({what}) takes {side:.0%} of the airtime of a frame; "
            'radio.side_information = "free" leaves it out, as most papers do'
        )
    is_fixed_shannon = radio.modulation == "shannon" and not radio.follows_capacity
    if is_fixed_shannon and radio.has_free_side_information and radio.spectral_efficiency <= _OUTAGE_RATE:
        yield (
            f"radio.spectral_efficiency = {radio.spectral_efficiency:g}: digital frames are sent at this "
            'low rate, which radio.profile = "paper" means only as the threshold of outage; raise it'
        )
    if dominates(unused := _unused_share(grid)):
        yield (
            f"radio.spectral_efficiency = {radio.spectral_efficiency:g}: slots fit this lowest rate, "
            f"so {unused:.0%} of their time is unused, and a higher SNR does not shorten a round; "
            + ("raise it" if experiment.links_change else 'raise it, or set radio.access = "parallel"')
        )


def _side_share(grid: SlotGrid, access: Access) -> float:
    """Return the share of side information in the airtime of a frame with its acknowledgements."""
    experiment = grid.experiment
    has_server = experiment.aggregation.kind == "server"
    layout = uplink_layout(experiment, grid.layout) if has_server else grid.layout
    if experiment.radio.kind == "analog":
        turn_s = (access.uplink or access).data_turn_s
        return 1 - access.symbols_airtime_s(layout.coded.num_values + layout.num_exact) / turn_s
    num_acks = access.ack_turns / access.data_turns if access.num_slots else 1  # parallel ones overlap
    side_s = access.side_airtime_s(0) + num_acks * access.ack_turn_s
    return side_s / (side_s + access.payload_airtime_s(layout, access.modulations[0]))


def _unused_share(grid: SlotGrid) -> float:
    """Return the mean share of a slot that a frame at the adaptive Shannon rate leaves empty."""
    experiment = grid.experiment
    radio = experiment.radio
    has_server = experiment.aggregation.kind == "server"
    if has_server:
        has_fixed_slots = radio.access == "tdma" and not experiment.policy.is_active
    else:
        has_fixed_slots = radio.access == "tdma" or experiment.links_change
    if not (radio.follows_capacity and has_fixed_slots):
        return 0.0
    frames = []
    for links in islice(grid.network.graph.adj.values(), _MAX_SENDERS):
        snrs_db = [link["mean_sinr_db"][receiver] for receiver, link in links.items()]
        is_unicast = has_server or radio.cast == "unicast"
        frames += [[one] for one in snrs_db] if is_unicast else [snrs_db] * bool(snrs_db)
    if not frames:
        return 0.0
    starts = np.cumsum([0, *map(len, frames[:-1])])
    return 1 - float(mean_airtime_share(radio, 10 ** (np.concatenate(frames) / 10), starts).mean())
