"""The quality of a device's links after the decisions of a round: by interference, or a custom channel."""

# See docs/decisions/radio.md#decisions-that-change-the-channel

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from math import log10, nan

import numpy as np

from node.radio.custom_channel import CustomChannel
from node.radio.policy import DevicePolicy
from protocol.arrays import Bools, Floats
from protocol.components.loader import short
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, client_ranks
from protocol.host.notes import warn
from protocol.link.access.medium_access import Access, equal_part_hz
from protocol.link.channel_state import ChannelState
from protocol.link.quality import Quality, interference_matters, interference_relief_db, worst_case_warning
from protocol.link.received_power import Measurements, ReceivedPower, received_power
from protocol.radio.hardware import fleet
from protocol.radio.link_budget import noise_dbm
from protocol.radio.logged_values import Logged
from protocol.topology.links import Links
from protocol.wire.messages.from_coordinator import Start

REPEATED_ROUND = 1
"""A custom channel is called twice in this round, since all devices must get the same result from it."""


class RoundChannel:
    """Finds the quality of one device's links in each round. Both ends of a link find the same."""

    def __init__(
        self,
        experiment: Experiment,
        start: Start,
        access: Access,
        device: int,
        *,
        policy: DevicePolicy | None,
        points_m: Callable[[int], Floats],
    ) -> None:
        self._experiment = experiment
        self._start = start
        self._access = access
        self._device = device
        self._policy = policy
        self._points_m = points_m
        self._max_power_dbm = np.array([own.tx_power_dbm for own in fleet(experiment)])
        self._interferers = {(n.device, device): n.interferers for n in start.neighbours}
        self._interferers |= {(device, n.device): n.interferers_there for n in start.neighbours}
        self.custom = CustomChannel(experiment) if experiment.radio.has_custom_channel else None
        self.qualities: dict[tuple[int, int], Quality] = {}
        """By sender and receiver. A link that is missing has the planned quality."""
        self.best_sinr_db = nan
        """The highest SINR that a custom channel has returned in this round; NaN if it has returned none."""
        self.logged: Logged = {}
        """What a custom channel has logged in its latest call."""

    @staticmethod
    def is_needed(experiment: Experiment, start: Start) -> bool:
        """Say whether the quality of a device's links may depend on the senders of a round."""
        interferes = any(n.interferers or n.interferers_there for n in start.neighbours)
        return interferes or experiment.radio.has_custom_channel

    def missed_rounds(self, round_: int) -> range:
        """Return the rounds that a device repeats after an absence, for the memory of a custom channel."""
        return range(self.custom.next_round if self.custom else round_, round_)

    def begin_planned(self, round_: int) -> None:
        """Begin a round of a static graph, or of a server that samples its clients; raises BadInput."""
        experiment = self._experiment
        for number in (*self.missed_rounds(round_), round_):
            if experiment.aggregation.kind == "server":
                self.begin_star(
                    number, client_ranks(experiment, number), client_ranks(experiment, number + 1)
                )
            else:
                links = self._matrix(self._start.edges)
                self._call_custom(number, links | links.T, self._start.slots)

    def begin_star(self, round_: int, senders: Iterable[int], receivers: Iterable[int]) -> None:
        """Begin a round in which some clients send to the server, and some receive from it."""
        ways = [(client, SERVER) for client in senders if client != SERVER]
        if not self._experiment.aggregation.has_ideal_downlink:
            ways += [(SERVER, client) for client in receivers if client != SERVER]
        self._call_custom(round_, self._matrix(ways), range(self._experiment.devices))

    def begin_changing(self, round_: int, links: Links, slots: Sequence[int]) -> None:
        """Begin a round of gossip with the links that remain after the decisions that all devices know."""
        policy = self._policy
        if policy and (policy.public if self.custom else policy.decided) is None:
            self._do_without_decisions(round_)
        elif self.custom:
            used = self._matrix(zip(links.senders, links.receivers, strict=True))
            if policy and policy.public:  # with batteries, the slots keep the links of silent devices
                used &= policy.public.sends & policy.public.sends[:, None]
            self._call_custom(round_, used, slots)
        else:
            powers, bands = self._powers_and_bands(np.isin(range(self._experiment.devices), links.senders))
            self.qualities = {
                way: Quality(interference_relief_db(interferers, powers, bands, way[0]))
                for way, interferers in self._interferers.items()
            }

    def _do_without_decisions(self, round_: int) -> None:
        """Keep the worst case of interference; raises BadInput for a custom channel, which has none."""
        radio = self._experiment.radio
        policy = f"policy.kind = {short(self._experiment.policy.kind)}"
        if self.custom:
            raise BadInput(
                f"{self.custom.name}: needs the decisions of all devices, but {policy} reads private values "
                f"in round {round_}; read only public ones, or use a server"
            )
        self.qualities = {}
        worst = max(sum(ratio for _, ratio in interferers) for interferers in self._interferers.values())
        if self._policy and interference_matters(radio, 10 * log10(1 + worst)):
            self._policy.warn_once(worst_case_warning(radio, f"{policy}, which reads private values"))

    def _matrix(self, ways: Iterable[tuple[int, int]]) -> Bools:
        links = np.zeros((self._experiment.devices,) * 2, dtype=np.bool_)
        for way in ways:
            links[way] = True
        return links

    def _powers_and_bands(self, sends: Bools) -> tuple[Floats, Floats]:
        """Return the power and the bandwidth of each device, relative to the configured ones."""
        if not (self._policy and (decided := self._policy.decided or self._policy.public)):
            return sends.astype(np.float64), np.ones(len(sends))
        powers = sends * 10 ** ((decided.tx_power_dbm - self._max_power_dbm) / 10)
        return powers, decided.band_share / self._policy.limits.min_band_share

    def _call_custom(self, round_: int, links: Bools, slots: Sequence[int]) -> None:
        assert self.custom is not None
        before = self.custom.snapshot() if round_ == REPEATED_ROUND else None
        table = self.custom(self._state(round_, links, slots))
        if before:
            self.custom.load_state_dict(before)
            if not np.array_equal(table, self.custom(self._state(round_, links, slots)), equal_nan=True):
                warn(
                    f"{self.custom.name}: a second call gives another result, so the ends of a link may "
                    "disagree on its quality; keep its state in state.memory, and draw only from state.rng"
                )
        self.qualities = {way: Quality(0.0, *table[way].tolist()) for way in self._interferers}
        sinrs_db = table[..., 0]
        self.best_sinr_db = float(np.fmax.reduce(sinrs_db, axis=None))
        if self._policy and self._policy.energy:
            self._policy.energy.sinrs_db = sinrs_db

    def _state(self, round_: int, links: Bools, slots: Sequence[int]) -> ChannelState:
        assert self.custom is not None
        links.flags.writeable = False
        powers, bands = self._powers_and_bands(np.count_nonzero(links, axis=1) > 0)
        values = self._policy.decider.values if self._policy else {}
        self.logged = {}
        return ChannelState(
            experiment=self._experiment,
            round=round_,
            links=links,
            tx_power_w=powers * 10 ** ((self._max_power_dbm - 30) / 10),
            bandwidth_hz=bands * self._access.bandwidth_hz,
            slots=np.array(slots if self._experiment.radio.access == "tdma" else [0] * len(links)),
            values={name: each.copy() for name, each in values.items()},
            points_m=self._points_m(round_).copy(),
            memory=self.custom.memory,
            _find_gains=partial(self._gains, round_),
            _logged=self.logged,
        )

    def _gains(self, round_: int) -> Floats:
        """Return `ChannelState.gains`. Given SNRs stand for the gains that would lead to them."""
        experiment = self._experiment
        start = self._start
        given = Measurements(start.replay, start.snr_matrix_db, start.packet_errors)
        power = received_power(experiment, self._access, 8 * experiment.codec.packet_bytes, given)
        snrs = _snrs(power, round_, experiment.devices, is_star=experiment.aggregation.kind == "server")
        band_hz = self._access.bandwidth_hz
        if experiment.radio.snr != "geometry":  # given SNRs hold for the band without a policy
            band_hz = equal_part_hz(experiment, start.num_slots, start.max_degree)
        gains: Floats = snrs * 10 ** (
            (noise_dbm(experiment.radio, band_hz) - self._max_power_dbm[:, None]) / 10
        )
        return gains


@lru_cache(maxsize=4)  # the devices of a worker ask the same
def _snrs(power: ReceivedPower, round_: int, num_devices: int, *, is_star: bool) -> Floats:
    """Return the linear SNRs at full power; a star leaves out the pairs of clients, which are far more."""
    if not is_star:
        return power.snrs(round_, tuple(range(num_devices))) if num_devices > 1 else np.zeros((1, 1))
    snrs = np.zeros((num_devices, num_devices))
    for client in range(SERVER + 1, num_devices):
        pair = (SERVER, client)
        snrs[np.ix_(pair, pair)] = power.snrs(round_, pair)
    return snrs
