"""`hearsay doctor`: status of each check for given facts, and the launchers that a red check stops."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.footprint import COORDINATOR_BYTES, STANDALONE_BYTES, Footprint
from coordinator.launch.resources.gpus import Gpu, Seen
from coordinator.launch.resources.placement import need_of
from coordinator.launch.resources.programs import Answer
from hearsay.doctor import capacity, clusters, containers, software
from hearsay.doctor.doctor import diagnose, diagnosis_tables, examine
from hearsay.doctor.facts import Docker, Facts, Folder, Machine, Package, Software
from hearsay.doctor.finding import size
from hearsay.doctor.launchers import ON_THIS_MACHINE
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.extras import install_command
from protocol.wire.node_calls import Survey
from tests.support import ROOT
from tests.support.cli import invoke

MIB, GIB = 2**20, 2**30
HERE = ("local", "torchrun")
INSTALLED = (*HERE, "slurm", "ray")

MACHINE = Machine(
    memory_bytes=8 * GIB,
    cores=4.0,
    threads=None,
    descriptors=4096,
    shm_bytes=64 * MIB,
    loopback=True,
    busy_ports=(),
)
# Ten devices of 10 MiB in processes of 20 MiB each, and 200 MiB shared.
RUN = Footprint(
    devices=10,
    num_processes=10,
    threads_per_process=5,
    descriptors=64,
    shared_bytes=200 * MIB,
    forked_bytes=20 * MIB,
    device_bytes=(10 * MIB,) * 10,
    disk_bytes=100 * MIB,
)
BLIND = replace(RUN, device_bytes=None, disk_bytes=None)
SURVEY = Survey(
    num_parameters=10_026,
    sample_bytes=256,
    activation_bytes=31_000,
    num_samples=(100,) * 8,
    num_test=50,
    torch="2.13.0+cu126",
    torch_cuda="12.6",
    num_gpus=1,
)
FOLDER = Folder(Path("/runs/new"), Path("/runs"), free_bytes=GIB, writable=True)
SOFTWARE = Software(
    packages=(
        Package("numpy", ">=2.0", "2.4.6"),
        Package("torch", ">=2.6", "2.13.0", "node"),
        Package("sionna-no-rt", ">=2.2", "", "phy", suits=False),
    ),
    torchrun="/usr/bin/torchrun",
)
DOCKER = Docker(cli=True, engine="26.1.5", engine_fault="", compose="2.26.1-4", memory_bytes=16 * GIB)
FILES = {"data": {"kind": "cifar10"}}


def experiment(**sections):
    return Experiment.model_validate(sections)


def of(finding):
    return finding.status, finding.stops, finding.fits


# 200 MiB shared and 30 MiB for each of ten devices: 500 MiB, green from twice that.
@pytest.mark.parametrize(
    ("there", "verdict"),
    [
        (1000 * MIB, ("green", (), 26)),
        (1000 * MIB - 1, ("yellow", (), 26)),
        (500 * MIB, ("yellow", (), 10)),
        (376 * MIB, ("yellow", (), 5)),  # a run warns, and starts
        (374 * MIB, ("red", HERE, 5)),
        (100 * MIB, ("red", HERE, 0)),
    ],
)
def test_memory_check(there, verdict):
    finding = capacity.memory(replace(MACHINE, memory_bytes=there), RUN)
    assert of(finding) == verdict
    assert "need about 500 MiB, 200 MiB of it shared; " in finding.found


def test_memory_remedy():
    more = "close other programs or raise the container's limit"
    assert (
        capacity.memory(replace(MACHINE, memory_bytes=360 * MIB), RUN).remedy
        == f"{more}, or use at most 5 devices"
    )
    assert capacity.memory(replace(MACHINE, memory_bytes=MIB), RUN).remedy == more


def test_checks_without_device_survey():
    for finding in (
        capacity.memory(MACHINE, BLIND),
        capacity.disk(FOLDER, BLIND),
        containers.containers(DOCKER, BLIND),
    ):
        assert of(finding) == ("yellow", (), None)
        assert "unknown" in finding.found


@pytest.mark.parametrize(
    ("settings", "status"),
    [
        ({"devices": 128}, "green"),
        ({"devices": 129}, "yellow"),
        ({"devices": 65, "runtime": {"torch_threads": 2}}, "yellow"),
        ({"devices": 4, "runtime": {"clock": "wall"}}, "green"),
        ({"devices": 5, "runtime": {"clock": "wall"}}, "yellow"),
        ({"devices": 5, "runtime": {"clock": "paced"}}, "yellow"),
    ],
)
def test_cores_check(settings, status):
    """Up to 32 threads may share a core, unless the clock depends on wall time."""
    finding = capacity.cores(MACHINE, experiment(**settings))
    assert of(finding) == (status, (), None)


@pytest.mark.parametrize(("limit", "verdict"), [(64, ("green", (), 10)), (63, ("red", HERE, 9))])
def test_descriptors_check(limit, verdict):
    """The coordinator has 24 file descriptors, and 4 for each of ten devices."""
    assert of(capacity.descriptors(replace(MACHINE, descriptors=limit), RUN)) == verdict


# 32 other threads, and 5 in each of ten processes.
@pytest.mark.parametrize(
    ("threads", "verdict"),
    [(82, ("green", (), 10)), (81, ("red", HERE, 9)), (None, ("green", (), None))],
)
def test_threads_check(threads, verdict):
    assert of(capacity.processes(replace(MACHINE, threads=threads), RUN)) == verdict


@pytest.mark.parametrize(
    ("shm_bytes", "num_gpus", "status"),
    [(0, 0, "green"), (0, 1, "green"), (64 * MIB, 2, "yellow"), (0, 2, "yellow"), (GIB, 2, "green")],
)
def test_shared_memory_check(shm_bytes, num_gpus, status):
    finding = capacity.shared_memory(replace(MACHINE, shm_bytes=shm_bytes), num_gpus)
    assert of(finding) == (status, (), None)


@pytest.mark.parametrize(
    ("free_bytes", "writable", "verdict"),
    [
        (200 * MIB, True, ("green", (), None)),
        (200 * MIB - 1, True, ("yellow", (), None)),
        (100 * MIB - 1, True, ("red", ON_THIS_MACHINE, None)),
        (GIB, False, ("red", ON_THIS_MACHINE, None)),
    ],
)
def test_disk_check(free_bytes, writable, verdict):
    folder = replace(FOLDER, free_bytes=free_bytes, writable=writable)
    assert of(capacity.disk(folder, RUN)) == verdict
    assert of(capacity.disk(replace(folder, taken=True), RUN)) == ("red", ON_THIS_MACHINE, None)


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        ({}, ("green", (), None)),
        ({"loopback": False}, ("red", HERE, None)),
        ({"busy_ports": (5555,)}, ("yellow", (), None)),
    ],
)
def test_ports_check(changes, verdict):
    assert of(capacity.ports(replace(MACHINE, **changes))) == verdict


def test_packages_check():
    assert of(software.packages(SOFTWARE, experiment())) == ("green", (), None)
    phy = software.packages(SOFTWARE, experiment(radio={"packet_errors": "sionna", "code_rate": 0.5}))
    assert of(phy) == ("red", INSTALLED, None)
    assert (phy.found, phy.remedy) == ("sionna-no-rt>=2.2: not installed", install_command("phy"))
    old = replace(SOFTWARE, packages=(Package("numpy", ">=2.0", "1.26.4", suits=False),))
    finding = software.packages(old, experiment())
    assert (finding.found, finding.remedy) == ("numpy>=2.0: 1.26.4 is installed", install_command())


def test_device_check():
    assert of(software.device(SURVEY, "")) == ("green", (), None)
    finding = software.device(None, "torch not installed")
    assert of(finding) == ("red", INSTALLED, None)
    assert finding.found == "no response: torch not installed"


@pytest.mark.parametrize(
    ("survey", "free_bytes", "writable", "status", "expected"),
    [
        ({"data_found": "complete"}, 0, False, "green", "complete, in /data"),
        ({"data_missing": ("https://a/b.gz",)}, 200 * MIB, True, "yellow", "downloaded: https://a/b.gz"),
        ({"data_missing": ("https://a/b.gz",)}, 200 * MIB - 1, True, "red", "https://a/b.gz"),
        ({"data_missing": ("https://a/b.gz",)}, GIB, False, "red", "https://a/b.gz"),
        ({"data_fault": "/data/b.gz: wrong checksum"}, GIB, True, "red", "/data/b.gz: wrong checksum"),
    ],
)
def test_data_files_check(survey, free_bytes, writable, status, expected):
    complete_survey = SURVEY.model_copy(update={"data_folder": "/data", "data_bytes": 100 * MIB} | survey)
    folder = Folder(Path("/data"), Path("/"), free_bytes, writable)
    finding = software.data(experiment(**FILES), complete_survey, folder)
    assert of(finding) == (status, INSTALLED if status == "red" else (), None)
    assert expected in finding.found


def test_own_data_check():
    for data, name in (
        ({"kind": "table", "file": "t.csv"}, "t.csv"),
        ({"kind": "/a/har.py:data"}, "har:data"),
    ):
        finding = software.data(experiment(data=data), SURVEY, None)
        assert finding.found.startswith(f"{name}: {sum(SURVEY.num_samples):,} training samples, ")


def test_generated_data_check():
    for name in ("digits", "synthetic"):
        model = {"kind": "mlp"}
        finding = software.data(experiment(data={"kind": name}, model=model), None, None)
        assert of(finding) == ("green", (), None)
    assert of(software.data(experiment(**FILES), None, None)) == ("yellow", (), None)


H100 = Gpu(0, "GPU-a", 80 * GIB, 80 * GIB, "H100")
OLD_DRIVER = SURVEY.model_copy(update={"num_gpus": 0, "why_no_gpus": "the driver is too old; update it"})


# 90 % of 80 GiB hold 95 devices of 770.2 MiB: 768 for CUDA, and 2.2 for model, data and a batch.
@pytest.mark.parametrize(
    ("seen", "survey", "verdict"),
    [
        (Seen(why="no nvidia-smi"), SURVEY, ("green", (), None)),
        (Seen(why="nvidia-smi: no driver", broken=True), SURVEY, ("yellow", (), None)),
        (Seen((H100, replace(H100, index=1)), driver="550.1"), SURVEY, ("green", (), 190)),
        (Seen((H100,), driver="550.1"), OLD_DRIVER, ("yellow", (), 95)),
        (Seen((H100,), driver="550.1"), None, ("yellow", (), None)),
    ],
)
def test_gpus_check(seen, survey, verdict):
    finding = software.gpus(experiment(), survey, seen)
    assert of(finding) == verdict
    assert (seen.why or "driver 550.1: H100 (80.0 GiB free)") in finding.found
    if finding.fits:
        assert finding.found.endswith(f"for {finding.fits} devices of {need_of(experiment(), survey)}")


def test_old_driver_is_named_in_the_words_of_a_run():
    assert software.gpus(experiment(), OLD_DRIVER, Seen((H100,))).remedy == OLD_DRIVER.why_no_gpus
    refused = software.gpus(experiment(resources={"gpus": "all"}), OLD_DRIVER, Seen((H100,)))
    assert (refused.status, refused.found, refused.remedy) == ("red", "the driver is too old", "update it")


def test_gpu_that_failed_its_trial():
    finding = software.gpus(experiment(), SURVEY, Seen((replace(H100, fault="no kernel image"),)))
    assert of(finding) == ("yellow", (), 0)
    assert finding.found.endswith("; GPU 0 cannot compute (no kernel image)")


@pytest.mark.parametrize(
    ("settings", "seen", "found"),
    [
        ({"resources": {"gpus": [0]}}, Seen(why="no nvidia-smi"), "resources.gpus = [0]"),
        ({"transport": {"kind": "nccl"}}, Seen((H100,)), "transport.kind = nccl"),
        ({"resources": {"gpus": "all"}, "devices": 200}, Seen((H100,)), "95 of 200 devices"),
    ],
)
def test_gpus_refused_by_run(settings, seen, found):
    survey = SURVEY.model_copy(update={"num_samples": (100,) * 200})
    finding = software.gpus(experiment(**settings), survey, seen)
    assert of(finding) == ("red", ("local",), None)  # torchrun may start devices on other hosts
    assert finding.found.startswith(found)
    assert finding.remedy


def test_torchrun_check():
    assert of(software.torchrun(SOFTWARE)) == ("green", (), None)
    assert of(software.torchrun(replace(SOFTWARE, torchrun=""))) == ("red", ("torchrun",), None)


def test_docker_check():
    assert of(containers.docker(DOCKER)) == ("green", (), None)
    gone = replace(DOCKER, engine="", engine_fault="permission denied")
    assert of(containers.docker(gone)) == ("red", ("compose",), None)
    assert containers.docker(gone).found == "the engine does not respond: permission denied"
    assert containers.docker(Docker()).found == "no docker command"


@pytest.mark.parametrize(
    ("version", "status"),
    [
        ("2.17.0", "green"),
        ("2.26.1-4", "green"),
        ("5.0.2", "green"),
        ("2.100.0-desktop.1", "green"),
        ("2.16.9", "red"),
        ("1.29.2", "red"),
        ("", "red"),
    ],
)
def test_compose_version_check(version, status):
    """`additional_contexts` needs Compose 2.17."""
    finding = containers.compose(replace(DOCKER, compose=version))
    assert of(finding) == (status, ("compose",) if status == "red" else (), None)


def test_containers_check():
    """Each container needs its own memory for torch."""
    each = STANDALONE_BYTES + 10 * MIB
    exactly = replace(DOCKER, memory_bytes=COORDINATOR_BYTES + 10 * each)
    assert of(containers.containers(exactly, RUN)) == ("green", (), 10)
    less = replace(exactly, memory_bytes=exactly.memory_bytes - 1)
    assert of(containers.containers(less, RUN)) == ("red", ("compose",), 9)
    assert containers.containers(Docker(), RUN) is None


PODS = {
    "items": [
        {"spec": {}, "status": {"allocatable": {"cpu": "3920m", "memory": "16Gi"}}},
        {"spec": {}, "status": {"allocatable": {"cpu": "64", "memory": "2097152Ki"}}},
        {
            "spec": {"taints": [{"effect": "NoSchedule"}]},
            "status": {"allocatable": {"cpu": "64", "memory": "64Gi"}},
        },
    ]
}


# A device of RUN has 340 MiB in a process of its own; a job gets twice that, in steps of 64 MiB: 704 MiB.
@pytest.mark.parametrize(
    ("launcher", "answer", "verdict", "found"),
    [
        ("slurm", "idle all* 4 8000\nmix all* 8+ 8000+\nidle* all* 9 9999\n", ("red", 9), "partition all"),
        (
            "slurm",
            "idle all* 4 4000\nalloc big 16 32000\n",
            ("green", 16),
            "partition big has the capacity for 16",
        ),
        ("slurm", "", ("red", 0), "the cluster has the capacity for 0 devices"),
        (
            "ray",
            '[{"CPU": 9.0, "memory": 8e9}, {"memory": 8e9}]',
            ("red", 9),
            "has the capacity for 9 devices",
        ),
        ("kubernetes", json.dumps(PODS), ("red", 5), "each with 1 cores and 704 MiB"),
    ],
)
def test_room_in_cluster(launcher, answer, verdict, found):
    cluster = clusters.read_cluster(launcher, Answer(0, answer, ""))
    result = diagnose(experiment(), replace(FACTS, cluster=cluster), RUN, launcher)
    finding = result.findings[-1]
    assert (finding.status, finding.fits) == verdict
    assert found in finding.found
    assert result.launchers == {launcher: () if result.starts else ("nodes",)}
    assert result.starts == (finding.status == "green")


def test_cluster_refuses_transport():
    with pytest.raises(BadInput, match=r"^transport\.kind = gloo: devices on Slurm .* use zmq$"):
        examine(experiment(transport={"kind": "gloo"}), None, Interrupt(), "slurm")


@pytest.mark.parametrize(
    ("answer", "status", "found"),
    [
        (None, "red", "no kubectl command"),
        (Answer(1, "", "a\nconnection refused"), "red", "connection refused"),
        (Answer(1, "", 'Error from server (Forbidden): nodes is forbidden: User "a"'), "yellow", "forbidden"),
    ],
)
def test_cluster_without_list_of_nodes(answer, status, found):
    finding = clusters.nodes("kubernetes", clusters.read_cluster("kubernetes", answer), experiment(), RUN)
    assert finding.status == status
    assert found in finding.found


FACTS = Facts(MACHINE, SOFTWARE, FOLDER, docker=DOCKER, survey=SURVEY, trial_fault="")


def diagnosis(**changes):
    return diagnose(experiment(), replace(FACTS, **changes), RUN)


def test_launchers_stopped_by_red_checks():
    sound = diagnosis()
    assert sound.starts
    assert sound.launchers == {"local": (), "compose": (), "torchrun": ()}
    assert {finding.status for finding in sound.findings} == {"green"}
    bare = diagnosis(docker=Docker(), software=replace(SOFTWARE, torchrun=""))
    assert bare.starts
    assert bare.launchers == {"local": (), "compose": ("docker", "compose"), "torchrun": ("torchrun",)}
    deaf = diagnosis(machine=replace(MACHINE, loopback=False))
    assert not deaf.starts
    assert deaf.launchers == {"local": ("ports",), "compose": (), "torchrun": ("ports",)}


def test_not_ready_after_a_failed_trial():
    failed = diagnosis(trial_fault="a device was lost")
    assert not failed.starts
    assert failed.launchers == {"local": ("trial",), "compose": (), "torchrun": ("trial",)}


@pytest.mark.parametrize(
    ("version", "status"), [("20.10.24+dfsg1", "red"), ("23.0.0", "green"), ("dev", "green")]
)
def test_version_of_docker_engine(version, status):
    assert containers.docker(replace(DOCKER, engine=version)).status == status


@pytest.mark.parametrize(("version", "status"), [("v1.28.15+k3s1", "yellow"), ("v1.29.0", "green")])
def test_version_of_kubernetes(version, status):
    node = {"allocatable": {"cpu": "64", "memory": "64Gi"}, "nodeInfo": {"kubeletVersion": version}}
    answer = Answer(0, json.dumps({"items": [{"spec": {}, "status": node}]}), "")
    cluster = clusters.read_cluster("kubernetes", answer)
    assert clusters.nodes("kubernetes", cluster, experiment(), RUN).status == status


def test_oldest_engines_are_documented():
    assert f"Engine {containers.MIN_ENGINE_VERSION} or newer" in (ROOT / "docs/docker.md").read_text()
    assert "start_interval" not in (ROOT / "docker/compose.yaml").read_text()  # of Engine 25
    assert f"Kubernetes {clusters.MIN_KUBERNETES_VERSION} or newer" in (ROOT / "docs/clusters.md").read_text()


def test_devices_fit_by_tightest_check():
    assert (diagnosis().devices_fit, diagnosis().fits_by) == (266, "memory")  # (8192 - 200) / 30
    tight = diagnosis(machine=replace(MACHINE, descriptors=124))
    assert (tight.devices_fit, tight.fits_by) == (25, "descriptors")


def test_remedies_and_stopped_launchers():
    """A finding has a remedy unless it is green, and stops a launcher if it is red."""
    bad = diagnosis(
        machine=replace(MACHINE, memory_bytes=0, cores=0.1, descriptors=1, threads=1, busy_ports=(5555,)),
        software=replace(SOFTWARE, packages=(Package("a", ">=1", "", "node", suits=False),)),
        run_folder=replace(FOLDER, writable=False),
        docker=Docker(),
        graphics=Seen(why="nvidia-smi: no driver", broken=True),
        survey=None,
    )
    for finding in bad.findings:
        assert bool(finding.remedy) == (finding.status != "green"), finding
        assert bool(finding.stops) == (finding.status == "red"), finding
    assert sum(finding.status == "red" for finding in bad.findings) == 8


def test_default_experiment_is_quickstart(monkeypatch):
    survey = SURVEY.model_copy(update={"num_samples": (80,) * 9})
    monkeypatch.setattr("hearsay.doctor.doctor.probe", lambda *_: replace(FACTS, survey=survey))
    result = json.loads(invoke("doctor", "--set", "devices=9", "--json").stdout)
    assert (result["experiment"], result["devices"]) == ("quickstart", 9)


def test_size_format():
    assert [size(n) for n in (0, 512 * MIB, GIB, 1.5 * GIB)] == ["0 MiB", "512 MiB", "1.0 GiB", "1.5 GiB"]


def test_program_output_is_not_markup():
    from rich.console import Console

    strange = replace(DOCKER, engine="", engine_fault="[red]no[/red] engine")
    console = Console(width=200)
    with console.capture() as capture:
        console.print(*diagnosis_tables(diagnosis(docker=strange)))
    assert "[red]no[/red] engine" in capture.get()


@pytest.mark.processes
def test_doctor_on_this_machine(shell, small):
    """The output folder is an existing file, so the disk check is red on any machine."""
    code, stdout, stderr = shell("doctor", small, "--out", small, "--json")
    result = json.loads(stdout)
    assert (code, result["starts"]) == (1, False), stderr
    assert (result["experiment"], result["devices"]) == ("small", 4)
    assert "disk" in result["launchers"]["local"]
    by_name = {finding["check"]: finding for finding in result["findings"]}
    assert by_name["packages"]["status"] == "green"
    assert by_name["trial"]["status"] == "green", by_name["trial"]
    assert "474 parameters" in by_name["device"]["found"]


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_exit_code(small, monkeypatch, capsys, options):
    from hearsay.cli.app import app

    for machine, code in ((MACHINE, 0), (replace(MACHINE, loopback=False), 1)):
        survey = SURVEY.model_copy(update={"num_samples": (80,) * 4})
        facts = Facts(machine, SOFTWARE, FOLDER, survey=survey)
        monkeypatch.setattr("hearsay.doctor.doctor.probe", lambda *_, facts=facts: facts)
        with pytest.raises(SystemExit) as end:
            app(["doctor", str(small), *options])
        assert (end.value.code or 0) == code
        out, err = capsys.readouterr()
        assert err == ""
        if options:
            assert json.loads(out)["starts"] is (code == 0)
        else:
            assert ("blocked by: ports" in out) is (code == 1)


@pytest.mark.parametrize(
    ("setting", "what"),
    [
        ("radio.tx_powr_dbm=1", "did you mean 'tx_power_dbm'?"),
        ("graph.kind=edges", "needs graph.file"),
        ("radio.tx_power_dbm=-60", "no link can deliver packets"),
    ],
)
def test_invalid_experiment(shell, small, setting, what):
    code, stdout, stderr = shell("doctor", small, "--set", setting)
    assert (code, stdout) == (2, "")
    assert len(stderr.splitlines()) == 1
    assert what in stderr
