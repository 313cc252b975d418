"""The invariant of collective calls."""

from itertools import combinations

import numpy as np

from tests.simulation.invariants import applied, finishers
from tests.simulation.plan import ALL


def calls_agree(fleet):
    """Neighbours without a fault get the same results, and a mean contains the numbers of both."""
    faults = [fault for _, fault in fleet.applied if fault.kind != "full_disk"]
    hit = {one for fault in faults for one in (fault.target, *fault.others)}
    if any(fault.kind == "partition" for fault in faults):  # the coordinator may declare a whole side lost
        hit |= {event.device for event in fleet.truth.lives and fleet.events if event.kind == "died"}
    lives = [life for life in finishers(fleet).values() if not hit & {life.device, ALL}]
    for a, b in combinations(lives, 2):
        if b.device in a.averager.peers.neighbours:
            others = [10.0**device for device in fleet.devices if device not in (a.device, b.device)]
            groups = (some for size in fleet.devices for some in combinations(others, size))
            means = {0, *(np.mean([10.0**a.device, 10.0**b.device, *some]) for some in groups)}
            for position in a.calls.keys() & b.calls.keys():
                applied["calls"] += 1
                assert a.calls[position] == b.calls[position], f"neighbours disagree in {position}"
                assert a.calls[position][0] in means, f"a mean lacks a healthy device in {position}"
            if fleet.experiment.has_final_average:
                assert np.array_equal(a.model, b.model), "neighbours end with different models"
