"""Random waypoint mobility: area, speeds, pauses, and positions as a function of the round."""

import math
from itertools import groupby

import numpy as np
import pytest
from scipy.stats import kstest

from protocol.experiment.sections.radio import Mobility
from protocol.radio.mobility import Walk

AREA_M = 100.0
START_M = (20.0, 70.0)


def walk(seed=1, device=3, start_m=START_M, area_m=AREA_M, **mobility):
    mobility = Mobility(kind="random_waypoint", **mobility)
    return Walk(mobility, area_m, start_m, seed=seed, device=device)


def track(one, num_rounds):
    """Return the positions in rounds 0 to num_rounds, shape (num_rounds + 1, 2)."""
    return np.array([one.place_m(round_) for round_ in range(num_rounds + 1)])


def steps_m(places):
    return np.hypot(*np.diff(places, axis=0).T)


@pytest.mark.parametrize("speed_m_s", [0.0, 0.1, 7.0])
def test_one_speed_for_all(speed_m_s):
    steps = steps_m(track(walk(speed_m_s=speed_m_s, round_s=0.5), 200))
    assert np.median(steps) == pytest.approx(0.5 * speed_m_s)  # a turn shortens a few
    assert steps.max() == pytest.approx(0.5 * speed_m_s)


def test_initial_position():
    assert walk().place_m(0) == START_M
    assert walk().place_m(1) != START_M


def test_static_device():
    still = Walk(Mobility(), AREA_M, START_M, seed=1, device=3)
    assert still.place_m(0) == still.place_m(7) == still.place_m(1000) == START_M


@pytest.mark.parametrize("round_s", [1.0, 40.0])
@pytest.mark.parametrize("area_m", [5.0, 100.0])
def test_positions_stay_in_the_area(area_m, round_s):
    for device in range(20):
        places = track(walk(device=device, area_m=area_m, start_m=(0.0, area_m), round_s=round_s), 200)
        assert places.min() >= 0
        assert places.max() <= area_m


def test_maximum_step_length():
    for device in range(20):
        places = track(walk(device=device, speed_min_m_s=1.0, speed_max_m_s=3.0, round_s=2.0), 300)
        assert np.all(steps_m(places) <= 6 + 1e-9)


def test_speed_of_a_leg():
    """Rounds are much shorter than legs, so most steps continue straight; a change of speed is rare."""
    speeds_m_s = []
    for device in range(60):
        places = track(walk(device=device, speed_min_m_s=1.0, speed_max_m_s=3.0, round_s=0.1), 300)
        speeds = steps_m(places) / 0.1
        same = np.isclose(speeds[1:], speeds[:-1], rtol=1e-6)
        assert np.count_nonzero(~same) <= 2 * 10  # two changed steps at each corner
        assert np.all((speeds[1:][same] >= 1) & (speeds[1:][same] <= 3))
        speeds_m_s.append(speeds[0])
    # Only the first leg's speed is uniform over rounds: slow legs take longer and fill more of the later
    # rounds.
    assert kstest(speeds_m_s, "uniform", args=(1, 2)).pvalue > 0.01


def test_waypoints_are_uniform():
    """With a round longer than any leg and a pause longer than the round, a device is at its waypoint."""
    points = np.array([walk(device=device, round_s=1e4, pause_s=1e6).place_m(1) for device in range(2000)])
    for coordinate in points.T:
        assert kstest(coordinate, "uniform", args=(0, AREA_M)).pvalue > 0.01 / 2


def test_pause_duration():
    """A pause of 5 s starts and ends within rounds of 0.1 s, so 49 or 50 rounds have no step."""
    rests = []
    for device in range(20):
        steps = steps_m(track(walk(device=device, round_s=0.1, pause_s=5.0, speed_min_m_s=1.0), 800))
        runs = [(resting, sum(1 for _ in run)) for resting, run in groupby((steps == 0).tolist())]
        rests += [length for resting, length in runs[:-1] if resting]
    assert len(rests) > 15
    assert set(rests) <= {49, 50}


def test_leg_duration():
    """With a constant 2 m/s and pauses of 3 s, the times of legs follow from the waypoints."""
    config = {"speed_min_m_s": 2.0, "speed_max_m_s": 2.0, "pause_s": 3.0}
    # With an endless pause, the position is the first waypoint.
    (x, y) = walk(speed_min_m_s=2.0, speed_max_m_s=2.0, pause_s=1e6, round_s=1e5).place_m(1)
    leg_s = math.dist(START_M, (x, y)) / 2
    halfway = walk(**config, round_s=leg_s / 2).place_m(1)
    assert halfway == pytest.approx(((START_M[0] + x) / 2, (START_M[1] + y) / 2))
    assert walk(**config, round_s=leg_s + 2.9).place_m(1) == (x, y)
    assert math.dist(walk(**config, round_s=leg_s + 3.5).place_m(1), (x, y)) == pytest.approx(1.0)


def test_track_is_independent_of_round_length():
    """Ten rounds of 0.2 s equal one round of 2 s, pauses included."""
    config = {"pause_s": 1.7, "area_m": 10.0, "start_m": (2.0, 7.0)}
    long, short = track(walk(**config, round_s=2.0), 50), track(walk(**config, round_s=0.2), 500)
    assert short[::10] == pytest.approx(long, abs=1e-9)


def test_positions_in_any_order():
    wanted = track(walk(pause_s=2.0), 20).tolist()
    jumping = walk(pause_s=2.0)
    for round_ in (7, 7, 3, 20, 0, 11, 10):
        assert list(jumping.place_m(round_)) == wanted[round_]


def test_tracks_differ_by_seed_and_device():
    ends = {walk().place_m(9), walk(seed=2).place_m(9), walk(device=4).place_m(9)}
    assert len(ends) == 3
    assert walk().place_m(9) in ends
