"""Plain loops with `training.local_wall_s`; device 1 is three times as slow as the others."""

import numpy as np
import pytest
import torch
from torch import nn

from hearsay import join
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import rehearse
from tests.support.scripts import all_warnings, train
from tests.support.step_clock import StepClock

METHODS = {
    "gossip": {},
    "fedavg": {"method": "fedavg"},
    "diloco": {"method": "diloco"},
    "sparseloco": {"method": "sparseloco"},
}
ROUNDS = 4


@pytest.fixture
def clock(monkeypatch):
    return StepClock().install(monkeypatch)


def timed(settings):
    training = {"loop": "script", "local_steps": 12, "local_wall_s": 12.0}
    table = {"devices": 3, "training": training, "radio": {"kind": "ideal"}} | settings
    return with_overrides(table, (), source="")


def loop(clock, device, *, states=None, resumes=False):
    torch.manual_seed(0)
    model = nn.Linear(4, 3)
    optimiser = torch.optim.SGD(model.parameters(), 0.01)
    with join(model, optimiser) as peer:
        step = 0
        if resumes:
            step, state = states[device]
            peer.load_state_dict(state)
        while peer.round < ROUNDS:
            before = peer.round
            clock.now_s += 3 if device == 1 else 1
            train(peer, model, optimiser, device, [step])
            step += 1
            if peer.round > before:
                clock.now_s += 100  # an evaluation
                if peer.round == 2 and states is not None and not resumes:
                    states[device] = step, peer.state_dict()


@pytest.mark.parametrize("method", METHODS)
def test_slow_device_takes_fewer_steps_and_all_end_with_one_model(clock, method):
    run = rehearse(timed(METHODS[method]), script=lambda device: loop(clock, device))
    steps = [[report.local_steps for report in run.reports[device]] for device in range(3)]
    assert steps == [[12] * ROUNDS, [4] * ROUNDS, [12] * ROUNDS]
    first, *others = run.parameters.values()
    for x in others:
        np.testing.assert_allclose(x, first, atol=1e-6)
    assert not all_warnings(run)


def test_resting_device_also_keeps_the_time(clock):
    ends_s = {}

    def script(device):
        loop(clock, device)
        ends_s[device] = clock.now_s

    rehearse(timed({"method": "fedavg", "aggregation": {"participation": 0.34}}), script=script)
    assert list(ends_s.values()) == [ROUNDS * 112] * 3


def test_checkpoint_continues_a_timed_run(clock):
    states = {}
    experiment = timed(METHODS["diloco"])
    whole = rehearse(experiment, script=lambda device: loop(clock, device, states=states))
    resumed = rehearse(experiment, script=lambda device: loop(clock, device, states=states, resumes=True))
    for name, x in whole.parameters.items():
        np.testing.assert_array_equal(resumed.parameters[name], x)
