"""Energy and time of all schedules on random drops, against results of an independent program.

The reference values were computed for this project, not taken from a paper: 20 dBm, 1 MHz, -174 dBm/Hz,
path loss 128.1 + 37.6 log10(d / 1 km) dB, devices uniform in a square of 200 or 500 m, with and without
Rayleigh fading, Shannon rates, 40 drops. They are ranges over these scenes, rounded to the last digit
shown. The tolerance is half of that digit plus the interval of a difference of two means over 40 drops.
"""

from functools import cache
from itertools import combinations

import numpy as np
import pytest
from scipy.stats import norm

from coordinator.schedule.routes.energy_tree import min_energy_tree
from coordinator.schedule.routes.ring import ring_order
from coordinator.schedule.routes.spanning import minimum_spanning_tree
from tests.support.closed_forms import gossip, ring_cost, tree_cost
from tests.support.drops import drop, hub_tree

pytestmark = pytest.mark.long

NUM_DROPS = 40
NUM_CELLS = 120
"""Upper limit of the comparisons in this file; all of them hold jointly with 99 % confidence."""
Z = norm.isf(0.01 / (2 * NUM_CELLS))
SCENES = [(area_m, rayleigh) for area_m in (200, 500) for rayleigh in (False, True)]


@cache
def drops(num_devices, area_m, rayleigh, power_controlled=False):
    """Return name -> values of all drops."""
    rows = []
    for seed in range(NUM_DROPS):
        rng = np.random.default_rng([seed, num_devices])
        costs = drop(rng, num_devices, area_m=area_m, rayleigh=rayleigh, power_controlled=power_controlled)
        pairs = combinations(range(num_devices), 2)
        mesh_j = gossip(costs, pairs, gossip_steps=1, cast="unicast").total_j
        spanning = minimum_spanning_tree(costs)
        unicast = tree_cost(spanning, costs, multicast=False)
        multicast = tree_cost(spanning, costs, multicast=True)
        found = tree_cost(min_energy_tree(costs), costs, multicast=True)
        ring = ring_cost(ring_order(costs), costs)
        rows.append(
            {
                "spanning tree, % of full mesh": 100 * unicast.total_j / mesh_j,
                "multicast, % of full mesh": 100 * multicast.total_j / mesh_j,
                "ring, % of full mesh": 100 * ring.total_j / mesh_j,
                "random ring, % of full mesh": 100 * ring_cost(range(num_devices), costs).total_j / mesh_j,
                "multicast over unicast": multicast.total_j / unicast.total_j,
                "found over spanning tree": found.total_j / unicast.total_j,
                "hub over spanning tree": tree_cost(hub_tree(costs), costs, multicast=True).total_j
                / unicast.total_j,
                "seconds of the tree": unicast.air_s,
                "seconds of the ring": ring.air_s,
                "peak over mean, tree": unicast.radio_j.max() / unicast.radio_j.mean(),
                "peak over mean, ring": ring.radio_j.max() / ring.radio_j.mean(),
            }
        )
    return {name: np.array([row[name] for row in rows]) for name in rows[0]}


def is_within(figures, low, high, *, digit):
    """Return whether a mean agrees with a range of means over as many other drops, rounded to a digit."""
    standard_error = figures.std(ddof=1) / np.sqrt(NUM_DROPS)
    tolerance = digit / 2 + Z * np.sqrt(2) * standard_error
    return low - tolerance <= figures.mean() <= high + tolerance


@pytest.mark.parametrize(
    ("num_devices", "figure", "low", "high"),
    [
        (10, "spanning tree, % of full mesh", 11, 15),
        (20, "spanning tree, % of full mesh", 5, 7),
        (30, "spanning tree, % of full mesh", 3, 4),
        (10, "multicast, % of full mesh", 10, 13),
        (20, "multicast, % of full mesh", 4, 6),
        (30, "multicast, % of full mesh", 3, 4),
        (10, "ring, % of full mesh", 13, 16),
        (20, "ring, % of full mesh", 5, 7),
        (30, "ring, % of full mesh", 3, 5),
    ],
)
def test_percent_of_full_mesh(num_devices, figure, low, high):
    for scene in SCENES:
        assert is_within(drops(num_devices, *scene)[figure], low, high, digit=1)


@pytest.mark.parametrize("num_devices", [10, 20, 30])
@pytest.mark.parametrize("scene", SCENES)
def test_energy_of_random_ring(num_devices, scene):
    """A ring in random order takes 2 / N of the energy of a full mesh."""
    percent = drops(num_devices, *scene)["random ring, % of full mesh"]
    assert is_within(percent, 200 / num_devices, 200 / num_devices, digit=0)


@pytest.mark.parametrize("num_devices", [10, 20, 30])
@pytest.mark.parametrize("scene", SCENES)
def test_duration_and_peak_energy(num_devices, scene):
    figures = drops(num_devices, *scene)
    assert is_within(figures["seconds of the ring"], 0.09, 0.16, digit=0.01)
    assert is_within(figures["seconds of the tree"], 0.31, 0.79, digit=0.01)
    assert is_within(figures["peak over mean, tree"], 1.7, 2.0, digit=0.1)
    assert is_within(figures["peak over mean, ring"], 1.35, 1.5, digit=0.05)


@pytest.mark.parametrize(
    ("num_devices", "scene"), [*((n, scene) for n in (10, 20, 30) for scene in SCENES), (10, (1500, False))]
)
def test_multicast_tree_against_spanning_tree(num_devices, scene):
    figures = drops(num_devices, *scene)
    assert is_within(figures["multicast over unicast"], 0.85, 0.88, digit=0.01)
    assert is_within(figures["found over spanning tree"], 0.68, 0.81, digit=0.01)


@pytest.mark.parametrize("num_devices", [10, 20])
def test_spanning_tree_under_power_control(num_devices):
    figures = drops(num_devices, 500, False, power_controlled=True)
    assert is_within(figures["found over spanning tree"], 0.89, 0.93, digit=0.01)
    assert figures["hub over spanning tree"].mean() > 2.8


def test_energy_of_ten_devices_in_500_m():
    for rayleigh in (False, True):
        figures = drops(10, 500, rayleigh)
        assert figures["spanning tree, % of full mesh"].mean() <= 15
        assert figures["found over spanning tree"].mean() < 0.9
