"""A coordinator with hundreds of simulated devices, as in its benchmark."""

import json
from math import sqrt

import pytest

from benchmarks.coordinator import NUM_PARAMETERS, measure

DEVICES, ROUNDS = 300, 3


@pytest.mark.processes
def test_simulated_devices(tmp_path):
    """All parameters of a device are its number, so the consensus distance is known."""
    summary = measure(tmp_path, DEVICES, ROUNDS, period_s=0.5, options=["--no-figure"]).summary
    assert (summary.valid, summary.rounds, summary.devices_lost) == (True, ROUNDS, ())
    assert set(summary.reach.devices) == {1 + 4 + 8 + 12}, "those within three hops on a torus"
    assert not summary.warnings
    distance = sqrt(NUM_PARAMETERS * (DEVICES**2 - 1) / 12)
    assert summary.consensus_distance == pytest.approx(distance)
    events = [json.loads(line) for line in (tmp_path / "run" / "events.jsonl").read_text().splitlines()]
    measured = {event["round"]: event["distance"] for event in events if event["kind"] == "consensus"}
    assert measured == {round_: pytest.approx(distance) for round_ in range(ROUNDS)}
    assert sum(event["kind"] == "report" for event in events) == DEVICES * ROUNDS
