"""The second paper: equal resources of both schemes, and verdicts on upper bounds."""

import runpy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import hearsay
from coordinator.network.network import lay_out
from hearsay.papers.comparison import EXPERIMENTS, Measured, Run
from hearsay.papers.comparisons.p2 import accumulation, bounds, complexity, schemes, success
from hearsay.papers.comparisons.p2.paper import FOUR_DEVICES, PAPER, QUADRATIC
from hearsay.papers.comparisons.p2.scaling import SCORE
from hearsay.papers.pilot import pilot_of
from hearsay.papers.reproduce import reproduce
from protocol.link.access.medium_access import plan_turns
from protocol.link.channel import frame_layout
from tests.support.fake_runs import experiments_of, fake_run, summary

NUM_PARAMETERS = 3866


def both_schemes(**options):
    usual = {
        "num_parameters": NUM_PARAMETERS,
        "channels": (schemes.WEAK, schemes.STRONG),
        "seeds": (1, 2),
        "has_pilot": False,
    }
    return schemes.digital_against_analog(EXPERIMENTS / "p2-digits.toml", FOUR_DEVICES, **(usual | options))


def fake_runs(comparison, changes=lambda arm: {}):
    return [
        fake_run(arm, Path("nowhere"), one, summary(**changes(arm)))
        for (arm, _), one in experiments_of(comparison).items()
    ]


def outcomes(comparison, runs):
    return [verdict.outcome for verdict in comparison.show(Measured(tuple(runs))).verdicts]


def test_all_candidates_have_the_same_airtime_and_local_steps():
    candidates = experiments_of(pilot_of(both_schemes(channels=schemes.CHANNELS, has_pilot=True)))
    airtimes_s = []
    for one in candidates.values():
        turns = plan_turns(
            one, frame_layout(one, NUM_PARAMETERS), num_colours=4, max_degree=2, slowest="bpsk"
        )
        airtimes_s.append(one.rounds * turns.superframe_s)
    assert max(airtimes_s) / min(airtimes_s) < 1.001  # rates have four decimals
    assert len({one.rounds * one.training.local_steps for one in candidates.values()}) == 1
    assert {one.radio.kind for one in candidates.values()} == {"digital", "analog"}


@pytest.mark.processes
@pytest.mark.parametrize(
    ("channel", "model", "num_parameters"),
    [
        (schemes.STRONG, {}, NUM_PARAMETERS),
        (schemes.NO_FADING, {"model.kind": "mlp", "model.hidden": [208]}, 16_026),
    ],
    ids=["quick page", "no fading"],
)
def test_ledgers_of_both_schemes_agree(tmp_path, channel, model, num_parameters):
    """Each channel has the model size of its page, since the share of side information depends on it."""
    comparison = both_schemes(channels=(channel,), num_parameters=num_parameters)
    small = {"data.max_samples": 200, "training.batch_size": 4, **model}
    digital, analog = (
        Run(
            arm.name,
            hearsay.run(
                comparison.file, {**arm.settings, **small}, out=tmp_path / f"{k}", progress=False
            ).folder,
        )
        for k, arm in enumerate(comparison.arms[len(schemes.REFERENCES) :])
    )
    assert digital.summary.num_parameters == num_parameters
    for name, resource in schemes.RESOURCES.items():
        assert resource(analog) == pytest.approx(resource(digital), rel=schemes.SLACK), name


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ({}, ["supported", "supported"]),
        ({"joules_tx": 1.3}, ["contradicted", "supported"]),
        ({"devices_diverged": {0: 3}}, ["supported", "contradicted"]),
    ],
)
def test_verdicts_on_both_schemes(fault, expected):
    def changes(arm):
        usual = {"air_s": 9.0, "joules_tx": 1.0, "joules": 3.0, "score_mean": 0.6}
        special = {
            "analog, Rayleigh, 0 dB": {"score_mean": 0.7},
            "analog, Rayleigh, 20 dB": {"score_mean": 0.5, **fault},
        }
        return usual | special.get(arm, {})

    tuned, untuned = both_schemes(has_pilot=True), both_schemes()
    assert outcomes(tuned, fake_runs(tuned, changes)) == [*expected, "supported", "contradicted"]
    assert outcomes(untuned, fake_runs(untuned, changes)) == expected


def test_quick_page_gives_no_verdict_on_the_accuracy_of_untuned_schemes():
    [comparison] = PAPER.comparisons(quick=True, only=["schemes-digits"])
    runs = fake_runs(comparison, lambda arm: {"air_s": 9.0, "joules_tx": 1.0, "joules": 3.0})
    shown = comparison.show(Measured(tuple(runs)))
    assert not [verdict for verdict in shown.verdicts if "accura" in verdict.claim]
    assert "accuracy gets no verdict" in shown.caption


def test_both_schemes_tune_their_step_among_equally_many_candidates():
    arms = both_schemes(channels=schemes.CHANNELS, has_pilot=True).arms[len(schemes.REFERENCES) :]
    assert {len(arm.candidates) for arm in arms} == {8}
    for arm in arms:
        one_bit = [one for one in arm.candidates if one.get("codec.bits", 1) == 1]
        assert {one["aggregation.step"] for one in one_bit} >= {0.7, 1.0}


def test_no_candidate_exceeds_the_capacity_of_a_channel_without_fading():
    comparison = both_schemes(channels=(schemes.NO_FADING,), has_pilot=True, num_parameters=19_786)
    [digital] = [arm for arm in comparison.arms if arm.name.startswith(schemes.DIGITAL)]
    assert 0.9 < max(one["radio.spectral_efficiency"] for one in digital.candidates) <= 1


@pytest.mark.parametrize(("num_models", "expected"), [(1, "supported"), (2, "inconclusive")])
def test_verdicts_are_corrected_for_all_cells(num_models, expected):
    """The gains have t = 5.2 with two degrees of freedom; one cell needs 4.3, and two need 6.2."""
    comparison = both_schemes(
        channels=(schemes.WEAK,), seeds=(2, 3, 4), num_models=num_models, has_pilot=True
    )
    usual = {"air_s": 9.0, "joules_tx": 1.0, "joules": 3.0}
    runs = [
        fake_run(arm, Path("nowhere"), one, summary(**usual, score_mean=0.6 + seed / 100 * ("analog" in arm)))
        for (arm, seed), one in experiments_of(comparison).items()
    ]
    assert outcomes(comparison, runs)[-1] == expected


@pytest.mark.parametrize("graph", complexity.WEIGHTS)
def test_weights_in_the_rounds_of_the_bound(graph):
    network = lay_out(hearsay.load_experiment(QUADRATIC, {"graph.kind": graph}))
    np.testing.assert_allclose(complexity.WEIGHTS[graph], network.weights.toarray(), atol=1e-12)


@pytest.mark.parametrize("seed", range(201, 206))
def test_constants_hold_and_the_target_needs_descent_and_mixing(seed):
    data = runpy.run_path(str(EXPERIMENTS / "quadratics.py"))["losses"](seed, 8, 1.0, complexity.GAP)
    a, minima, constants = data.x[0], data.y, complexity.CONSTANTS
    away = len(a) ** -0.5 - minima.mean(axis=0)
    heterogeneity = np.square(a * (minima - minima.mean(axis=0))).sum(axis=1).mean()
    assert a.max() <= constants.smoothness
    assert (a * away**2).sum() / 2 <= constants.initial_gap
    assert 2.5 * complexity.EPS < heterogeneity <= constants.heterogeneity  # where isolated devices end
    assert np.square(a * away).sum() > 1.9 * complexity.EPS


def with_scores(runs, scores):
    for run in runs:
        values = scores(run)
        run.rounds = pd.DataFrame({"round": range(len(values)), SCORE: values, "bytes_sent": 1})
    return runs


@pytest.mark.parametrize(("first", "expected"), [(0.55, "supported"), (0.65, "contradicted")])
def test_complexity_is_judged_by_the_mean_over_the_rounds(first, expected):
    """All arms need equally many rounds, so the exponent is 0, which no upper bound forbids."""
    comparison = complexity.complexity(
        QUADRATIC, successes=(0.8, 0.4), promised_at=0.8, target=0.01, seeds=(1, 2)
    )
    runs = with_scores(fake_runs(comparison), lambda run: [first if "torus" in run.arm else 0.1, 0.0])
    assert outcomes(comparison, runs) == [expected]


def bounds_and_success(successes, snrs_db, seeds):
    common = {"promised_at": 0.8, "seeds": seeds}
    return (
        bounds.gradients_against_bounds(QUADRATIC, successes=successes, snrs_db=snrs_db, **common),
        success.target_over_success(QUADRATIC, successes=successes, **common),
    )


def test_bounds_by_hand():
    """(15) and (24) of docs/theory.md with the constants of the quadratics, and delta = 1."""
    comparison, _ = bounds_and_success((1.0,), (0,), seeds=(1, 2))
    eta, rounds = (comparison.arms[0].settings[key] for key in ("training.learning_rate", "rounds"))
    b2 = 2 * 0.55 * 0.78**2 / (eta * rounds) + (1.5 * eta) ** 2 * 80 * 1.2
    b3 = b2 + (1 / 8) ** 2 * (1.5 / (eta * 8) + 20 / 7 * 1.5**2)
    runs = with_scores(fake_runs(comparison), lambda run: [0.1])
    table = comparison.show(Measured(tuple(runs))).table
    assert [float(row[2].split(" ± ")[0]) for row in table.rows] == pytest.approx([b2, b3], rel=0.01)


@pytest.mark.parametrize("quick", [True, False])
def test_untrained_models_exceed_every_bound_and_the_target(quick):
    losses = runpy.run_path(str(EXPERIMENTS / "quadratics.py"))["losses"]

    def at_the_start(run):
        data = losses(run.seed, 8, 1.0, complexity.GAP)
        return [np.square(data.x[0] * (data.x.shape[1] ** -0.5 - data.test_y[0])).sum()]

    for comparison in PAPER.comparisons(quick=quick, only=["bounds", "success"]):
        runs = with_scores(fake_runs(comparison), at_the_start)
        assert set(outcomes(comparison, runs)) == {"contradicted"}


@pytest.mark.parametrize(("missed_at", "expected"), [("p = 0.1", "supported"), ("p = 0.464", "contradicted")])
def test_p_min_promises_nothing_below_it(missed_at, expected):
    _, comparison = bounds_and_success((1.0, 0.1), (), seeds=(1, 2))
    assert [arm.name for arm in comparison.arms] == ["p = 1", "p = 0.464", "p = 0.1"]
    runs = with_scores(fake_runs(comparison), lambda run: [0.31 if run.arm == missed_at else 0.29])
    assert outcomes(comparison, runs) == [expected]


def without_working_links(arm):
    """Every digital packet has bit errors, and analog senders almost never have the gain that they need."""
    silent = {"radio.fading": "rayleigh", "radio.analog.gain_threshold": 9}
    broken = silent if arm.name.startswith("analog") else {"radio.ber": 0.02}
    return replace(arm, settings={**arm.settings, **broken})


@pytest.mark.processes
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param(without_working_links, "contradicted", id="broken"),
        pytest.param(lambda arm: arm, "supported", id="working", marks=pytest.mark.release),
    ],
)
def test_verdicts_on_b2_b3_and_p_min_depend_on_the_links(tmp_path, change, expected):
    comparisons = bounds_and_success((0.464,), (20,), seeds=(201, 202))
    page = reproduce(
        [replace(one, arms=tuple(map(change, one.arms))) for one in comparisons], tmp_path, jobs=1
    )
    assert not page.failures
    assert [verdict.outcome for one in page.sections for verdict in one.shown.verdicts] == [expected] * 3


@pytest.mark.parametrize(("share", "expected"), [(0.01, "supported"), (1.1, "contradicted")])
def test_accumulated_error_is_judged_against_its_bound(monkeypatch, share, expected):
    comparison = accumulation.accumulation(QUADRATIC, rounds=2, seeds=(1, 2))
    monkeypatch.setattr(
        accumulation, "mixing_weights", lambda run: complexity.WEIGHTS[run.experiment.graph.kind]
    )

    def scores(run):
        return [0.0, accumulation._bound(run) * (share if run.arm == accumulation.COMPLETE else 0.5)]

    assert outcomes(comparison, with_scores(fake_runs(comparison), scores)) == [
        "supported",
        "supported",
        expected,
    ]


def test_loss_threshold_pairs_both_models_with_both_data_sets():
    pairings = {}
    for comparison in PAPER.full():
        if comparison.name.startswith("loss-threshold-"):
            experiment = hearsay.load_experiment(comparison.file, comparison.arms[0].settings)
            pairings[comparison.name] = experiment.model.kind, experiment.data.kind
    assert pairings == {
        "loss-threshold-fashion-mnist": ("cnn", "fashion_mnist"),
        "loss-threshold-fashion-mnist-vit": ("vit", "fashion_mnist"),
        "loss-threshold-cifar10": ("vit", "cifar10"),
        "loss-threshold-cifar10-cnn": ("cnn", "cifar10"),
    }
