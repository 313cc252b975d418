"""FedCS: of some randomly asked clients, choose as many as can train and upload before the deadline.

Nishio and Yonetani, "Client selection for federated learning with heterogeneous resources in mobile edge",
ICC 2019 (arXiv 1804.08333). The baseline, FedLim, lets all asked clients try, and discards late updates.
Unlike in the paper, the downlink takes no time, and a round ends as soon as all its updates have arrived.
"""

import sys

import numpy as np

import hearsay


def fedcs(state: hearsay.RoundState) -> hearsay.Decision:
    """Greedily add the client that prolongs the round least; clients train at once, and upload in turn."""
    asked = state.rng.permutation(np.flatnonzero(state.available))[: state.num_chosen]
    training_s, upload_s = state.max_local_steps * state.local_step_s, state.airtime_s()
    sends, elapsed_s = np.zeros(state.num_devices, dtype=bool), 0.0
    for _ in asked:
        ends_s = np.where(sends, np.inf, np.maximum(elapsed_s, training_s) + upload_s)
        best = asked[ends_s[asked].argmin()]
        if ends_s[best] <= state.experiment.aggregation.round_deadline_air_s:
            sends[best], elapsed_s = True, ends_s[best]
    return hearsay.Decision(sends=sends, values={"planned_s": elapsed_s})


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 4 if quick else 17,
        "rounds": 2 if quick else 30,
        "model": {"kind": "mlp", "hidden": [32]},
        "training": {"local_steps": 5, "evaluate_every": 1},
        "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal", "participation": 0.5},
        "aggregation.round_deadline_air_s": 0.08,
        "device": {"cycles_per_sample": "auto", "cpu_hz": {"low": 2e7, "high": 2e8}},
        "radio": {"modulation": "shannon", "rate": "adaptive", "spectral_efficiency": 0.1},
        "radio.tx_power_dbm": -14.0,
        "radio.grid": "continuous",
        "transport.kind": "memory",
    }
    variants = {"FedLim": {"policy.kind": "random"}, "FedCS": {"policy.kind": fedcs}}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/fedcs", target=0.85)
    print(results)
    results.plot("runs/fedcs.png", x="air_s")
