"""FedAvg with a drone as the base station, and a line of sight that comes and goes.

In Al-Hourani, Kandeepan and Lardner, "Optimal LAP altitude for maximum coverage", IEEE Wireless Commun.
Lett., 2014, a line of sight is more likely at a steep angle. A low drone is hidden by buildings, and a high
one is far away, so there is a best height. Unlike in the paper, which averages the loss, each link draws its
state in each round.
"""

import sys

import numpy as np

import hearsay

URBAN_A = 9.61
URBAN_B = 0.16
CLEAR_DB = 1.0
BLOCKED_DB = 20.0


def air_to_ground(sender, receiver, points_m, rng, carrier_hz, height_m=100.0) -> float:
    """Return the loss in dB. Device 0 hovers above the centre of the others."""
    points_m[0] = points_m[1:].mean(axis=0)
    points_m[0, 2] += height_m
    path_m = points_m[sender] - points_m[receiver]
    elevation_deg = np.degrees(np.arctan2(abs(path_m[2]), np.hypot(*path_m[:2])))
    is_clear = rng.random() < 1 / (1 + URBAN_A * np.exp(-URBAN_B * (elevation_deg - URBAN_A)))
    free_space_db = 20 * np.log10(4 * np.pi * np.linalg.norm(path_m) * carrier_hz / 299_792_458)
    return free_space_db + (CLEAR_DB if is_clear else BLOCKED_DB)


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 7,
        "rounds": 3 if quick else 30,
        "transport.kind": "memory",
        "data": {"partition": "dirichlet", "dirichlet_alpha": 0.3},
        "aggregation": {"kind": "server", "server_trains": False},
        "graph.area_m": 1000,
        "radio": {"path_loss": air_to_ground, "fading": "rician", "tx_power_dbm": 10},
    }
    variants = {f"{height_m} m": {"radio.height_m": height_m} for height_m in (50, 400, 4000)}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/drone")
    print(results)
    results.plot("runs/drone.png")
