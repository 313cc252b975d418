"""Costs of a server's analog uplink and its downlink.

The norms of updates are not known in advance: each is taken as proportional to its device's weight.
"""

from collections.abc import Mapping
from functools import lru_cache
from math import isnan

import numpy as np

from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.pricing.frames import circuit_shares, powers_w
from protocol.arrays import Floats
from protocol.experiment.participation import SERVER
from protocol.experiment.sized import sizes_of
from protocol.link.access.medium_access import NORM_BITS, Access, num_blocks, statistics_airtime_s
from protocol.link.access.server_turns import uplink_layout
from protocol.radio.analog import Signal, truncated_inversion
from protocol.radio.shannon import mean_airtime_share
from protocol.random_streams import Purpose, stream
from protocol.theory.fading_distributions import equally_likely_gains

_NUM_FADES = 8
"""Fades of each link that stand for a round."""


class AnalogRounds:
    """Prices the exchange of each round."""

    collided = None

    def __init__(self, inputs: CostInputs, access: Access) -> None:
        experiment, graph = inputs.experiment, inputs.network.graph
        layout = uplink_layout(experiment, inputs.layout)
        self._experiment, self._access = experiment, access
        self._signal_s = access.symbols_airtime_s(layout.coded.num_values)
        self._norms_s = access.side_airtime_s(NORM_BITS * num_blocks(experiment.radio, layout))
        self._announced_s = self._norms_s + statistics_airtime_s(access, layout)
        self._snrs = {d: 10 ** (link["mean_sinr_db"][SERVER] / 10) for d, link in graph[SERVER].items()}
        self._downlink_snrs = {d: 10 ** (link["mean_sinr_db"][d] / 10) for d, link in graph[SERVER].items()}
        self._downlink_s = lru_cache(maxsize=256)(self._mean_downlink_s)
        sizes = sizes_of(experiment) if experiment.training.device_weights == "samples" else None
        self._weights = sizes or [1] * experiment.devices
        self._gains = equally_likely_gains(experiment.radio.fade)
        self._rng = stream(experiment.seed, Purpose.PLANNING)
        self._tx_w, self._rx_w = powers_w(experiment)
        self._circuit_shares = circuit_shares(experiment)

    def exchange(
        self, round_: int, ready_s: Floats, ranks: Mapping[int, int], down: list[int]
    ) -> tuple[Floats, Floats, Floats]:
        """Return when each device ends the exchange of a round, and its joules for sending and receiving.

        ready_s: when each has trained. ranks: of the clients that send. down: the clients that receive.
        """
        up = list(ranks)
        access, uplink = self._access, self._access.timed_uplink
        together = self._experiment.radio.analog.superposition == "over_the_air"
        tx_s, rx_s = np.zeros((2, len(ready_s)))
        end_s = float(ready_s[SERVER])
        for turn, group in [(0, up)] if together and up else [(ranks[device], [device]) for device in up]:
            end_s = max(end_s, uplink.data_start_s(float(ready_s[group].max()), 0, turn) + uplink.data_turn_s)
            tx_s[group] += self._signal_s * self._mean_shares(group) + self._announced_s
            rx_s[SERVER] += self._signal_s + len(group) * self._announced_s
            tx_s[SERVER] += self._norms_s
            rx_s[group] += self._norms_s
        if down:
            downlink_s = self._downlink_s(tuple(down))
            end_s = access.data_start_s(end_s, 0, 0) + downlink_s
            tx_s[SERVER] += downlink_s
            rx_s[down] += downlink_s
        return np.maximum(ready_s, end_s), self._tx_w * tx_s, self._rx_w * rx_s

    def _mean_downlink_s(self, receivers: tuple[int, ...]) -> float:
        """Return the airtime of the downlink, whose rate may follow the fade of its weakest receiver."""
        access = self._access
        if access.has_ideal_downlink or not access.radio.has_capacity_rate:
            return access.data_turn_s
        snrs = np.array([self._downlink_snrs[device] for device in receivers])
        [share] = mean_airtime_share(access.radio, snrs, np.zeros(1, dtype=np.intp))
        header_s = access.side_airtime_s(0)
        return header_s + float(share) * (access.data_turn_s - header_s)

    def _mean_shares(self, group: list[int]) -> Floats:
        """Return the share of full power that clients draw if they send together, averaged over fades."""
        shares = np.zeros(len(group))
        for gains in self._rng.choice(self._gains, (_NUM_FADES, len(group))).tolist():
            signals = [
                Signal(None, self._weights[device], 1.0, self._snrs[device] * gain)
                for device, gain in zip(group, gains, strict=True)
            ]
            power = truncated_inversion(signals, gains, self._experiment.radio.analog)
            shares += [0.0 if isnan(share) else share / _NUM_FADES for share in power.shares]
        return shares + (1 - shares) * self._circuit_shares[group]
