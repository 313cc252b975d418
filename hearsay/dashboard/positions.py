"""Where the map shows the devices of a run."""

from pathlib import Path

import numpy as np

from coordinator.results.history.graph_layout import graph_layout, has_positions
from coordinator.results.log.events import Started
from hearsay.dashboard.run_files import check_file
from protocol.arrays import Floats
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import with_values
from protocol.radio.replay import Replay, Tracks
from protocol.topology.places import Places


class Positions:
    """Positions of all devices; ascending rounds are the fastest."""

    def __init__(self, experiment: Experiment, started: Started, replay: Replay | None) -> None:
        # The dashboard never runs a user's code, so it shows only the first positions of a custom function.
        self.moves = experiment.mobility.kind in ("random_waypoint", "trace")
        self._starts_m = reached_m = np.array(started.positions_m)
        self._places = Places(experiment, replay) if self.moves else None
        if replay:
            reached_m = Tracks(replay, experiment.devices).waypoints_m
        elif self.moves:
            reached_m = np.array([(0, 0), (experiment.graph.area_m, experiment.graph.area_m)])
        self.bounds_m: list[float] = [*reached_m.min(axis=0).tolist(), *reached_m.max(axis=0).tolist()]
        """Least x and y, and largest x and y, of all rounds."""
        self.layout = None if has_positions(experiment) else graph_layout(len(started.pids), started.edges)
        """Where to draw the devices instead, if their positions have no effect on the run."""

    def at(self, round_: int) -> Floats:
        """Return the positions in a round, shape (devices, 2)."""
        return self._places.at(round_) if self._places else self._starts_m


def read_tracks(experiment: Experiment, folder: Path, root: Path) -> Replay | None:
    """Return the positions of a run's trace, if it has one; raises BadInput, also if that is outside root."""
    if experiment.mobility.kind != "trace":
        return None
    from coordinator.network.traces.measured import replay_of  # few runs need its readers

    check_file(file := folder / experiment.trace.positions, root)
    return replay_of(with_values(experiment, {"trace.positions": str(file)}))
