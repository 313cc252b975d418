"""Devices that take turns in one thread."""

import random
from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import zmq

import hearsay
from hearsay.objects.lending import Objects
from node.host.turns import (
    Poller,
    TurnScheduler,
    current_turn,
    has_ended,
    of_worker,
    pass_turn,
    pause,
    without_globals,
)
from node.learning.global_state.device_globals import (
    DeviceGlobals,
    require_own_tensors,
    separate_variables,
)
from node.learning.global_state.module_variables import MAX_COPIED_ITEMS, copy_variables
from node.learning.global_state.seeded import seed_generators
from node.learning.model.flat_model import flatten
from node.workloads.data.changes import watch_of
from protocol.components.loader import call, load
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import with_values
from protocol.experiment.sections.learning import Model
from protocol.host.notes import take_warnings
from protocol.wire.codecs.number_format import custom_format

FOREVER_MS = 600_000


@pytest.fixture(autouse=True)
def own_generator_of_numpy():
    before = np.random.get_bit_generator()
    yield
    np.random.set_bit_generator(before)


def in_turns(*functions):
    TurnScheduler().run(functions, DeviceGlobals)


def test_devices_that_never_wait_alternate():
    order = []

    def device(name):
        for _ in range(2):
            order.append(name)
            pass_turn()

    in_turns(*(partial(device, name) for name in "abc"))
    assert "".join(order) == "abcabc"


@pytest.mark.parametrize("waiting", [nullcontext, without_globals])
def test_each_device_has_its_generators_and_gradient_mode(waiting):
    """Numpy draws normal variates in pairs, and keeps the second one apart from its generator."""

    def device(seed, drawn):
        seed_generators(seed)
        with torch.set_grad_enabled(bool(seed)):
            for step in range(6):
                normals = np.random.randn(step % 3).tolist()  # noqa: NPY002
                uniforms = random.random(), float(torch.rand(()))  # noqa: S311
                drawn.append((normals, uniforms, torch.is_grad_enabled()))
                with waiting() if current_turn() else nullcontext():
                    for _ in range(1 + seed):
                        pass_turn()

    alone, together = [[], []], [[], []]
    for seed in range(2):
        device(seed, alone[seed])
    in_turns(*(partial(device, seed, together[seed]) for seed in range(2)))
    assert together == alone


def test_others_run_while_a_device_waits_for_a_socket():
    steps = []

    def receiver():
        poller = Poller()
        poller.register(inlet, zmq.POLLIN)
        steps.append(poller.poll(1))
        steps.append(poller.poll(FOREVER_MS) and inlet.recv())

    def sender():
        while not steps:
            pass_turn()
        outlet.send(b"frame")

    with zmq.Context() as context, context.socket(zmq.PULL) as inlet, context.socket(zmq.PUSH) as outlet:
        inlet.bind("inproc://turns")
        outlet.connect("inproc://turns")
        in_turns(receiver, sender)
    assert steps == [[], b"frame"]


def test_call_ends_a_wait():
    turns, future = [], Future()

    def waiter():
        turns.append(current_turn())
        assert Poller().poll(FOREVER_MS) == []
        future.set_result(None)

    def caller():
        turns[0].call()
        assert has_ended(future, FOREVER_MS)

    in_turns(waiter, caller)


def test_failure_unwinds_the_others():
    closed = []

    def waiter():
        try:
            pause(FOREVER_MS)
        finally:
            closed.append(True)
            pause(FOREVER_MS)

    with pytest.raises(ZeroDivisionError):
        in_turns(waiter, lambda: 1 / 0, partial(closed.append, "never started"))
    assert closed == [True]


def test_objects_of_a_worker():
    found = []
    for _ in range(2):
        in_turns(*[lambda: found.append(of_worker(list))] * 2)
    assert found[0] is found[1] is not found[2]
    assert of_worker(list) is None


def test_devices_share_only_frozen_layers():
    """A cached function of the user gives each device the same layer."""
    cached, models = torch.nn.Linear(2, 2), []

    def device():
        module = torch.nn.Sequential(cached, torch.nn.Linear(2, 2))
        models.append(flatten(module, Model(), changing=()))
        require_own_tensors(models[-1])

    with pytest.raises(BadInput, match=r"the same tensor '0\.weight'"):
        in_turns(device, device)
    cached.requires_grad_(requires_grad=False)
    in_turns(device, device)


def test_variables_in_containers_are_copied_unless_they_are_data():
    rng, rows = np.random.default_rng(0), [[0, 1]] * MAX_COPIED_ITEMS
    state = {"rng": rng, "losses": []}
    state["itself"] = state
    scope = {"rng": rng, "state": state, "rows": rows, "x": np.ones(10**5), "view": torch.ones(10**5)[:2]}
    [(_, own)] = copy_variables({id(scope): (scope, scope)}).values()
    assert own["x"] is scope["x"]
    assert own["view"] is scope["view"]
    assert own["state"]["rng"] is own["rng"] is not rng
    assert own["state"]["losses"] is not state["losses"]
    assert own["state"]["itself"] is own["state"]
    assert own["rows"][0] is rows[0]


def test_frozen_settings_and_the_global_generator_stay_usable():
    class Frozen(dict):
        def __setitem__(self, key, value):
            raise TypeError(key)

    rng = np.random.default_rng(0)
    scope = {
        "settings": (Frozen(betas=(0.9, 0.99)),),
        "rng": rng,
        "normal": rng.normal,
        "gauss": random.gauss,
    }
    [(_, own)] = copy_variables({id(scope): (scope, scope)}).values()
    assert own["settings"] is scope["settings"]
    assert own["gauss"].__self__ is random.gauss.__self__
    assert own["normal"].__self__ is own["rng"]


COUNTERS = {
    "instance": "class C:\n n = 0\n def __call__(self): self.n += 1; return self.n\npart = C()",
    "slots": "@dataclasses.dataclass(slots=True)\nclass C:\n n: int = 0\n"
    " def up(self): self.n += 1; return self.n\npart = C().up",
    "class": "class C:\n n = 0\ndef part(): C.n += 1; return C.n",
    "class list": "class C:\n seen = []\n def __call__(self): return up(self.seen)\npart = C()",
    "global of a method": "seen = []\nclass C:\n def __call__(self): return up(seen)\npart = C()",
    "closure": "def make(n):\n def f():\n  nonlocal n; n += 1; return n\n return f\npart = make(0)",
    "attribute": "def part(): part.n = getattr(part, 'n', 0) + 1; return part.n",
    "default": "@torch.no_grad()\ndef part(seen=[]): return up(seen)",
    "partial": "part = functools.partial(up, [])",
    "named partial": "f = functools.partial(up, [])\nf.scale = 1\ndef part(): return f.scale * f()",
    "named tuple": "import collections\ns = collections.namedtuple('S', 'n')([])\ndef part(): return up(s.n)",
    "bound method": "seen = []\nadd = seen.append\ndef part(): add(0); return len(seen)",
    "namespace": "state = types.SimpleNamespace(n=0)\ndef part(): state.n += 1; return state.n",
    "annotated": "class C:\n n: Missing = 0\ndef part(by: Missing = 1): C.n += by; return C.n",
    "tensor": "v = torch.zeros(10**5)\ndef part(): return int(v.add_(1)[0])",
    "array": "v = (np.ones(2),)\ndef part(): v[0][0] += 1; return v[0][0] - 1",
}


@pytest.mark.parametrize("kind", COUNTERS)
@pytest.mark.parametrize(
    ("key", "is_object"), [("aggregation.rule", False), ("aggregation.rule", True), ("data.kind", True)]
)
def test_each_device_has_its_own_state(tmp_path, kind, key, is_object):
    source = "import dataclasses, functools, types, numpy as np, torch\n"
    source += f"def up(seen): seen.append(0); return len(seen)\n{COUNTERS[kind]}"
    (file := tmp_path / "counter.py").write_text(source)
    exec(source, scope := {"__name__": "__main__"})  # noqa: S102
    counts = []

    def device():
        separate_variables("imported", experiment)
        for _ in range(3):
            counts.append(call(key, name, {}, {}))
            pass_turn()

    with Objects.open() as objects:
        name = objects.name(scope["part"], key) if is_object else f"{file}:part"
        experiment = with_values(hearsay.Experiment(), {key: name})
        load(key, name)
        in_turns(device, device)
    assert counts == [1, 1, 2, 2, 3, 3]


@pytest.mark.parametrize("dtype", ["float32", "float16", "bfloat16", "uint16", "bool"])
def test_large_array_that_is_state_gets_a_warning(tmp_path, dtype):
    (file := tmp_path / "mask.py").write_text(
        "import numpy as np, torch\n"
        f"mask = torch.ones(10**6, dtype=torch.{dtype})[::10]\n"
        "data, own = np.full(10**6, np.nan), np.zeros(10**6)\n"
        "def part(): mask[0], own[0] = 0, 2"
    )
    experiment, lines = with_values(hearsay.Experiment(), {"aggregation.rule": f"{file}:part"}), []
    part = load("aggregation.rule", f"{file}:part")

    def device():
        separate_variables("imported", experiment)
        with watch_of(SimpleNamespace(experiment=experiment)):
            part()
            pass_turn()
        lines.extend(take_warnings())

    in_turns(device, device)
    [line] = lines
    assert "an array of shape [100000] has changed" in line
    key, value = line.rpartition("set ")[2].split(" = ")
    assert with_values(experiment, {key: int(value)}).resources.devices_per_process == 1


def test_each_device_has_its_own_number_format(tmp_path):
    (file := tmp_path / "mine.py").write_text(
        "import hearsay\nclass Format(hearsay.NumberFormat):\n encode = decode = lambda *_: 0"
    )
    formats = []

    def device():
        separate_variables("imported", hearsay.Experiment())
        formats.extend(custom_format(f"{file}:Format", ()) for _ in range(2))

    in_turns(device, device)
    assert formats[0] is formats[1] is not formats[2]
