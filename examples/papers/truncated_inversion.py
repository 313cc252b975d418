"""Over-the-air FedAvg with truncated channel inversion, against its closed forms.

Zhu, Wang and Huang, "Broadband analog aggregation for low-latency federated edge learning", IEEE Trans.
Wireless Commun., 2020 (arXiv 1812.11494), trade the receive SNR against the share of truncated updates. With
Rayleigh fading and the threshold g, the silent share is 1 - exp(-g). Inverting the other fades at the mean
power P gives the SNR rho = SNR(P) / E1(g), and the mean of n equal updates has the relative squared error
1 / (rho n^2). Unlike in the paper, a fade covers a whole update, and all clients are equally far away.
"""

import sys

import matplotlib.pyplot as plt
import numpy as np
from scipy.special import exp1
from scipy.stats import binom
from torch import nn

import hearsay

NUM_CLIENTS, SNR_DB, PEAK_DB = 8, 10.0, 20.0  # the SNR at the mean power; the peak power above the mean


def truncated_inversion(state: hearsay.RoundState, threshold: float) -> hearsay.Decision:
    """Invert the fades above the threshold, with a power whose mean over all fades is P."""
    sends = state.fading_gain >= threshold
    above_mean_db = -10 * np.log10(state.fading_gain.clip(threshold) * exp1(threshold))
    return hearsay.Decision(sends=sends, tx_power_dbm=state.max_tx_power_dbm - PEAK_DB + above_mean_db)


def zeros() -> nn.Module:
    """Return a model of 8192 parameters that all begin at 0."""
    model = nn.Linear(64, 128, bias=False)
    nn.init.zeros_(model.weight)
    return model


class Slope(hearsay.Task):
    """A loss whose gradient is 1 everywhere, so only the channel's noise makes the parameters differ."""

    score = "noise"

    def loss(self, model, batch):
        """Return the sum of the parameters."""
        return model.weight.sum()

    def evaluate(self, model, data):
        """Return the squared error that all rounds have added up."""
        return {"noise": model.weight.var()}


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    thresholds, rounds = np.array([0.3] if quick else [0.03, 0.1, 0.3, 1.0]), 3 if quick else 250
    settings = {
        "devices": NUM_CLIENTS + 1,
        "rounds": rounds,
        "resources.devices_per_process": "auto",
        "model.kind": zeros,
        "task.kind": Slope,
        "training": {"local_steps": 1, "learning_rate": 1.0, "batch_size": 1, "evaluate_every": 0},
        "aggregation": {"kind": "server", "server_trains": False},
        "radio": {"kind": "analog", "snr": "given", "snr_db": SNR_DB + PEAK_DB, "analog.gain_threshold": 0},
        "policy.kind": truncated_inversion,
    }
    variants = {f"g={g}": {"policy.threshold": g} for g in thresholds.tolist()}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/truncated_inversion")
    table = results.table.assign(error=results.table.score_mean / rounds)
    table["silent"] = [
        1 - run.rounds.query("device > 0").sends.mean() for runs in results.runs.values() for run in runs
    ]
    n = np.arange(1, NUM_CLIENTS + 1)
    inverse_square = binom.pmf(n, NUM_CLIENTS, np.exp(-thresholds)[:, None]) @ (1 / n**2)
    means = table.groupby("variant", sort=False)[["silent", "error"]].mean()
    means["silent, closed form"] = 1 - np.exp(-thresholds)
    means["error, closed form"] = inverse_square * exp1(thresholds) / 10 ** (SNR_DB / 10)
    print(means.sort_index(axis=1).to_string())
    with hearsay.paper_style():
        figure, panels = plt.subplots(1, 2, figsize=(7, 2.6), layout="constrained")
        for axes, name, label in zip(
            panels, ("silent", "error"), ("silent share", "relative squared error"), strict=True
        ):
            axes.semilogx(thresholds, means[f"{name}, closed form"], label="closed form")
            axes.semilogx(thresholds.repeat(len(seeds)), table[name], "o", label="one run")
            axes.set(xlabel="threshold g", ylabel=label, ylim=0)
        panels[0].legend()
        figure.savefig("runs/truncated_inversion.png")
