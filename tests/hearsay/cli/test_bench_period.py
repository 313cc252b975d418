"""The period of a round, the projected time of a run, and the warning of a run that mostly evaluates."""

import pytest

from coordinator.results.history.history import history
from coordinator.results.log.events import Ended
from coordinator.results.summary.validity import late_warnings
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.latency import _projected
from hearsay.bench.measure import RunMeasurement
from hearsay.bench.period import misses_checkpoints, period_of
from hearsay.bench.request import Options, parse_request
from protocol.experiment.files.toml_file import load
from tests.support.bench_records import experiment_with, make_measurement, make_record, make_started
from tests.support.builders import make_report, make_stages

ROUNDS = 9


def log_of(experiment, evaluation_s, *, evaluators=(0, 1), checkpoint_s=0.0, train_s=1.0, warnings=()):
    """Return the log of two devices; one that does not evaluate waits for the other in the next round."""
    every, interval = experiment.training.evaluate_every, experiment.runtime.checkpoint_every
    reports = []
    for round_ in range(experiment.rounds):
        is_last = round_ == experiment.rounds - 1
        is_due = every and (round_ + 1) % every == 0
        was_due = every and round_ and round_ % every == 0
        for device in range(2):
            stages = {
                "train": train_s,
                "wait": evaluation_s if was_due and device not in evaluators else 0.0,
                "checkpoint": checkpoint_s if checkpoint_s and (round_ + 1) % interval == 0 else 0.0,
                "mix": 0.5 * is_last,  # the final average
            }
            own_s = evaluation_s if is_last or (is_due and device in evaluators) else 0.0
            times = {"wall_s": sum(stages.values()), "stages_wall_s": make_stages(**stages)}
            reports.append(make_report(device, round_, local_steps=4, evaluation_wall_s=own_s, **times))
    ended = Ended(how="finished", rounds=(experiment.rounds,) * 2, wall_s=1.0)
    return history([make_started(2, warnings=warnings), *reports, ended])


def two_devices(*settings):
    return experiment_with("devices=2", f"rounds={WARMUP_ROUNDS + ROUNDS}", *settings)


@pytest.mark.parametrize("evaluators", [(0, 1), (1,)])
@pytest.mark.parametrize("every", [0, 1, 3, 5, 7, 100])
def test_evaluations_count_as_often_as_a_long_run_has_them(every, evaluators):
    wanted = two_devices(f"training.evaluate_every={every}")
    period = period_of(log_of(wanted, 6.0, evaluators=evaluators), wanted, ROUNDS)
    evaluation_s = 6 / every if every else 0
    assert vars(period) == pytest.approx(
        {"wall_s": 1 + evaluation_s, "evaluation_wall_s": evaluation_s, "num_steps": 4, "training_wall_s": 1}
    )


@pytest.mark.parametrize(("every", "expected_s"), [(1, 4), (3, 2), (10, 1.3), (50, 1)])
def test_checkpoints_count_likewise_or_are_known_to_be_missing(every, expected_s):
    wanted = two_devices("training.evaluate_every=0", f"runtime.checkpoint_every={every}")
    assert period_of(log_of(wanted, 6.0, checkpoint_s=3.0), wanted, ROUNDS).wall_s == pytest.approx(
        expected_s
    )
    assert misses_checkpoints(wanted, ROUNDS) == (every == 50)


def test_training_time_is_that_of_the_devices_that_train():
    wanted = two_devices("method=fedavg", "aggregation.participation=0.5")
    reports = [
        make_report(device, round_, local_steps=4 * trains, stages_wall_s=make_stages(train=3.0 * trains))
        for round_ in range(wanted.rounds)
        for device, trains in enumerate((round_ % 2, 1 - round_ % 2))
    ]
    period = period_of(history([make_started(2), *reports]), wanted, ROUNDS)
    assert (period.num_steps, period.training_wall_s) == (4, 3)


def test_validation_does_not_end_a_measurement(tmp_path):
    (tmp_path / "a.toml").write_text("validation.fraction = 0.1\n")
    request = parse_request(Options("", "", "", "", rounds="50", repeats="1", file=tmp_path / "a.toml"))
    [wanted] = request.experiments.values()
    assert not wanted.validation.has_stalled(wanted.rounds, best_round=0)
    [source] = request.sources.values()
    assert load(tmp_path / "a.toml", source.overrides, notes=False) == wanted  # containers read this
    assert not any("validation" in one for one in request.overrides)  # or `compare` warns of older records


def test_projection_has_the_rounds_of_the_file_and_counts_the_start_once(tmp_path):
    (tmp_path / "a.toml").write_text("devices = 2\nrounds = 200\n")
    request = parse_request(Options("", "", "", "", rounds="5", repeats="1", file=tmp_path / "a.toml"))
    [(case, wanted)] = request.experiments.items()
    one = make_measurement(0, period_wall_s=2.7, round_period_wall_s=2.0)  # ten rounds have taken 27 s
    record = make_record(planned_rounds=request.planned_rounds, cold_startup_wall_s=3.0)
    found = _projected(RunMeasurement(one, 10, 40), case, wanted, record).measurement
    assert found.projected_wall_s == pytest.approx(3 + 27 + 190 * 2)


@pytest.mark.parametrize(
    ("every", "options", "expected"),
    [
        (1, {"evaluation_s": 4.0}, "79%"),
        (1, {"evaluation_s": 4.0, "evaluators": (0,)}, "79%"),
        (1, {"evaluation_s": 0.9}, ""),
        (1, {"evaluation_s": 0.5, "train_s": 0.01}, ""),  # a few seconds are not worth a warning
        (0, {"evaluation_s": 99.0}, ""),  # the last evaluation cannot be avoided
        (20, {"evaluation_s": 99.0}, ""),
    ],
)
def test_a_run_that_mostly_evaluates_says_so(every, options, expected):
    wanted = two_devices(f"training.evaluate_every={every}")
    said = [line for line in late_warnings(log_of(wanted, **options), wanted) if "evaluat" in line]
    assert said == [f"evaluation took {expected} of the time; raise training.evaluate_every"] * bool(expected)


@pytest.mark.parametrize(("evaluate", "warns"), [("all", True), ("mean", False)])
def test_turns_of_other_devices_do_not_count_as_evaluation(evaluate, warns):
    wanted = two_devices("transport.kind=memory", f"training.evaluate={evaluate}")
    warnings = late_warnings(log_of(wanted, evaluation_s=4.0), wanted)
    assert any("evaluation took" in line for line in warnings) == warns
