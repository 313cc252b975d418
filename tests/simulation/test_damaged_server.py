"""A server whose only checkpoint is damaged takes the global model from a client."""

import numpy as np

from tests.simulation.plan import ALL, Fault, Plan
from tests.simulation.runner import simulate
from tests.support.runs import SMALL
from tests.support.simulated import run_simulated

FAULTS = Fault("kill", ALL, 6, lasts_s=0.5), Fault("damage", 0, 6)


def test_the_global_model_comes_from_the_client_that_received_it_last(tmp_path):
    """A base station keeps nothing but that model, so the result is that of an undisturbed run."""
    file = tmp_path / "small.toml"
    file.write_text(SMALL)
    server = ["aggregation.kind=server", "aggregation.server_trains=false", "aggregation.participation=0.3"]
    settings = [*server, "radio.kind=ideal", "rounds=8", "runtime.checkpoint_every=4"]
    whole = run_simulated(file, settings, (), tmp_path / "whole")
    resumed = run_simulated(file, settings, FAULTS, tmp_path / "resumed")
    np.testing.assert_equal(resumed.parameters(), whole.parameters())


def test_a_server_at_a_site_reports_the_damage_and_the_next_resume_succeeds():
    settings = {
        "graph": {"kind": "star"},
        "aggregation": {"kind": "server", "correction": "scaffold"},
        "runtime": {"site_files": "local", "outage_wall_s": 30},
    }
    with simulate(Plan("sites", FAULTS, settings)) as fleet:
        assert [process.exit_code for process in fleet.coordinators] == [-9, 1, 0]
        assert "resume the run again" in fleet.coordinators[1].output
        resumed = [event for event in fleet.events if event.kind == "resumed"][-1]
        assert (resumed.round, resumed.resets_corrections) == (4, True)
        server = [life for life in fleet.truth.lives if life.device == 0][-1]
        assert server.averager.collective.reducer.joined_round == 4  # it has received a model
