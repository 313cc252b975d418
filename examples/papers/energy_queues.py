"""Scheduling by Lyapunov energy queues: keep a mean energy per round without knowing later channels.

Each client has a virtual queue of the energy spent beyond its allowance. By the drift-plus-penalty
rule, it sends if the reward V exceeds its queue times this round's energy, both in allowances. The myopic
baseline takes part only if this round alone fits the allowance. Either way, a client has a band of its own,
and computes just fast enough for the deadline. The example follows no paper in particular.
"""

import sys

import numpy as np

import hearsay


def by_queues(state: hearsay.RoundState, allowance_j: float, v: float | None = None) -> hearsay.Decision:
    """Choose clients and frequencies; without v, myopically."""
    last_j = state.energy_spent_j - state.memory.get("spent_j", 0.0)
    queue = np.fmax(state.memory.get("queue", 0.0) + last_j / allowance_j - 1, 0)
    state.memory.update(queue=queue, spent_j=state.energy_spent_j)
    upload_s, fastest_s = state.airtime_s() + state.report_s, state.max_local_steps * state.local_step_s
    speed = fastest_s / (state.experiment.aggregation.round_deadline_air_s - upload_s)
    joules = speed**2 * state.max_local_steps * state.local_step_j + state.tx_power_w() * upload_s
    pays = joules <= allowance_j if v is None else queue * joules / allowance_j < v
    sends = pays & (speed > 0) & (speed <= 1)
    return hearsay.Decision(sends=sends, cpu_hz=speed * state.max_cpu_hz, values={"queue": queue})


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 4 if quick else 9,
        "rounds": 2 if quick else 60,
        "data.partition": "shards",
        "model": {"kind": "mlp", "hidden": [32]},
        "training": {"local_steps": 5, "evaluate_every": 1},
        "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal"},
        "aggregation.round_deadline_air_s": 0.015,
        "device": {"cycles_per_sample": "auto", "idle_power_w": 0.0, "tx_circuit_power_w": 0.0},
        "radio": {"access": "parallel", "modulation": "shannon", "rate": "adaptive"},
        "policy": {"kind": by_queues, "allowance_j": 9e-5},
        "transport.kind": "memory",
    }
    seeds, variants = [101] if quick else [101, 102, 103], {"myopic": {}, "queues": {"policy.v": 2.0}}
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/energy_queues", target=0.8)
    print(results, "\n\nhighest mean energy of a client in a round, by seed")
    for name, runs in results.runs.items():
        print(f"{name}:", *(f"{run.devices.joules[1:].max() / settings['rounds']:.3g} J" for run in runs))
    results.plot("runs/energy_queues.png")
