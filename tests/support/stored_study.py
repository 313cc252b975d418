"""Copies, continues and checks the stored runs of releases 0.3 and later."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest

import hearsay
from tests.support.cli import invoke
from tests.support.fleet import NO_EXEC
from tests.support.runs import RUN_WALL_S, contents, end_session, events, parameters

MODEL_TOLERANCE = 1e-4
"""Releases and processors may round float32 differently, by about 1e-7 in each operation.

The few rounds after an interruption change the stored models by 0.03 or more, so a lost state still shows.
"""
COUNTS = ("valid", "rounds", "devices_left", "private_steps_per_device", "packets_sent", "packets_lost")
"""The fields of a summary that a resumed run must match exactly."""
SPENT = ("joules", "joules_per_device", "air_s", "epsilon", "epsilon_per_device")
"""Likewise, apart from the order of their float64 sums."""


def read_json(file):
    return json.loads(file.read_text())


def copy_study(stored, tmp_path):
    """Return a copy of the folders, in which runs find their tables and keys."""
    copy = shutil.copytree(stored, tmp_path / "study")
    for file in (*copy.rglob("experiment.toml"), *copy.rglob("invited.json"), *copy.glob("init/*.toml")):
        file.write_text(file.read_text().replace('"/tmp/study', f'"{copy}'))
    for file in copy.glob("*/experiment.invitations/*"):
        file.chmod(0o600)
    for file in copy.glob("site-*.csv"):  # an invitation has a checksum, so its paths stay
        shutil.copy(file, copy / "peers")
    return copy


def finish(*processes):
    try:
        for process in processes:
            _, stderr = process.communicate(RUN_WALL_S)
            assert process.returncode == 0, stderr
    finally:
        for process in processes:
            end_session(process)


def join(commands, folder, name="interrupted", program=NO_EXEC):
    arguments = "join experiment.invitations/device-{0}.invitation --folder {1}-{0}"
    return [
        commands.python(program, *arguments.format(device, name).split(), cwd=folder) for device in range(2)
    ]


def resume(shell, folder, **expected):
    """Resume `interrupted` in a folder, and return it; it must end as `run` did."""
    code, _, stderr = shell("resume", folder / "interrupted", "--no-figure")
    assert code == 0, stderr
    return assert_resumed(folder, **expected)


def repeat_sweep(shell, folder, *arguments, keeps=()):
    """Repeat the command of the sweep `interrupted`, and return it; the runs in `keeps` must not change."""
    before = [contents(run) for run in keeps]
    out = folder / "interrupted"
    code, _, stderr = shell("sweep", folder / "experiment.toml", *arguments, "--out", out, draws=False)
    assert code == 0, stderr
    assert [contents(run) for run in keeps] == before
    assert all(before)
    return hearsay.load_sweep(out)


def assert_same_models(folder, finished):
    found, expected = parameters(folder), parameters(finished)
    assert found.keys() == expected.keys() != set()
    for file, values in expected.items():
        np.testing.assert_allclose(found[file], values, rtol=0, atol=MODEL_TOLERANCE, err_msg=file)


def assert_same_totals(folder, finished, **totals):
    """Compare the rounds, the spent budgets and the spent epsilon, as far as the release wrote them.

    totals: expected values that replace those of `finished`.
    """
    found = read_json(folder / "summary.json")
    for name, expected in (read_json(finished / "summary.json") | totals).items():
        if name in COUNTS or (name in SPENT and expected is None):
            assert found[name] == expected, f"{name}: {found[name]}, expected {expected}"
        elif name in SPENT:
            np.testing.assert_allclose(found[name], expected, rtol=1e-12, err_msg=name)


def settings_of(run):
    """Return the lines of a run's settings, without the folder that has its copied components."""
    return run.experiment.model_dump_json(indent=1).replace(str(run.folder), "").splitlines()


def assert_resumed(folder, *, at_round=2, **totals):
    """Return the run `interrupted`, which must have the settings, totals and models of `run`."""
    run, finished = hearsay.load(folder / "interrupted"), hearsay.load(folder / "run")
    assert [event["round"] for event in events(run.folder, "resumed")] == [at_round]
    np.testing.assert_equal(settings_of(run), settings_of(finished))
    steps = ["device", "round", "local_steps"]
    pd.testing.assert_frame_equal(run.rounds[steps], finished.rounds[steps], check_exact=True)
    assert_same_totals(run.folder, finished.folder, **totals)
    assert_same_models(run.folder, finished.folder)
    return run


def assert_sweep_ends_as(sweep, finished):
    """Compare with a folder that has the record of the whole sweep, and the models of its new points."""
    points = read_json(finished / "sweep.json")["points"]
    assert set(sweep.folder.glob("points/*")) == {sweep.folder / point["folder"] for point in points}
    for name, tolerance in (("score_mean", MODEL_TOLERANCE), ("joules", 1e-12), ("air_s", 1e-12)):
        expected = [point["numbers"][name] for point in points]
        assert list(sweep.table[name]) == pytest.approx(expected, rel=tolerance, abs=0), name
    for point in (finished / "points").iterdir():
        assert_same_models(sweep.folder / "points" / point.name, point)


def assert_predicts(folder, rows, probabilities, device=0, **options):
    """Compare with stored probabilities. Releases up to 0.10 used device 0 unless another one was named."""
    found = hearsay.load(folder).predict_proba(rows, device, **options)
    expected = pd.read_csv(probabilities).select_dtypes("number")
    np.testing.assert_allclose(found, expected, rtol=0, atol=MODEL_TOLERANCE)


def assert_reports_again(folder, *fields):
    """Delete a run's summary; `hearsay report` must find these fields in the log. Return its output."""
    file = folder / "summary.json"
    written = read_json(file)
    file.unlink()
    result = invoke("report", folder, "--no-figure")
    assert result.exit_code == 0, result.output
    for name in fields:
        assert read_json(file)[name] == written[name], name
    return result.output


def assert_reports_as_written(study, name):
    before = contents(study)
    run = hearsay.load(study / name / "run")
    written = read_json(run.folder / "summary.json")
    assert run.summary.model_dump(mode="json", include=set(written)) == written
    rounds_missed = sum(written["rounds"] - event["rounds"] for event in events(run.folder, "left"))
    assert len(run.rounds) == written["devices"] * written["rounds"] - rounds_missed
    assert contents(study) == before
    assert_reports_again(run.folder, "valid", "rounds", "score_mean", "joules", "packets_sent")
