"""The decisions of a policy in the summary, the tables and the dashboard, also after thinning."""

import numpy as np
import pandas as pd
import pytest
from rich.console import Console

from coordinator.results.history import frames
from coordinator.results.history.history import history
from coordinator.results.log.events import parse_event
from coordinator.results.log.thinning import thin
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.table import summary_table
from hearsay.dashboard import timeline
from hearsay.sweeps.analysis.frames import read_frames
from protocol.wire.choice import Choice
from tests.support.builders import make_report
from tests.support.logs import STARTED, in_turns
from tests.support.pages import rounds_of, shown, write_run


def thinned(events, keep_every, num_rounds):
    lines = [event.model_dump_json().encode() for event in events]
    return [parse_event(line) for line in thin(lambda: lines, keep_every, num_rounds)]


@pytest.mark.parametrize("keep_every", [1, 3])
def test_summary_and_devices_have_all_rounds(tmp_path, keep_every):
    run = history(thinned(in_turns(7), keep_every, 7))
    summary = summarise(run, write_run(tmp_path), [], tmp_path)
    assert summary.policy.model_dump() == {
        "trains_mean": 1,
        "sends_mean": 1 / 3,
        "tx_power_dbm_mean": -3,
        "band_share_mean": 0.5,
        "bits_mean": (3 * 8 + 2 * 9 + 2 * 10) / 7,
        "local_steps_mean": 2,
        "rounds_sent_per_device": (3, 2, 2),
    }
    console = Console(width=100, record=True)
    console.print(summary_table(summary))
    assert any("devices that send" in line and "33.3%" in line for line in console.export_text().splitlines())
    columns = ["rounds_trained", "rounds_sent", "tx_power_dbm_mean", "band_share_mean", "bits_mean"]
    assert frames.devices(run)[columns].to_numpy().tolist() == [
        [7, 3, -3, 0.5, 8],
        [7, 2, -2.5, 0.5, 9],
        [7, 2, -3.5, 0.5, 10],
    ]


def test_means_leave_out_the_radio_of_a_server(tmp_path):
    experiment = write_run(tmp_path, aggregation={"kind": "server"})
    policy = summarise(history(list(in_turns(3))), experiment, [], tmp_path).policy
    assert (policy.sends_mean, policy.bits_mean) == (1 / 3, 9.5)


def test_policy_that_silences_everyone(tmp_path):
    run = history([STARTED, make_report(choice=Choice(False, False, 10.0, 1.0, 32, 0))])
    policy = summarise(run, write_run(tmp_path), [], tmp_path).policy
    assert (policy.sends_mean, policy.bits_mean, policy.local_steps_mean) == (0, None, None)
    assert frames.devices(run)["rounds_sent"].tolist() == [0, 0, 0]


def test_rounds_beside_a_run_without_a_policy(tmp_path):
    write_run(tmp_path / "policy", in_turns(4))
    write_run(tmp_path / "plain", [STARTED, *rounds_of([0])])
    assert "sends" not in read_frames([tmp_path / "plain"]).rounds
    rounds = read_frames([tmp_path / "policy", tmp_path / "plain"]).rounds
    assert rounds[rounds.sends][["device", "round", "tx_power_dbm", "bits"]].to_numpy().tolist() == [
        [0, 0, 0, 8],
        [0, 3, -3, 8],
        [1, 1, -1, 9],
        [2, 2, -2, 10],
    ]
    assert rounds[~rounds.sends].tx_power_dbm.isna().all()
    rounds.to_parquet(tmp_path / "rounds.parquet")
    assert pd.read_parquet(tmp_path / "rounds.parquet").sends.isna().sum() == 3


def test_metric_keeps_its_column():
    rounds = frames.rounds(history(list(in_turns(1, metrics={"bits": 1.5}))))
    assert (rounds["bits"][0], rounds["policy_bits"][0]) == (1.5, 8)


def test_dashboard_has_each_round(tmp_path):
    write_run(tmp_path, in_turns(3))
    document = shown(tmp_path)
    assert [frame["choices"]["sends"] for frame in document["frames"]] == np.eye(3).tolist()
    assert document["frames"][1]["choices"]["tx_power_dbm"] == [None, -1, None]
    assert document["frame"] == document["frames"][-1]


@pytest.mark.parametrize(("keep_every", "max_spans"), [(6, 1024), (1, 2), (3, 4)])
def test_dashboard_has_means_over_the_rounds_between_frames(tmp_path, monkeypatch, keep_every, max_spans):
    """The kept rounds alone would always show the same sender."""
    monkeypatch.setattr(timeline, "MAX_SPANS", max_spans)
    write_run(tmp_path, thinned(in_turns(24), keep_every, 24))
    shown_frames = shown(tmp_path)["frames"]
    lengths = [frame["round"] - frame["choices"]["first"] + 1 for frame in shown_frames]
    assert len(lengths) < sum(lengths) == 24
    shares = [frame["choices"]["sends"] for frame in shown_frames]
    assert np.average(shares, axis=0, weights=lengths) == pytest.approx([1 / 3] * 3, abs=0.03)
