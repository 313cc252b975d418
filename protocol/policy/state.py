"""What a policy reads."""

from collections.abc import Sequence
from copy import copy
from dataclasses import replace
from functools import cached_property
from math import inf, nan
from typing import Any, NamedTuple, Self

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bools, Floats, Int64s
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, num_chosen
from protocol.link.access.star import REPORT_BITS
from protocol.policy.channels import Channels
from protocol.policy.limits import Limits
from protocol.radio.hardware import fleet
from protocol.random_streams import Purpose, stream
from protocol.topology.links import Links
from protocol.wire.choice import FULL_BITS


class Private(NamedTuple):
    """What only a device itself knows; NaN where it is not known."""

    energy_left_j: float = nan
    loss: float = nan
    update_norm: float = nan
    energy_spent_j: float = nan
    battery_j: float = inf


class RoundState:
    """The state of the network at the start of a round, which a policy gets as its first argument.

    Arrays have one entry per device, or for links one row per sender and one column per receiver. They are
    read-only. `energy_spent_j`, `energy_left_j`, `loss` and `update_norm` are private: in gossip a device
    knows only its own entry, and the others are NaN. All devices know everything else.
    """

    def __init__(
        self,
        experiment: Experiment,
        limits: Limits,
        channels: Channels,
        round_: int,
        *,
        links: Links | None = None,
        private: dict[int, Private] | None = None,
        num_samples: Sequence[int] = (),
        absent: Sequence[int] = (),
    ) -> None:
        """links: those of this round; None: all possible ones.

        private: by device, as far as it is known. absent: devices that a server knows to be dead or gone.
        """
        self._absent = list(absent)
        self._experiment, self._limits, self._channels = experiment, limits, channels
        self._links, self._private, self._num_samples = links, private or {}, num_samples
        self.round = round_
        """Number of this round, from 0."""
        self.num_rounds = experiment.rounds
        """Number of rounds of the run."""
        self.num_devices = experiment.devices
        """Number of devices."""
        self.server = SERVER if experiment.aggregation.kind == "server" else None
        """The device on which the server runs; None without one."""
        self.memory: dict[Any, Any] = {}
        """Numbers, arrays, lists and dicts that the policy keeps between rounds; checkpoints contain them."""
        self.reads_private = False
        """Whether the policy has read a private value in this round."""

    @property
    def experiment(self) -> Experiment:
        """All settings of the run, such as `experiment.aggregation.round_deadline_air_s`."""
        return self._experiment

    @cached_property
    def rng(self) -> np.random.Generator:
        """A generator that depends only on the seed and the round, so all devices draw the same numbers."""
        return stream(self._experiment.seed, Purpose.POLICY, round_=self.round)

    @property
    def num_chosen(self) -> int:
        """Number of devices that `aggregation.participation` asks for."""
        return num_chosen(self._experiment)

    @cached_property
    def links(self) -> Bools:
        """Which links exist in this round."""
        if self._links is None:
            found = self._channels.possible.copy()
        else:
            found = np.zeros((self.num_devices,) * 2, dtype=np.bool_)
            found[self._links.senders, self._links.receivers] = True
        found[self._absent] = found[:, self._absent] = False
        return _read_only(found)

    @cached_property
    def available(self) -> Bools:
        """Which devices can be chosen: those with data and, except for a server, a link in this round."""
        return _read_only(self._is_linked & (np.arange(self.num_devices) >= self.num_relays))

    @property
    def num_relays(self) -> int:
        """`aggregation.relays`. These first devices are not `available`, but must send to be of use."""
        return self._experiment.aggregation.num_relays

    @cached_property
    def _is_linked(self) -> Bools:
        found: Bools = np.count_nonzero(self.links | self.links.T, axis=1) > 0
        if self.server is not None:
            found[self.server] = self._experiment.aggregation.server_trains
        return found

    @cached_property
    def link_snr_db(self) -> Floats:
        """SNR (Es/N0) of each link with this round's fading, in dB; NaN without a link.

        It holds for `max_tx_power_dbm` and `min_band_share`. Several fades in a round are averaged.
        """
        return _read_only(self.link_mean_snr_db + 10 * np.log10(self._link_gain))

    @cached_property
    def link_mean_snr_db(self) -> Floats:
        """`link_snr_db` without fading."""
        return _read_only(self._channels.mean_snr_db(self.round, self.links))

    @cached_property
    def snr_db(self) -> Floats:
        """`link_snr_db` of each device's uplink, or in gossip of its weakest link.

        It is infinity for a server that trains, and minus infinity for any other device without such a link.
        """
        return self._of_devices(self.link_snr_db, -inf, inf)

    @cached_property
    def mean_snr_db(self) -> Floats:
        """`snr_db` without fading."""
        return self._of_devices(self.link_mean_snr_db, -inf, inf)

    @cached_property
    def fading_gain(self) -> Floats:
        """Power gain of the fading in `snr_db`, linear and with the mean 1."""
        return self._of_devices(self._link_gain, 0.0, 1.0)

    @cached_property
    def positions_m(self) -> Floats:
        """Position of each device in metres, shape (num_devices, 2)."""
        return _read_only(self._channels.places.at(self.round).copy())

    @cached_property
    def num_samples(self) -> Floats:
        """Training samples of each device; NaN with scripts, and if devices may join late."""
        return _read_only(np.full(self.num_devices, self._num_samples or nan, dtype=np.float64))

    @property
    def energy_spent_j(self) -> Floats:
        """Joules that each device has spent in all earlier rounds, idling included."""
        return self._read_private("energy_spent_j")

    @property
    def energy_left_j(self) -> Floats:
        """What is left of each device's energy budget, or in its battery, in joules; or infinity."""
        return self._read_private("energy_left_j")

    @property
    def loss(self) -> Floats:
        """Training loss of each device's latest local steps; NaN before its first ones."""
        return self._read_private("loss")

    @property
    def update_norm(self) -> Floats:
        """Euclidean norm of the change that each device's latest local steps made; NaN before its first."""
        return self._read_private("update_norm")

    @property
    def max_tx_power_dbm(self) -> Floats:
        """`radio.tx_power_dbm` of each device."""
        return self._limits.max_tx_power_dbm

    @property
    def max_local_steps(self) -> Int64s:
        """Configured local steps of each device."""
        return self._limits.max_local_steps

    @property
    def min_band_share(self) -> float:
        """Share of `radio.bandwidth_hz` that a sender has by default."""
        return self._limits.min_band_share

    @property
    def max_bits(self) -> int:
        """Bits per parameter of the codec."""
        return self._limits.max_bits

    @property
    def max_cpu_hz(self) -> Floats:
        """`device.cpu_hz` of each device."""
        return self._limits.max_cpu_hz

    @cached_property
    def local_step_s(self) -> Floats:
        """Simulated seconds of one local step at `max_cpu_hz`; half the frequency doubles them."""
        return self._of_step([own.local_step_air_s for own in fleet(self._experiment)])

    @cached_property
    def local_step_j(self) -> Floats:
        """Joules of one local step at `max_cpu_hz`, without idling; half the frequency needs a quarter."""
        return self._of_step([own.local_step_j for own in fleet(self._experiment)])

    @property
    def frame_bits(self) -> int:
        """Bits in all packets of a device's frame at `max_bits`, with checksums but without the header."""
        return self._channels.frames.layout.num_bits

    @property
    def report_s(self) -> float:
        """Airtime of a client's report, which it sends once the policy has read a private value."""
        return 0.0 if self.server is None else self._channels.frames.access.side_airtime_s(REPORT_BITS)

    def airtime_s(
        self,
        *,
        tx_power_dbm: npt.ArrayLike | None = None,
        band_share: npt.ArrayLike | None = None,
        bits: npt.ArrayLike | None = None,
    ) -> Floats:
        """Return the airtime of each device's frame at `snr_db`, without retransmissions; 0 for a server.

        Args:
            tx_power_dbm: The transmit power of each device. It matters if the rate adapts to the channel.
            band_share: The share of the bandwidth of each device, as in a `Decision`.
            bits: The bits per parameter of each device, as in a `Decision`.
        """
        band = self._of_each(band_share, self.min_band_share) / self.min_band_share
        snr_db = self.snr_db + self._of_each(tx_power_dbm, self.max_tx_power_dbm) - self.max_tx_power_dbm
        numbers = self._of_each(bits, self.max_bits)
        rounded = np.where(numbers < self.max_bits, numbers, FULL_BITS).astype(np.int64)
        found = self._channels.frames.airtime_s(10 ** (snr_db.clip(-300, 300) / 10) / band, rounded) / band
        return np.where(np.arange(self.num_devices) == self.server, 0.0, found)

    def tx_power_w(self, tx_power_dbm: npt.ArrayLike | None = None) -> Floats:
        """Return the watts that each device draws while it transmits, with its circuits and amplifier.

        Args:
            tx_power_dbm: The transmit power of each device, as in a `Decision`.
        """
        each = zip(fleet(self._experiment), self._of_each(tx_power_dbm, self.max_tx_power_dbm), strict=True)
        return np.array([replace(own, tx_power_dbm=dbm).tx_power_w for own, dbm in each])

    def _of_each(self, given: npt.ArrayLike | None, default: float | Floats) -> Floats:
        """Return a number for each device; formulas of the SNR are not finite for unavailable ones."""
        found = np.full(self.num_devices, nan if given is None else given, dtype=np.float64)
        return np.where(self._is_linked & np.isfinite(found), found, default)

    def _of_step(self, of_full_batch: list[float]) -> Floats:
        training = self._experiment.training
        filled = 1.0 if training.local_epochs else np.fmin(self.num_samples / training.batch_size, 1.0)
        return _read_only(np.array(of_full_batch) * filled)

    def _with_others(self, device: int, factor: float) -> Self:
        """Return a copy in which all other devices have a multiple of one device's private values."""
        other, own = copy(self), self._private[device]
        scaled = Private(*(factor * value for value in own))
        other._private = dict.fromkeys(range(self.num_devices), scaled) | {device: own}
        return other

    @cached_property
    def _link_gain(self) -> Floats:
        return self._channels.fading_gain(self.round, self.links)

    @cached_property
    def _receivers(self) -> Int64s:
        """The receiver of each device's uplink or weakest link."""
        if self.server is not None:
            return np.full(self.num_devices, self.server)
        weakest: Int64s = np.where(self.links, np.minimum(self.link_snr_db, 1e300), inf).argmin(axis=1)
        return weakest

    def _of_devices(self, of_links: Floats, without_link: float, of_server: float) -> Floats:
        which = np.arange(self.num_devices), self._receivers
        found = np.where(self.links[which], of_links[which], without_link)
        if self.server is not None and self.available[self.server]:
            found[self.server] = of_server
        return _read_only(found)

    def _read_private(self, name: str) -> Floats:
        self.reads_private = True
        found = np.full(self.num_devices, nan)
        found[list(self._private)] = [getattr(one, name) for one in self._private.values()]
        return _read_only(found)


def _read_only[ArrayT: npt.NDArray[Any]](array: ArrayT) -> ArrayT:
    array.flags.writeable = False
    return array
