from torch import nn


def linear():
    return nn.Linear(3, 2)
