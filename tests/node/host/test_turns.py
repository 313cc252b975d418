"""Devices that take turns in one thread."""

import random
from concurrent.futures import Future
from contextlib import nullcontext
from functools import partial

import numpy as np
import pytest
import torch
import zmq

from node.host.turns import (
    Poller,
    Scheduler,
    current_turn,
    has_ended,
    of_worker,
    pass_turn,
    pause,
    without_globals,
)
from node.learning.global_state.device_globals import DeviceGlobals, require_own_tensors
from node.learning.global_state.module_variables import MAX_COPIED_ITEMS, copy_variables
from node.learning.global_state.seeded import seed_generators
from node.learning.model.flat_model import flatten
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model

FOREVER_MS = 600_000


@pytest.fixture(autouse=True)
def own_generator_of_numpy():
    before = np.random.get_bit_generator()
    yield
    np.random.set_bit_generator(before)


def in_turns(*functions):
    Scheduler().run(functions, DeviceGlobals)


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
    own = copy_variables({"own": {"rng": rng, "state": state, "rows": rows}})["own"]
    assert own["state"]["rng"] is own["rng"] is not rng
    assert own["state"]["losses"] is not state["losses"]
    assert own["state"]["itself"] is own["state"]
    assert own["rows"][0] is rows[0]
