"""Where the map shows the devices of a run."""

from collections.abc import Sequence

import numpy as np

from coordinator.results.thinning import Floats
from protocol.experiment.experiment import Experiment
from protocol.radio.mobility import Point
from protocol.topology.places import Places


class Positions:
    """Positions of all devices; ascending rounds are the fastest. starts_m: those in the log."""

    def __init__(self, experiment: Experiment, starts_m: Sequence[Point]) -> None:
        self.moves = experiment.mobility.kind != "none"
        self._starts_m = corners = np.array(starts_m)
        self._places = None
        if self.moves:
            self._places = Places(experiment)
            corners = np.array([0, experiment.graph.area_m]).repeat(2).reshape(2, 2)
        self.bounds_m: list[float] = [*corners.min(axis=0).tolist(), *corners.max(axis=0).tolist()]
        """Least x and y, and largest x and y, of all rounds."""

    def at(self, round_: int) -> Floats:
        """Return the positions in a round, shape (devices, 2)."""
        return self._places.at(round_) if self._places else self._starts_m
