"""Comparisons that read logs and models, here of fake runs: final accuracies, budgets and gradients."""

from math import inf, sqrt

import numpy as np
import pytest
from safetensors.numpy import save_file

from coordinator.results.folder.run_folder import SUMMARY, write_whole
from coordinator.results.history.history import history
from coordinator.results.log.events import Ended, Left, Started
from coordinator.results.log.parts import EVENTS
from coordinator.results.summary.summary import summarise
from hearsay.papers.comparison import EXPERIMENTS, Measured
from hearsay.papers.comparisons.p1.adaptive import adaptive_against_fixed
from hearsay.papers.comparisons.p1.budgets import Candidates, over_budgets
from hearsay.papers.comparisons.p1.equal_energy import accuracy_at
from hearsay.papers.comparisons.p2.bounds import gradient, gradients_against_bounds
from hearsay.papers.reproduce import RUNS, reproduce
from protocol.experiment.files.toml_file import dump, load
from protocol.host.storage.run_files import EXPERIMENT
from protocol.wire.messages.from_device import SKETCH_SIZE, Calibration
from tests.support.builders import make_cost, make_report
from tests.support.fake_runs import experiments_of, fake_run

DIGITS, SOFTMAX = EXPERIMENTS / "p1-digits.toml", EXPERIMENTS / "p2-digits-softmax.toml"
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


def sums(experiment, norms_sq):
    """Return reports of devices with the same gradient, whose squared norm in each round is given."""
    return [
        make_report(
            device,
            round_,
            run_id="r",
            calibration=Calibration(
                loss=1.0,
                difference_norm_sq=0.0,
                sketch=(sqrt(norm_sq / SKETCH_SIZE),) * SKETCH_SIZE,
                secant=None,
            ),
        )
        for round_, norm_sq in enumerate(norms_sq)
        for device in range(experiment.devices)
    ]


@pytest.mark.parametrize(("factor", "expected"), [(0.5, "supported"), (1.5, "contradicted")])
def test_gradient_verdicts(tmp_path, factor, expected):
    comparison = gradients_against_bounds(SOFTMAX, successes=(1.0,), snrs_db=(10.0,), seeds=SEEDS)
    # By hand from (15) and (24) of docs/theory.md: L = 6.5, sigma^2 = 0.4, zeta^2 = 3, Delta = 2.4,
    # eta = 0.0065, tau = 1, K = 100, N = 5, W = J, so delta = 1.
    b2 = 2 * 2.4 / (0.0065 * 100) + 6.5 * 0.0065 * 0.4 / 5 + (6.5 * 0.0065) ** 2 * (80 * 3 + 40 * 0.4)
    # Models of squared norm 4 with weights 1/5 at an SNR of 10.
    b3 = b2 + (1 / 5) ** 2 * 4 / 10 * (6.5 / (0.0065 * 5) + 20 / 7 * 6.5**2)

    def fake_reports(arm, experiment, seed):
        mean = factor * (1 + 0.001 * seed) * (b3 if arm.startswith("analog") else b2)
        return (sums(experiment, (0.5 * mean, 1.5 * mean)),)

    runs = fake_runs(tmp_path, comparison, fake_reports)
    for run in runs.runs:
        for device in range(5):
            save_file({"w": np.full(4, 1.0, dtype=np.float32)}, run.folder / f"device-{device}.safetensors")
    assert gradient(runs.runs[0]) == pytest.approx(factor * 1.001 * b2)
    shown = comparison.show(runs)
    assert [verdict.outcome for verdict in shown.verdicts] == [expected] * 2
    assert [float(row[2].split(" ± ")[0]) for row in shown.table.rows] == pytest.approx([b2, b3], rel=0.01)


def test_unreadable_log(tmp_path):
    """All runs are already finished, so no device is started."""
    comparison = gradients_against_bounds(SOFTMAX, successes=(1.0,), snrs_db=(), seeds=SEEDS)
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
