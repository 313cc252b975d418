"""Calls a custom path loss, which may depend on its link and on the round.

The coordinator and both ends of a link call it separately, so it must be a pure function of its arguments.
"""

from collections.abc import Sequence
from functools import cache
from math import dist, isfinite, nan
from typing import NamedTuple, Self, SupportsFloat

import numpy as np

from protocol.arrays import Floats
from protocol.components.loader import bind, call, load, short
from protocol.components.signature import signature
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import Options, is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Radio
from protocol.radio.mobility import with_heights
from protocol.random_streams import Purpose, link_stream

KEY = "radio.path_loss"
LINK_ARGUMENTS = ("round", "sender", "receiver", "points_m", "rng", "seed")
MAX_LOSS_DB = 400.0
"""Stands for an infinite loss, as of a link for which a ray tracer found no path."""


class LinkInRound(NamedTuple):
    """One direction of a link in one round."""

    seed: int
    round: int
    sender: int
    receiver: int
    points_m: Floats
    """The positions of all devices in that round, with or without heights."""

    @classmethod
    def of(cls, experiment: Experiment, round_: int, sender: int, receiver: int, points_m: Floats) -> Self:
        """Return a link of a run. A final average counts as the last round, for which a table has a row."""
        if experiment.planned_rounds:
            round_ = min(round_, experiment.planned_rounds - 1)
        return cls(experiment.seed, round_, sender, receiver, points_m)

    @property
    def distance_m(self) -> float:
        """The distance between its ends."""
        return dist(self.points_m[self.sender].tolist(), self.points_m[self.receiver].tolist())


def link_arguments(radio: Radio) -> tuple[str, ...]:
    """Return what the path loss asks about its link; nothing if it depends only on the distance."""
    is_used = is_custom(radio.path_loss) and radio.snr == "geometry"
    return _link_arguments(radio.path_loss, radio.options) if is_used else ()


@cache
def _link_arguments(name: str, options: Options) -> tuple[str, ...]:
    offered = dict.fromkeys(("distance_m", "carrier_hz", *LINK_ARGUMENTS))
    bind(KEY, name, offered, thaw(options))  # its error for an unknown parameter lists all that are offered
    # An option or a default keeps its value, since functions may use these names for their own purposes.
    parameters = signature(load(KEY, name)).parameters.values()
    required = {one.name for one in parameters if one.default is one.empty} - thaw(options).keys()
    return tuple(one for one in LINK_ARGUMENTS if one in required)


def path_loss_varies(radio: Radio) -> bool:
    """Say whether the path loss can change from round to round although no device moves."""
    return not {"round", "rng"}.isdisjoint(link_arguments(radio))


def custom_loss_db(distance_m: float, radio: Radio, link: LinkInRound | None, *, twin: bool = False) -> float:
    """Return the loss of a custom path loss [dB]; raises BadInput. twin: as in `load`."""
    distance_m = max(distance_m, 1.0)
    name = f"{KEY} = {short(radio.path_loss)}"
    given: dict[str, object] = {"distance_m": distance_m, "carrier_hz": radio.carrier_hz}
    where = f"at {distance_m:g} m"
    if wanted := link_arguments(radio):
        if link is None:
            raise BadInput(f"{name}: needs the {wanted[0]} of a link in a run; give an SNR, not a distance")
        given |= {argument: _argument(link, argument) for argument in wanted}
        where = f"from device {link.sender} to {link.receiver} in round {link.round}"
    loss_db = call(KEY, radio.path_loss, given, thaw(radio.options), twin=twin)
    number = _real_number(loss_db)
    if wanted:
        number = min(number, MAX_LOSS_DB)
    if not isfinite(number) or (wanted and number < 0):
        shown = " ".join(str(loss_db).split())[:60]
        hint = ", not a gain" if number < 0 else ""
        raise BadInput(f"{name}: returns {shown} {where}; return the loss in dB{hint}")
    return number


def is_repeatable(radio: Radio, calls: Sequence[tuple[float, LinkInRound | None]]) -> bool:
    """Say whether a second import, called in another order, gives the same losses for distances and links."""
    losses_db = [custom_loss_db(distance_m, radio, link) for distance_m, link in calls]
    again_db = [custom_loss_db(distance_m, radio, link, twin=True) for distance_m, link in reversed(calls)]
    return losses_db == again_db[::-1]


def _real_number(value: object) -> float:
    """Return a scalar, or the only entry of an array, as a float; NaN for anything else."""
    if isinstance(value, np.ndarray | np.generic) and value.size == 1:
        value = value.item()
    if isinstance(value, np.ndarray) or not isinstance(value, SupportsFloat):
        return nan
    return float(value)


def _argument(link: LinkInRound, name: str) -> object:
    if name == "rng":
        return link_stream(link.seed, Purpose.PATH_LOSS, link.sender, link.receiver, round_=link.round)
    return with_heights(link.points_m) if name == "points_m" else getattr(link, name)
