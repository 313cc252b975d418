"""DeepSeek-V3: the measured cache, loss spikes, and the chain of stages."""

import runpy
from math import inf, nan
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch

import hearsay
from hearsay.language import SIZES, DeepSeek, initialise_
from hearsay.papers.comparison import EXPERIMENTS, Measured, Run
from hearsay.papers.comparisons.v3 import stages
from hearsay.papers.comparisons.v3.cache import PROMPT, bytes_per_token, generate
from hearsay.papers.comparisons.v3.paper import SHORT_ROUNDS, STAGES, TEXT
from hearsay.papers.comparisons.v3.stability import CONTROL, IDEAL, count_spikes, stability
from node.workloads.language.decoding import decode
from tests.support.fake_runs import experiments_of, fake_run, summary


def latent():
    model = DeepSeek(SIZES["tiny"])
    initialise_(model, torch.Generator().manual_seed(1))
    return model


def multi_head():
    return runpy.run_path(str(EXPERIMENTS / "plain_alternatives.py"))["multi_head"]()


def outcomes(comparison, runs):
    return [verdict.outcome for verdict in comparison.show(Measured(tuple(runs))).verdicts]


@pytest.mark.parametrize(("build", "values_per_layer"), [(latent, 24 + 16), (multi_head, 2 * 2 * 32)])
def test_cache_in_generation(build, values_per_layer):
    """The comparison measures the same memory, and writes the same text, as Hearsay's own decoder."""
    torch.manual_seed(1)
    model, prompts = build(), torch.tensor([list(PROMPT)])
    assert bytes_per_token(model) == bytes_per_token(model, decode) == 2 * values_per_layer * 4
    written = torch.stack(list(generate(model, prompts, 8)), 1)
    whole = model(torch.cat((prompts, written[:, :-1]), 1))
    assert torch.equal(whole[:, -8:].argmax(-1), written)


def test_memory_outside_the_cache_counts():
    model, kept = latent(), []
    model.layers[0].register_forward_hook(lambda _, inputs, output: kept.append(output))
    assert bytes_per_token(model) == bytes_per_token(latent()) + 4 * model.size.width


@pytest.mark.parametrize(
    ("losses", "expected"),
    [
        ([5, 4, 3, 2], (0, 0, 0)),
        ([5, 4, 4.05, 3], (0, 0, 0.05)),
        ([4, 6, 5, 4.05], (1, 0, 2)),
        ([4, 6, 3, 3.5], (2, 1, 2)),
        ([4, 4.06, 4.12, 4.18], (1, 1, 0.18)),  # a slow rise
        ([4, nan, 4.5, 3], (1, 0, inf)),
        ([nan, 4, 3, inf], (2, 1, inf)),
    ],
)
def test_spikes_of_one_device(losses, expected):
    steady = [9, 8, 7, 6]
    assert count_spikes(np.array([steady, losses], float).T) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("lossy", "control", "expected"),
    [
        ([4, 3, 2], [4, 9, 3], ["supported", "supported", "supported"]),
        ([4, 5, 2], [4, 3, 2], ["supported", "contradicted", "contradicted"]),
        ([4, 3], [4, 9, 3], ["contradicted", "contradicted", "supported"]),  # the device has stopped
    ],
)
def test_verdicts_on_stability(lossy, control, expected):
    comparison, runs = stability(TEXT, {"rounds": 3}, packet_losses=(0.5,), seeds=(1,)), []
    for (arm, _), experiment in experiments_of(comparison).items():
        losses = {IDEAL: [4, 3, 2], CONTROL: control}.get(arm, lossy)
        runs.append(fake_run(arm, Path("nowhere"), experiment, summary()))
        runs[-1].rounds = pd.DataFrame(
            {"round": number, "device": device, "bits_per_byte": loss}
            for device in range(experiment.devices)
            for number, loss in enumerate([4, 3, 2] if device else losses)
        )
    assert outcomes(comparison, runs) == expected


@pytest.mark.long
@pytest.mark.processes
def test_only_the_control_has_spikes(tmp_path):
    text = tmp_path / "text.txt"
    text.write_text("The quick brown fox jumps over the lazy dog. " * 300)
    small = {"devices": 2, "rounds": 4, "model.size": "pocket", "data.kind": "text", "data.file": text}
    comparison = stability(TEXT, SHORT_ROUNDS | small, packet_losses=(0.5,), seeds=(1,))
    fade = {"radio.snr_db": 0}  # so short a run would not meet a deep one by chance
    runs = [
        Run(arm.name, hearsay.run(TEXT, arm.settings | fade, out=tmp_path / f"{k}", progress=False).folder)
        for k, arm in enumerate(comparison.arms[1:])
    ]
    assert runs[0].summary.packets_lost > 0
    assert outcomes(comparison, runs) == ["supported"] * 3


def test_stages_start_from_each_other():
    comparison = stages.stages(STAGES, {}, seeds=(1,))
    found = {arm: one for (arm, _), one in experiments_of(comparison).items()}
    names = {comparison.run_name(arm, 1): arm.name for arm in comparison.arms}
    assert {
        arm: (one.task.kind, names.get(Path(one.model.start_from).name)) for arm, one in found.items()
    } == {
        stages.PRETRAINING: ("language", None),
        stages.BASE: ("solutions", stages.PRETRAINING),
        stages.TUNED: ("solutions", stages.PRETRAINING),
        stages.GRPO: ("grpo", stages.TUNED),
    }
    assert found[stages.BASE].training.local_steps == 0


@pytest.mark.parametrize(
    ("scores", "expected"),
    [
        ((0, 0.1, 0.5, 0.4), ["supported", "contradicted"]),
        ((0, 0.5, 0.1, 0.3), ["contradicted", "supported"]),
        ((0, 0.1, 0.5, 0.5), ["supported", "contradicted"]),  # GRPO has changed no answer
    ],
)
def test_verdicts_on_stages(monkeypatch, scores, expected):
    comparison = stages.stages(STAGES, {}, seeds=(1, 2))
    score = dict(zip((arm.name for arm in comparison.arms), scores, strict=True))
    runs = [
        fake_run(arm, Path("nowhere"), experiment, summary(score_mean=score[arm]))
        for (arm, _), experiment in experiments_of(comparison).items()
    ]
    monkeypatch.setattr(Run, "last", lambda run, metric: None)
    assert outcomes(comparison, runs) == expected
