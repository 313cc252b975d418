"""Clients on batteries sense their samples before they train, and split their energy by the channel.

A batch costs time and energy to sense. A fixed number of batches wastes good channels on small updates, and
pays for bad ones. The policy waits for a cheap uplink, and then senses what the battery can pay for. The
samples themselves are stored ones. The example follows no single paper.
"""

import sys

import numpy as np

import hearsay

BATCH_S = 0.005
BATCH_J = 2e-4


def sense(batches) -> hearsay.Decision:
    """Let each client sense some batches, take a local step on each, and send its update."""
    costs = {"extra_s": batches * BATCH_S, "extra_j": batches * BATCH_J}
    return hearsay.Decision(sends=batches > 0, local_steps=batches, **costs)


def fixed(state: hearsay.RoundState, batches=5) -> hearsay.Decision:
    """Sense the same number of batches in each round. A client that cannot pay for them rests."""
    return sense(np.where(state.available, batches, 0))


def trade(state: hearsay.RoundState, max_share=0.25) -> hearsay.Decision:
    """Sense with all that the uplink leaves, if the uplink takes at most a share of the charge."""
    uplink_j = state.airtime_s() * state.tx_power_w()
    affordable = np.floor((state.energy_left_j - uplink_j) / (BATCH_J + state.local_step_j[-1]))
    is_cheap = state.available & (uplink_j <= max_share * state.energy_left_j)
    return sense(np.where(is_cheap, np.minimum(affordable, state.max_local_steps), 0))


SETTINGS = {
    "devices": 7,
    "model": {"kind": "mlp", "hidden": [32]},
    "training.local_steps": 20,
    "device.cycles_per_sample": 1e4,
    "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal"},
    "radio": {"profile": "paper", "snr_db": 0},
    "budget": {"joules": [np.inf, *[0] * 6], "harvest_joules": 5e-4},
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    variants = {"fixed": {"policy.kind": fixed}, "trade": {"policy.kind": trade}}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(
        SETTINGS | {"rounds": 8 if quick else 60}, variants, seeds=seeds, out="runs/sensing"
    )
    print(results, "\n\nshare of the energy that goes to sensing, by seed")
    for name, runs in results.runs.items():
        print(f"{name}:", *(f"{run.summary.joules_extra / run.summary.joules:.2f}" for run in runs))
    results.plot("runs/sensing.png")
