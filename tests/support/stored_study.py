"""Copies, continues and checks the stored runs of releases 0.4 and later."""

import json
import shutil

import numpy as np

import hearsay
from coordinator.results.outcome import report
from tests.support.fleet import NO_EXEC
from tests.support.runs import RUN_WALL_S, contents, end_session, events, parameters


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


def assert_same_models(folder, finished):
    for file in ("device-0.safetensors", "device-1.safetensors"):  # processors round differently
        np.testing.assert_allclose(parameters(folder)[file], parameters(finished)[file], atol=1e-5)


def assert_resumed(folder):
    assert [event["round"] for event in events(folder / "interrupted", "resumed")] == [2]
    assert_same_models(folder / "interrupted", folder / "run")


def assert_reports_as_written(study, name):
    before = contents(study)
    run = hearsay.load(study / name / "run")
    written = json.loads((run.folder / "summary.json").read_text())
    assert run.summary.model_dump(mode="json", include=set(written)) == written
    assert len(run.rounds) == written["devices"] * written["rounds"]
    assert contents(study) == before
    (run.folder / "summary.json").unlink()
    report(run.folder, draws=False)
    again = json.loads((run.folder / "summary.json").read_text())
    for key in ("valid", "rounds", "score_mean", "joules", "packets_sent"):
        assert again[key] == written[key]
