"""A resumed run equals the uninterrupted one."""

import shutil
from math import inf

import numpy as np
import pytest

import hearsay
from tests.laws.experiments import BUILT_IN, COMMON, HERE, write
from tests.support.runs import events, parameters

OF_THE_HOST = ["wall_s", "bytes_sent"]


@pytest.mark.long
def test_a_resumed_run_equals_the_uninterrupted_one(runs):
    resumed, whole = hearsay.load(runs.resumed), hearsay.load(runs.whole)
    # What a tree sends in the round in which it breaks depends on the host, also without a resume.
    broken = [
        one["round"] for one in events(runs.whole, "report") if (one.get("averaged") or {}).get("broken")
    ]
    tables = [run.rounds.drop(columns=OF_THE_HOST) for run in (resumed, whole)]
    one, other = (table[table["round"] < min(broken, default=inf)].reset_index(drop=True) for table in tables)
    assert one.equals(other), runs.settings
    if not broken:
        np.testing.assert_equal(parameters(runs.resumed), parameters(runs.whole), err_msg=str(runs.settings))
        assert resumed.summary.score_mean == whole.summary.score_mean, runs.settings
        assert resumed.clients.equals(whole.clients), runs.settings


@pytest.mark.long
def test_an_attribute_that_cannot_be_stored_refuses_the_resume_by_name(shell, tmp_path):
    shutil.copyfile(HERE / "parts.py", tmp_path / "parts.py")
    settings = COMMON | BUILT_IN | {"aggregation.method": "parts:Hoarding", "transport.kind": "memory"}
    write(tmp_path / "experiment.toml", settings)
    assert shell("run", tmp_path / "experiment.toml", "--out", tmp_path / "run", "--no-figure")[0] == 0
    before = parameters(tmp_path / "run"), (tmp_path / "run/summary.json").read_text()
    code, _, stderr = shell("resume", tmp_path / "run", "--rounds", 12)
    assert (code, "aggregation.method" in stderr, "self.heard" in stderr) == (2, True, True), stderr
    np.testing.assert_equal(
        (parameters(tmp_path / "run"), (tmp_path / "run/summary.json").read_text()), before
    )
