"""The stages of DeepSeek-R1 as a comparison: its reward, its count of operations, and its verdicts."""

from pathlib import Path
from types import SimpleNamespace

import pandas as pd
import pytest
from rich.console import Console

from hearsay.papers.comparison import Measured, Run
from hearsay.papers.comparisons.r1 import arms, radio, stages
from hearsay.papers.comparisons.r1.paper import STAGES
from hearsay.papers.page.table import print_page
from hearsay.papers.reproduce import Reproduced, Section, reproduce
from node.workloads.language.problems import Problem
from node.workloads.language.rewards import create_reward
from tests.support.fake_runs import experiments_of, fake_run, summary


def comparison_of(settings, *, scale=1, seeds=(1, 2)):
    return stages.stages_on_sums(STAGES, settings, scale=scale, has_pilot=False, seeds=seeds)


def test_only_the_result_is_rewarded():
    problem = Problem("4+1+4=", "<5 9>9", "<5 9>9\n")
    completions = ("<5 9>9\n", "<>9\n", "9", "<5 9>8\n", "<>8\n")
    for experiment in experiments_of(comparison_of({}, seeds=(1,))).values():
        reward = create_reward(experiment.task)
        assert [reward(problem, one) for one in completions] == [1, 1, 1, 0, 0]


@pytest.mark.parametrize(
    ("scores", "length", "expected"),
    [
        ((0.3, 0.4, 0.9, 0.8, 0.7, 0.4, 0.8, 0.7), 11, [True, True, True, False, True]),
        ((0.6, 0.8, 0.5, 0.7, 0.9, 0.4, 0.8, 0.9), 5, [False, False, False, True, False]),
    ],
)
def test_verdicts(scores, length, expected):
    comparison, runs = comparison_of({}), []
    for (arm, seed), experiment in experiments_of(comparison).items():
        score = scores[stages.ARMS.index(arm)] + 0.001 * seed
        run = fake_run(
            arm, Path("nowhere"), experiment, summary(score_mean=score, devices=2, compute_air_s=1)
        )
        run.history = SimpleNamespace(started=SimpleNamespace(flops_per_sample=2e6))
        run.rounds = pd.DataFrame(
            [
                {
                    "device": 0,
                    "round": 0,
                    "accuracy": score,
                    "length_bytes": length if arm == stages.GRPO else 5,
                }
            ]
        )
        runs.append(run)
    measured = Measured(tuple(runs))
    assert [one.outcome == "supported" for one in comparison.show(measured).verdicts] == expected
    # Each stage has 2 x 500 samples, and the teacher's 1,500 completions count as 500 more.
    assert list(stages.computing_ratios(measured).values()) == pytest.approx([1 / 2, 1 / 2, 1 / 1.5])
    for arm in (stages.BASE, stages.COLD_GRPO):  # a page is also written if runs have failed
        shown = comparison.show(Measured(tuple(run for run in runs if run.arm != arm)))
        assert "inconclusive" in [one.outcome for one in shown.verdicts]


def num_samples(experiment):
    """Return the samples that all devices train on; each of GRPO's two forward passes counts a third."""
    steps = experiment.training.local_steps
    per_round = steps * experiment.training.batch_size
    if experiment.task.kind == "grpo":
        per_round = experiment.task.prompts * experiment.task.completions * (steps + 2 / 3)
    return experiment.devices * experiment.rounds * per_round


@pytest.mark.parametrize("difficulty", [arms.EASY, arms.HARD], ids=lambda one: one.name)
def test_controls_compute_as_much_as_their_methods(difficulty):
    comparison = stages.stages_on_sums(
        STAGES, {}, scale=1, has_pilot=False, seeds=(1,), difficulty=difficulty
    )
    experiments = {arm: one for (arm, _), one in experiments_of(comparison).items()}
    samples = {arm: num_samples(one) for arm, one in experiments.items()}
    teacher_cost = 550 / 352 / 3  # a forward pass of the large model, in training samples of the small one
    teaching = teacher_cost * experiments[arms.DISTILLED].data.max_samples
    assert samples[arms.GRPO] == pytest.approx(samples[arms.COLD] + samples[arms.COLD_GRPO], rel=0.01)
    assert samples[arms.SMALL_GRPO] == pytest.approx(samples[arms.DISTILLED] + teaching, rel=0.01)
    assert experiments[arms.BASE].data.shown == experiments[arms.SMALL].data.shown == difficulty.shown


@pytest.mark.parametrize(("difficulty", "selects"), [(arms.EASY, True), (arms.HARD, False)])
def test_only_the_easy_page_says_that_grpo_selects_the_steps(difficulty, selects):
    comparison = stages.stages_on_sums(
        STAGES, {}, scale=1, has_pilot=False, seeds=(1,), difficulty=difficulty
    )
    assert ("GRPO selects them" in " ".join(comparison.show(Measured(())).notes)) == selects


def test_four_devices_share_the_samples_of_one_and_continue_their_own_chain():
    experiments = experiments_of(radio.chain_over_radio(STAGES, {}, scale=1, seeds=(1,)))
    for stage in radio.CHAIN:
        alone = experiments[f"one device: {stage}", 1]
        together = experiments[f"four devices: {stage}", 1]
        assert (alone.devices, together.devices) == (1, 4)
        assert num_samples(together) == pytest.approx(num_samples(alone))
    assert "four-devices-small-pre-training" in together.model.start_from
    assert "four-devices-cold-start-and-GRPO" in together.task.teacher


def test_a_comparison_without_claims_prints_its_measurements(capsys):
    comparison = radio.chain_over_radio(STAGES, {}, scale=1, seeds=(1,))
    runs = [
        fake_run(arm, Path("nowhere"), experiment, summary(score_mean=0.125 * experiment.devices))
        for (arm, _), experiment in experiments_of(comparison).items()
    ]
    section = Section(comparison, comparison.show(Measured(tuple(runs))), 10, 1.0, "")
    print_page(Reproduced((section,), {}, {}, 10, 10, 0, 1.0), Path("index.html"), Console())
    printed = " ".join(capsys.readouterr().out.split())
    assert "10 of 10 runs finished" in printed
    assert "four devices: small, distilled │ 0.5" in printed
    assert "verdict" not in printed


@pytest.mark.long
@pytest.mark.processes
def test_chains_run_and_are_counted(tmp_path):
    comparison = comparison_of({"data.terms": 2, "data.max_test_samples": 8}, scale=0.05, seeds=(1,))
    page = reproduce([comparison], tmp_path, jobs=1)
    assert not page.failures
    gflop = {row[0]: float(row[3]) for row in page.sections[0].shown.table.rows}
    runs = {
        arm.name: Run(arm.name, tmp_path / "points" / comparison.run_name(arm, 1)) for arm in comparison.arms
    }
    student = runs[stages.DISTILLED].experiment
    assert Path(student.model.start_from) == runs[arms.SMALL].folder
    assert Path(student.task.teacher) == runs[stages.COLD_GRPO].folder
    large, small = (runs[arm].history.started.flops_per_sample / 1e9 for arm in (stages.BASE, arms.SMALL))
    assert gflop[stages.BASE] == pytest.approx(8 * 5 * 64 * large, rel=0.01)
    # A round has two steps on 64 completions, and two forward passes: to draw them, and for probabilities.
    assert gflop[stages.SMALL_GRPO] == pytest.approx(2 * 64 * (2 + 2 / 3) * small, rel=0.01)
