"""Warns if most of the airtime goes to side information, or to slots that frames do not fill."""

from collections.abc import Iterator
from math import inf

import numpy as np

from coordinator.schedule.epochs import Epochs, plan_gossip
from coordinator.schedule.pricing.changing import fullest_access
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import powers_w
from coordinator.schedule.pricing.grid import SlotGrid
from coordinator.schedule.pricing.server.replay import price_server
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.experiment.sized import has_irregular_messages
from protocol.link.access.medium_access import Access
from protocol.link.access.rhythm import planned_compute_s
from protocol.link.access.server_turns import uplink_layout
from protocol.link.access.unused_slots import MIN_SHARE_OF_ROUND, has_fixed_slots, unused_slots_warning
from protocol.link.channel import exchanges_s
from protocol.radio.shannon import in_outage
from protocol.theory.fading_distributions import equally_likely_gains

MAX_SHARE = 0.5
"""Side information beyond this share of the airtime causes a warning."""
MAX_UNUSED_SHARE = 0.75
"""The same for unused slots. Waiting for the next superframe alone leaves up to half of them unused."""
_OUTAGE_RATE = 0.01
"""The `radio.spectral_efficiency` of the profile `paper`."""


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
    side = _side_share(grid, access)
    if side > MAX_SHARE and _matters(experiment, side, exchanges_s(experiment, access)):
        what = "the senders' norms" if radio.kind == "analog" else "headers and acknowledgements"
        yield (
            f"side information ({what}) takes {side:.0%} of the airtime of a frame; "
            'radio.side_information = "free" leaves it out, as most papers do'
        )
    is_fixed_shannon = radio.modulation == "shannon" and not radio.has_capacity_rate
    if is_fixed_shannon and radio.has_free_side_information and radio.spectral_efficiency <= _OUTAGE_RATE:
        yield (
            f"radio.spectral_efficiency = {radio.spectral_efficiency:g}: digital frames are sent at this "
            'low rate, which radio.profile = "paper" means only as the threshold of outage; raise it'
        )
    if radio.refresh and radio.has_free_side_information and radio.modulation != "shannon":
        yield (
            "radio.analog.refresh_rounds: the digital refreshes do not have the Shannon rate that papers "
            'assume; for that, set radio.modulation = "shannon" and radio.rate = "adaptive"'
        )
    if access.uplink and radio.has_capacity_rate and _exceeds_capacity(grid):
        yield (
            f"radio.spectral_efficiency = {radio.spectral_efficiency:g}: the error-free downlink keeps this "
            "rate where its capacity is lower; lower it, for which budgets and slots then reserve more"
        )
    yield from _unused_slot_warnings(grid)


def _exceeds_capacity(grid: SlotGrid) -> bool:
    """Say whether the lowest rate of a downlink is above its weakest link's capacity in over 1 % of fades."""
    radio = grid.experiment.radio
    if grid.of_gossip.has_ideal_downlink or radio.spectral_efficiency <= _OUTAGE_RATE:
        return False
    weakest_db = min(link["mean_snr_db"][client] for client, link in grid.network.graph[SERVER].items())
    return bool(in_outage(radio, 10 ** (weakest_db / 10) * equally_likely_gains(radio.fade)).mean() > 0.01)


def _matters(experiment: Experiment, share: float, exchange_s: float) -> bool:
    """Say whether a share of an exchange matters beside the computing of a round."""
    return share * exchange_s > MIN_SHARE_OF_ROUND * (exchange_s + planned_compute_s(experiment))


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


def _unused_slot_warnings(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning if no frame is on the air for most of an exchange.

    Unused slots cost only idle power, which is drawn all the time. So they cannot dominate the energy of a
    run unless they dominate its time.
    """
    experiment = grid.experiment
    causes = _causes_of_unused_slots(experiment)
    if not causes or experiment.is_evaluation:
        return
    used_s, exchange_s = _used_and_whole_s(grid)
    unused = 1 - used_s / exchange_s if 0 < exchange_s < inf else 0.0
    if not (unused > MAX_UNUSED_SHARE and _matters(experiment, unused, exchange_s)):
        return
    yield unused_slots_warning(experiment, causes, unused)


def _causes_of_unused_slots(experiment: Experiment) -> dict[str, str]:
    """Return the reasons for which slots may stay empty, each with its remedy."""
    radio = experiment.radio
    has_server = experiment.aggregation.kind == "server"
    has_downlink = has_server and not experiment.aggregation.has_ideal_downlink
    may_be_short = radio.kind == "digital" or (has_downlink and radio.has_capacity_rate)
    has_slots = has_fixed_slots(experiment, is_irregular=has_irregular_messages(experiment))
    # A duty cycle is silent on purpose.
    if not (may_be_short and has_slots) or radio.duty_cycle < 1:
        return {}
    causes = {}
    if radio.has_capacity_rate:
        lowest = f"fit the lowest rate, radio.spectral_efficiency = {radio.spectral_efficiency:g}"
        causes[lowest] = "raise that rate"
    elif radio.rate == "adaptive":
        causes["fit the slowest modulation of radio.rate = adaptive"] = "use a fixed, faster radio.modulation"
    if experiment.has_decisions or radio.access != "tdma":
        return causes
    if radio.attempts > 1:
        causes["fit a whole frame in each retransmission"] = "lower radio.max_attempts"
    if experiment.aggregation.is_scheduled:
        causes["recur while devices wait for partial sums"] = "raise aggregation.chunks of a tree"
    if radio.cast == "unicast" and not has_server:
        causes["fit the unicasts of the device with most neighbours"] = 'set radio.cast = "broadcast"'
    return causes


def _used_and_whole_s(grid: SlotGrid) -> tuple[float, float]:
    """Return the expected time of an exchange in which its slots carry frames, and its whole time.

    Where devices may share a slot in unknown ways, the first is an upper estimate.
    """
    experiment = grid.experiment
    network = grid.network
    inputs = CostInputs(experiment, grid.layout, network, network.tables)
    tx_w, _ = powers_w(experiment)
    if experiment.aggregation.kind == "server":
        costs = price_server(inputs)
        return float(np.sum(costs.tx_j / tx_w)) / experiment.rounds, costs.exchanges_air_s / experiment.rounds
    if experiment.aggregation.is_scheduled:
        cost = Epochs(experiment, network, inputs).first().cost
        return float(np.sum(cost.tx_j / tx_w)), cost.air_s
    cost = plan_gossip(inputs).cost
    sending_s = cost.tx_j / tx_w
    if network.rounds:
        with_links = (network.rounds.degrees > 0).mean(axis=0)
        busiest_s = float(np.max(sending_s[with_links > 0] / with_links[with_links > 0], initial=0.0))
        return busiest_s * max(fullest_access(grid, network.rounds).num_slots, 1), cost.air_s
    slots_s = np.zeros(network.num_slots)
    np.maximum.at(slots_s, grid.colours, sending_s)
    return float(slots_s.sum()), cost.air_s
