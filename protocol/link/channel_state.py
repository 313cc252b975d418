"""The interface of a custom digital channel: what it gets, what it returns, and the checks of that."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from math import inf, nan
from typing import Any

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bools, Floats, Ints
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.link.quality import MAX_SINR_DB
from protocol.radio.link_budget import noise_dbm
from protocol.radio.logged_values import Logged, log_values
from protocol.random_streams import Purpose, stream

_LIMITS = {"sinr_db": (-inf, inf), "ber": (0.0, 0.5), "packet_loss": (0.0, 1.0)}


class InvalidQuality(ValueError):
    """A result of a custom channel that cannot be applied; the message names the link and the value."""


@dataclass(frozen=True, kw_only=True, eq=False)
class ChannelState:
    """The gains and the senders of one round, which a custom `radio.channel` gets as its first argument.

    Vectors have one entry per device. Matrices have one row per sender and one column per receiver.
    """

    experiment: Experiment = field(repr=False)
    """All settings of the run, such as `experiment.seed`."""
    round: int
    """The round, from 0."""
    links: Bools
    """The matrix of the links that carry a message in this round."""
    tx_power_w: Floats
    """The power that each device radiates in watts, after the decision of a policy; 0 if it is silent."""
    bandwidth_hz: Floats
    """The bandwidth of each device's signal."""
    slots: Ints
    """The time slot of each device. Devices with the same slot send at once, as all do without TDMA."""
    values: Mapping[str, Floats]
    """The `values` of the policy, such as resource blocks; floats, so index with `astype(int)`."""
    points_m: Floats
    """The x, y and height of all devices in metres, shape (num_devices, 3)."""
    memory: dict[Any, Any]
    """Numbers, arrays, lists and dicts that the channel keeps between rounds; checkpoints contain them."""
    _find_gains: Callable[[], Floats] = field(repr=False)
    _logged: Logged = field(default_factory=dict, repr=False)

    def log(self, **values: float) -> None:
        """Add columns to `Run.rounds`. A round has each value once, in the row of its first scored device.

        Args:
            **values: A real number for each name.
        """
        log_values(self._logged, values, "state.log")

    @property
    def num_devices(self) -> int:
        """The number of devices."""
        return self.experiment.devices

    @property
    def server(self) -> int | None:
        """The device on which the server runs; None in gossip."""
        return SERVER if self.experiment.aggregation.kind == "server" else None

    @property
    def sends(self) -> Bools:
        """Whether each device sends its message; False for a server, whose downlink has a time of its own."""
        found: Bools = self.links.any(axis=1) & (np.arange(self.num_devices) != self.server)
        return found

    @cached_property
    def gains(self) -> Floats:
        """The matrix of linear power gains, with antennas, path loss, shadowing and this round's fading.

        Devices without a link have a gain, too. It is 0 on the diagonal, and between the clients of a server.
        """
        return self._find_gains()

    @property
    def noise_w(self) -> Floats:
        """The noise power in the band of each device's signal, in watts."""
        return self.bandwidth_hz * 10 ** ((noise_dbm(self.experiment.radio, 1.0) - 30) / 10)

    @cached_property
    def snr(self) -> Floats:
        """The matrix of linear SNRs without interference: power times gain, divided by noise."""
        return (self.tx_power_w / self.noise_w)[:, None] * self.gains

    @cached_property
    def rng(self) -> np.random.Generator:
        """A generator that depends only on the seed and the round, so all devices draw the same numbers."""
        return stream(self.experiment.seed, Purpose.CHANNEL, round_=self.round)


@dataclass(frozen=True, kw_only=True, eq=False)
class LinkQuality:
    """What a custom `radio.channel` returns for a round.

    Each field is one number for all links, a matrix by sender and receiver, or a vector with a number for
    each sender. With a server, a vector describes only the uplinks. Entries outside `state.links` are
    ignored, and what is left out follows from `state.snr`.
    """

    sinr_db: npt.ArrayLike | None = None
    """The SINR (Es/N0) in dB. It sets an adaptive rate, and the errors unless a field below gives them.
    At the Shannon rate of `radio.profile = "paper"`, `inf` makes a link free: its packets take no airtime
    and no energy. A TDMA slot keeps its length."""
    ber: npt.ArrayLike | None = None
    """The probability that a bit flips, at most 0.5."""
    packet_loss: npt.ArrayLike | None = None
    """The probability that a packet is lost, or with `radio.loss_unit = "message"` a whole message."""


def quality_table(returned: object, state: ChannelState) -> Floats:
    """Check the result of a channel; raises InvalidQuality.

    Returns:
        SINR, bit error rate and loss by sender and receiver, shape (num_devices, num_devices, 3). What is
        not given or not used is NaN.
    """
    if not isinstance(returned, LinkQuality):
        raise InvalidQuality(
            f"returns {type(returned).__name__}; return a hearsay.LinkQuality of sinr_db, ber or packet_loss"
        )
    radio = state.experiment.radio
    has_loss = returned.packet_loss is not None
    if has_loss and returned.ber is not None:
        raise InvalidQuality("returns ber and packet_loss, which each decide the errors; keep one of them")
    if has_loss and radio.bad_packets == "accept":
        raise InvalidQuality("returns packet_loss, but radio.bad_packets = accept needs ber or sinr_db")
    if not has_loss and radio.loss_unit == "message" and state.links.any():
        raise InvalidQuality("returns no packet_loss, which radio.loss_unit = message needs")
    table = np.stack([_matrix(name, getattr(returned, name), state) for name in _LIMITS], axis=-1)
    is_free = np.isposinf(table) & radio.has_capacity_rate
    return np.where(is_free, inf, table.clip(-MAX_SINR_DB, MAX_SINR_DB))


def _matrix(name: str, given: npt.ArrayLike | None, state: ChannelState) -> Floats:
    size = state.num_devices
    if given is None:
        return np.full((size, size), nan)
    try:
        values = np.asarray(given)
    except TypeError, ValueError, RuntimeError:
        values = np.array(None)
    if values.dtype.kind not in "biuf":
        raise InvalidQuality(f"{name} = {' '.join(repr(given).split())[:40]}; expected real numbers")
    if values.shape not in ((), (size,), (size, size)):
        raise InvalidQuality(
            f"{name} has the shape {values.shape}; expected one number, one for each of the {size} devices, "
            f"or a matrix of {size} by {size}"
        )
    used = state.links
    if values.ndim == 1:
        values = values[:, None]
        used = used & state.sends[:, None]
    matrix: Floats = np.where(used, values.astype(np.float64), nan)
    low, high = _LIMITS[name]
    if len(wrong := np.argwhere(used & ~((matrix >= low) & (matrix <= high)))):
        sender, receiver = wrong[0]
        expected = "a number in dB" if name == "sinr_db" else f"a probability from 0 to {high:g}"
        raise InvalidQuality(
            f"{name} from device {sender} to {receiver} is {matrix[sender, receiver]:g}; expected {expected}"
        )
    return matrix
