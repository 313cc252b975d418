"""What the dashboard gets of a sweep."""

import json
import shutil
from math import inf, nan

import pytest
from scipy.stats import t

from hearsay.dashboard.documents import encode
from hearsay.dashboard.html_file import embedded
from hearsay.dashboard.sweep_follower import SweepFollower
from hearsay.sweeps.analysis.curves import read_curves
from tests.support import ROOT
from tests.support.pages import write_sweep


def read(follower):
    while follower.advance(inf):
        pass
    return json.loads(encode(follower.document(".")))


def test_conditions_have_means_and_bands_over_their_finished_seeds(tmp_path):
    runs = {
        (0, 1): [0.1, 0.3, 0.5],
        (0, 2): [0.2, 0.5],
        (0, 3): "running",
        (5, 1): [0.4, 0.8],
        (5, 2): "failed",
    }
    write_sweep(tmp_path / "s", runs | {(9, 1): "waiting"})
    documents = json.loads(embedded(tmp_path))
    assert {run["sweep"] for run in documents["index"]["runs"]} == {"s"}
    two, one, none = documents["sweeps"]["s"]["conditions"]
    assert two["label"] == "radio.snr_db=0"
    assert {run["id"] for run in two["runs"]} < documents["runs"].keys()
    assert two["results"]["megabytes"]["mean"] == pytest.approx(750e-6)
    assert (two["results"]["joules"]["mean"], one["results"]["score_mean"]["text"]) == (2.5, "0.8000")

    curve = two["curves"]["metrics/accuracy"]["round"]
    assert (curve["x"], curve["mean"], curve["is_cut"]) == ([1, 2, 3], [0.15, 0.4, 0.5], False)
    assert curve["half_width"] == pytest.approx([t.ppf(0.975, 1) * half for half in (0.05, 0.1, 0)], rel=5e-3)
    assert one["curves"]["metrics/accuracy"]["bytes"] == {
        "x": [300, 600],
        "mean": [0.4, 0.8],
        "half_width": None,
        "is_cut": False,
    }
    assert (none["curves"], none["results"]) == ({}, {})


@pytest.mark.parametrize("release", ["format1", "format3"])
def test_sweeps_of_earlier_releases(release):
    folder = ROOT / "tests/releases/stored" / release / "sweep"
    conditions = read(SweepFollower(folder, folder))["conditions"]
    plotted = read_curves([folder], x="joules", y="accuracy", band="seed").curves
    for condition, curve in zip(conditions, plotted, strict=True):
        shown = condition["curves"]["metrics/accuracy"]["joules"]
        assert shown["x"] + shown["mean"] == pytest.approx([*curve.x, *curve.mean], rel=1e-5)


def test_follows_further_seeds_and_ends_a_curve_at_divergence(tmp_path):
    follower = SweepFollower(tmp_path, tmp_path)
    for second, means in (("waiting", [0.2, 0.4, 0.6]), ([0.4, nan, 0.9], [0.3])):
        (tmp_path / "sweep.json").unlink(missing_ok=True)
        read(follower)
        write_sweep(tmp_path, {(0, 1): [0.2, 0.4, 0.6], (0, 2): second})
        [condition] = read(follower)["conditions"]
        assert condition["curves"]["metrics/accuracy"]["round"]["mean"] == means


def test_damaged_files_give_warnings(tmp_path):
    write_sweep(tmp_path, {(0, 1): [0.2], (0, 2): [0.4]})
    shutil.rmtree(tmp_path / "points/radio.snr_db=0,seed=2")
    [warning] = read(SweepFollower(tmp_path, tmp_path))["warnings"]
    assert "seed=2 is missing from the curves" in warning
    (tmp_path / "sweep.json").write_text("{")
    documents = json.loads(embedded(tmp_path))
    assert "sweep.json is damaged" in documents["sweeps"]["."]["warnings"][0]
    assert len(documents["runs"]) == 1
