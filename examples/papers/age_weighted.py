"""Asynchronous gossip in which the weight of a neighbour's model decays with its age.

Two of eight devices are four times slower, so their neighbours often mix the same old model again. The
weight that an old model loses stays with the device. The polynomial decay is that of FedAsync (Xie, Koyejo
and Gupta, arXiv:1903.03934), which has a server.
"""

import sys

import hearsay


class AgeWeighted(hearsay.Method):
    """Multiply the weight of a message by (1 + its age in rounds) ^ -exponent."""

    def __init__(self, exponent=0.5):
        self.exponent = exponent

    def update_(self, x, answers, step):
        for heard in answers.neighbours():
            x += heard.weight * (1 + heard.age_rounds) ** -self.exponent * (heard.values - answers.own)
            step.log(age_s=heard.age_s, **{f"round_of_{heard.device}": heard.round})


SETTINGS = {
    "data": {"partition": "dirichlet", "dirichlet_alpha": 0.3},
    "model": {"kind": "mlp", "hidden": [32]},
    "device": {"cpu_hz": [1e9, 1e9, 1e9, 2.5e8] * 2, "cycles_per_sample": 4e4},
    "aggregation": {"method": AgeWeighted, "staleness_rounds": 8},
    "radio": {"profile": "paper", "snr_db": 10},
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    variants = {"equal weights": {"aggregation.exponent": 0}, "by age": {}}
    seeds = [101] if quick else [101, 102, 103]
    settings = SETTINGS | {"rounds": 4 if quick else 60}
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/age_weighted")
    print(results)
    results.plot("runs/age_weighted.png")
    results.plot("runs/age_weighted_ages.png", y="age_s")
