"""The models of built-in cases: a few named ones, and a perceptron for any other number of parameters."""

import re
from decimal import Decimal
from itertools import pairwise
from math import sqrt

from protocol.errors import BadInput, nearest

QUICKSTART = "quickstart"
NUM_FEATURES = 784
NUM_CLASSES = 10
MIN_PARAMETERS = 1000
MAX_PARAMETERS = 10**10
"""A larger perceptron would exceed the limit of `model.hidden`."""

_NAMED = {"100k": (126,), "1.6M": (1000, 800)}
"""Hidden layers of the models of `node.bench.baseline`; a test compares the two."""
IMAGE_MODELS = ("cnn", "mlp", "resnet20", "vit")
"""Values of `model.kind`, which get random images of the size of CIFAR-10."""
NAMES = (QUICKSTART, *IMAGE_MODELS)
PARAMS = (*_NAMED, *NAMES)
_FACTORS = {"B": 10**9, "M": 10**6, "k": 10**3}
_SIZE = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?(?:e[0-9]{1,2})?)([kmbg]?)")


def parse_params(text: str) -> str:
    """Return a value of `--params` in its usual spelling, such as 2.5M for 2500k; raises BadInput."""
    if text in NAMES:
        return text
    number = _count(text)
    if number is None and text[:1].isalpha():
        raise BadInput(f"--params {text}: expected a size such as 25M; {nearest(text, PARAMS)}")
    if number is None or not MIN_PARAMETERS <= number <= MAX_PARAMETERS:
        raise BadInput(f"--params {text}: expected a number of parameters from 1k to 10B, such as 25M")
    suffix = next(suffix for suffix, factor in _FACTORS.items() if number >= factor)
    return f"{Decimal(number) / _FACTORS[suffix]:f}{suffix}"


def hidden_layers(params: str) -> tuple[int, ...]:
    """Return the widths of the perceptron whose parameters are within 1 % of a size."""
    if params in _NAMED:
        return _NAMED[params]
    number = _count(params)
    assert number is not None
    # Two layers of width h have h^2 + linear * h + NUM_CLASSES parameters. The second takes the remainder.
    linear = NUM_FEATURES + NUM_CLASSES + 2
    first = int((sqrt(linear**2 + 4 * (number - NUM_CLASSES)) - linear) / 2)
    remainder = number - (NUM_FEATURES + 1) * first - NUM_CLASSES
    return first, round(remainder / (first + 1 + NUM_CLASSES))


def num_parameters(params: str) -> int:
    """Return the exact number of parameters of that perceptron, without building it."""
    widths = (NUM_FEATURES, *hidden_layers(params), NUM_CLASSES)
    return sum((inputs + 1) * outputs for inputs, outputs in pairwise(widths))


def _count(text: str) -> int | None:
    found = _SIZE.fullmatch(text.lower())
    if found is None:
        return None
    factors = {suffix.lower(): factor for suffix, factor in _FACTORS.items()} | {"g": 10**9, "": 1}
    return round(Decimal(found[1]) * factors[found[2]])
