"""What has changed in an object returns from a checkpoint into a new one."""

import logging
import random
from collections import Counter, OrderedDict, defaultdict, deque
from copy import deepcopy
from functools import partial
from itertools import count
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
import torch
from scipy import stats
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from node.host.checkpoint import read_checkpoint, write_checkpoint
from node.learning.global_state.attributes import Attributes, Unstorable
from node.learning.task import Samples
from protocol.host.custom_files import custom_files

DATA = torch.arange(12.0).reshape(4, 3)
OUTSIDE = {"samples": DATA}


@pytest.fixture(autouse=True)
def as_users_file(monkeypatch):
    monkeypatch.setitem(custom_files, __file__, b"")


def create():
    """Return a component with many kinds of state, in its class too."""
    total = 0

    def add(number):
        nonlocal total
        total += number
        return total

    class Slotted:
        __slots__ = ("value",)

    class Component:
        of_class = []  # noqa: RUF012

    own, head = Component(), nn.Linear(1, 1, bias=False)
    nn.init.ones_(head.weight)
    own.head, own.optimiser = head, torch.optim.Adam(head.parameters())
    own.add, own.slotted, own.helper = add, Slotted(), SimpleNamespace(inner=[np.zeros(2**20)])
    own.table, own.recent, own.seen = defaultdict(lambda: [0]), deque(maxlen=2), set()
    own.long, own.large, own.spare = [0] * 5000, torch.zeros(2**21), 1
    own.generators = [torch.Generator(), np.random.default_rng(0), np.random.RandomState(0), random.Random(0)]  # noqa: S311
    own.draw, own.log = partial(np.random.default_rng(1).normal, 0), logging.getLogger("own")
    own.lazy, own.odd = nn.LazyLinear(1), [torch.ones(1, 3)[:, 0], torch.zeros(0), random.SystemRandom()]
    own.loader = DataLoader(range(9), shuffle=True, generator=torch.Generator())
    own.law, own.sparse = stats.norm(), torch.eye(2).to_sparse()
    own.act = head.train
    own.law.random_state, own.summed = 0, nn.Parameter(torch.ones(()))
    return own


def train(own, _):
    own.optimiser.zero_grad()
    own.head(torch.ones(1)).square().sum().backward()
    own.optimiser.step()
    return own.head.weight.item()


def remember_network(own, _):
    """Keep the two previous versions of a network, as MOON does."""
    own.older, own.old = getattr(own, "old", own.head), deepcopy(own.head).eval().requires_grad_(False)
    return (
        own.older.weight.item(),
        own.older.weight.requires_grad,
        own.older is own.head or own.older.training,
    )


def lazily(name, create, use):
    """Return a step that creates an attribute when it first needs it."""
    return lambda own, n: use(vars(own).setdefault(name, create()), n)


def increment(container, key):
    container[key] += 1
    return float(container[key])


STEPS = [
    train,
    lambda own, n: own.lazy(torch.ones(2)).shape + own.lazy.weight.shape,
    lambda own, n: [int(one) for one in own.loader],
    lambda own, n: own.law.rvs(),
    lambda own, n: own.sparse.mul_(2).to_dense().tolist(),
    lambda own, n: own.summed.backward() or own.summed.grad.item(),
    remember_network,
    lazily("memory", lambda: TensorDataset(torch.zeros(1)), lambda it, n: increment(it.tensors[0], 0)),
    lambda own, n: [own.act.__name__, setattr(own, "act", own.head.eval if n % 2 else own.head.train)],
    lazily("aliases", lambda: [torch.zeros(1)] * 2, lambda it, n: [it[0].add_(1).item(), it[1].item()]),
    lambda own, n: own.add(n),
    lambda own, n: own.of_class.append(n) or own.of_class[:],
    lambda own, n: [getattr(own.slotted, "value", None), setattr(own.slotted, "value", n)],
    lambda own, n: increment(own.helper.inner[0], 77_777),
    lambda own, n: increment(own.large, 77_777),
    lambda own, n: increment(own.long, 1234),
    lambda own, n: increment(own.table[n % 2], 0),
    lambda own, n: own.recent.append(np.float32(n)) or list(own.recent),
    lambda own, n: own.seen.add((n, "a")) or sorted(own.seen),
    lambda own, n: vars(own).pop("spare", None),
    lambda own, n: [
        torch.rand(1, generator=own.generators[0]).item(),
        *(g.random() for g in own.generators[1:]),
    ],
    lambda own, n: own.draw(),
    lazily("torch", torch.Generator, lambda it, n: torch.rand(1, generator=it).item()),
    lazily("numpy", lambda: np.random.Generator(np.random.MT19937(2)), lambda it, n: it.random()),
    lazily("legacy", lambda: np.random.RandomState(3), lambda it, n: it.normal()),
    lazily("python", lambda: random.Random(4), lambda it, n: it.random()),  # noqa: S311
    lazily("gains", lambda: np.ones(2, complex), lambda it, n: np.multiply(it, 1j, out=it).tolist()),
    lazily("counts", lambda: defaultdict(int), lambda it, n: increment(it, n % 3)),
    lazily("counter", Counter, lambda it, n: [increment(it, n % 3), it.most_common()]),
    lazily("order", lambda: OrderedDict(a=1, b=2), lambda it, n: it.move_to_end("ab"[n % 2]) or list(it)),
    lazily("learned", lambda: torch.ones(1, requires_grad=True), lambda it, n: it.requires_grad),
    lazily("batch", lambda: Samples(DATA[[0]], DATA[[1]]), lambda it, n: it.y.tolist()),
    lazily("logger", lambda: logging.getLogger("late"), lambda it, n: it.name),
    lazily("function", lambda: lambda n: 2 * n, lambda it, n: it(n)),
]


@pytest.mark.parametrize("seed", range(4))
def test_an_object_continues_as_if_it_had_not_been_stored(seed, tmp_path):
    rng, own = np.random.default_rng(seed), create()
    expected = deepcopy([step(own, n) for n in range(4) for step in STEPS])
    calls = [(step, n) for n in range(4) for step in STEPS]
    own, found = create(), []
    attributes = Attributes(own)
    for step, n in calls:
        found.append(deepcopy(step(own, n)))
        if rng.random() < 0.05:
            write_checkpoint(tmp_path / "checkpoint", attributes.changes(OUTSIDE))
            attributes = Attributes(own := create())
            attributes.restore(read_checkpoint(tmp_path / "checkpoint", torch.device("cpu")), OUTSIDE)
    assert found == expected


def test_data_and_unchanged_attributes_are_not_stored():
    own = create()
    own.public, own.unstorable = torch.ones(100), object()
    own.index = pd.Index(["x", "y"])
    attributes = Attributes(own)
    own.index.get_loc("x")  # fills a cache
    own.rows, own.array, own.both = DATA[1:], DATA.numpy(), Samples(DATA[:2], DATA[2:])
    own.dataset, own.function = DataLoader(TensorDataset(DATA)), lambda: 0
    assert attributes.changes(OUTSIDE) == {}


@pytest.mark.parametrize(
    "value",
    [object(), nn.Linear(2, 1), [SimpleNamespace()], np.array([None]), defaultdict(object), [1, print]],
)
def test_a_new_value_that_cannot_be_stored_is_named(value):
    attributes = Attributes(own := create())
    own.helper.late = value
    with pytest.raises(Unstorable, match=r"^self\.helper\.late "):
        attributes.changes(OUTSIDE)


def test_a_replaced_function_is_named():
    attributes = Attributes(own := create())
    own.add = lambda number: 0
    with pytest.raises(Unstorable, match=r"^self\.add "):
        attributes.changes(OUTSIDE)


def test_a_flag_is_not_stored_without_what_it_may_guard():
    attributes = Attributes(own := create())
    own.is_ready = True
    assert attributes.changes(OUTSIDE)
    with pytest.raises(Unstorable, match=r"^self\.is_ready "):
        attributes.changes(OUTSIDE, lacks_hooks=True)
    own.function = lambda: 0
    with pytest.raises(Unstorable, match=r"^self\.is_ready "):
        attributes.changes(OUTSIDE)


@pytest.mark.parametrize("iterator", [count(), (number for number in range(3))])
def test_an_iterator_is_named(iterator):
    attributes = Attributes(own := SimpleNamespace(numbers=iterator))
    next(own.numbers)
    with pytest.raises(Unstorable, match=r"^self\.numbers "):
        attributes.changes(OUTSIDE)
