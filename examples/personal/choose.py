"""A custom method: each device averages with the neighbours whose models fit its own data."""

import hearsay


class ChooseNeighbours(hearsay.Method):
    """Adds neighbours to the average one by one, and keeps each that hardly raises the training loss.

    This follows the greedy choice of collaborators in DPFL (Kharrat et al., AISTATS 2025). It scores training
    rows, which favour the device's own model, so it needs a tolerance.
    """

    def __init__(self, tolerance=0.01, num_samples=64):
        self.tolerance, self.num_samples = tolerance, num_samples

    def update_(self, x, answers, step):
        """Replace x by the mean of the chosen models."""
        total, num_models = x.clone(), 1
        max_loss = step.evaluate(x, self.num_samples) + self.tolerance
        for heard in answers.neighbours():
            if step.evaluate((total + heard.values) / (num_models + 1), self.num_samples) < max_loss:
                total += heard.values
                num_models += 1
        x.copy_(total / num_models)
        step.log(chosen=num_models - 1)
