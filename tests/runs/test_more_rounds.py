"""A finished run gets more rounds, and ends like one that had them from the start."""

import json
import shutil
from collections import Counter

import numpy as np
import pandas as pd
import pytest

import hearsay
from coordinator.results.folder.more_rounds import has_enough_rounds, more_rounds
from coordinator.results.log.events import parse_event
from protocol.experiment.horizon import depends_on_rounds
from protocol.host.notes import note
from protocol.host.storage.run_files import find_checkpoints
from tests.support.runs import RUN_WALL_S, events, parameters

pytestmark = pytest.mark.processes


@pytest.fixture
def finished(whole_run, tmp_path):
    """Return the folder of a run of six rounds."""
    return shutil.copytree(whole_run().out, tmp_path / "study/points/1-first")


def contents(folder):
    return {file: file.read_bytes() for file in folder.glob("**/*.*") if file.suffix != ".log"}


def assert_same(folder, whole):
    np.testing.assert_equal(parameters(folder), parameters(whole))
    found, expected = (
        hearsay.load(one).rounds.drop(columns=["wall_s", "bytes_sent"]) for one in (folder, whole)
    )
    pd.testing.assert_frame_equal(found, expected, check_exact=True)


@pytest.mark.parametrize(
    "method",
    [
        "",
        "aggregation.kind=tree aggregation.epoch_rounds=4 training.optimiser=adamw training.warmup_steps=8",
        pytest.param(
            "radio.kind=analog radio.analog.payload=differences radio.analog.refresh_rounds=4",
            marks=pytest.mark.long,
        ),
        pytest.param(
            "aggregation.kind=auto aggregation.epoch_rounds=3 codec.kind=int8", marks=pytest.mark.long
        ),
        pytest.param("transport.kind=gloo radio.arq=selective_repeat", marks=pytest.mark.long),
    ],
)
def test_same_bits(shell, whole_run, small, tmp_path, method):
    out, longer = (
        shutil.copytree(whole_run(*method.split()).out, tmp_path / "run"),
        [*method.split(), "rounds=9"],
    )
    code, _, stderr = shell(
        "run", small, *(f"--set={one}" for one in longer), "--out", out, "--resume", "--no-figure"
    )
    assert code == 0, stderr
    assert [event["round"] for event in events(out, "resumed")] == [6]
    assert_same(out, whole_run(*longer).out)
    assert find_checkpoints(out) == {device: [9] for device in range(4)}


def test_by_command_and_from_python(commands, shell, whole_run, finished):
    assert shell("resume", finished, "--rounds", 7, "--no-figure")[0] == 0
    script = f"import hearsay; run = hearsay.resume({str(finished)!r}, rounds=9, progress=False)"
    program = f"{script}; print(run.summary.rounds, run.experiment.rounds)"
    stdout, stderr = commands.start(program=program).communicate(RUN_WALL_S)
    assert stdout == "9 9\n", stderr
    assert_same(finished, whole_run("rounds=9").out)


def test_run_that_was_killed_after_its_last_checkpoint_ends(shell, whole_run, finished):
    log = finished / "events.jsonl"
    log.write_text("".join(log.read_text().splitlines(keepends=True)[:-1]))
    for file in (finished / "summary.json", *finished.glob("device-*")):
        file.unlink()
    code, _, stderr = shell("resume", finished, "--no-figure")
    assert code == 0, stderr
    assert_same(finished, whole_run().out)
    assert hearsay.load(finished).summary.how == "finished"


def add_stage(folder):
    (folder.parent / "2-next").mkdir()
    (folder.parent / "2-next/experiment.toml").write_text(f'model.start_from = "{folder}"')


def add_schedule(folder):
    file = folder / "experiment.toml"
    file.write_text(file.read_text().replace('\nschedule = "constant"', '\nschedule = "cosine"'))


@pytest.mark.parametrize(
    ("change", "rounds", "says"),
    [
        (lambda _: None, 5, "ask for 6 or more"),
        (lambda folder: next(folder.glob("checkpoints/*")).unlink(), 9, "no checkpoint.*model.start_from"),
        (lambda folder: (folder.parents[1] / "sweep.json").touch(), 9, "its sweep"),
        (add_stage, 9, "stage next"),
        (add_schedule, 9, "training.schedule = cosine.*model.start_from"),
    ],
)
def test_refusal_changes_nothing(finished, change, rounds, says):
    change(finished)
    before = contents(finished)
    with pytest.raises(hearsay.BadInput, match=says):
        hearsay.resume(finished, rounds=rounds)
    assert contents(finished) == before


def test_run_stays_finished_if_devices_do_not_start(finished):
    before = contents(finished)
    with pytest.raises(hearsay.RunError), more_rounds(finished, 9):
        raise hearsay.RunError("no device has joined")
    assert contents(finished) == before


@pytest.mark.parametrize(
    "settings",
    [
        {"budget.joules": 5},
        {"training.local_steps": "adaptive", "budget.joules": 5},
        {"aggregation.staleness_rounds": 1, "radio.symmetric": False},
        {"aggregation.epoch_rounds": 7, "aggregation.kind": "auto"},
    ],
)
def test_settings_that_plan_for_the_last_round(small, settings):
    assert depends_on_rounds(hearsay.load_experiment(small, settings)).startswith(next(iter(settings)))


@pytest.mark.parametrize("method", ["dpsgd", "fedavg"])
def test_a_recipe_is_extended_after_an_early_stop(method, tmp_path, capsys):
    settings = {
        "recipe": ["training.schedule=cosine", "rounds=100"],
        "method": method,
        "devices": 2,
        "rounds": 100,
        "data": {"max_samples": 60, "max_test_samples": 20},
        "model": {"kind": "mlp", "hidden": [16]},
        "training": {"optimiser": "adamw", "learning_rate": 0.1, "schedule": "cosine"},
        "validation": {"fraction": 0.3, "patience_rounds": 3, "verdict": True},
        "aggregation": {"final_average": True},
    }
    note.cache_clear()
    first = hearsay.run(settings, out=tmp_path / "run").rounds
    assert len(hearsay.resume(tmp_path / "run", rounds=100).rounds) == len(first)
    assert f"after {first['round'].max() + 1} of these 100 rounds" in capsys.readouterr().err
    with pytest.raises(hearsay.BadInput, match="no start"), more_rounds(tmp_path / "run", 200):
        raise hearsay.BadInput("no start")
    assert len(find_checkpoints(tmp_path / "run")) == 2
    assert (tmp_path / "run/events.jsonl").read_text().count("has not improved") == 2
    longer = hearsay.resume(tmp_path / "run", rounds=60).rounds
    assert "differs from one that had 60 rounds" in capsys.readouterr().err
    assert longer["round"].max() >= first["round"].max() + 3
    losses = [one[one["round"] == one["round"].max()]["validation_loss"].mean() for one in (first, longer)]
    assert losses[1] <= losses[0]


def test_a_recipe_may_have_more_rounds_than_were_asked_for(finished, capsys):
    file = finished / "experiment.toml"
    file.write_text(file.read_text().replace("\nrounds = 6\n", "\nrounds = 100\n"))
    assert not has_enough_rounds(finished, 60)
    file.write_text('recipe = ["rounds=100"]\n' + file.read_text())
    assert [has_enough_rounds(finished, rounds) for rounds in (5, 60, 101)] == [False, True, False]
    assert "none are added" in capsys.readouterr().err


@pytest.mark.long
def test_large_moving_graph_gets_the_links_of_its_new_rounds(shell, whole_run, tmp_path):
    """The devices of a worker also share their topology."""
    moving = ("devices=66", "data.min_samples_per_device=1", "graph.range_m=15", "mobility.round_s=10")
    out = shutil.copytree(
        whole_run(*moving, "rounds=2", "resources.devices_per_process=66").out, tmp_path / "a"
    )
    code, _, stderr = shell("resume", out, "--rounds", 4, "--no-figure")
    assert code == 0, stderr
    whole = whole_run(*moving, "rounds=4", "resources.devices_per_process=33").out
    assert_same(out, whole)
    assert len(events(out, "started")[0]["edges"]) < len(events(whole, "started")[0]["edges"])
    pd.testing.assert_frame_equal(hearsay.load(out).links, hearsay.load(whole).links)


@pytest.mark.parametrize("rounds", [None, 7], ids=["interrupted", "more rounds"])
def test_resume_parses_the_reports_that_it_keeps_once(whole_run, finished, monkeypatch, rounds):
    """The interrupted run has also reported a round after its checkpoint."""
    if rounds is None:
        (finished / "summary.json").unlink()
        log = finished / "events.jsonl"
        kept = [line for line in log.read_text().splitlines(True) if '"kind":"ended"' not in line]
        log.write_text("".join(kept) + json.dumps(events(finished, "report")[-1] | {"round": 6}) + "\n")
    parsed = Counter()

    def counted(line):
        event = parse_event(line)
        parsed[event.round if event.kind == "report" else None] += 1
        return event

    for module in ("log.event_log", "folder.past"):
        monkeypatch.setattr(f"coordinator.results.{module}.parse_event", counted)
    run = hearsay.resume(finished, rounds=rounds, progress=False)
    assert [parsed[round_] for round_ in range(5)] == [4] * 5  # one report of each device
    monkeypatch.undo()
    whole = whole_run(f"rounds={rounds}") if rounds else whole_run()
    assert_same(finished, whole.out)
    assert run.summary.joules == whole.summary["joules"]
