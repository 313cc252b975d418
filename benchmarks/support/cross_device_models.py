"""Networks for Fashion-MNIST, which Hearsay and the programs that it is compared with both load."""

from torch import Tensor, nn

NUM_CLASSES = 10


def perceptron() -> nn.Module:
    """Return a perceptron with 50,890 parameters."""
    return nn.Sequential(nn.Flatten(), nn.Linear(28 * 28, 64), nn.ReLU(), nn.Linear(64, NUM_CLASSES))


def small_cnn() -> nn.Module:
    """Return a CNN with 20,490 parameters."""
    layers: list[nn.Module] = []
    for inputs, outputs in ((1, 16), (16, 32)):
        layers += [nn.Conv2d(inputs, outputs, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(32 * 7 * 7, NUM_CLASSES))


def large_cnn() -> nn.Module:
    """Return a CNN with 1,199,882 parameters, which has the layer sizes of pfl's own image benchmark."""
    features = [nn.Conv2d(1, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.ReLU(), nn.MaxPool2d(2)]
    head = [nn.Linear(64 * 12 * 12, 128), nn.ReLU(), nn.Dropout(0.5), nn.Linear(128, NUM_CLASSES)]
    return nn.Sequential(*features, nn.Dropout(0.25), nn.Flatten(), *head)


class FedAvgCNN(nn.Module):
    """The CNN of McMahan et al. (AISTATS 2017). It flattens with `view`, so it cannot run channels-last."""

    def __init__(self) -> None:
        super().__init__()
        layers: list[nn.Module] = []
        for inputs, outputs in ((1, 32), (32, 64)):
            layers += [nn.Conv2d(inputs, outputs, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)]
        self.features = nn.Sequential(*layers)
        self.head = nn.Sequential(nn.Linear(64 * 7 * 7, 512), nn.ReLU(), nn.Linear(512, NUM_CLASSES))

    def forward(self, x: Tensor) -> Tensor:
        """Return the logits."""
        logits: Tensor = self.head(self.features(x).view(-1, 64 * 7 * 7))
        return logits


def fedavg_cnn() -> nn.Module:
    """Return a CNN with 1,663,370 parameters."""
    return FedAvgCNN()
