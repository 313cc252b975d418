"""Calls a custom mobility model, and turns its positions into a trace that devices replay."""

from collections.abc import Iterable
from functools import lru_cache
from itertools import islice

import numpy as np

from coordinator.network.custom_components import custom_components_of
from protocol.arrays import Floats
from protocol.components.loader import bind, load, on_coordinator, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.radio import Mobility
from protocol.radio.replay import Replay
from protocol.random_streams import Purpose, stream

KEY = "mobility.kind"
MAX_POSITIONS = 2**21
"""The limit on rounds times devices, since each device receives all positions."""
_NUM_REPEATED = 4


def custom_replay(experiment: Experiment) -> Replay:
    """Run the custom mobility model and return its positions as a trace for the devices; raises BadInput."""
    mobility, num_devices, num_rounds = experiment.mobility, experiment.devices, experiment.rounds
    if num_devices * num_rounds > MAX_POSITIONS:
        raise BadInput(
            f"{KEY}: at most {MAX_POSITIONS:,} positions are replayed; use fewer rounds or devices"
        )
    with custom_components_of(experiment, "mobility"):
        return _replay(load(KEY, mobility.kind), mobility, num_devices, num_rounds, experiment.seed)


@lru_cache(maxsize=1)  # a run asks several times; an edited file gives another function
def _replay(_function: object, mobility: Mobility, num_devices: int, num_rounds: int, seed: int) -> Replay:
    places_m = _places_m(mobility, num_devices, num_rounds, seed)
    num_repeated = min(num_rounds, _NUM_REPEATED)
    if not np.array_equal(places_m[:num_repeated], _places_m(mobility, num_devices, num_repeated, seed)):
        raise BadInput(
            f"{KEY} = {short(mobility.kind)}: gives other positions when it is called again, so a run could "
            "not be resumed or repeated; draw random numbers from its parameter rng"
        )
    return Replay.of_tracks([(np.arange(num_rounds), track_m) for track_m in places_m.swapaxes(0, 1)])


def _places_m(mobility: Mobility, num_devices: int, num_rounds: int, seed: int) -> Floats:
    """Return the custom mobility model's positions in metres, of shape (num_rounds, num_devices, 2 or 3)."""
    where = f"{KEY} = {short(mobility.kind)}"
    given = {"num_devices": num_devices, "seed": seed, "rng": stream(seed, Purpose.MOBILITY)}
    function = bind(KEY, mobility.kind, given, thaw(mobility.options))
    with on_coordinator(KEY, mobility.kind):  # a generator runs while it is read
        found = function()
        of_rounds = islice(found, num_rounds) if isinstance(found, Iterable) else ()
        places_m = [_checked(one, num_devices, f"{where}: round {k}") for k, one in enumerate(of_rounds)]
    if len(places_m) < num_rounds or len({one.shape for one in places_m}) > 1:
        raise BadInput(
            f"{where}: gives positions for {len(places_m):,} of {num_rounds:,} rounds; yield an array of the "
            "same shape for each round"
        )
    return np.stack(places_m)


def _checked(positions: object, num_devices: int, where: str) -> Floats:
    """Validate the device positions of one round, and return a copy, as a generator may reuse its array."""
    try:
        places_m = np.array(positions, dtype=np.float64)
    except TypeError, ValueError:
        places_m = np.empty(0)
    if places_m.shape not in ((num_devices, 2), (num_devices, 3)):
        raise BadInput(
            f"{where}: expected positions in metres, of shape ({num_devices}, 2), or "
            f"({num_devices}, 3) with heights; got the shape {places_m.shape}"
        )
    if not np.isfinite(places_m).all():
        raise BadInput(f"{where}: a position is NaN or infinite; expected finite positions in metres")
    return places_m
