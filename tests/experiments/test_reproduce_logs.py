"""Comparisons that read logs and models, here of fake runs: final accuracies, budgets and gradients."""

from math import inf

import pytest

from coordinator.results.folder.run_folder import SUMMARY, write_whole
from coordinator.results.history.history import history
from coordinator.results.log.events import Ended, Left, Started
from coordinator.results.log.parts import EVENTS
from coordinator.results.summary.summary import summarise
from hearsay.papers.comparison import EXPERIMENTS, Measured
from hearsay.papers.comparisons.p1.adaptive import adaptive_against_fixed
from hearsay.papers.comparisons.p1.budgets import Candidates, over_budgets
from hearsay.papers.comparisons.p1.equal_energy import accuracy_at
from hearsay.papers.comparisons.p2.loss_threshold import loss_threshold
from hearsay.papers.reproduce import RUNS, reproduce
from protocol.experiment.files.toml_file import dump, load
from protocol.host.storage.run_files import EXPERIMENT
from tests.support.builders import make_cost, make_report
from tests.support.fake_runs import experiments_of, fake_run

DIGITS = EXPERIMENTS / "p1-digits.toml"
SEEDS = (1, 2, 3)


def run_of(folder, arm, experiment, reports, left=()):
    """Write the log of a run, and return the run; devices in `left` leave after their last report."""
    rounds = [0] * experiment.devices
    for report in reports:
        rounds[report.device] += 1
    started = Started(
        run_id="r",
        num_parameters=2,
        payload_bytes=8,
        pids=(1,) * experiment.devices,
        num_samples=(1,) * experiment.devices,
        positions_m=((0, 0),) * experiment.devices,
        edges=(),
        startup_wall_s=0.0,
    )
    gone = [Left(device=device, rounds=rounds[device], reason="cost") for device in left]
    ended = Ended(how="finished", rounds=tuple(rounds), wall_s=1.0)
    events = [started, *reports, *gone, ended]
    folder.mkdir(parents=True)
    (folder / EVENTS).write_text("".join(event.model_dump_json() + "\n" for event in events))
    return fake_run(arm, folder, experiment, summarise(history(events), experiment, [], folder))


def ends(accuracies):
    """Return reports of devices, each with a number of rounds and a final accuracy."""
    return [
        make_report(device, round_, run_id="r", accuracy=accuracy if round_ == rounds - 1 else None)
        for device, (rounds, accuracy) in enumerate(accuracies)
        for round_ in range(rounds)
    ]


def fake_runs(tmp_path, comparison, fake_reports):
    runs = [
        run_of(tmp_path / f"{arm}-{seed}", arm, experiment, *fake_reports(arm, experiment, seed))
        for (arm, seed), experiment in experiments_of(comparison).items()
    ]
    return Measured(tuple(runs))


# Five devices leave after two rounds; the others continue alone and become less or more accurate.
@pytest.mark.parametrize(
    ("adaptive", "alone", "better_end", "expected"),
    [
        (0.85, 0.3, "all until the first has to leave", "contradicted"),
        (0.95, 0.3, "all until the first has to leave", "supported"),
        (0.92, 0.96, "each until its own budget is spent", "contradicted"),
    ],
)
def test_better_end_of_fixed_local_steps(tmp_path, adaptive, alone, better_end, expected):
    comparison = adaptive_against_fixed(DIGITS, rounds=(8,), local_steps=(5,), seeds=SEEDS)

    def fake_reports(arm, experiment, seed):
        if arm == "adaptive":
            return (ends([(8, adaptive + 0.001 * seed)] * 10),)
        return ends([(2, 0.9)] * 5 + [(9, alone)] * 5), range(10)

    best, *_ = comparison.show(fake_runs(tmp_path, comparison, fake_reports)).verdicts
    assert f"({better_end})" in best.claim
    assert best.outcome == expected


def test_exceeded_budget(tmp_path):
    comparison = adaptive_against_fixed(DIGITS, rounds=(8,), local_steps=(5,), seeds=(1,))
    budgets = load(DIGITS).budget.joules

    def fake_reports(arm, experiment, seed):
        spent = [
            make_cost(compute_j=share * budget)
            for share, budget in zip((1.001, *[0.5] * 9), budgets, strict=True)
        ]
        return ([make_report(d, 0, run_id="r", accuracy=0.5, cost=spent[d]) for d in range(10)],)

    *_, kept = comparison.show(fake_runs(tmp_path, comparison, fake_reports)).verdicts
    assert (kept.outcome, kept.finding) == ("contradicted", "2 violated budgets in 2 runs")


def test_verdict_for_each_kind_of_budget(tmp_path):
    comparison = over_budgets(DIGITS, {0.5: Candidates((5,), (5,))}, seeds=SEEDS)
    budgets = {arm: one.budget for (arm, _), one in experiments_of(comparison).items()}
    half = [joules / 2 for joules in load(DIGITS).budget.joules]
    for kind, joules, seconds in (("energy", half, inf), ("time", inf, 15), ("energy and time", half, 15)):
        adaptive, fixed = (budgets[f"{arm}, {kind} x 0.5"] for arm in ("adaptive", "fixed"))
        assert adaptive == fixed
        assert (fixed.joules, fixed.seconds) == (pytest.approx(joules), seconds)

    def fake_reports(arm, experiment, seed):
        gain = {"adaptive, energy x 0.5": 0.1, "adaptive, time x 0.5": -0.1}.get(arm, 0.0)
        noise = 0.01 * (seed - 2) * arm.startswith("adaptive")
        return (ends([(2, 0.5 + gain + noise)] * 10),)

    verdicts = comparison.show(fake_runs(tmp_path, comparison, fake_reports)).verdicts
    assert [one.outcome for one in verdicts] == ["supported", "contradicted", "inconclusive", "supported"]


def test_accuracy_at_an_energy(tmp_path):
    """Ten devices spend 10 mJ each in a round."""
    reports = [
        make_report(device, round_, run_id="r", accuracy=accuracy, cost=make_cost(compute_j=0.01))
        for round_, accuracy in enumerate((0.2, 0.6, 0.7))
        for device in range(10)
    ]
    run = run_of(tmp_path / "run", "arm", load(DIGITS), reports)
    first = run.summary.joules / 3
    assert accuracy_at(1.25 * first, run) == pytest.approx(0.3)
    assert accuracy_at(0.9 * first, run) is None
    assert accuracy_at(3.1 * first, run) is None


def test_unreadable_log(tmp_path):
    """All runs are already finished, so no device is started."""
    comparison = loss_threshold(EXPERIMENTS / "p2-digits.toml", {"CNN": {}}, successes=(0.5,), seeds=SEEDS)
    names = list(comparison.experiments())
    for name, ((arm, _), experiment) in zip(names, experiments_of(comparison).items(), strict=True):
        folder = tmp_path / RUNS / name
        run = run_of(folder, arm, experiment, ends([(1, 0.5)] * experiment.devices))
        write_whole(folder / SUMMARY, run.summary.model_dump_json())
        write_whole(folder / EXPERIMENT, dump(experiment))
    (folder / EVENTS).write_text("half of an event\n")
    page = reproduce([comparison], tmp_path, jobs=1)
    [(failed, reason)] = page.failures.items()
    assert failed == name
    assert f"{EVENTS}:1: not an event" in reason
    assert [section.num_finished for section in page.sections] == [len(SEEDS) - 1] == [page.num_before]
