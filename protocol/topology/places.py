"""Where all devices are in a round."""

from functools import lru_cache

import numpy as np

from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.placement import first_places_m
from protocol.radio.custom_path_loss import path_loss_varies
from protocol.radio.mobility import Walk
from protocol.radio.replay import Replay, Tracks


def lag_rounds(experiment: Experiment) -> int:
    """Return how many rounds apart the frames can be that a device sends and receives at one time."""
    return 2 * experiment.aggregation.staleness_rounds


def mean_snrs_vary(experiment: Experiment) -> bool:
    """Say whether devices move, or a custom path loss changes from round to round."""
    return experiment.mobility.kind != "none" or path_loss_varies(experiment.radio)


class Places:
    """The positions of all devices. It calls no code of users; ascending rounds are the fastest."""

    def __init__(self, experiment: Experiment, replay: Replay | None = None, *, num_kept: int = 1) -> None:
        """Take the positions from replay if the experiment has a trace; keep those of num_kept rounds."""
        area_m, seed, mobility = experiment.graph.area_m, experiment.seed, experiment.mobility
        self._tracks = Tracks(replay, experiment.devices) if replay and replay.waypoints else None
        self._kept_m = lru_cache(num_kept)(self._find_m)
        self._places_m = (
            self._tracks.places_m(0) if self._tracks else first_places_m(area_m, experiment.devices, seed)
        )
        self._walks = [
            Walk(mobility, area_m, (x_m, y_m), seed=seed, device=device, lag_rounds=lag_rounds(experiment))
            for device, (x_m, y_m) in enumerate(
                self._places_m.tolist() if mobility.kind == "random_waypoint" else ()
            )
        ]

    def at(self, round_: int) -> Floats:
        """Return the positions in a round [m], shape (num_devices, 2); they must not be written."""
        return self.points_m(round_)[:, :2]

    def points_m(self, round_: int) -> Floats:
        """Return the same with a third column if a trace has heights; distances follow from these."""
        return self._kept_m(round_)

    def _find_m(self, round_: int) -> Floats:
        if self._tracks:
            return self._tracks.places_m(round_)
        return np.array([walk.place_m(round_) for walk in self._walks]) if self._walks else self._places_m
