"""The most energy that a round can cost each device, which its battery must hold before it takes part.

A budget reserves the lowest rate for rounds whose fades it cannot know. A battery decides on one round, and
uses its fades: the lowest rate of the profile `paper` would ask for hundreds of times the real cost.
"""

from dataclasses import replace
from math import isfinite

import numpy as np

from protocol.arrays import Bools, Floats, Ints
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.link.access.star import Signalling
from protocol.link.budgets.max_energy import analog_uplink_j
from protocol.link.coding_cost import coding_cycles
from protocol.policy.channels import Channels
from protocol.policy.decision import Decisions
from protocol.policy.frames import Frames
from protocol.policy.limits import Limits
from protocol.radio.hardware import fleet
from protocol.wire.choice import FULL_BITS
from protocol.wire.codecs.codec import Layout

_UNKNOWN_SNR = 1e-30
"""It gives the lowest rate."""


class RoundEnergy:
    """Prices a decision with every permitted retransmission, and with messages of the declared length."""

    def __init__(self, experiment: Experiment, limits: Limits, channels: Channels, model: Layout) -> None:
        """Take the layout of the model, which a server sends; `channels` has that of all other frames."""
        self._experiment = experiment
        self._limits = limits
        self._channels = channels
        self._access = channels.frames.access
        self._fleet = fleet(experiment)
        self._max_tx_w = np.array([own.tx_power_w for own in self._fleet])
        self._rx_w = experiment.device.rx_power_w
        digital = self._access.radio.model_copy(update={"kind": "digital"})  # also after an analog uplink
        self._downlink = Frames(replace(self._access, radio=digital), model, channels.frames.tables)
        num_frames = experiment.aggregation.gossip_steps * experiment.correction_spec.num_vectors
        self._num_transmissions = num_frames * experiment.radio.attempts
        self.sinrs_db: Floats | None = None
        """What a custom channel has returned for this round, by sender and receiver; NaN: built-in."""

    def in_gossip(
        self, round_: int, device: int, links: Bools, decided: Decisions, *, is_common: bool, round_s: float
    ) -> float:
        """Return the joules of one device, if all its neighbours take part.

        Args:
            round_: The round.
            device: The device.
            links: The links of the round, by sender and receiver.
            decided: The decision of the policy.
            is_common: Whether that also holds for the neighbours, who may otherwise send more slowly.
            round_s: The time that the slots of the round take, with its computing.
        """
        is_own = np.arange(len(links)) == device
        partners = (links[device] | links[:, device]) & decided.sends[device]
        links = links & (is_own | partners)[:, None] & decided.sends & decided.sends[:, None]
        links &= decided.sends[device]
        is_known = is_own | is_common
        radio_j, busy_s = self._frames(round_, self._channels.frames, links, decided, is_known)
        compute_j, compute_s = self._computing(decided, links.sum(axis=1))
        announcing_w = partners.any() * self._max_tx_w[device] + partners.sum() * self._rx_w
        announcing_s = self._access.side_airtime_s(0)
        round_s = max(round_s, compute_s.max() + announcing_s + busy_s[is_known].max())
        idle_j = self._experiment.device.idle_power_w * round_s
        return float(compute_j[device] + radio_j[device] + announcing_w * announcing_s + idle_j)

    def with_server(self, round_: int, decided: Decisions) -> Floats:
        """Return the joules of the server and of each client that trains."""
        access = self._access
        size = self._experiment.devices
        is_client = np.arange(size) != SERVER
        uplinks = np.outer(decided.sends & is_client, ~is_client)
        downlinks = np.outer(~is_client, decided.trains & is_client)
        all_known = np.ones(size, dtype=np.bool_)
        if access.uplink:
            num_links = uplinks.sum(axis=0) + uplinks.sum(axis=1)
            each = zip(self._fleet, num_links.tolist(), strict=True)
            radio_j = np.array([analog_uplink_j(access, own, number) for own, number in each])
            exchange_s = access.uplink_s
        else:
            radio_j, busy_s = self._frames(round_, self._channels.frames, uplinks, decided, all_known)
            exchange_s = float(busy_s.sum() if access.radio.access == "tdma" else busy_s.max())
        if self._experiment.radio.kind != "ideal" and not access.has_ideal_downlink:
            downlink_j, busy_s = self._frames(round_, self._downlink, downlinks, decided, all_known)
            radio_j += downlink_j
            exchange_s += busy_s[SERVER]
        signalling = Signalling.of(access, int(downlinks.sum()))
        radio_j += [sum(signalling.tx_rx_j(own, device)) for device, own in enumerate(self._fleet)]
        exchange_s += signalling.schedule_s + signalling.num_clients * signalling.report_s
        compute_j, compute_s = self._computing(decided, (uplinks | uplinks.T).sum(axis=1))
        idle_j = self._experiment.device.idle_power_w * (float(compute_s.max()) + exchange_s)
        total_j: Floats = compute_j + radio_j + idle_j
        return total_j

    def _computing(self, decided: Decisions, num_links: Ints) -> tuple[Floats, Floats]:
        """Return the joules and the seconds of each device's local steps, compression and extra costs."""
        experiment = self._experiment
        samples = experiment.training.batch_size * experiment.training.gradients_per_step
        joules = np.zeros(experiment.devices)
        seconds = np.zeros(experiment.devices)
        for device, own in enumerate(self._fleet):
            # With local epochs the planned step is the mean one, and the first steps of a pass are longer.
            num_samples = min(decided.local_steps[device] * samples, own.local_steps * own.batch_size)
            cycles = own.cycles_per_sample * num_samples
            coding = coding_cycles(experiment, self._channels.frames.layout, num_links[device])
            coding *= experiment.aggregation.gossip_steps
            speed = decided.cpu_hz[device] / own.cpu_hz
            has_budget = isfinite(min(own.budget_j, own.budget_air_s))  # which may raise the frequency
            top_speed = 1.0 if has_budget else speed
            joules[device] = own.compute_j(top_speed**2 * cycles + coding)
            seconds[device] = own.compute_air_s(cycles / speed + coding)
        return joules + decided.extra_j, seconds + decided.extra_s

    def _frames(
        self, round_: int, frames: Frames, links: Bools, decided: Decisions, is_known: Bools
    ) -> tuple[Floats, Floats]:
        """Return each device's joules for the frames and ACKs on some links, and the time of its own."""
        access = frames.access
        tx_w = self._max_tx_w.copy()
        if access.radio.kind == "digital":
            frames_s = self._airtimes_s(round_, frames, links, decided, is_known)
            for sender in np.flatnonzero(decided.tx_power_dbm < self._limits.max_tx_power_dbm):
                tx_w[sender] = replace(
                    self._fleet[sender], tx_power_dbm=decided.tx_power_dbm[sender]
                ).tx_power_w
        else:
            frames_s = np.where(links, access.data_turn_s, 0.0)
        sending_s = frames_s.sum(axis=1)
        if access.radio.kind == "digital" and access.radio.cast == "broadcast":
            sending_s = frames_s.max(axis=1)
            frames_s = links * sending_s[:, None]
        acks_s = links * access.ack_turn_s
        tx_j = tx_w * sending_s + self._max_tx_w * acks_s.sum(axis=0)
        rx_j = self._rx_w * (frames_s.sum(axis=0) + acks_s.sum(axis=1))
        busy_s = sending_s + acks_s.sum(axis=1)
        return self._num_transmissions * (tx_j + rx_j), self._num_transmissions * busy_s

    def _airtimes_s(
        self, round_: int, frames: Frames, links: Bools, decided: Decisions, is_known: Bools
    ) -> Floats:
        """Return the longest airtime of one digital transmission on each link."""
        access = frames.access
        radio = access.radio
        limits = self._limits
        senders, _ = np.nonzero(links)
        bands = decided.band_share[senders] / limits.min_band_share
        snrs = np.full(len(senders), _UNKNOWN_SNR)
        if radio.rate == "adaptive" and not radio.coherence_packets:
            powers_db = (decided.tx_power_dbm - limits.max_tx_power_dbm)[senders]
            means = 10 ** ((self._channels.mean_snr_db(round_, links)[links] + powers_db) / 10) / bands
            snrs += is_known[senders] * means * self._channels.fading_gain(round_, links)[links]
            if self.sinrs_db is not None:
                snrs = np.where(np.isnan(self.sinrs_db[links]), snrs, 10 ** (self.sinrs_db[links] / 10))
        bits = np.where(decided.bits < limits.max_bits, decided.bits, FULL_BITS)[senders]
        bitmap_bits = frames.layout.num_packets * (radio.attempts > 1)
        bitmap_s = access.side_airtime_s(bitmap_bits) - access.side_airtime_s(0)
        found = np.zeros(links.shape)
        found[links] = (frames.airtime_s(snrs, bits) + bitmap_s) / bands
        return found
