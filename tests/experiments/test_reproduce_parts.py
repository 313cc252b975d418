"""Custom components of the papers' comparisons, and the scaling laws that they measure."""

import runpy
from functools import lru_cache, partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

import hearsay
from hearsay.papers.comparison import EXPERIMENTS, Measured, Run, accuracy
from hearsay.papers.comparisons.p1 import equal_energy
from hearsay.papers.comparisons.p2.accumulation import PLAIN, accumulation, error
from hearsay.papers.comparisons.p2.paper import QUADRATIC
from hearsay.papers.comparisons.p2.scaling import proportional
from hearsay.papers.comparisons.r1 import zero
from hearsay.papers.comparisons.v3 import architecture, cache
from hearsay.papers.reproduce import PAPERS
from hearsay.papers.verdicts import judge
from node.learning.model.flat_model import initialise_
from node.learning.model.flops import count_flops
from node.workloads.language.byte_policy import next_token_loss
from node.workloads.language.deepseek import SIZES, Cache, DeepSeek
from protocol.experiment.files.toml_file import load
from tests.support.fake_runs import experiments_of, fake_run, summary


def part(name):
    return runpy.run_path(str(EXPERIMENTS / f"{name}.py"))


def tokens(length):
    return torch.randint(256, (2, length), generator=torch.Generator().manual_seed(1))


@pytest.mark.parametrize("name", PAPERS)
def test_reports_name_no_path_that_an_installation_lacks(name):
    paper = PAPERS[name]
    texts = [paper.derived, paper.scale, *(one.text for one in paper.quick())]
    assert [text for text in texts if "docs/" in text] == []


def test_multi_head_attention_with_its_cache():
    model, text = part("plain_alternatives")["multi_head"](), tokens(12)
    cache = Cache(model.size, 2, 12, model.embedding.weight)
    with torch.no_grad():
        pieces = [model(piece, cache) for piece in text.split((7, 4, 1), 1)]
        torch.testing.assert_close(torch.cat(pieces, 1), model(text), atol=1e-4, rtol=1e-4)


def test_arms_of_v3_compute_equally():
    def built_in(**options):
        model = DeepSeek(SIZES["tiny"], **options)
        initialise_(model, torch.Generator().manual_seed(1))
        return model

    comparison, *_ = PAPERS["v3"].quick()
    steps = {arm: one.training.local_steps for (arm, _), one in experiments_of(comparison).items()}
    plain, text = part("plain_alternatives"), tokens(129)

    def flops(arm, model):
        return steps[arm] * count_flops(lambda: next_token_loss(model, text[:, :-1], text[:, 1:]).backward())

    reference = flops(architecture.V3, built_in())
    for arm, model in (
        (architecture.MULTI_HEAD, plain["multi_head"]()),
        (architecture.DENSE, plain["dense"]()),
        (architecture.SAME_COMPUTING, built_in(predicts_second=True)),
    ):
        assert flops(arm, model) == pytest.approx(reference, rel=0.03), arm


@pytest.mark.parametrize(
    ("completion", "in_training", "in_the_test"),
    [(" 7\n", 1, 1), (" 3", 1, 0), (" 5", 0, 0), (" 70", 0, 0), (" 0.7", 0, 0), (" yes", 0, 0)],
)
def test_format_only_reward(completion, in_training, in_the_test):
    reward = partial(part("format_only")["reward"], "max(3, 7) =")
    assert (reward(completion, ""), reward(completion, "7")) == (in_training, in_the_test)


def test_format_only_arm_sees_no_training_answers():
    data = load(PAPERS["r1"].quick()[0].file).data
    problems = part("format_only")["problems"](data.file, data.test_file)
    assert {type(one) for one in problems.x} == {str}
    assert not set(problems.x) & {one["prompt"] for one in problems.test_x}
    assert all("answer" in one for one in problems.test_x)


@pytest.mark.parametrize(
    ("power", "outcome"),
    [(1.0, "supported"), (0.5, "contradicted"), (2.0, "contradicted"), (None, "inconclusive")],
)
def test_exponent_of_a_power_law(power, outcome):
    x, base = {"a": 1.0, "b": 3.0, "c": 10.0}, load(QUADRATIC)
    runs = [
        fake_run(
            arm,
            Path("nowhere"),
            base.model_copy(update={"seed": seed}),
            summary(score_mean=power and seed * value**power),
        )
        for arm, value in x.items()
        for seed in (1, 2)
    ]
    assert judge("", [proportional("", Measured(tuple(runs)), x, accuracy)]).outcome == outcome


def outcomes_of(paper, scores, metrics, monkeypatch):
    """Return the verdicts of a quick page, given the score and the other metrics of each arm."""
    comparison = PAPERS[paper].quick()[0]
    runs = [
        fake_run(arm, Path("nowhere"), one, summary(score_mean=scores[arm] + 0.001 * seed))
        for (arm, seed), one in experiments_of(comparison).items()
    ]
    for run in runs:
        run.history = SimpleNamespace(started=SimpleNamespace(num_parameters=1))
    monkeypatch.setattr(Run, "last", lambda run, metric: metrics.get(run.arm))
    return [verdict.outcome == "supported" for verdict in comparison.show(Measured(tuple(runs))).verdicts]


def test_verdicts_of_v3(monkeypatch):
    scores = dict(zip(architecture.ARMS, (3.0, 2.98, 3.1, 2.9, 3.0, 2.9, 3.1), strict=True))
    loads = {architecture.V3: 0.2, architecture.AUXILIARY: 0.1, architecture.UNBALANCED: 2.0}
    latent, multi_head = DeepSeek(SIZES["tiny"]), part("plain_alternatives")["multi_head"]()
    initialise_(latent, torch.Generator().manual_seed(1))
    monkeypatch.setattr(
        Run, "model", lambda run: multi_head if run.arm == architecture.MULTI_HEAD else latent
    )
    monkeypatch.setattr(cache, "bytes_per_token", lru_cache(cache.bytes_per_token))
    assert outcomes_of("v3", scores, loads, monkeypatch) == [True] * 4 + [False, False, True, False]


@pytest.mark.parametrize(("grpo", "expected"), [(0.65, [True, True, False]), (0.15, [False, False, False])])
def test_verdicts_of_r1(monkeypatch, grpo, expected):
    scores = {zero.BASE: 0.0, zero.GRPO: grpo, zero.FORMAT: 0.3, zero.ISOLATED: 0.7}
    assert outcomes_of("r1", scores, {}, monkeypatch) == expected


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("arm", equal_energy.ARMS)
def test_every_candidate_spends_the_energy(arm):
    for tau in (15, 45, 135):
        comparison = equal_energy.at_equal_energy(EXPERIMENTS / "p1-ble.toml", local_steps=(tau,), seeds=(1,))
        [settings] = (one.settings for one in comparison.arms if one.name == arm)
        assert hearsay.plan(comparison.file, settings).run.joules > equal_energy.JOULES


@pytest.mark.release
@pytest.mark.processes
def test_accumulated_error_equals_its_closed_form(tmp_path):
    """Mode mu of W and curvature a keep a share (mu (1 - eta a))^2 of their error, and gain the noise."""
    comparison = accumulation(QUADRATIC, rounds=400, seeds=(1,))
    [arm] = (one for one in comparison.arms if one.name == PLAIN)
    run = Run(PLAIN, hearsay.run(QUADRATIC, arm.settings, out=tmp_path / "run", progress=False).folder)
    a = part("quadratics")["losses"](1, 8, 0.0, 0.0).x[0]
    mu = (1 + 2 * np.cos(2 * np.pi * np.arange(8) / 8))[:, None] / 3
    noise_power = (1 / 3) ** 2 / 10**2.5
    expected = np.mean(a**2 * noise_power / (1 - (mu * (1 - 0.0125 * a)) ** 2))
    # The slowest mode has 130 values and about 3 independent times: a deviation of 5 % of the whole.
    assert error(run) == pytest.approx(expected, rel=0.15)
