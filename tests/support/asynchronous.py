"""Experiments and checks for rehearsals of asynchronous gossip."""

from math import fsum

import numpy as np
import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import plan_gossip
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.planning.work import plan_work
from protocol.link.channel import frame_layout
from tests.support.rehearsal import experiment_of


def final(run):
    return np.stack([run.parameters[name].ravel() for name in sorted(run.parameters)])


def links_of(run):
    return [link for reports in run.reports.values() for one in reports for link in one.links.values()]


def asynchronous(*, radio=(), **changes):
    usual = {
        "aggregation": {"staleness_rounds": 2},
        "device": {"cpu_hz": [1e9, 2.5e8, 1e9, 5e8]},
        "rounds": 8,
    }
    return experiment_of(radio={"symmetric": False, **dict(radio)}, **usual | changes)


def assert_equal_runs(run, again):
    """Bytes may differ, since the number of clock messages depends on the host."""
    np.testing.assert_equal(again.parameters, run.parameters)
    for device, reports in again.reports.items():
        expected = run.reports[device][-len(reports) :]
        assert [(one.cost, one.links) for one in reports] == [(one.cost, one.links) for one in expected]
        assert not any(one.dropped for one in reports)


def assert_plan_holds(experiment, run):
    network = lay_out(experiment)
    layout = frame_layout(experiment, final(run).size // experiment.devices)
    planned = plan_work(experiment, network, plan_gossip(CostInputs(experiment, layout, network)))
    assert planned.joules == pytest.approx(fsum(map(run.joules, run.reports)), rel=0.1)
    assert planned.air_s == pytest.approx(max(map(run.air_s, run.reports)), rel=0.1)
