"""MATCHA: use the links of a graph at random, critical ones more often, to make rounds shorter.

Wang, Sahu, Yang, Joshi and Kar, "MATCHA: Speeding up decentralized SGD via matching decomposition sampling",
2019 (arXiv 1905.09435). The two optimisation problems are those of the authors' code. The graph and the data
are ours, and SciPy solves the problems. Links take turns by TDMA on a shared radio, instead of one unit of
time for each matching. Each neighbour gets its own transmission; with broadcasts, MATCHA saves less.
"""

import sys

import networkx as nx
import numpy as np
from scipy.optimize import minimize, minimize_scalar

import hearsay

GRAPH = nx.lollipop_graph(7, 1)  # a clique, and a device that depends on one link
COLOURS = nx.greedy_color(nx.line_graph(GRAPH))
MATCHINGS = [[edge for edge in COLOURS if COLOURS[edge] == colour] for colour in sorted({*COLOURS.values()})]


def sample_matchings(rng, probabilities, alpha):
    """Return the edges of a round, all with the weight alpha; every device draws the same ones."""
    active = rng.random(len(MATCHINGS)) < probabilities
    return [(a, b, alpha) for j in np.flatnonzero(active) for a, b in MATCHINGS[j]]


def optimised(budget):
    """Return the settings with which a round has this share of the matchings on average."""
    n, m = len(GRAPH), len(MATCHINGS)
    ends = [np.array([np.eye(n)[a] - np.eye(n)[b] for a, b in matching]) for matching in MATCHINGS]
    laplacians = np.array([incidence.T @ incidence for incidence in ends])
    p = minimize(  # maximises the algebraic connectivity of the expected graph
        lambda p: -np.linalg.eigvalsh(np.tensordot(p, laplacians, 1))[1],
        np.full(m, budget),
        bounds=[(0, 1)] * m,
        constraints={"type": "ineq", "fun": lambda p: budget * m - p.sum()},
    ).x
    mean, variance = np.tensordot(p, laplacians, 1), 2 * np.tensordot(p * (1 - p), laplacians, 1)

    def contraction(alpha):  # the norm of E[W^T W] - J, for W = I - alpha L
        return np.linalg.norm(np.eye(n) - 2 * alpha * mean + alpha**2 * (mean @ mean + variance) - 1 / n, 2)

    alpha = minimize_scalar(contraction, bounds=(0, 1)).x
    return {"graph.probabilities": p.round(4), "graph.alpha": round(alpha, 4)}


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    experiment = {
        "method": "dpsgd",
        "devices": len(GRAPH),
        "rounds": 2 if quick else 60,
        "data.partition": "shards",
        "model": {"kind": "mlp", "hidden": []},
        "device.cycles_per_sample": "auto",
        "training": {"local_steps": 5, "learning_rate": 0.5},
        "graph": {"kind": sample_matchings, "changes": True, "weights": "given"},
        "radio": {"cast": "unicast", "snr_db": 30, "grid": "continuous"},
    }
    variants = {"all links": optimised(1.0), "MATCHA, budget 0.5": optimised(0.5)}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(experiment, variants, seeds=seeds, out="runs/matcha", target=0.85)
    print(results)
    results.plot("runs/matcha.png", x="air_s")
