"""Importance- and channel-aware scheduling, with weights that keep the server's step unbiased.

Ren et al., "Scheduling for cellular edge federated learning with importance and channel awareness", IEEE
Trans. Wireless Commun., 2020 (arXiv 2004.00490), draw one client with a probability that trades the variance
of the step against the upload time. They use this round's gradient norms. This file uses each client's latest
update norm, so that only the drawn client trains. The step is unbiased for any positive probabilities.
"""

import sys

import numpy as np
from scipy.optimize import brentq

import hearsay


def by_importance(state: hearsay.RoundState, rho: float) -> hearsay.Decision:
    """Draw client k with p_k = share_k norm_k sqrt(rho / ((1 - rho) T_k + lambda)), which sum to 1."""
    clients, share = state.available, state.num_samples / state.num_samples.sum()
    norm = np.where(state.update_norm > 0, state.update_norm, np.nan_to_num(state.update_norm).max() or 1.0)
    gain, cost = np.sqrt(rho) * (share * norm)[clients], (1 - rho) * state.airtime_s()[clients]
    cost, p = cost - cost.min(), np.zeros(state.num_devices)
    log_lambda = brentq(lambda at: (gain / np.sqrt(cost + np.exp(at))).sum() - 1, -200, 200)
    p[clients] = gain / np.sqrt(cost + np.exp(log_lambda))
    sends = np.arange(state.num_devices) == state.rng.choice(state.num_devices, p=p)
    return hearsay.Decision(sends=sends, values={"probability": p, "share": share})


class Unbiased(hearsay.Method):
    """Weights an update by its client's share of the data, divided by the probability of its draw."""

    def update_(self, x, answers, step):
        for heard in answers.neighbours():
            decided = step.decisions[heard.device]
            x.add_(heard.values - answers.own, alpha=decided["share"] / decided["probability"])


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 4 if quick else 9,
        "rounds": 2 if quick else 100,
        "data": {"partition": "quantity", "dirichlet_alpha": 1.0},
        "model": {"kind": "mlp", "hidden": [32]},
        "training": {"local_steps": 1, "evaluate_every": 1},
        "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal", "method": Unbiased},
        "device.cycles_per_sample": "auto",
        "radio": {"modulation": "shannon", "rate": "adaptive", "spectral_efficiency": 0.01},
        "radio.tx_power_dbm": -20.0,
        "radio.grid": "continuous",
        "policy.kind": by_importance,
        "transport.kind": "memory",
    }
    variants = {"importance only": {"policy.rho": 1.0}, "importance and channel": {"policy.rho": 0.5}}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/importance_sampling", target=0.8)
    print(results)
    results.plot("runs/importance_sampling.png", x="air_s")
