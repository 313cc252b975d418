"""Which deaths a summary warns of."""

from types import SimpleNamespace

import pytest

from coordinator.results.log.events import Died
from coordinator.results.summary.accidents import accident_warnings
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.faults import Fault


def died(device, rounds=5, cause="killed", **fields):
    return Died(device=device, rounds=rounds, reason=cause, cause=cause, wall_s=1.0, **fields)


def warnings(*deaths, size=1, **sections):
    run = SimpleNamespace(deaths=deaths, started=SimpleNamespace(devices_per_process=size))
    return accident_warnings(run, Experiment(devices=4, **sections))


def test_each_death_of_a_worker_has_one_warning():
    assert warnings(died(2), died(3, 6), died(0, 7), died(1, 7), died(2, 9), died(3, 9), size=2) == tuple(
        f"the loss of devices {devices} after round {rounds} (killed) may have changed the results"
        for devices, rounds in (("2, 3", 5), ("0, 1", 7), ("2, 3", 9))
    )


@pytest.mark.parametrize(
    ("kind", "death", "is_accident"),
    [
        ("kill", died(1, fault=0), False),
        ("kill", died(1), True),
        ("pause", died(1, cause="silent"), False),
        ("pause", died(1), True),
        ("pause", died(2, cause="silent"), True),
        ("mute", died(1, cause="silent"), True),
    ],
)
def test_injected_faults_are_no_accidents(kind, death, is_accident):
    assert len(warnings(death, fault=(Fault(kind=kind, devices=(1,), round=5),))) == is_accident


def test_going_back_is_an_accident_only_with_custom_code():
    assert warnings(died(1, is_undone=True)) == ()
    [warning] = warnings(died(1, is_undone=True), model={"kind": "net:build"})
    assert warning.endswith("checkpoints, which may lack the state of custom code")


def test_a_device_that_is_killed_to_stop_the_run_has_no_accident():
    assert warnings(died(1, cause="stopped")) == ()
