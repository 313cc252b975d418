"""A custom method: each device averages with the neighbours whose models help it on its own data."""

import hearsay


class ChooseNeighbours(hearsay.Method):
    """Adds neighbours to the average one by one, and keeps each that lowers the training loss.

    This follows the greedy choice of collaborators in DPFL (Kharrat et al., AISTATS 2025), but it scores
    training rows, and chooses anew in each round.
    """

    def __init__(self, num_samples=64):
        self.num_samples = num_samples

    def update_(self, x, answers, step):
        """Replace x by the mean of the chosen models."""
        total, num_models = x.clone(), 1
        best_loss = step.evaluate(x, self.num_samples)
        for heard in answers.neighbours():
            loss = step.evaluate((total + heard.values) / (num_models + 1), self.num_samples)
            if loss < best_loss:
                total += heard.values
                num_models += 1
                best_loss = loss
        x.copy_(total / num_models)
        step.log(chosen=num_models - 1)
