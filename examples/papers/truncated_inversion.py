"""Over-the-air FedAvg with truncated channel inversion, against its closed forms.

Zhu, Wang and Huang, "Broadband analog aggregation for low-latency federated edge learning", IEEE Trans.
Wireless Commun., 2020 (arXiv 1812.11494), trade the receive SNR against the share of truncated updates. With
Rayleigh fading and the threshold g, the silent share is 1 - exp(-g). Inverting the other fades at the mean
power P gives the SNR rho = SNR(P) / E1(g), and the sum of the n equal updates that are sent in a fade has
the normalised squared error P(n > 0) / (rho E[n^2]). Unlike in the paper, all clients are equally far away.
"""

import sys

import matplotlib.pyplot as plt
import numpy as np
from scipy.special import exp1
from scipy.stats import binom

import hearsay

NUM_CLIENTS, SNR_DB = 8, 10.0  # the SNR at the mean power


def truncated_inversion(block: hearsay.AnalogBlock, threshold: float) -> np.ndarray:
    """Invert the fades above the threshold, with a power whose mean over all fades is P."""
    sends = block.gains >= threshold
    block.add_signals(sends * block.weights)
    block.add_noise(block.energies.max() * exp1(threshold) / block.mean_snr.min())
    block.log(silent=1 - sends.mean())
    return sends / (block.gains * exp1(threshold))


class Slope(hearsay.Task):
    """A loss whose gradient is 1 everywhere, so all clients send the same update."""

    def loss(self, model, batch):
        """Return the sum of the parameters."""
        return sum(parameter.sum() for parameter in model.parameters())

    def evaluate(self, model, data):
        """Return the loss."""
        return {"loss": self.loss(model, data)}


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    thresholds, rounds = np.array([0.3] if quick else [0.03, 0.1, 0.3, 1.0]), 3 if quick else 20
    settings = {
        "devices": NUM_CLIENTS + 1,
        "rounds": rounds,
        "transport.kind": "memory",
        "model.kind": "mlp",
        "task.kind": Slope,
        "training": {"local_steps": 1, "batch_size": 1, "evaluate_every": 0},
        "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal"},
        "device.cycles_per_sample": 0,
        "radio": {"profile": "paper", "snr_db": SNR_DB, "coherence_packets": 1, "analog.power_limit": "mean"},
        "radio.transceiver": truncated_inversion,
    }
    variants = {f"g={g}": {"radio.threshold": g} for g in thresholds.tolist()}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/truncated_inversion")
    runs = [run for of_variant in results.runs.values() for run in of_variant]
    table = results.table.assign(
        silent=[run.rounds.silent.mean() for run in runs],
        error=[run.summary.aggregation_nmse_active for run in runs],
    )
    n = binom(NUM_CLIENTS, np.exp(-thresholds))
    means = table.groupby("variant", sort=False)[["silent", "error"]].mean()
    means["silent, closed form"] = 1 - np.exp(-thresholds)
    means["error, closed form"] = n.sf(0) / (n.var() + n.mean() ** 2) * exp1(thresholds) / 10 ** (SNR_DB / 10)
    print(means.sort_index(axis=1).to_string())
    with hearsay.paper_style():
        figure, panels = plt.subplots(1, 2, figsize=(7, 2.6), layout="constrained")
        for axes, name, label in zip(
            panels, ("silent", "error"), ("silent share", "normalised squared error"), strict=True
        ):
            axes.semilogx(thresholds, means[f"{name}, closed form"], label="closed form")
            axes.semilogx(thresholds.repeat(len(seeds)), table[name], "o", label="one run")
            axes.set(xlabel="threshold g", ylabel=label, ylim=0)
        panels[0].legend()
        figure.savefig("runs/truncated_inversion.png")
