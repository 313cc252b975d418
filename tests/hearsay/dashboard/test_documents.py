"""The numbers that the page gets, against stored summaries and against sums by hand."""

import json
import re
import shutil
import tracemalloc
from math import inf, nan

import numpy as np
import pytest

from coordinator.results.history import thinning
from coordinator.results.log.events import CoordinatorLost, Died, Ended, Left, MeanEvaluated, Returned
from hearsay.dashboard import timeline
from hearsay.dashboard.html_file import embedded
from hearsay.dashboard.stage_times import STAGES, StageTimes
from protocol.experiment.files.resolve import parse
from protocol.topology.places import Places
from tests.support import ROOT
from tests.support.builders import make_cost, make_link, make_report, make_stages
from tests.support.logs import STARTED
from tests.support.pages import rounds_of, shown, write_run
from tests.support.traces import POSITIONS

STORED = ROOT / "tests" / "releases" / "stored"
EQUAL = ("rounds", "accuracy_mean", "loss_mean", "joules", "air_s", "wall_s", "bytes_sent", "packets_lost")


def test_earlier_releases_have_the_numbers_of_their_summaries(tmp_path, monkeypatch):
    """The copy has no summaries, so all its numbers come from the logs."""
    monkeypatch.setattr("hearsay.dashboard.catalogue.MAX_DEPTH", 6)  # the stored runs of a tuning
    copy = shutil.copytree(STORED, tmp_path / "copy", ignore=shutil.ignore_patterns("summary.json"))
    files = {path: path.stat().st_mtime_ns for path in [copy, *copy.rglob("*")]}
    runs = json.loads(embedded(copy))["runs"]
    assert files == {path: path.stat().st_mtime_ns for path in [copy, *copy.rglob("*")]}
    logs = [log for log in STORED.rglob("events.jsonl") if "disclosures" not in log.parts]  # only of runs
    # An unfinished point of a sweep is shown under its final name.
    folders = {
        re.sub(r"\.\w+\.partial$", "", str(log.parent.relative_to(STORED))): log.parent for log in logs
    }
    assert runs.keys() == folders.keys()
    for id_, run in runs.items():
        stored = json.loads((folders[id_] / "summary.json").read_text())
        assert {key: run["summary"][key] for key in EQUAL} == {key: stored[key] for key in EQUAL}
        assert (run["status"], run["valid"]) == (stored["how"], stored["valid"])
        settings = {row["name"]: row["value"] for row in run["settings"]}
        assert settings["devices"] == str(len(run["devices"]))
        assert not any(value.startswith("/") for value in settings.values())
        assert sum(run["links"]["packets"]) == stored["packets_sent"]
        assert ("loss" in run["curves"]) == (id_ != "format7/sites/run")  # private sites report no losses
        if stored["clock"] == "wall":  # it has no simulated costs
            assert [device["joules"] for device in run["devices"]] == [None] * stored["devices"]
            continue
        assert [device["joules"]["total"] for device in run["devices"]] == stored["joules_per_device"]
        loss = run["curves"]["loss"]
        if stored["how"] != "finished" and len({device["round"] for device in run["devices"]}) > 1:
            assert loss["round"][-1] == stored["rounds"]  # the totals also have the incomplete round
            continue
        last = {"bytes_sent": loss["bytes"][-1], "joules": loss["joules"][-1], "air_s": loss["air_s"][-1]}
        assert last == pytest.approx({key: stored[key] for key in last}, rel=1e-5)  # six digits are sent


def test_stored_summary_counts_only_while_it_is_current(tmp_path):
    run = shutil.copytree(STORED / "format2" / "run", tmp_path / "run")
    stored = json.loads((run / "summary.json").read_text()) | {"consensus_distance": 7.0}
    (run / "summary.json").write_text(json.dumps(stored))
    assert shown(run)["summary"]["consensus_distance"] == 7
    (run / "summary.json").write_text(json.dumps(stored | {"wall_s": 0.5}))
    assert shown(run)["summary"]["consensus_distance"] < 1


@pytest.mark.parametrize("num_unheard", [0, 10])
def test_rounds_with_a_dead_neighbour_say_nothing_about_the_link(tmp_path, num_unheard):
    """Whether a last frame is sent depends on when the news of the death arrives."""
    dead = {1: make_link(packets_sent=num_unheard, attempts=0, missing="dead")}
    events = [
        STARTED,
        *(make_report(device, 0, links={1 - device: make_link(packets_lost=5)}) for device in (0, 1)),
        Died(device=1, rounds=1, reason="killed", wall_s=1),
        *(make_report(0, round_, links=dead) for round_ in range(1, 60)),
    ]
    write_run(tmp_path, events)
    links = shown(tmp_path)["links"]
    assert (links["loss"][0], links["is_bad"][0]) == (0.5, False)


def test_frames_have_deaths_returns_and_the_links_of_their_round(tmp_path):
    lossy = {1: make_link(packets_lost=5), 2: make_link(packets_sent=0, attempts=0, missing="dead")}
    events = [
        STARTED.model_copy(update={"attackers": {1: "sign_flip"}}),
        *rounds_of([0], accuracy=0.25),
        Died(device=2, rounds=1, reason="<b>killed", wall_s=1),
        make_report(0, 1, links=lossy, loss=3.0),
        *list(rounds_of([1], devices=(0, 1), loss=99.0))[1:],
        Returned(device=2, incarnation=1, pid=9, wall_s=2),
        *rounds_of([2]),
        Left(device=0, rounds=3, reason="no energy"),
        *rounds_of([3], devices=(1, 2), accuracy=0.5),
    ]
    write_run(tmp_path, events)
    document = shown(tmp_path)
    frames = document["frames"]
    assert [frame["state"][2] for frame in frames] == ["alive", "lost", "alive", "alive"]
    assert [frame["state"][0] for frame in frames] == ["alive", "alive", "alive", "left"]
    assert frames[1]["links"] == {"a": [0, 0], "b": [1, 2], "loss": [0.25, None], "missing": [0, 1]}
    assert frames[3]["links"] == {"a": [1], "b": [2], "loss": [0], "missing": [0]}
    assert (frames[1]["loss"], frames[3]["score"]) == ([3, 99, None], [0.25, 0.5, 0.5])
    assert document["frame"] == frames[-1]
    assert document["curves"]["loss"]["high"] == [1, 3, 1, 1], "the attacker is left out"
    links = document["links"]
    assert (links["b"][0], links["loss"][0], links["missing"]) == (1, pytest.approx(5 / 60, 1e-3), [0, 0, 0])
    incidents = [(one["round"], one["kind"]) for one in document["incidents"]]
    assert incidents == [(1, "died"), (2, "returned"), (3, "left")]
    assert b"<" not in embedded(tmp_path)
    assert document["devices"][1]["attack"] == "sign_flip"


def test_links_that_were_only_possible_are_left_out(tmp_path):
    write_run(tmp_path, [STARTED.model_copy(update={"links_change": True}), *rounds_of([0], devices=(1, 2))])
    assert (shown(tmp_path)["links"]["a"], shown(tmp_path)["links"]["b"]) == ([1], [2])


def test_custom_component_need_not_be_installed(tmp_path):
    write_run(tmp_path, [STARTED, *rounds_of([0])], model={"kind": "absent.nets:build"})
    assert shown(tmp_path)["rounds"] == 1


def test_package_of_a_custom_component_is_not_imported(tmp_path, monkeypatch):
    """Its parameters are read all the same: `profile` is an option here."""
    (tmp_path / "site" / "lab_radios").mkdir(parents=True)
    (tmp_path / "site" / "lab_radios" / "__init__.py").write_text("raise RuntimeError('imported')")
    (tmp_path / "site" / "lab_radios" / "loss.py").write_text("def build(profile): ...")
    monkeypatch.syspath_prepend(tmp_path / "site")
    write_run(tmp_path, [STARTED, *rounds_of([0])])
    own = '[radio]\npath_loss = "lab_radios.loss:build"\nprofile = "indoor"\n'
    (tmp_path / "experiment.toml").write_text(f"devices = 3\n{own}")
    assert (shown(tmp_path)["warnings"], shown(tmp_path)["rounds"]) == ([], 1)


def test_moving_devices(tmp_path):
    settings = {"mobility": {"kind": "random_waypoint"}}
    write_run(tmp_path, [STARTED, *rounds_of(range(5))], **settings)
    document, places = shown(tmp_path), Places(parse({"devices": 3} | settings, source=""))
    for round_, frame in enumerate(document["frames"]):
        np.testing.assert_allclose(np.c_[frame["x_m"], frame["y_m"]], places.at(round_), rtol=1e-4)
    assert document["frames"][0]["x_m"] != document["frame"]["x_m"]


def test_positions_of_a_trace_inside_the_folder(tmp_path):
    for run, file in (("inside", "measured.txt"), ("outside", "../inside/measured.txt")):
        settings = {"mobility": {"kind": "trace"}, "trace": {"positions": file, "round_s": 60}}
        write_run(tmp_path / run, [STARTED, *rounds_of(range(4))], rounds=4, **settings)
    (tmp_path / "inside" / "measured.txt").write_text(POSITIONS)
    document = shown(tmp_path / "inside")
    assert [frame["y_m"][2] for frame in document["frames"]] == [20, 20, 1020, 2020]
    assert document["bounds_m"] == [0, 0, 10, 2020]
    assert "leads out" in shown(tmp_path / "outside")["warnings"][0]


def test_divergence(tmp_path):
    write_run(tmp_path, [STARTED, *rounds_of([0], loss=1e300), *rounds_of([1], loss=inf, accuracy=nan)])
    document = shown(tmp_path)
    assert document["valid"] is False
    assert (document["curves"]["loss"]["mean"], document["devices"][0]["diverged"]) == ([1e300, None], 2)


def test_sample_and_run_without_simulated_clock(tmp_path):
    events = [STARTED.model_copy(update={"clock": "wall"}), *rounds_of([0])]
    write_run(tmp_path, events, runtime={"clock": "wall"})
    (tmp_path / "sample.txt").write_bytes(b"to be\xff")
    document = shown(tmp_path)
    assert document["sample"] == "to be\ufffd"
    assert document["curves"]["loss"]["joules"] is document["devices"][0]["joules"] is None


def test_quantiles_of_stages():
    wall_s, times = np.random.default_rng(0).lognormal(-5, 2, (2000, len(STAGES))), StageTimes(3)
    times.add(np.arange(2000) % 2, wall_s)
    figures = times.figures()
    for time, values in (("send", wall_s[1::2, 1]), ("round", wall_s[1::2].sum(axis=1))):
        assert figures[time]["mean"][1] == pytest.approx(values.mean())
        for percent in (50, 95, 99):
            exact = np.percentile(values, percent, method="inverted_cdf")
            assert figures[time][f"p{percent}"][1] == pytest.approx(exact, rel=0.022)  # half a bin
    assert np.isnan(figures["round"]["p50"][2])


def test_channel_simulation_is_not_counted_as_mixing(tmp_path):
    stages = make_stages(train=1, encode=2, send=4, wait=8, air=16, decode=32, mix=64, pace=128)
    write_run(tmp_path, [STARTED, make_report(0, 0, stages_wall_s=stages)])
    means = {name: wall_s["mean"] for name, wall_s in shown(tmp_path)["devices"][0]["wall_s"].items()}
    assert means == {
        "train": 1,
        "send": 6,
        "wait": 136,
        "channel": 16,
        "mix": 96,
        "checkpoint": 0,
        "round": 255,
    }


def test_long_runs_have_means_of_spans_in_the_same_memory(monkeypatch):
    for name, most in (("MAX_SPANS", 8), ("MAX_COSTS", 8), ("MAX_WAITING", 100)):
        monkeypatch.setattr(timeline, name, most)
    past, used_bytes = timeline.Timeline(2, "accuracy"), []
    tracemalloc.start()
    for round_ in range(640):
        links = {1: make_link(packets_lost=round_ % 2)}
        past.add(make_report(0, round_, loss=round_, links=links, bytes_sent=7), 0.0)
        if round_ + 1 in (64, 640):
            assert past.span_rounds == (8 if round_ < 64 else 128)
            used_bytes.append(
                tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/dashboard/*")])
            )
    tracemalloc.stop()
    before, after = (sum(trace.size for trace in one.traces) for one in used_bytes)
    assert after < before + 8 * 576, "less than one number for each further round"
    spans = past.spans(640, max_numbers=10**6)
    assert [span.loss[0] for span in spans] == [first + 63.5 for first in range(0, 640, 128)]
    assert {span.packet_loss[0] for span in spans} == {0.05}
    assert [span.first for span in past.spans(640, max_numbers=64)] == [0, 512]
    assert past.costs(np.array([100, 640]))["bytes"].tolist() == [700, 4480]


def test_many_links_take_no_rounds_from_a_short_run(monkeypatch):
    monkeypatch.setattr(timeline, "MAX_VALUES", 256)
    past = timeline.Timeline(3, "accuracy")
    for round_ in range(4):
        past.add(make_report(0, round_, links={1 + round_ // 2: make_link()}), 0.0)
        assert past.span_rounds == 1
    assert [span.pairs.tolist() for span in past.spans(4, 10**6)] == [[[0, 1]]] * 2 + [[[0, 2]]] * 2


def test_simulated_times_of_a_round(tmp_path):
    links = {1: make_link(tx_air_s=0.5)}
    costs = [make_cost(air_s=4.0, compute_air_s=1.0), make_cost(air_s=7.0, compute_air_s=2.0)]
    write_run(
        tmp_path, [STARTED, *(one for k in (0, 1) for one in rounds_of([k], cost=costs[k], links=links))]
    )
    of_device_0 = [
        {name: of[0] for name, of in frame["air_s"].items()} for frame in shown(tmp_path)["frames"]
    ]
    assert of_device_0 == [{"train": 1, "send": 0.5, "wait": 2.5}, {"train": 2, "send": 0.5, "wait": 0.5}]


def test_long_curve_of_the_averaged_model_ends_at_its_final_score(tmp_path, monkeypatch):
    monkeypatch.setattr(thinning, "MAX_POINTS", 2)
    events = [STARTED]
    for k in range(4):
        events += [*rounds_of([k]), MeanEvaluated(round=k, metrics={"accuracy": k / 4}, devices=3)]
    write_run(tmp_path, [*events, Ended(how="finished", rounds=(4, 4, 4), wall_s=1)])
    (tmp_path / "summary.json").write_text(json.dumps({"wall_s": 1.0, "mean_model_score": 0.75}))
    assert shown(tmp_path)["curves"]["metrics/mean_model_accuracy"]["mean"] == [0.125, 0.75]


def test_faults_outages_and_a_stop_are_events(tmp_path):
    events = [
        STARTED,
        *rounds_of([0]),
        *rounds_of([1, 2], faults=(0,)),
        CoordinatorLost(rounds=3),
        *rounds_of([3]),
        Ended(how="stopped", rounds=(4, 4, 4), wall_s=1),
    ]
    write_run(tmp_path, events, fault=[{"kind": "partition", "devices": [0, 1], "round": 1, "rounds": 2}])
    assert [(one["round"], one["text"]) for one in shown(tmp_path)["incidents"]] == [
        (2, "injected fault: partition, devices 0, 1 for 2 rounds"),
        (3, "the coordinator was lost after round 3, and the devices continued"),
        (4, "the run stopped"),
    ]
