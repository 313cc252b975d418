"""Pilots: the choice among candidates, and what follows if their runs fail or are interrupted."""

from dataclasses import replace
from math import nan
from pathlib import Path

import pytest

import hearsay
from hearsay.papers.comparison import EXPERIMENTS, Arm, Comparison, Measured, Pilot, accuracy
from hearsay.papers.pilot import pilot_of, pilot_table, tuned
from hearsay.papers.reproduce import reproduce
from tests.support.fake_runs import experiments_of, fake_run, summary


def comparison_of(*, higher_is_better=True):
    candidates = [{"rounds": rounds} for rounds in (1, 2, 3)]
    return Comparison(
        name="one",
        title="",
        text="",
        file=EXPERIMENTS / "p2-digits-softmax.toml",
        arms=(Arm.tuned("a", {"devices": 3}, candidates), Arm.tuned("b", {}, candidates[:1])),
        seeds=(1,),
        show=lambda measured: None,
        pilot=Pilot((11, 12), "accuracy", accuracy, higher_is_better),
    )


@pytest.mark.parametrize(
    ("scores", "higher_is_better", "best"),
    [
        ({1: (0.1, 0.2), 2: (0.9, 0.1), 3: (0.6, 0.6)}, True, 3),
        ({1: (0.3, 0.3), 2: (0.4, 0.1), 3: (0.6, 0.6)}, False, 2),
        ({1: (nan, 0.9), 2: (0.2, 0.2), 3: (None, 0.9)}, True, 2),
        ({1: (nan, 0.1), 2: (0.2, 0.2), 3: (None, 0.1)}, False, 2),
    ],
)
def test_best_candidate(scores, higher_is_better, best):
    comparison = comparison_of(higher_is_better=higher_is_better)
    runs = [
        fake_run(arm, Path("nowhere"), one, summary(score_mean=scores[one.rounds][seed - 11]))
        for (arm, seed), one in experiments_of(pilot_of(comparison)).items()
    ]
    assert len(runs) == 6  # a single candidate needs none
    measured = Measured(tuple(runs))
    assert tuned(comparison, measured).arms == (
        Arm("a", {"devices": 3, "rounds": best}),
        Arm("b", {"rounds": 1}),
    )
    assert [row[1] for row in pilot_table(comparison, measured).rows if row[3]] == [f"rounds={best}"]


@pytest.mark.parametrize(("num_failed", "started"), [(5, ["pilot"]), (6, ["pilot", "points"])])
def test_comparison_starts_when_its_pilot_has_ended(tmp_path, monkeypatch, num_failed, started):
    """The other runs of the pilot were interrupted."""
    calls = []

    def fail(experiments, *, out, jobs):
        calls.append(out.name)
        return hearsay.Runs({}, dict.fromkeys(list(experiments)[:num_failed], "no memory"))

    monkeypatch.setattr(hearsay, "run_all", fail)
    page = reproduce([comparison_of()], tmp_path, jobs=1)
    assert calls == started
    assert (page.num_finished, page.num_runs) == (0, 8)
    assert sum("pilot" in name for name in page.failures) == num_failed


def test_arms_as_stages_of_a_chain(tmp_path):
    rates = [{"training.learning_rate": rate} for rate in (0.1, 0.2, 0.3)]
    arms = (
        Arm("base"),
        Arm("control").after("base"),
        Arm.tuned("next", {}, rates).after("base"),
        Arm.tuned("last", {}, rates).after("next"),
    )
    comparison = replace(comparison_of(), arms=arms)

    def starts(one):
        found = {name: settings for name, (_, settings) in one.experiments(tmp_path).items()}
        assert {settings.get("model.start_from") for settings in found.values()} < {
            None,
            *(tmp_path / name for name in found),
        }
        return [Path(settings.get("model.start_from", "")).name for settings in found.values()]

    assert starts(tuned(comparison, Measured(()))) == ["", *["one,base,seed=1"] * 2, "one,next,seed=1"]
    middle = "one-pilot,next-learning-rate=0.2,seed=12"
    assert starts(pilot_of(comparison))[7:] == ["", *["one-pilot,base,seed=12"] * 3, *[middle] * 3]
