"""Warnings of plans and runs about a radio that does not behave as its settings suggest."""

from collections.abc import Iterator

import numpy as np

from coordinator.network.changing import MAX_ROUNDS
from coordinator.network.interference import why_senders_are_unknown
from coordinator.schedule.pricing.grid import SlotGrid
from protocol.arrays import Bools
from protocol.components.loader import short
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.experiment.sized import method_of
from protocol.link.access.rhythm import training_s
from protocol.link.quality import interference_matters, worst_case_warning
from protocol.radio.shannon import in_outage, mean_airtime_share
from protocol.theory.fading_distributions import equally_likely_gains
from protocol.topology.places import mean_snrs_vary

_NUM_ROUNDS = 4
"""Rounds that are checked if devices move or links change, evenly spread over the run."""
_MIN_SHORT_SHARE = 0.05
"""Measured traces always have a few fleeting contacts, which hardly change a result."""
_OUTAGE_RATE = 0.01
"""The `radio.spectral_efficiency` of the profile `paper`."""
_MANY_COLLISIONS = 0.29
"""Share of collided packets above which most are lost in one of the two directions of a link."""


def radio_warnings(grid: SlotGrid) -> list[str]:
    """Return the warnings that need no estimate of costs."""
    return [
        *_short_contacts(grid),
        *_weak_links(grid),
        *_unknown_senders(grid),
        *_bypassed_channel(grid),
        *_unintended_rates(grid),
        *staleness_warnings(grid.experiment),
    ]


def collision_warnings(experiment: Experiment, collided: float | None) -> Iterator[str]:
    """Yield a warning with remedies if the expected share of collided packets is high."""
    radio = experiment.radio
    if collided is None or collided <= _MANY_COLLISIONS:
        return
    has_server = experiment.aggregation.kind == "server"  # its clients send unicast
    is_broadcast = radio.cast == "broadcast" and not has_server
    again = "set radio.cast = unicast" if is_broadcast else "raise radio.contention.max_repeats"
    rarer = (
        "lower radio.contention.send_probability"
        if radio.access == "aloha"
        else "raise radio.contention.window_min"
    )
    has_hidden = radio.access == "csma" and not has_server and not radio.senses_power
    hidden = "; devices sense only their neighbours in the graph" if has_hidden else ""
    causes = "collisions and undetected signals" if radio.senses_power else "collisions"
    if radio.assesses_channel:
        causes = "collisions, undetected signals and a busy channel"
        again = "raise radio.contention.max_backoffs"
    yield (
        f"radio.access = {radio.access}: {causes} destroy about {collided:.0%} of the packets{hidden}; "
        f"{again}, {rarer}, or set radio.access = tdma"
    )


def _unintended_rates(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning for each rate that differs from the Shannon rate which papers assume."""
    experiment = grid.experiment
    radio, aggregation = experiment.radio, experiment.aggregation
    is_timed = radio.kind != "ideal" and experiment.runtime.clock != "wall"
    if not is_timed or aggregation.kind == "none" or not grid.network.max_degree:
        return
    setting = f"radio.spectral_efficiency = {radio.spectral_efficiency:g}"
    is_polled = aggregation.kind == "server" and experiment.has_decisions
    decides_time = not radio.has_capacity_rate or (radio.access == "tdma" and not is_polled)
    if radio.modulation == "shannon" and radio.spectral_efficiency <= _OUTAGE_RATE:
        if decides_time:
            yield (
                f"{setting}: digital frames or their slots are as long as this low rate needs, which "
                'radio.profile = "paper" means only as the threshold of outage; raise it'
            )
    elif grid.of_gossip.uplink and radio.has_capacity_rate and _exceeds_capacity(grid):
        yield (
            f"{setting}: the error-free downlink keeps this rate where its capacity is lower; lower it, for "
            "which budgets and slots then reserve more"
        )
    if radio.refresh and radio.has_free_side_information and radio.modulation != "shannon":
        yield (
            "radio.analog.refresh_rounds: the digital refreshes do not have the Shannon rate that papers "
            'assume; for that, set radio.modulation = "shannon" and radio.rate = "adaptive"'
        )


def _exceeds_capacity(grid: SlotGrid) -> bool:
    """Say whether the lowest rate of a downlink is above its weakest link's capacity in over 1 % of fades."""
    radio = grid.experiment.radio
    if grid.of_gossip.has_ideal_downlink:
        return False
    weakest_db = min(link["mean_snr_db"][client] for client, link in grid.network.graph[SERVER].items())
    return bool(in_outage(radio, 10 ** (weakest_db / 10) * equally_likely_gains(radio.fade)).mean() > 0.01)


def staleness_warnings(experiment: Experiment) -> Iterator[str]:
    """Yield a warning if no frame is late in simulated time, which alone decides whether it is awaited."""
    aggregation = experiment.aggregation
    is_asynchronous = aggregation.kind == "gossip" and aggregation.staleness_rounds and experiment.devices > 1
    is_instant = experiment.radio.kind == "ideal" and experiment.runtime.clock != "wall"
    if is_asynchronous and is_instant and not _may_differ_in_speed(experiment):
        yield (
            f"aggregation.staleness_rounds = {aggregation.staleness_rounds} hides no waiting: with the ideal "
            "radio and equal devices, no frame is late in simulated time, so all are awaited. For slow real "
            'links or hosts, set runtime.clock = "wall", or use aggregation.overlap_steps instead '
            "(hearsay docs networks)"
        )


def _may_differ_in_speed(experiment: Experiment) -> bool:
    """Return whether the local steps of a round may take different simulated times on the devices."""
    training = experiment.training
    return (
        len(set(training_s(experiment))) > 1
        or experiment.device.compute == "measured"
        or training.is_timed
        or training.is_adaptive
        or bool(experiment.budget.limited)
    )


def _bypassed_channel(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning if models also travel outside the rounds, for which a custom channel is called."""
    radio = grid.experiment.radio
    if radio.has_custom_channel and grid.experiment.has_final_average:
        yield (
            f"radio.channel = {short(radio.channel)}: the final average has the losses, time and energy of "
            "the built-in channel instead"
        )


def _unknown_senders(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning if devices count as senders although they may be silent."""
    experiment = grid.experiment
    radio = experiment.radio
    aggregation = experiment.aggregation
    if radio.has_custom_channel:
        is_polled = aggregation.kind == "server" and experiment.has_decisions
        method = method_of(experiment)
        unknown = ["rest"] * (experiment.budget.recharges and aggregation.kind == "gossip")
        unknown += ["send no message"] * bool(method and method.optional)
        if unknown:
            yield (
                f"radio.channel = {short(radio.channel)}: devices that {' or '.join(unknown)} count as "
                "senders, so any interference that it calculates is too high"
            )
        skips = aggregation.server_skips_stragglers or experiment.has_server_deadline
        if (experiment.budget.limited or skips) and not is_polled:
            who = "are still busy after a deadline" if skips else "have spent their budget"
            yield (
                f"radio.channel = {short(radio.channel)}: devices that {who} count as senders, so they may "
                'add interference; a server with a policy, such as policy.kind = "random", leaves them out'
            )
    elif cause := why_senders_are_unknown(experiment):
        edges = grid.network.graph.edges(data=True)
        rises_db = (
            link["mean_snr_db"][end] - link["mean_sinr_db"][end] for *ends, link in edges for end in ends
        )
        if interference_matters(radio, max(rises_db, default=0.0)):
            yield worst_case_warning(radio, cause)


def _short_contacts(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning if contacts of a trace carry frames that would not fit into them."""
    experiment = grid.experiment
    measured = grid.network.measured
    if not (measured and measured.contacts_s) or experiment.aggregation.kind == "none":
        return
    frames_s = experiment.aggregation.gossip_steps * grid.of_gossip.data_turn_s * _airtime_share(grid)
    share = np.mean(np.array(measured.contacts_s) < frames_s)
    if share >= _MIN_SHORT_SHARE:
        yield (
            f"trace.contacts: {100 * share:.0f} % of the contacts are shorter than their frames, which take "
            f"{frames_s:.3g} s per device and round, while the median contact has "
            f"{np.median(measured.contacts_s):.3g} s. The frames arrive anyway, so the results are too good; "
            "compress them with codec.kind, or use a smaller model or a faster radio"
        )


def _airtime_share(grid: SlotGrid) -> float:
    """Return the fraction of its allotted airtime that a frame uses on a link with the median SNR.

    The fraction is below 1 only if the radio transmits at the Shannon rate.
    """
    radio = grid.experiment.radio
    edges = grid.network.graph.edges(data=True)
    snrs_db = [link["mean_snr_db"][end] for *ends, link in edges for end in ends]
    if not (radio.has_idealised_rate and snrs_db):
        return 1.0
    [share] = mean_airtime_share(radio, 10 ** (np.median([snrs_db], axis=1) / 10), np.zeros(1, dtype=np.intp))
    return float(share)


def _weak_links(grid: SlotGrid) -> Iterator[str]:
    """Yield a warning if the graph links devices that cannot detect each other's packets."""
    if not grid.experiment.radio.senses_power or not grid.network.max_degree:
        return
    receivable = grid.received_power.sensitivity.receivable
    for round_, linked in _links(grid):
        snrs = grid.received_power.mean_snrs(round_, range(grid.experiment.devices))
        if grid.of_gossip.has_ideal_downlink:
            linked[SERVER] = False
        when = f" in round {round_}" if round_ else ""
        if (weak := linked & (snrs < receivable)).any():
            yield (
                f"radio.sensing = power: {_pairs(weak)} are linked{when}, but their mean SNR is below the "
                f"{10 * np.log10(receivable):.3g} dB that a receiver needs to detect a packet; "
                "strengthen these links, or lower radio.contention.detection_snr_db and capture_db"
            )
            return


def _links(grid: SlotGrid) -> Iterator[tuple[int, Bools]]:
    """Yield some rounds, each with its adjacency matrix."""
    experiment, rounds = grid.experiment, grid.network.rounds
    number = min(experiment.rounds, MAX_ROUNDS) if mean_snrs_vary(experiment) else 1
    number = len(rounds.of_run) if rounds else number
    for round_ in range(0, number, -(-number // _NUM_ROUNDS)):
        a, b = (rounds.of_run[round_].pairs if rounds else np.array(grid.network.graph.edges)).T
        linked = np.zeros((experiment.devices, experiment.devices), np.bool_)
        linked[a, b] = linked[b, a] = True
        yield round_, linked


def _pairs(chosen: Bools) -> str:
    pairs = np.argwhere(np.triu(chosen | chosen.T))
    first = f"devices {pairs[0, 0]} and {pairs[0, 1]}"
    return first if len(pairs) == 1 else f"{len(pairs):,} pairs, such as {first},"
