"""What a script trains is what is averaged: each fault gets its warning, and ordinary scripts get none."""

# ruff: noqa: D101
import copy
from contextlib import nullcontext
from math import nan

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, normalize

from coordinator.results.history.device_warnings import DeviceWarnings
from hearsay import join
from node.script.checks.unshared import is_data_parallel
from node.script.step_hooks import BEFORE_STEP
from protocol.errors import HearsayError
from protocol.wire.messages.from_device import IDENTICAL_STEPS
from tests.support.gpu import CPU, GPU, StandIn
from tests.support.rehearsal import rehearse, scripted


class Script:
    """An ordinary script with two classes on each device; subclasses change one thing."""

    num_steps = 20

    def __init__(self, device, processor):
        torch.manual_seed(device)
        self.device, self.processor = device, processor
        self.model = self.joined = self.build().to(processor)
        self.optimiser = self.create()

    def build(self):
        return nn.Sequential(nn.Linear(16, 16), nn.Tanh(), nn.Linear(16, 4))

    def create(self):
        return torch.optim.Adam(self.model.parameters(), 0.02)

    def labels(self):
        return torch.arange(16) % 2 + 2 * self.device

    def train(self, step):
        y = self.labels()
        x = torch.randn(16, 16, generator=torch.Generator().manual_seed(2 * step + self.device))
        x = (x + torch.eye(16)[y]).to(self.processor, next(self.model.parameters()).dtype)
        self.model.zero_grad()
        (loss := cross_entropy(self.model(x), y.to(self.processor))).backward()
        self.update(step)
        return loss

    def update(self, step):
        self.optimiser.step()

    def after(self, step):
        pass

    @classmethod
    def run(cls, processor=CPU, **sections):
        def script(device):
            with StandIn() if processor == GPU else nullcontext():
                it = cls(device, processor)
                with join(it.joined, it.optimiser) as it.peer:
                    for step in range(1, it.num_steps + 1):
                        it.peer.step(it.train(step))
                        with torch.no_grad():
                            it.after(step)

        usual = {"devices": 2, "local_steps": 4, "graph": {"kind": "complete"}, "radio": {"kind": "ideal"}}
        return rehearse(scripted(**usual | sections), script=script)


def warnings_of(run):
    return [line for message in (*run.reports[1], run.done[1]) for line in message.warnings]


class HeadOutside(Script):
    def create(self):
        self.joined = self.model[0]
        return super().create()


class HeadInList(Script):
    def create(self):
        self.joined = nn.ModuleList([self.model[0], self.model[2]])
        return super().create()


class LateOptimiser(Script):
    def create(self):
        self.joined, self.second = self.model[0], torch.optim.SGD(self.model[2].parameters(), 0.1)
        return torch.optim.Adam(self.joined.parameters())

    def after(self, step):
        if step > 17:
            self.second.step()


class NewHead(Script):
    def after(self, step):
        if step == 17:
            self.model[2] = nn.Linear(16, 4)
            self.optimiser.add_param_group({"params": self.model[2].parameters()})


class Unfrozen(Script):
    def build(self):
        (model := super().build())[0].requires_grad_(False)
        return model

    def after(self, step):
        self.model.requires_grad_(True)


class Codebook(Script):
    persistent = True

    def build(self):
        (model := super().build()).register_buffer("codebook", torch.zeros(3), self.persistent)
        return model

    def after(self, step):
        self.model.codebook.data += self.device + 1


class UnsavedCodebook(Codebook):
    persistent = False


class SlowWeights:
    def __init__(self, optimiser):
        self.optimizer, self.slow = optimiser, {}

    def step(self):
        self.optimizer.step()
        for p in self.optimizer.param_groups[0]["params"]:
            p.data.copy_(self.slow.setdefault(p, p.data.clone()).lerp_(p.data, 0.9))


class Lookahead(Script):
    def create(self):
        return SlowWeights(super().create())


class ByHand(Script):
    def create(self):
        self.master = {}

    def update(self, step):
        for p in self.model.parameters():
            p.data = p.data - 0.1 * p.grad


class MasterWeights(ByHand):
    num_steps = 32

    def update(self, step):
        for p in self.model.parameters():
            p.data.copy_(self.master.setdefault(p, p.data.clone()).sub_(0.1 * p.grad))


class TrainsCopy(ByHand):
    def create(self):
        self.joined = copy.deepcopy(self.model)


class RestoresHead(Script):
    def update(self, step):
        self.optimiser.step()
        self.head = copy.deepcopy(self.model[2].state_dict())

    def after(self, step):
        if step == 8:
            self.model[2].load_state_dict(self.head)


class EmaAtEnd(Script):
    def after(self, step):
        for p in self.model.parameters():
            p.ema = getattr(p, "ema", p).lerp(p, 0.1)
            if step == self.num_steps:
                p.data = p.ema


class EmaWithinRound(EmaAtEnd):
    num_steps = 22


class Best(Script):
    num_steps, best = 28, 20

    def after(self, step):
        self.peer.log(accuracy=step)
        if step == self.best:
            self.state = copy.deepcopy(self.model.state_dict())
        if step == self.num_steps:
            self.model.load_state_dict(self.state)


class BestWithinRound(Best):
    best = 23


class UnloggedBest(Best):
    def after(self, step):
        self.peer.log = dict
        super().after(step)


class Langevin(Script):
    def update(self, step):
        self.optimiser.step()
        noise = torch.Generator().manual_seed(1000 + 2 * step + self.device)
        for p in self.model.parameters():
            p.data += 0.05 * torch.randn(p.shape, generator=noise)


class Reinitialised(Script):
    def after(self, step):
        if step == 8:
            self.model[2].reset_parameters()


class MoreSteps(Script):
    num_steps = 23


class StepsAlone(Script):
    """Device 0 leaves at a whole round, while the other still has a whole one before it."""

    def create(self):
        self.num_steps = 27 if self.device else 20
        return super().create()


class MoreIidSteps(StepsAlone):
    def labels(self):
        return torch.arange(16) % 4


class SameBatches(Script):
    def train(self, step):
        self.device = 0
        return super().train(step)


class WarmUp(Script):
    def update(self, step):
        self.optimiser.param_groups[0]["lr"] = 0.001 * max(0, step - 8)
        self.optimiser.step()


class Constrained(Script):
    def after(self, step):
        self.model[0].weight.clamp_(-0.01, 0.01)
        self.model[0].bias.mul_(0.999)
        self.model[2].weight.copy_(normalize(self.model[2].weight))


class NormsAndCaches(Script):
    def build(self):
        model = super().build().insert(1, nn.BatchNorm1d(16))
        nn.utils.parametrizations.spectral_norm(model[0])
        model.register_buffer("count", torch.tensor(0))
        model.register_buffer("growing", torch.zeros(0))
        model.register_buffer("filled", torch.zeros(3), persistent=False)
        return model

    def after(self, step):
        self.model.count += 1
        self.model.growing, self.model.filled = torch.ones(step), torch.ones(3)


class Bfloat16(Script):
    def build(self):
        return super().build().bfloat16()


FAULTS = {
    HeadOutside: "Adam's parameter 2 [4, 16], Adam's parameter 3 [4]: trained by an optimiser outside",
    LateOptimiser: "SGD's parameter 0",
    Codebook: "codebook: changed",
    UnsavedCodebook: "codebook: changed",
    Lookahead: "SlowWeights holds a copy",
    MasterWeights: "overwritten by the next step",
    TrainsCopy: "no step has changed",
    RestoresHead: "2.weight, 2.bias: the average is overwritten",
    Reinitialised: "the average is overwritten",
    EmaAtEnd: "overwritten after the last exchange",
    EmaWithinRound: "overwritten after the last exchange",
}


@pytest.mark.parametrize("script", FAULTS)
def test_fault_gets_one_warning(script):
    hooks = set(BEFORE_STEP.hooks)  # scripts that earlier tests have killed leave theirs
    (warning,) = warnings_of(script.run())
    assert FAULTS[script] in warning
    assert set(BEFORE_STEP.hooks) <= hooks


@pytest.mark.parametrize("script", [Script, Codebook, Lookahead, RestoresHead, BestWithinRound])
def test_gpu_gives_the_same_warnings(script):
    assert [FAULTS[script] in line for line in warnings_of(script.run(GPU))] == [True] * (script in FAULTS)


@pytest.mark.parametrize(
    "script",
    [
        HeadInList,
        ByHand,
        MoreSteps,
        MoreIidSteps,
        WarmUp,
        Constrained,
        NormsAndCaches,
        Bfloat16,
        UnloggedBest,
        Langevin,
    ],
)
def test_ordinary_script_gets_none(script):
    run = script.run()
    assert warnings_of(run) == []
    assert len({one.steps_hash for reports in run.reports.values() for one in reports} - {""}) == 2


@pytest.mark.parametrize(
    ("script", "sections"),
    [
        (Codebook, {"model": {"shared": ["codebook"]}}),
        (Codebook, {"model": {"local": ["codebook"]}}),
        (Unfrozen, {"model": {"shared": ["0.weight", "0.bias"]}}),
        (RestoresHead, {"model": {"local": ["2"]}}),
        (HeadOutside, {"aggregation": {"kind": "none"}}),
        (Script, {"aggregation": {"kind": "server"}}),
        (Script, {"radio": {"tx_power_dbm": -5}}),
    ],
)
def test_remedies_and_other_settings_get_none(script, sections):
    assert warnings_of(script.run(**sections)) == []


@pytest.mark.parametrize("sections", [{}, {"codec": {"kind": "int8"}}, {"local_steps": 1}])
def test_hashes_show_identical_steps(sections):
    found = DeviceWarnings()
    for device, reports in SameBatches.run(**sections).reports.items():
        found.compare_steps(device, reports[0].steps_hash)
    assert found.lines() == [f"devices 0, 1: {IDENTICAL_STEPS}"]


def test_last_report_has_the_score_of_a_restored_model_or_names_the_step():
    class Early(Script):
        def after(self, step):
            self.peer.log(**{"accuracy" if step <= 16 else "f1": 1})

    run = Best.run()
    last = run.reports[1][-1]
    assert (last.metrics, last.scored_after, warnings_of(run)) == ({"accuracy": 20}, {}, [])
    assert Early.run().reports[1][-1].scored_after == {"accuracy": 16}


@pytest.mark.parametrize(("skipped", "diverges"), [({2, 5, 6, 7, 8}, False), (range(2, 25), True)])
def test_skipped_steps_are_no_divergence_unless_they_go_on(skipped, diverges):
    class Skips(Script):
        num_steps = 24

        def train(self, step):
            return nan if step in skipped else super().train(step)

    assert any(report.diverged for report in Skips.run().reports[1]) == diverges


def test_wrapper_of_a_joined_module_is_found():
    from torch.testing._internal.distributed.fake_pg import FakeStore

    torch.distributed.init_process_group("fake", rank=0, world_size=2, store=FakeStore())
    try:
        wrapper = nn.parallel.DistributedDataParallel(nn.Linear(2, 2), init_sync=False)
        assert is_data_parallel(wrapper.module)
        assert not is_data_parallel(nn.Linear(2, 2))
    finally:
        torch.distributed.destroy_process_group()


def test_resized_parameter_is_refused_by_name():
    class Resized(Script):
        def after(self, step):
            self.model[0].bias = nn.Parameter(torch.zeros(1))

    with pytest.raises(HearsayError, match=r"0\.bias: its shape has changed"):
        Resized.run()


class Embedding(Script):
    def build(self):
        return nn.Embedding(20000, 4)

    def create(self):
        return torch.optim.AdamW(self.model.parameters(), 0.01)

    def train(self, step):
        self.model.zero_grad()
        self.model(torch.tensor(step + 50 * self.device)).sum().backward()
        self.optimiser.step()


class EqualSigns(Script):
    def update(self, step):
        for p in self.model.parameters():
            p.grad.fill_(2 ** (step * self.device))
        self.optimiser.step()


@pytest.mark.parametrize(
    ("script", "sections"),
    [
        (MoreIidSteps, {"devices": 6, "graph": {"kind": "random_neighbours", "fanout": 1}}),
        (Embedding, {}),
        (EqualSigns, {"local_steps": 1}),
    ],
)
def test_different_data_are_no_identical_steps(script, sections):
    reports = script.run(**sections).reports.values()
    assert not any(one.warnings for own in reports for one in own)
    assert len({own[0].steps_hash for own in reports}) == len(reports)


class DecayByHand(MoreIidSteps):
    def create(self):
        return torch.optim.SGD(self.model.parameters(), 0.1)

    def update(self, step):
        for p in self.model.parameters():
            p.data.mul_(0.98)
        self.optimiser.step()


@pytest.mark.parametrize("script", [DecayByHand, Constrained])
def test_scaling_overwrites_no_average(script):
    reports = script.run(local_steps=1).reports.values()
    assert not any(one.warnings for own in reports for one in own)


def test_old_score_is_named_although_the_sample_is_unchanged():
    class Early(Embedding):
        def create(self):
            return torch.optim.SGD(self.model.parameters(), 0.01)

        def after(self, step):
            if step == 8:
                self.peer.log(accuracy=1)

    assert Early.run().reports[1][-1].scored_after == {"accuracy": 8}


def test_optimiser_may_hold_lazy_and_sparse_parameters():
    class Unused(Script):
        def create(self):
            others = (nn.UninitializedParameter(), nn.Parameter(torch.eye(2).to_sparse()))
            return torch.optim.SGD([*self.model.parameters(), *others], 0.1)

    assert warnings_of(Unused.run()) == []
