"""RelaySum: on a tree, a device relays to each neighbour the sum of what it has from all other directions.

Vogels et al., "RelaySum for Decentralized Deep Learning on Heterogeneous Data", NeurIPS 2021, figure 7. With
the seed 0, problem and learning rates are those of the authors' notebook (github.com/epfml/relaysgd), which
records 54 steps to a gap of 1e-6 for RelaySum on a chain, and for D^2 (exact diffusion) on a ring. Their
messages have a count, by which the initial model replaces missing ones. Here messages are differences to the
initial model, which is equivalent.
"""

import sys

import numpy as np
import torch

import hearsay


class RelaySum(hearsay.Method):
    """Each device averages the newest model that it has of every device, whatever its distance."""

    def __init__(self):
        self.initial, self.sums = None, {}

    def message_spec(self, num_values):
        return hearsay.MessageSpec(per_neighbour=True)

    def begin_round(self, x):
        if self.initial is None:
            self.initial = x.clone()

    def message(self, x, step):
        return {j: x - self.initial + sum(m for k, m in self.sums.items() if k != j) for j in step.shares}

    def update_(self, x, answers, step):
        for heard in answers.neighbours():  # a lost value keeps its last one
            self.sums[heard.device] = heard.values.where(heard.received, self.sums.get(heard.device, 0))
        x.copy_(self.initial + (x - self.initial + sum(self.sums.values())) / step.experiment.devices)

    def state_dict(self):
        return {"initial": self.initial, "sums": self.sums}

    def load_state_dict(self, state):
        self.initial, self.sums = state["initial"], state["sums"]


def quadratics(seed, n=32, heterogeneity=10):
    """Return the rows of the losses |A_i x - b_i|^2 / 2, and as a test set those of |A_i (x - x*)|^2."""
    generator = torch.Generator().manual_seed(seed)
    a, b, best = (
        torch.randn(shape, generator=generator, dtype=torch.float64).numpy()
        for shape in ((n, 10, 10), (n, 10, 1), (10, 1))
    )
    u, _, vt = np.linalg.svd(a)
    a = u * np.linspace(0.5, 1, 10) @ vt
    rows, b = a.reshape(-1, 10), a @ b
    b -= a @ np.linalg.lstsq(rows, b.reshape(-1, 1), rcond=None)[0]
    b *= np.sqrt(heterogeneity / np.square(a.transpose(0, 2, 1) @ b).sum() * n)
    exact = rows @ best / np.linalg.norm(best)
    return hearsay.Dataset(rows, b.reshape(-1, 1) + exact, -rows, -exact, groups=np.arange(n).repeat(10))


def zero_model():
    model = torch.nn.Linear(10, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    return model


class LeastSquares(hearsay.Task):
    """Its score is the logarithm of the gap to the minimum, as the paper measures it."""

    score, higher_is_better, label_kind = "log10_gap", False, "numbers"

    def loss(self, model, batch):
        x, y = batch
        return (model(x) - y).square().sum() / 2

    def evaluate(self, model, data):
        x, y = data
        return {"log10_gap": (10 * (model(x) - y).square().mean()).log10().item()}


COMMON = {
    "devices": 32,
    "rounds": 70,
    "data": {"kind": quadratics, "partition": "groups"},
    "model.kind": zero_model,
    "task.kind": LeastSquares,
    "training": {"local_steps": 1, "batch_size": 10, "evaluate": "mean"},
    "radio.kind": "ideal",
    "transport.kind": "memory",
}
VARIANTS = {  # the notebook prints half of the rate that it has run
    "RelaySum": {
        "aggregation.method": RelaySum,
        "graph.kind": lambda num_devices: [(i, i + 1) for i in range(num_devices - 1)],
        "training.learning_rate": 2 * 0.8984375,
    },
    "D2": {
        "method": "exact_diffusion",
        "aggregation.correction_step": 1.0,
        "training.learning_rate": 2 * 0.15625,
    },
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    small = {"devices": 3, "data.n": 3, "rounds": 2} if quick else {}
    seeds = [0] if quick else [0, 101, 102, 103]
    results = hearsay.compare(COMMON | small, VARIANTS, seeds=seeds, out="runs/relaysum", target=-6)
    print(results.table["rounds_to_target"].unstack())
    results.plot("runs/relaysum.png")
