"""Whole runs with `data.clients`: placements, results, and the steps that follow a run."""

import re

import numpy as np

import hearsay
from coordinator.results.figures.report import headline
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from protocol.experiment.participation import cohort
from protocol.stored.reading import stored_experiment

CLIENTS = (
    "method=fedavg",
    "data.clients=20",
    "data.partition=quantity",
    "data.dirichlet_alpha=20",
    "training.device_weights=samples",
    "aggregation.server_trains=false",
)
IN_ONE_WORKER = (*CLIENTS, "resources.devices_per_process=4")


def test_processes_and_workers_give_the_same_bits(whole_run):
    processes, worker = whole_run(*CLIENTS, "resources.devices_per_process=1"), whole_run(*IN_ONE_WORKER)
    assert [len(set(run.summary["pids"])) for run in (processes, worker)] == [4, 1]
    np.testing.assert_equal(processes.parameters(), worker.parameters())
    assert processes.summary["joules"] == worker.summary["joules"]


def test_results_have_the_clients(whole_run):
    run = whole_run(*IN_ONE_WORKER)
    assert run.summary["clients"] == 20
    assert re.search(r"clients +\S +20 ", run.table)
    assert headline(history(read_events(run.out))).startswith("4 devices for 20 clients, ")
    clients = hearsay.load(run.out).rounds.pivot(index="round", columns="device", values="client")
    assert clients[0].isna().all()
    experiment = stored_experiment(run.out)
    assert clients[[1, 2, 3]].to_numpy().tolist() == [list(cohort(experiment, round_)) for round_ in range(6)]
    assert "clients in each round: 3 of 20" in hearsay.table(run.out).attrs["notes"]
