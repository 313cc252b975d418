"""Workers on this host, on its GPUs, and on clusters."""

import re
import sys
from concurrent.futures import Future
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import yaml

from coordinator.launch.launcher import USES_WORKERS, LocalLauncher
from coordinator.launch.ray import RayProcesses, device_needs
from coordinator.launch.resources import workers
from coordinator.launch.resources.footprint import CUDA_HOST_BYTES, footprint
from coordinator.launch.resources.gpus import Gpu, Seen
from coordinator.launch.resources.memory import suggest_workers
from coordinator.launch.resources.placement import GIB, place
from hearsay.deploy.kubernetes import Cluster, render_kubernetes
from hearsay.deploy.slurm import render_slurm
from hearsay.doctor.doctor import examine
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import worker_size
from protocol.wire.node_calls import Measurement, Survey
from tests.hearsay.cli.test_doctor import FACTS


def fleet(devices, size="auto", **sections):
    resources = {"devices_per_process": size} | sections.pop("resources", {})
    return Experiment.model_validate({"devices": devices, "resources": resources, **sections})


def surveyed(devices, **found):
    sizes = {"num_parameters": 50_890, "sample_bytes": 3136, "activation_bytes": 4000, "num_test": 10_000}
    return Survey(num_samples=(60,) * devices, torch="2.13.0", num_gpus=2, **sizes | found)


@pytest.fixture(autouse=True)
def four_cores(monkeypatch):
    monkeypatch.setattr(workers, "usable_cores", lambda: 4)
    monkeypatch.setattr(workers, "raise_descriptor_limit", lambda: 1024)


@pytest.mark.parametrize(
    ("devices", "sections", "size"),
    [
        (3, {}, 1),
        (10, {}, 3),
        (10, {"runtime": {"torch_threads": 2}}, 5),
        (10, {"transport": {"kind": "gloo"}}, 1),
        (10, {"transport": {"kind": "memory"}}, 10),
        (400, {}, 50),  # too many files for 100
        (64, {"graph": {"kind": "complete"}}, 64),  # links between workers take files
    ],
)
def test_auto(devices, sections, size):
    assert worker_size(workers.on_this_host(fleet(devices, **sections))) == size


def test_too_many_open_files():
    with pytest.raises(BadInput, match=r"200 devices opens about \d+ files, and the limit is 1024"):
        workers.require_descriptors(fleet(400, 200))


SAMPLED = {"aggregation": {"kind": "server", "participation": 0.1}}


@pytest.fixture
def prepare(monkeypatch):
    """Return a function that prepares a single run on a host with four cores and 2 GB of free memory."""
    launcher = "coordinator.launch.launcher"
    monkeypatch.setattr(
        f"{launcher}.measure", lambda e, _: Measurement(sizes=surveyed(e.devices, sample_bytes=64))
    )
    monkeypatch.setattr(
        f"{launcher}.measure_for_workers",
        lambda e, _: Measurement(sizes=surveyed(e.devices, sample_bytes=64)),
    )
    monkeypatch.setattr("coordinator.launch.resources.host_share.usable_cores", lambda: 4)
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 2e9)

    def prepared(devices, *, is_open=True, files=1024, **sections):
        for module in ("workers", "memory"):
            monkeypatch.setattr(
                f"coordinator.launch.resources.{module}.raise_descriptor_limit", lambda: files
            )
        lines, experiment = [], fleet(devices, 1, resources={"gpus": "none"}, **sections)
        found = LocalLauncher(is_placement_open=is_open, say=lines.append).prepare(experiment, None)
        return found.worker_size, lines

    return prepared


def test_a_single_run_chooses_workers_only_where_it_must(prepare):
    assert prepare(12) == (1, [])
    size, (reason, choice) = prepare(100)
    assert (size, choice) == (25, USES_WORKERS)
    assert re.fullmatch(r"100 devices .* would need about \d\.\d GB of memory, and 2\.0 GB are free", reason)
    assert prepare(12, aggregation={"kind": "server"}, data={"clients": 100}) == (3, [USES_WORKERS])
    size, (reason, _) = prepare(40, files=150)
    assert size > 1
    assert reason.endswith("the limit of 150 open files")


@pytest.mark.parametrize("asked", [{"is_open": False}, {"runtime": {"clock": "wall"}}])
def test_a_fleet_that_must_have_processes_is_refused(prepare, asked):
    with pytest.raises(BadInput, match=r"100 devices need about .* resources\.devices_per_process = auto$"):
        prepare(100, **asked)


@pytest.mark.parametrize("files", [200, 350])
def test_a_refusal_names_enough_open_files(prepare, files):
    """Workers fit in neither case; processes have enough files in the second, but too little memory."""
    with pytest.raises(BadInput, match=r"open files.*ulimit -Hn") as refusal:
        prepare(100, files=files, **SAMPLED)
    line = str(refusal.value)
    assert "auto" not in line
    assert line.endswith("data.clients = 100, devices = 10 and aggregation.participation = 1")
    enough = int(re.search(r"(?:limit to|which need) (\d+)", line)[1])
    assert prepare(100, files=enough, **SAMPLED)[0] == 25


@pytest.mark.parametrize(
    ("experiment", "is_suggested"),
    [
        (fleet(100, 1), True),
        (fleet(20, 1), True),
        (fleet(19, 1), False),
        (fleet(100, 1, runtime={"clock": "wall"}), False),
        (fleet(100, 2), False),
        (fleet(100, 1, transport={"kind": "gloo"}), False),
    ],
)
def test_hint_for_large_fleets(capsys, monkeypatch, experiment, is_suggested):
    monkeypatch.setattr("coordinator.launch.resources.memory.usable_cores", lambda: 4)
    suggest_workers(experiment)
    assert ("set resources.devices_per_process = auto" in capsys.readouterr().err) == is_suggested


def test_memory_of_a_large_fleet():
    alone, together = (
        footprint(fleet(1000, size, data={"kind": "fashion_mnist"}), surveyed(1000)) for size in (1, 500)
    )
    assert together.memory_bytes < 4e9 < 25e9 < alone.memory_bytes
    assert (together.num_processes, len(together.container_bytes)) == (2, 2)


@pytest.mark.parametrize(
    ("free_gib", "resources", "size", "on_first"),
    [((8, 8), {}, 200, 200), ((8, 8), {"devices_per_gpu": 250}, 200, 200), ((8, 1), {}, 200, 400)],
)
def test_one_worker_per_gpu_without_spare_cores(monkeypatch, free_gib, resources, size, on_first):
    """A process per device would need 200 GiB for its CUDA contexts."""
    monkeypatch.setattr(workers, "raise_descriptor_limit", lambda: 4096)
    gpus = [Gpu(k, f"GPU-{k}", free * GIB, 8 * GIB, "a card") for k, free in enumerate(free_gib)]
    survey = surveyed(400, frozen_bytes=GIB)
    placed = place(fleet(400, resources={"gpus": "all"} | resources), gpus, survey)
    assert (placed.worker_size, placed.gpus.count(0)) == (size, on_first)
    assert all(len(set(placed.gpus[first : first + size])) == 1 for first in range(0, 400, size))


@pytest.fixture
def on_gpus(monkeypatch):
    """Return a function that prepares a run, or returns its refusal, and checks that doctor agrees."""

    def prepared(devices, free_gib=(24, 24), host_gib=256, cores=16, shared="", is_open=True, **sections):
        experiment, survey, lines = fleet(devices, 1, **sections), surveyed(devices, sample_bytes=64), []
        seen = Seen(tuple(Gpu(k, f"GPU-{k}", int(free * GIB), 24 * GIB) for k, free in enumerate(free_gib)))
        measured = Measurement(sizes=survey, sees_gpus=True, shared=shared)
        facts = replace(FACTS, survey=survey, graphics=seen)
        facts = replace(facts, machine=replace(facts.machine, memory_bytes=host_gib * GIB))
        for name, value in {
            "coordinator.launch.launcher.query_gpus": Seen(),
            "coordinator.launch.launcher.measure": measured,
            "coordinator.launch.launcher.measure_for_workers": measured,
            "coordinator.launch.launcher.survey_for_placement": survey,
            "coordinator.launch.launcher.tried": seen,
            "coordinator.launch.resources.host_share.usable_cores": cores,
            "coordinator.launch.resources.workers.raise_descriptor_limit": 4096,
            "protocol.host.memory.free_memory_bytes": host_gib * GIB,
            "coordinator.launch.resources.memory.free_memory_bytes": host_gib * GIB,
            "coordinator.launch.resources.placement.free_memory_bytes": host_gib * GIB,
            "hearsay.doctor.doctor.probe": facts,
        }.items():
            monkeypatch.setattr(name, lambda *_, value=value: value)
        diagnosis = examine(experiment, None, None, is_placement_open=is_open)
        [check] = [one for one in diagnosis.findings if one.check == "gpus"]
        launcher = LocalLauncher(is_placement_open=is_open, say=lines.append)
        if not diagnosis.starts:
            with pytest.raises(BadInput) as refusal:
                launcher.prepare(experiment, None)
            assert f"{check.found}; {check.remedy}" == str(refusal.value)
            return refusal.value, lines
        found = launcher.prepare(experiment, None)
        if not shared:  # doctor does not look into custom code
            assert check.remedy == "".join(found.warnings)
            assert found.warnings or (f"workers of {found.worker_size} " in check.found) == (
                found.worker_size > 1
            )
        return found, lines

    return prepared


@pytest.mark.parametrize(
    ("devices", "host", "size", "per_gpu"),
    [
        (56, {}, 1, [28, 28]),
        (100, {}, 13, [52, 48]),  # 28 CUDA contexts fit on each card
        (100, {"resources": {"gpus": "all"}}, 13, [52, 48]),
        (100, {"cores": 5}, 25, [50, 50]),
        (100, {"cores": 1}, 50, [50, 50]),
        (100, {"runtime": {"torch_threads": 4}}, 25, [50, 50]),
        (100, {"free_gib": (2.25, 2.25)}, 25, [50, 50]),
        (100, {"resources": {"devices_per_gpu": 50}}, 25, [50, 50]),
        (32, {"host_gib": 20}, 4, [16, 16]),
        (32, {"host_gib": 5}, 8, [16, 16]),
        (32, {"host_gib": 2}, 32, [32, 0]),
        (48, {"free_gib": (4,), "aggregation": {"kind": "server"}, "data": {"clients": 100}}, 12, [48, 0]),
    ],
)
def test_a_fleet_that_fits_its_gpus_uses_them(on_gpus, devices, host, size, per_gpu):
    found, lines = on_gpus(devices, **host)
    assert (found.worker_size, [found.gpus.count(0), found.gpus.count(1)]) == (size, per_gpu)
    assert (USES_WORKERS in lines) == (size > 1)


@pytest.mark.parametrize("asked", [{"is_open": False}, {"runtime": {"clock": "wall"}}, {"shared": "a list"}])
@pytest.mark.parametrize(
    ("host", "why"),
    [({"free_gib": (8,)}, "9 of 32 devices of "), ({"host_gib": 20}, "of the host's memory")],
)
def test_processes_that_do_not_fit_on_gpus(on_gpus, asked, host, why):
    found, _ = on_gpus(32, **host, **asked)
    assert (found.worker_size, set(found.gpus)) == (1, {None})
    assert why in found.warnings[0]
    if "shared" not in asked:
        refusal, _ = on_gpus(32, **host, **asked, resources={"gpus": "all"})
        assert isinstance(refusal, BadInput)
        assert why in str(refusal)
        assert (workers.IN_WORKERS in str(refusal)) == ("is_open" in asked)


def test_gpus_without_room_change_no_processes(on_gpus):
    found, lines = on_gpus(8, free_gib=(0.3,))
    assert (found.worker_size, set(found.gpus), lines) == (1, {None}, [])


def test_processes_on_gpus_that_may_not_fit_the_host(on_gpus, capsys):
    """The estimate may be too high, so this only warns, as on the CPU."""
    found, _ = on_gpus(8, host_gib=8, is_open=False)
    assert (found.worker_size, set(found.gpus)) == (1, {0, 1})
    assert re.search(r"warning: .* 8 devices need about 9\.\d GB of memory", capsys.readouterr().err)


def test_gpus_relieve_the_host_of_a_large_model():
    """Parameters, gradient and two moments take 16 GB for each device."""
    experiment = fleet(2, 1, training={"optimiser": "adamw"}, aggregation={"correction": "none"})
    survey = surveyed(2, num_parameters=10**9)
    saved = (
        footprint(experiment, survey).memory_bytes - footprint(experiment, survey, on_gpus=True).memory_bytes
    )
    assert saved == pytest.approx(2 * (12e9 - CUDA_HOST_BYTES), rel=1e-3)


def test_clusters(tmp_path):
    """The cores of the host that renders the files do not count."""
    experiment, survey = fleet(70), surveyed(70)
    script = render_slurm(experiment, survey, tmp_path / "a.toml", [])
    assert re.search(r'--ntasks=3\n.*--worker "\$SLURM_PROCID"', script, re.DOTALL)
    *_, job = yaml.safe_load_all(render_kubernetes(experiment, survey, Cluster(), cores=1.0))
    assert job["spec"]["completions"] == 3
    command = " ".join(job["spec"]["template"]["spec"]["containers"][0]["command"])
    assert "--worker $(JOB_COMPLETION_INDEX)" in command
    assert device_needs(experiment, [{"CPU": 3, "GPU": 3}]) == {"CPU": 1, "GPU": 1.0}


def test_ray_starts_and_loses_whole_workers(monkeypatch, tmp_path):
    ray = MagicMock()
    for name in ("", ".util", ".util.placement_group", ".util.scheduling_strategies", ".exceptions"):
        monkeypatch.setitem(sys.modules, f"ray{name}", ray)
    start = ray.remote.return_value.return_value.options.return_value.remote
    start.side_effect = lambda *_: SimpleNamespace(future=lambda: results.append(Future()) or results[-1])
    results, processes = [], RayProcesses(fleet(5, 3), "tcp://127.0.0.1:1", None, tmp_path, {"CPU": 1})
    processes.start(range(3))
    processes.start([4])  # device 3 has finished
    assert ray.placement_group.call_args.args[0] == [{"CPU": 1}] * 2
    places = ray.PlacementGroupSchedulingStrategy.call_args_list
    assert [one.kwargs["placement_group_bundle_index"] for one in places] == [0, 1]
    assert [one.args[0] for one in start.call_args_list] == [0, 4]
    processes.kill(1)
    ray.cancel.assert_called_once()
    results[0].set_result((-9, ""))
    assert [device for device, _ in processes.deaths()] == [0, 1, 2]
