"""The networks of `benchmarks.cross_device`, for Fashion-MNIST; Hearsay and pfl both load this file."""

from torch import nn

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
