"""Where a study puts its devices: into workers if no result can change, and on GPUs of their own."""

from functools import partial

import numpy as np
import pytest

import hearsay
from coordinator.launch.resources.host_share import HostShare
from coordinator.launch.resources.placement import place, place_in_share, place_run, share_out
from coordinator.launch.resources.workers import cores_for_study, in_workers, why_own_processes
from coordinator.launch.trials import Trials
from hearsay.settings import source
from protocol.experiment.files.toml_file import load
from tests.coordinator.launch.test_placement import gpu, run_of, surveyed
from tests.support.runs import parameters
from tests.support.studies import MODEL, record, write_study

WORKERS = "hearsay: devices share worker processes"


@pytest.mark.processes
def test_workers_only_where_no_bit_changes(commands, tmp_path, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")  # one worker, on any host
    file = write_study(tmp_path)

    def sweep(name, *options):
        done = commands.run("sweep", file, "seed=1:2", "--out", tmp_path / name, *options)
        assert done.returncode == 0, done.stderr
        sizes = {point["devices_per_process"] for point in record(tmp_path / name)["points"]}
        return sizes, done.stderr, parameters(tmp_path / name / "points" / "seed=2")

    sizes, stderr, expected = sweep("processes", "--set", "resources.devices_per_process=1")
    assert (sizes, "process" in stderr) == ({1}, False)
    sizes, stderr, found = sweep("workers")
    assert (sizes, stderr.count(WORKERS)) == ({4}, 1)
    np.testing.assert_equal(found, expected)
    summary = hearsay.load(tmp_path / "workers" / "points" / "seed=2").summary
    assert (summary.devices_per_process, len(set(summary.pids))) == (4, 1)
    assert hearsay.load_sweep(tmp_path / "workers").runs[0].experiment.resources.devices_per_process == 1

    # A worker would share so long a list, and so count the calls of all devices.
    (tmp_path / "lab.py").write_text(MODEL.replace("[0]  #", "[0] * 2000  #"))
    sizes, stderr, found = sweep("shared")
    assert (sizes, stderr.count("would share the variable CALLS of lab.py"), WORKERS in stderr) == (
        {1},
        1,
        False,
    )
    np.testing.assert_equal(found, expected)
    _, _, found = sweep("forced", "--set", "resources.devices_per_process=4")
    assert (found["device-3.safetensors"] != expected["device-3.safetensors"]).any()


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({}, ""),
        ({"aggregation.staleness_rounds": 2}, ""),
        ({"runtime.clock": "wall"}, "runtime.clock = wall"),
        ({"runtime.clock": "paced"}, "runtime.clock = paced"),
        ({"device.compute": "measured"}, "device.compute = measured"),
        ({"training.local_wall_s": 2}, "training.local_wall_s = 2"),
        ({"runtime.round_deadline_wall_s": 2}, "runtime.round_deadline_wall_s"),
        ({"runtime.start_devices": 2}, "runtime.start_devices"),
        ({"aggregation.overlap_steps": 1}, "aggregation.overlap_steps = 1"),
        ({"fault": [{"kind": "slow", "devices": [0], "round": 1}]}, "[[fault]]"),
    ],
)
def test_settings_that_need_processes(settings, reason):
    experiment = hearsay.load_experiment({"devices": 6} | settings)
    assert why_own_processes(experiment) == reason
    assert cores_for_study(experiment) == (6 if reason else 1)


@pytest.mark.parametrize(
    ("in_file", "overrides", "swept", "is_open"),
    [
        ({"resources.gpus": "none"}, ["rounds=2"], ["seed=1"], True),
        ({"resources.devices_per_process": 1}, [], [], False),
        ({"transport.kind": "zmq"}, [], [], False),
        ({}, ["resources.devices_per_process=1"], [], False),
        ({}, ["resources={devices_per_process=1}"], [], False),
        ({}, [], ["transport.shared_memory=true"], False),
    ],
)
def test_a_default_that_is_written_is_a_choice(in_file, overrides, swept, is_open):
    assert load(source(in_file), overrides, swept).origins.leaves_placement_open is is_open
    loaded = hearsay.load_experiment(in_file)
    assert load(source(loaded), overrides, swept).origins.leaves_placement_open is is_open
    assert loaded == load(source(in_file))


def test_points_share_a_trial_unless_model_data_or_code_differ(tmp_path):
    file, trials, asked = write_study(tmp_path), Trials(), []

    def num_trials(settings):
        trials.ask(asked.append, hearsay.load_experiment(file, settings))
        return len(asked)

    alike = [{}, {"seed": 2}, {"radio.tx_power_dbm": 3}, {"training.learning_rate": 1}]
    assert [num_trials(one) for one in alike] == [1] * 4
    assert [num_trials(one) for one in ({"devices": 5}, {"data.max_samples": 200})] == [2, 3]
    (tmp_path / "lab.py").write_text(MODEL + "\nOTHER = 1\n")
    assert num_trials({}) == 4


def gpus_of_jobs(jobs, gpus, place_on):
    return [set(place_in_share(HostShare(k, jobs), gpus, place_on).gpus) for k in range(jobs)]


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        (1, [{0, 1, 2, 3}]),
        (2, [{0, 2}, {1, 3}]),
        (4, [{0}, {1}, {2}, {3}]),
        (6, [{0}, {1}, {2}, {3}, {0}, {1}]),
    ],
)
def test_jobs_spread_over_gpus(jobs, expected):
    gpus, experiment = [gpu(0, 40), gpu(1, 40.1), gpu(2, 40), gpu(3, 40)], run_of(8, "auto")
    assert gpus_of_jobs(jobs, gpus, partial(share_out, experiment)) == expected
    found = gpus_of_jobs(jobs, gpus, partial(place, in_workers(experiment), survey=surveyed()))
    assert found == expected


@pytest.mark.parametrize(("jobs", "worker_size"), [(1, 4), (2, 8), (3, 32)])
def test_workers_of_a_sweep_use_the_gpus(monkeypatch, jobs, worker_size):
    """A CUDA context for each device would not fit. Runs that share a GPU have one worker each."""
    monkeypatch.setattr("coordinator.launch.resources.host_share.usable_cores", lambda: 64)
    monkeypatch.setattr("coordinator.launch.resources.placement.free_memory_bytes", lambda: 2**36)
    placement = place_run(
        in_workers(run_of(32, "auto")), [gpu(0, 4), gpu(1, 4)], surveyed(), HostShare(0, jobs)
    )
    assert (placement.uses_gpus, placement.worker_size) == (True, worker_size)


@pytest.mark.parametrize("wanted", ["auto", "all"])
def test_a_run_that_does_not_fit_its_gpu_may_use_the_others(wanted):
    place_on = partial(place, run_of(4, wanted), survey=surveyed())
    assert gpus_of_jobs(2, [gpu(0, 0.1), gpu(1, 40)], place_on) == [{1}, {1}]
