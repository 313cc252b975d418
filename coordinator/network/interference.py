"""Interference between devices that send in the same slot or in the same part of the band.

Powers are means over the fading. Plans assume that every device sends in its slot, at full power. Devices
correct that in each round if they know the senders (node/radio/round_channel.py).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import combinations
from math import inf

import networkx as nx
import numpy as np
from scipy.spatial.distance import pdist, squareform

from coordinator.network.graphs import DeviceGraph, first_points_m
from protocol.arrays import Bools, Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sized import method_of
from protocol.link.access.medium_access import shares_band
from protocol.link.received_power import snrs_at_0_dbm_db
from protocol.radio.custom_path_loss import link_arguments, path_loss_varies
from protocol.radio.hardware import fleet
from protocol.radio.link_budget import mean_snr_db, shadowing_db
from protocol.topology.places import mean_snrs_vary


@dataclass(frozen=True)
class Interference:
    """Interference between slots that are used at the same time; arrays of shape (n, n).

    Each device has a slot, in which it sends to its neighbours. With an analog radio it receives from them in
    its slot instead, and with `radio.refresh` it does both in turn.
    `receives[i, j]`: whether device j expects a signal in the slot of device i. `inr[i, j]`: mean
    interference-to-noise ratio (linear), at device j, of all signals in the slot of device i; 0 where j
    expects them.
    """

    receives: Bools
    inr: Floats

    def noise_rise_db(self, colours: tuple[int, ...], edges: Iterable[tuple[int, int]]) -> Floats:
        """Return the noise rise at both ends of every edge, 10 log10(1 + INR), shape (num_edges, 2).

        Of the slots of one colour, a device expects the signals of a single one; all others interfere. If it
        receives the other end in the slots of both, the larger noise rise counts.
        """
        slots = np.array(colours, dtype=np.intp)
        together = np.zeros_like(self.inr)
        np.add.at(together, slots, self.inr)
        inr = np.where(self.receives, together[slots], 0.0)
        ends = np.array(list(edges), dtype=np.intp).reshape(-1, 2)
        receivers, senders = ends, ends[:, ::-1]
        rise_db: Floats = 10 * np.log10(1 + np.maximum(inr[senders, receivers], inr[receivers, receivers]))
        return rise_db


def follows_senders(experiment: Experiment) -> bool:
    """Say whether senders or powers may change from round to round, and devices can account for that."""
    is_known = not (experiment.aggregation.staleness_rounds or experiment.budget.recharges)
    return experiment.radio.kind == "digital" and experiment.links_change and is_known


def why_senders_are_unknown(experiment: Experiment) -> str:
    """Return a setting by which devices may send less than others can know; empty if there is none."""
    aggregation = experiment.aggregation
    method = method_of(experiment)
    causes = {
        "budget.harvest_joules": experiment.budget.recharges,
        "radio.kind = analog and a policy or a changing graph": experiment.radio.kind == "analog"
        and experiment.links_change,
        "aggregation.staleness_rounds": aggregation.staleness_rounds,
        "aggregation.kind = tree": aggregation.kind == "tree",
        f"aggregation.method = {short(aggregation.method)}": method and (method.optional or method.variable),
        "devices that leave once their budget is spent": experiment.budget.limited,
    }
    return next((cause for cause, holds in causes.items() if holds), "")


def slot_interference(experiment: Experiment, graph: DeviceGraph) -> Interference | None:
    """Return the interference relative to the noise of the whole band; None if there is none to consider.

    With given SNRs the interference is unknown, so the result is None. Moving devices may come close to any
    other device: each of them then disturbs all others, however far away it is at the start. The same
    holds if the path loss varies. Raises BadInput if such interference would have to be added.
    """
    radio = experiment.radio
    reused = radio.kind != "ideal" and (radio.access == "tdma" or shares_band(radio))
    if not reused or radio.snr != "geometry" or radio.interference == "none" or not graph.number_of_edges():
        return None
    neighbours = nx.to_numpy_array(graph, nodelist=range(len(graph))) > 0
    analog, frames = radio.kind == "analog", radio.kind == "digital" or radio.refresh is not None
    receives = (analog & np.eye(len(graph), dtype=np.bool_)) | (frames & neighbours)
    if radio.interference == "add" and path_loss_varies(radio):
        raise BadInput(
            f"radio.interference = add: needs constant gains, but radio.path_loss = {short(radio.path_loss)} "
            "takes round or rng; set radio.interference = avoid or none, or draw once from its argument seed"
        )
    if mean_snrs_vary(experiment):
        return Interference(receives, np.where(receives, 0.0, inf))
    sent = _snrs(experiment, graph)
    if analog:
        together = radio.analog.superposition == "over_the_air"
        heard = np.add if together else np.maximum  # one at a time: the strongest sender counts
        sums = np.array([heard.reduce(sent[senders], axis=0) for senders in neighbours])
        sent = np.maximum(sums, sent) if frames else sums
    return Interference(receives, np.where(receives, 0.0, sent))


def _snrs(experiment: Experiment, graph: DeviceGraph) -> Floats:
    """Return the mean SNR (linear) of device i's signal at device j, neighbours or not, shape (n, n)."""
    radio, seed, n = experiment.radio, experiment.seed, len(graph)
    shadowings_db = [shadowing_db(radio, seed=seed, pair=pair) for pair in combinations(range(n), 2)]
    if link_arguments(radio):
        at_0_dbm = snrs_at_0_dbm_db(experiment, 0, first_points_m(graph), range(n), radio.bandwidth_hz)
        at_0_dbm -= squareform(shadowings_db)
    else:
        distances_m = pdist([graph.nodes[device]["position_m"] for device in range(n)]).tolist()
        at_0_dbm = squareform(
            [
                mean_snr_db(distance_m, radio, radio.bandwidth_hz, tx_power_dbm=0.0, shadowing_db=own_db)
                for distance_m, own_db in zip(distances_m, shadowings_db, strict=True)
            ]
        )
    powers_dbm = np.array([device.tx_power_dbm for device in fleet(experiment)])
    snrs: Floats = 10 ** ((at_0_dbm + powers_dbm[:, np.newaxis]) / 10)
    return snrs
