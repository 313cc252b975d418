"""Peer selection after an exchange of losses, after the idea of OCD-FL.

Neighbours first exchange their losses. A device then sends its model only where the receiver's higher loss
is worth the channel uses. This threshold is simpler than the optimisation of the paper.
"""

import sys
from math import log2

import torch

import hearsay


class SelectPeers(hearsay.Method):
    """Sends one number in the first gossip step, and the model to chosen neighbours in the second."""

    def __init__(self, price=0.0):
        self.price = price

    def message_spec(self, num_values):
        """Declare a message of any length for each neighbour."""
        return hearsay.MessageSpec(variable=True, per_neighbour=True, optional=True)

    def message(self, x, step):
        """Return the loss for all neighbours, or the model for those that gain enough."""
        if step.number == 0:
            return dict.fromkeys(step.shares, torch.tensor([step.loss]))
        rate = {peer: log2(1 + 10 ** (snr_db / 10)) for peer, snr_db in step.snr_db.items()}
        return {peer: x for peer, loss in self.losses.items() if (loss - step.loss) * rate[peer] > self.price}

    def update_(self, x, answers, step):
        """Note the losses that have arrived, or mix the models."""
        if step.number == 0:
            heard = answers.neighbours()
            self.losses = {one.device: one.values[0].item() for one in heard if one.received[0]}
        else:
            answers.mix_(x, step.size)


SETTINGS = {
    "method": "dpsgd",
    "graph": {"kind": "complete", "area_m": 300},
    "data": {"partition": "dirichlet", "dirichlet_alpha": 1.0},
    "model": {"kind": "mlp", "hidden": [32]},
    "device.cycles_per_sample": 0,  # only the radio costs energy
    "radio": {"profile": "paper", "cast": "unicast"},
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    selected = {"aggregation.method": SelectPeers, "aggregation.gossip_steps": 2, "aggregation.price": 0.1}
    variants = {"all peers": {}, "random pairs": {"graph.kind": "random_pairs"}, "selected": selected}
    seeds = [101] if quick else [101, 102, 103]
    settings = SETTINGS | {"rounds": 2 if quick else 60, "training.evaluate_every": 1}
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/peer_selection", target=0.85)
    print(results)
    results.plot("runs/peer_selection.png", x="joules")
