"""Client selection and power control by packet error, against random selection.

Chen et al., "A joint learning and communications framework for federated learning over wireless networks",
IEEE Trans. Wireless Commun., 2021 (arXiv 1909.07972), choose users, resource blocks and power together, since
packet errors slow down learning. This file keeps that idea, but not their solution. All resource blocks are
alike here, so the server takes the clients with the most samples times the chance that a packet arrives. Each
gets the lowest power that meets a packet error rate in this round's fade. Devices differ in the number of
their samples only: with skewed labels, this selection leaves out too many classes and loses.
"""

import sys

import numpy as np
from scipy.stats import norm

import hearsay


def by_packet_error(state: hearsay.RoundState, target_error: float = 0.01) -> hearsay.Decision:
    """Choose clients and powers for QPSK, whose bit error rate is Q(sqrt(SNR))."""
    packet_bits = 8 * state.experiment.codec.packet_bytes
    arrives = norm.cdf(10 ** (state.snr_db / 20)) ** packet_bits
    arrives[state.server] = 0  # like a base station, it has no data of its own
    chosen = np.argsort(-state.num_samples * arrives)[: state.num_chosen]
    needed_db = 20 * np.log10(norm.ppf((1 - target_error) ** (1 / packet_bits)))
    return hearsay.Decision(
        sends=np.isin(range(state.num_devices), chosen) & (arrives > 0),
        tx_power_dbm=state.max_tx_power_dbm + np.clip(needed_db - state.snr_db, -60, 0),
    )


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 4 if quick else 12,
        "rounds": 2 if quick else 25,
        "data": {"kind": "digits", "partition": "quantity", "dirichlet_alpha": 1.0},
        "model": {"kind": "mlp", "hidden": [32]},
        "training": {"local_steps": 5, "device_weights": "samples", "evaluate_every": 1},
        "aggregation": {"kind": "server", "participation": 0.25},
        "radio": {"tx_power_dbm": -14.0, "grid": "continuous"},
        "codec.packet_bytes": 2048,
        "resources.devices_per_process": "auto",
        "device": {"cycles_per_sample": "auto", "tx_circuit_power_w": 0.0},
    }
    variants = {"random": {"policy.kind": "random"}, "by packet error": {"policy.kind": by_packet_error}}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/packet_error_selection", target=0.85)
    budget_j = results.table.joules.min()
    print(results, f"\n\naccuracy after {budget_j:.3g} J, by seed")
    for name, runs in results.runs.items():
        curves = [run.rounds.groupby("round").agg({"joules": "sum", "accuracy": "mean"}) for run in runs]
        print(f"{name}:", *(f"{np.interp(budget_j, one.joules, one.accuracy):.3f}" for one in curves))
    results.plot("runs/packet_error_selection.png", x="joules")
