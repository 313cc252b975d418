"""A model whose steps take time but hardly any CPU, as on a host whose GPU computes."""

from time import sleep

from torch import nn

STEP_WALL_S = 0.1


def perceptron(num_classes: int, hidden: int) -> nn.Module:
    """Return a perceptron for 784 features, whose forward pass sleeps."""
    model = nn.Sequential(nn.Flatten(), nn.Linear(784, hidden), nn.ReLU(), nn.Linear(hidden, num_classes))
    model.register_forward_pre_hook(lambda *_: sleep(STEP_WALL_S))
    return model
