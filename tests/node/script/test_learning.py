"""A script that does not train as meant gets a warning, and unusual but right ones get none."""

# ruff: noqa: D101
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.utils.data import DistributedSampler, TensorDataset

import hearsay
from node.script import long_waits
from tests.node.script.test_checks import Script, warnings_of


class StepPerEpoch(Script):
    num_steps = 4

    def train(self, step):
        return [Script.train(self, 10 * step + k) for k in range(10)][-1]


class SplitTwice(Script):
    def after(self, step):
        if step == 1:
            self.sampler = DistributedSampler(TensorDataset(self.data()), 2, self.device)

    def data(self):
        return hearsay.shard(torch.arange(40.0))


class ShardOfShard(Script):
    def after(self, step):
        if step == 1:
            hearsay.shard(hearsay.shard(list(range(40))))


@pytest.mark.parametrize(
    ("script", "words"),
    [
        (StepPerEpoch, "far more steps than peer.step() counts"),
        (SplitTwice, "by a DistributedSampler, so an epoch has only 1/2"),
        (ShardOfShard, "split twice; call it once"),
    ],
)
def test_mistake_is_named(script, words):
    [line] = warnings_of(script.run())
    assert words in line


class Long(Script):
    num_steps = 100


class WarmUp(StepPerEpoch):
    def train(self, step):
        return (StepPerEpoch if step == 1 else Script).train(self, step)


class SamplerOfTestSet(SplitTwice):
    def data(self):
        self.part = super().data()
        return torch.arange(20.0)


class Wasserstein(Long):
    def build(self):
        return nn.ModuleList([nn.Linear(2, 2), nn.Linear(2, 1)])

    def create(self):
        return [torch.optim.RMSprop(part.parameters()) for part in self.model]

    def train(self, step):
        generator, critic = self.model
        for turn in [1] * (5 if step > 8 else 25) + [0]:
            self.model.zero_grad()
            loss = (critic(torch.randn(8, 2) + 3) - critic(generator(torch.randn(8, 2)))).mean()
            (-loss if turn else loss).backward()
            self.optimiser[turn].step()
            critic.weight.data.clamp_(-1, 1)
        return loss


@pytest.mark.parametrize("script", [Long, WarmUp, SamplerOfTestSet, Wasserstein])
def test_no_false_alarm(script):
    assert warnings_of(script.run()) == []


def test_only_an_unusual_wait_is_explained(monkeypatch, capsys):
    def said_at(now_s):
        monkeypatch.setattr(long_waits, "monotonic", lambda: now_s)
        waits.check()
        return capsys.readouterr().err

    monkeypatch.setattr(long_waits, "monotonic", lambda: 0.0)
    peers = SimpleNamespace(device=0, inbox=SimpleNamespace(waiting_for=lambda: [3, 1]))
    collective = SimpleNamespace(reducer=SimpleNamespace(waiting_for=list))
    waits = long_waits.LongWaits(SimpleNamespace(peers=peers, collective=collective))
    waits.begin("peer.step()")
    assert not said_at(9)
    assert "waiting for device 1, 3 in peer.step() for 11 s" in said_at(11)
    assert not said_at(30)
    waits.end()
    waits.begin("peer.step()")
    assert not said_at(100)
    assert said_at(121)
