"""Gossip on harvested energy: a link is used only if both ends are charged in the same round.

Energy arrives at random, and pays for about one round in four. Greedy devices take part as soon as they can,
and often find their neighbours resting. Devices that save for common rounds meet more often. The example
follows no paper in particular.
"""

import sys

import hearsay


def arrivals(rng, probability=0.25, packet_j=0.001):
    """Return the joules that one device harvests in one round."""
    return packet_j * (rng.random() < probability)


def rendezvous(state: hearsay.RoundState, period=4) -> hearsay.Decision:
    """Take part only in every few rounds. A device whose battery is too low rests in any case."""
    is_due = state.round % period == period - 1
    return hearsay.Decision(trains=is_due, sends=is_due)


SETTINGS = {
    "method": "dpsgd",
    "data": {"partition": "dirichlet", "dirichlet_alpha": 0.3},
    "model": {"kind": "mlp", "hidden": [32]},
    "device.cycles_per_sample": 4e4,
    "radio": {"profile": "paper", "snr_db": 10},
    "budget": {"joules": 0.001, "harvest_joules": arrivals, "capacity_joules": 0.005},
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    variants = {"greedy": {}, "rendezvous": {"policy.kind": rendezvous}}
    seeds = [101] if quick else [101, 102, 103]
    settings = SETTINGS | {"rounds": 8 if quick else 160}
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/energy_harvesting")
    print(results, "\n\nshare of the rounds in which a device trains, by seed")
    for name, runs in results.runs.items():
        print(f"{name}:", *(f"{run.rounds.trains.mean():.2f}" for run in runs))
    results.plot("runs/energy_harvesting.png")
