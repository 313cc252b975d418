"""A resumed run equals the uninterrupted one."""

import numpy as np
import pytest

import hearsay
from tests.support.runs import parameters

OF_THE_HOST = ["wall_s", "bytes_sent"]


@pytest.mark.long
def test_a_resumed_run_equals_the_uninterrupted_one(runs):
    np.testing.assert_equal(parameters(runs.resumed), parameters(runs.whole), err_msg=str(runs.settings))
    resumed, whole = hearsay.load(runs.resumed), hearsay.load(runs.whole)
    assert resumed.summary.score_mean == whole.summary.score_mean, runs.settings
    assert resumed.clients.equals(whole.clients), runs.settings
    assert resumed.rounds.drop(columns=OF_THE_HOST).equals(whole.rounds.drop(columns=OF_THE_HOST)), (
        runs.settings
    )
