"""Hierarchical FedAvg through two drones that fly along a road, with hand-over and free downlinks."""

import sys

import numpy as np

import hearsay

CLIENTS_M = np.array([-250, -150, -50, 50, 150, 250])
TIERS = (0, 1, 1, *[2] * len(CLIENTS_M))  # of the cloud, the drones and the clients


def distances_m(round_):  # by client and drone, which flies at a height of 50 m
    return np.hypot(CLIENTS_M[:, None] - np.array([200, -200]) * np.cos(0.3 * round_), 50)


def cells(round, hand_over=True):  # noqa: A002
    nearer = distances_m(round if hand_over else 0).argmin(axis=1)
    return [(0, 1), (0, 2), *((3 + client, 1 + drone) for client, drone in enumerate(nearer))]


def air_to_ground(state: hearsay.ChannelState) -> hearsay.LinkQuality:
    sinr_db = np.full(state.links.shape, np.inf)
    sinr_db[3:, 1:3] = 20 - 30 * np.log10(distances_m(state.round) / 50)
    sinr_db[1:3, 0] = 25
    return hearsay.LinkQuality(sinr_db=sinr_db)


class TwoTiers(hearsay.Method):
    """Sum the models up to the cloud in two gossip steps, and pass their mean down in two more."""

    def message_spec(self, num_values):
        return hearsay.MessageSpec(per_neighbour=True, optional=True)

    def message(self, x, step):
        way = [(2, 1), (1, 0), (0, 1), (1, 2)][step.number]
        return {peer: x for peer in step.shares if (TIERS[step.device], TIERS[peer]) == way}

    def update_(self, x, answers, step):
        if TIERS[step.device] == (1, 0, 1, 2)[step.number]:
            total = sum((one.values for one in answers.neighbours() if one.received.all()), 0 * x)
            x.copy_(total / len(CLIENTS_M) if step.device == 0 else total)


SETTINGS = {
    "devices": len(TIERS),
    "device.cycles_per_sample": "auto",
    "graph": {"kind": cells, "changes": True},
    "aggregation": {"method": TwoTiers, "gossip_steps": 4, "relays": 3},
    "radio": {"profile": "paper", "cast": "unicast", "channel": air_to_ground},
}

if __name__ == "__main__":
    rounds, seeds = (2, [101]) if "--quick" in sys.argv else (40, [101, 102, 103])
    variants = {"fixed cells": {"graph.hand_over": False}, "hand-over": {}}
    results = hearsay.compare(SETTINGS | {"rounds": rounds}, variants, seeds=seeds, out="runs/two_drones")
    print(results)
    results.plot("runs/two_drones.png", x="air_s")
