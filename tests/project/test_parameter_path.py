"""docs/developers/source.md names the functions that a parameter vector passes in a round, in their order."""

import dataclasses
import re
import sys
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch

from node.builtin.agent import Agent
from protocol.experiment.sections.radio import Radio
from protocol.wire.device_stats import DeviceStats
from tests.support import ROOT, rehearsal
from tests.support.devices import Device, complete, experiment_of, sockets

OURS = tuple(f"{ROOT}/{package}/" for package in ("node", "protocol"))


def holds(value, num_bytes):
    """Return whether a value is, or contains, an array of at least num_bytes."""
    if isinstance(value, (np.ndarray, torch.Tensor)):
        return value.nbytes >= num_bytes
    if isinstance(value, dict):
        value = list(value.values())
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return isinstance(value, (list, tuple, set)) and any(holds(one, num_bytes) for one in value)


def read_guide():
    page = (ROOT / "docs/developers/source.md").read_text("utf-8")
    return page.split("\n## The path of a parameter vector")[1].split("\n## ")[0]


def steps_of(*titles):
    """Return file and function of each row in some tables of the reading guide."""
    steps = []
    for title in titles:
        text = read_guide().split(f"\n**{title}.**")[1].split("\n**")[0]
        rows = re.findall(r"^\| `([\w/]+\.py)` \| [· ]*`([\w.]+)` \|", text, re.MULTILINE)
        assert rows, title
        steps += rows
    return steps


class Tracer:
    """A profile function that records our calls, and the files that take or return an array of some size."""

    def __init__(self, num_bytes=None):
        self.num_bytes = num_bytes
        self.calls = []
        self.files = set()

    def __call__(self, frame, event, returned):
        code = frame.f_code
        if event not in ("call", "return") or not code.co_filename.startswith(OURS):
            return
        file = code.co_filename.removeprefix(f"{ROOT}/")
        values = returned
        if event == "call":
            self.calls.append((file, code.co_qualname))
            names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
            values = [frame.f_locals.get(name) for name in names if name != "self"]
        if self.num_bytes and holds(values, self.num_bytes):
            self.files.add(file)

    def assert_called_in_order(self, steps):
        later_calls = iter(self.calls)
        for step in steps:
            assert step in later_calls, f"{step} is not called after the steps before it"


@pytest.fixture(scope="module")
def exchange():
    """Return the trace of one device's exchange with another, over sockets and the default radio."""
    experiment = experiment_of(Radio(), devices=2)
    with sockets("inproc", experiment, complete(2)) as transports, ThreadPoolExecutor(2) as pool:
        one, other = (
            Device(experiment, complete(2), number, transport, snr_db=lambda a, b: 60.0)
            for number, transport in enumerate(transports)
        )
        tracer = Tracer(one.x.nbytes)

        def average(device, profile=None):
            device.learn(0)
            sys.setprofile(profile)
            device.aggregator.average(device.x, 0, DeviceStats(), contributes=True, is_last=False)
            sys.setprofile(None)

        lives = [pool.submit(average, one, tracer), pool.submit(average, other)]
        for life in lives:
            life.result(30)
    return tracer


def test_guide_follows_the_calls_of_an_exchange(exchange):
    exchange.assert_called_in_order(steps_of("Sending", "Receiving", "Mixing"))


def test_guide_names_every_file_that_handles_the_parameters(exchange):
    assert "node/aggregation/mixing.py" in exchange.files
    named = set(re.findall(r"`([\w/]+\.py)`", read_guide()))
    assert exchange.files <= named
    assert [file for file in named if not (ROOT / file).is_file()] == []


def test_guide_follows_the_calls_from_the_loop_to_the_exchange(monkeypatch):
    tracer = Tracer()
    run = Agent.run

    def traced_run(agent, conclude):
        sys.setprofile(tracer)
        try:
            run(agent, conclude)
        finally:
            sys.setprofile(None)

    monkeypatch.setattr(Agent, "run", traced_run)
    rehearsal.rehearse(rehearsal.experiment_of(devices=2, rounds=1))
    tracer.assert_called_in_order([*steps_of("Training"), steps_of("Sending")[0]])
