"""Random waypoint mobility: the position of a device in each round, computed from the seed.

A device walks to a point drawn uniformly from the square, at a speed drawn uniformly, pauses there, and walks
to the next point. Source: Johnson and Maltz, "Dynamic source routing in ad hoc wireless networks", in Mobile
Computing, 1996.
"""

from collections import deque
from math import hypot

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.sections.radio import Mobility
from protocol.random_streams import Purpose, stream

Point = tuple[float, float]


def with_heights(places_m: Floats) -> Floats:
    """Return a copy of positions with three columns; the heights are 0 if they had two."""
    points_m = np.zeros((len(places_m), 3))
    points_m[:, : places_m.shape[1]] = places_m
    return points_m


class Walk:
    """Path of one device from its position in round 0."""

    def __init__(
        self,
        mobility: Mobility,
        area_m: float,
        start_m: Point,
        *,
        seed: int,
        device: int,
        lag_rounds: int = 0,
    ) -> None:
        """lag_rounds: how far before the latest round a position may be asked for; more restarts the walk."""
        self._recent_m = deque[Point](maxlen=lag_rounds + 1)
        self._mobility = mobility
        self._area_m = area_m
        self._start_m = start_m
        self._seed = seed
        self._device = device
        self._set_out()

    def place_m(self, round_: int) -> Point:
        """Return the position in a round [m]."""
        if self._mobility.kind == "none":
            return self._start_m
        if round_ <= self._round - len(self._recent_m):
            self._set_out()
        while self._round < round_:
            self._round += 1
            self._go(self._mobility.round_s)
            self._recent_m.append(self._place_m)
        return self._recent_m[round_ - self._round - 1]

    def _set_out(self) -> None:
        self._rng = stream(self._seed, Purpose.MOBILITY, a=self._device)
        self._round = 0
        self._place_m = self._start_m
        self._recent_m.clear()
        self._recent_m.append(self._start_m)
        self._rest_s = 0.0
        self._choose_next()

    def _choose_next(self) -> None:
        x, y = self._rng.uniform(0, self._area_m, 2).tolist()
        self._target_m = (x, y)
        self._speed_m_s = float(self._rng.uniform(*self._mobility.speeds_m_s))

    def _go(self, seconds: float) -> None:
        while seconds > 0 and self._speed_m_s:
            rest_s = min(self._rest_s, seconds)
            self._rest_s -= rest_s
            seconds -= rest_s
            (x, y), (to_x, to_y) = self._place_m, self._target_m
            way_m = hypot(to_x - x, to_y - y)
            walk_s = min(way_m / self._speed_m_s, seconds)
            seconds -= walk_s
            if walk_s * self._speed_m_s < way_m and seconds <= 0:
                share = walk_s * self._speed_m_s / way_m
                self._place_m = (x + share * (to_x - x), y + share * (to_y - y))
            else:
                self._place_m, self._rest_s = self._target_m, self._mobility.pause_s
                self._choose_next()
