"""How `hearsay doctor` gathers facts: cgroups v1 and v2, program output, programs that hang."""

import os
import signal
import subprocess
import sys
from time import monotonic

import psutil
import pytest

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.gpus import query_gpus
from coordinator.launch.resources.programs import Answer, Command, Commands
from hearsay.doctor import capacity
from hearsay.doctor.facts import Docker
from hearsay.doctor.probe import (
    COMPOSE_PORT,
    probe,
    probe_folder,
    probe_machine,
    probe_run_folder,
    probe_software,
    read_docker,
    read_survey,
)
from hearsay.doctor.trial import run_trial
from protocol.errors import BadInput, Interrupted
from protocol.experiment.experiment import Experiment
from protocol.host import cgroup
from protocol.wire.node_calls import Survey
from tests.support.runs import RUN_WALL_S, alive, wait_until
from tests.support.systems import like_macos

MIB = 2**20
V2 = "0::/user.slice/run.scope\n"
V1 = "8:pids:/box\n4:memory:/box/inner\n1:cpu,cpuacct:/box\n0::/\n"
NO_LIMIT = 9_223_372_036_854_771_712


@pytest.fixture
def tree(tmp_path):
    """Return a function that writes files, given as path and text, and returns their root."""

    def lay_out(files):
        for name, text in files.items():
            file = tmp_path / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{text}")
        return tmp_path

    return lay_out


def test_no_limits_without_cgroup(tree):
    for root in (tree({}), tree({"proc/self/cgroup": V2})):
        assert cgroup.memory_left_bytes(root) is cgroup.cores(root) is cgroup.threads_left(root) is None


def test_cgroup_v2_tightest_limit(tree):
    top, leaf = "sys/fs/cgroup", "sys/fs/cgroup/user.slice/run.scope"
    root = tree(
        {
            "proc/self/cgroup": V2,
            f"{top}/user.slice/memory.max": 300 * MIB,
            f"{top}/user.slice/memory.current": 250 * MIB,
            f"{top}/user.slice/memory.stat": f"anon 5\ninactive_file {100 * MIB}\n",
            f"{leaf}/memory.max": 200 * MIB,
            f"{leaf}/memory.current": 10 * MIB,
            f"{top}/user.slice/cpu.max": "150000 100000",
            f"{leaf}/cpu.max": "max 100000",
            f"{leaf}/pids.max": "max",
            f"{top}/user.slice/pids.max": 100,
            f"{top}/user.slice/pids.current": 30,
        }
    )
    assert cgroup.memory_left_bytes(root) == 150 * MIB  # 300 - (250 - 100), less than 200 - 10
    assert cgroup.cores(root) == 1.5
    assert cgroup.threads_left(root) == 70


def test_cgroup_v1_group_per_controller(tree):
    root = tree(
        {
            "proc/self/cgroup": V1,
            "sys/fs/cgroup/memory/memory.limit_in_bytes": NO_LIMIT,
            "sys/fs/cgroup/memory/box/memory.limit_in_bytes": 80 * MIB,
            "sys/fs/cgroup/memory/box/memory.usage_in_bytes": 50 * MIB,
            "sys/fs/cgroup/memory/box/memory.stat": f"inactive_file 1\ntotal_inactive_file {20 * MIB}\n",
            "sys/fs/cgroup/memory/box/inner/memory.limit_in_bytes": NO_LIMIT,
            "sys/fs/cgroup/cpu/box/cpu.cfs_quota_us": 50_000,
            "sys/fs/cgroup/cpu/box/cpu.cfs_period_us": 100_000,
            "sys/fs/cgroup/cpu/cpu.cfs_quota_us": -1,
            "sys/fs/cgroup/cpu/cpu.cfs_period_us": 100_000,
            "sys/fs/cgroup/pids/box/pids.max": 64,
            "sys/fs/cgroup/pids/box/pids.current": 65,
        }
    )
    assert cgroup.memory_left_bytes(root) == 50 * MIB
    assert cgroup.cores(root) == 0.5
    assert cgroup.threads_left(root) == 0


def test_cgroup_in_container(tree):
    """The path may be that of the host, which does not exist in the container."""
    limits = {
        "sys/fs/cgroup/memory/memory.limit_in_bytes": 64 * MIB,
        "sys/fs/cgroup/memory.max": 32 * MIB,
    }
    root = tree(limits | {"proc/self/cgroup": "4:memory:/docker/0123\n"})
    assert cgroup.memory_left_bytes(root) == 64 * MIB
    root = tree(limits | {"proc/self/cgroup": "0::/docker/0123\n"})
    assert cgroup.memory_left_bytes(root) == 32 * MIB


def test_machine_limits_of_host_or_cgroup(monkeypatch):
    monkeypatch.setattr(cgroup, "available_memory_bytes", lambda: 4 * MIB)
    here = len(os.sched_getaffinity(0))
    for left, quota, expected in (
        (None, None, (4 * MIB, here)),
        (3 * MIB, 0.5, (3 * MIB, 0.5)),
        (5 * MIB, 999, (4 * MIB, here)),
    ):
        monkeypatch.setattr(cgroup, "memory_left_bytes", lambda _, left=left: left)
        monkeypatch.setattr(cgroup, "cores", lambda _, quota=quota: quota)
        machine = probe_machine()
        assert (machine.memory_bytes, machine.cores) == expected


def test_probe_this_machine():
    machine = probe_machine()
    assert machine.loopback
    assert machine.cores > 0
    assert 0 < machine.memory_bytes <= psutil.virtual_memory().total


def test_busy_port():
    import socket

    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind(("127.0.0.1", COMPOSE_PORT))
            listener.listen()
        except OSError:  # another process listens already
            pass
        assert COMPOSE_PORT in probe_machine().busy_ports


def test_missing_folder_uses_nearest_parent(tmp_path):
    folder = probe_folder(tmp_path / "a" / "b")
    assert (folder.path, folder.there, folder.writable) == (tmp_path / "a" / "b", tmp_path, True)
    assert folder.free_bytes > 0
    assert not folder.taken
    assert not probe_folder(tmp_path).taken
    (tmp_path / "a").write_text("a file")
    assert probe_folder(tmp_path / "a" / "b").writable is False
    assert probe_folder(tmp_path).taken


def test_probe_run_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "runs" / "quickstart").mkdir(parents=True)
    assert not probe_run_folder(None).taken
    assert probe_run_folder(tmp_path / "runs").taken
    assert probe_run_folder(None).there == tmp_path / "runs"


def test_probe_software():
    software = probe_software()
    by_name = {package.name: package for package in software.packages}
    assert {"numpy", "torch", "sionna-no-rt"} <= by_name.keys()
    assert "pytest" not in by_name
    assert (by_name["torch"].extra, by_name["numpy"].extra) == ("node", "")
    assert by_name["numpy"].suits
    assert by_name["numpy"].found


NO_ENGINE = '{"ServerVersion":"","ServerErrors":["Cannot connect"],"ClientInfo":{"Debug":false}}'


def test_read_docker():
    engine = Answer(0, '{"ServerVersion":"26.1.5","MemTotal":1024}\n', "")
    sound = read_docker({"engine": engine, "compose": Answer(0, "v2.26.1-4\n", "")})
    assert (sound.cli, sound.engine, sound.compose) == (True, "26.1.5", "2.26.1-4")
    assert sound.memory_bytes == 1024
    gone = read_docker(
        {
            "engine": Answer(1, NO_ENGINE, "WARNING: x\nCannot connect to the Docker daemon\n"),
            "compose": Answer(1, "", "docker: 'compose' is not a docker command."),
        }
    )
    assert (gone.engine, gone.engine_fault) == ("", "Cannot connect to the Docker daemon")
    assert (gone.compose, gone.compose_fault) == ("", "docker: 'compose' is not a docker command.")
    hung = read_docker({"engine": Answer(None, "", ""), "compose": Answer(0, "nonsense", "")})
    assert (hung.engine, hung.engine_fault) == ("", "timed out")
    assert (hung.compose, hung.compose_fault) == ("", "no version in its output")
    strange = read_docker({"engine": Answer(0, "[", ""), "compose": Answer(0, "", "")})
    assert (strange.engine, strange.engine_fault) == ("", "no version in its output")
    assert read_docker({}) == Docker()


TWO_GPUS = """\
#!/bin/sh
echo "0, GPU-a, 550.54, 8000, 8192, Default, [N/A], A card"
echo "1, GPU-b, 550.54, 4000, 4096, Default, [N/A], Another"
"""


def test_doctor_and_run_see_same_gpus(tmp_path, monkeypatch):
    for name, script in (("nvidia-smi", TWO_GPUS), ("python", "#!/bin/sh\nexit 1\n")):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "1")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    seen = probe(Experiment(), None, Interrupt()).graphics
    assert [(gpu.index, gpu.uuid) for gpu in seen.gpus] == [(0, "GPU-b")]
    assert seen == query_gpus(os.environ, Interrupt())


def python(code, wall_s=30.0):
    return Command((sys.executable, "-c", code), wall_s)


def test_command_answers():
    """A program that is not installed has no answer."""
    commands = {
        "good": python("print('hello')"),
        "bad": python("import sys; print('why', file=sys.stderr); sys.exit(3)"),
        "missing": Command(("no-such-program-at-all",), 30.0),
    }
    with Commands.started(commands) as running:
        answers = running.answers(Interrupt())
    assert answers == {"good": Answer(0, "hello\n", ""), "bad": Answer(3, "", "why\n")}
    assert [answers[name].fault for name in ("good", "bad")] == ["", "why"]


# Starts a child that keeps the output open, as a Docker plugin does, and prints its process id.
HANGS = """
import subprocess, sys, threading
child = subprocess.Popen([sys.executable, "-c", "import threading; threading.Event().wait()"])
print(child.pid, flush=True)
threading.Event().wait()
"""


def test_hung_program_is_killed_with_children(tmp_path):
    with Commands.started({"hangs": python(HANGS, wall_s=0.0)}) as running:
        process = running._processes["hangs"]
        wait_until(lambda: psutil.Process(process.pid).children())
        began_s = monotonic()
        answers = running.answers(Interrupt())
        assert monotonic() - began_s < 10
        assert answers["hangs"].code is None
        assert answers["hangs"].fault == "timed out"
        children = [child.pid for child in psutil.Process(process.pid).children()]
    assert process.returncode == -signal.SIGKILL
    wait_until(lambda: not alive(children))


def test_children_of_an_ended_program_are_killed():
    """They would disturb the later runs of a benchmark."""
    leaves_child = HANGS.removesuffix("threading.Event().wait()\n")
    with Commands.started({"ends": python(leaves_child)}) as running:
        answer = running.answers(Interrupt())["ends"]
    assert answer.code == 0
    wait_until(lambda: not alive([int(answer.stdout)]))


def test_interrupt_kills_programs():
    interrupt = Interrupt()
    interrupt.count = 1
    with Commands.started({"hangs": python(HANGS)}) as running:
        process = running._processes["hangs"]
        with pytest.raises(Interrupted):
            running.answers(interrupt)
    assert process.returncode == -signal.SIGKILL


def test_interrupt_after_timeout():
    interrupt = Interrupt()
    interrupt.count = 1
    with Commands.started({"done": python("", wall_s=0.0)}) as running, pytest.raises(Interrupted):
        running.answers(interrupt)


def test_read_survey_without_answer():
    assert read_survey({}) == (None, "no process can be started")


def test_read_survey():
    survey = Survey(
        num_parameters=1, sample_bytes=4, activation_bytes=4, num_samples=(1,), num_test=1, torch="2.13.0"
    )
    assert read_survey({"device": Answer(0, survey.model_dump_json() + "\n", "")}) == (survey, "")
    missing = "Traceback\nModuleNotFoundError: No module named 'torch'\n"
    for answer, why in (
        (Answer(1, "", missing), "ModuleNotFoundError: No module named 'torch'"),
        (Answer(1, "", "node: torch cannot be loaded\n"), "torch cannot be loaded"),
        (Answer(None, "", ""), "timed out"),
        (Answer(-9, "", ""), "exit code -9"),
        (Answer(0, "{}", ""), "python -m node has another version"),
    ):
        assert read_survey({"device": answer}) == (None, why)
    with pytest.raises(BadInput, match=r"^at most 3 devices fit$"):
        read_survey({"device": Answer(2, "", "node: at most 3 devices fit\n")})


FAKE = "#!/bin/sh\necho $$ > {pids}/$$\nsleep 1000\n"


@pytest.mark.processes
def test_ctrl_c_kills_hung_docker(tmp_path, small):
    docker, pids = tmp_path / "bin" / "docker", tmp_path / "pids"
    docker.parent.mkdir()
    pids.mkdir()
    docker.write_text(FAKE.format(pids=pids))
    docker.chmod(0o755)
    with subprocess.Popen(
        [sys.executable, "-m", "coordinator", "doctor", str(small)],
        env=os.environ | {"PATH": f"{docker.parent}:{os.environ['PATH']}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as doctor:
        wait_until(lambda: len(list(pids.iterdir())) == 2, doctor)
        started = [int(file.name) for file in pids.iterdir()]
        os.killpg(doctor.pid, signal.SIGINT)  # as a terminal does
        stdout, stderr = doctor.communicate(timeout=RUN_WALL_S)
    assert (doctor.returncode, stdout) == (130, "")
    assert stderr == "hearsay: interrupted\n"
    wait_until(lambda: not alive(started))


def test_machine_without_features_of_linux(monkeypatch):
    assert capacity.system(probe_machine()).status == "green"
    like_macos(monkeypatch)
    finding = capacity.system(probe_machine())
    assert finding.status == "yellow"
    assert "no shared memory" in finding.found
    assert "no TCP statistics" in finding.found


@pytest.mark.long
@pytest.mark.processes
def test_trial_names_what_devices_die_of(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import os\ndel os.nice\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    fault = run_trial(Experiment(), Interrupt())
    assert fault.startswith("a device's process ended before the start (exit code 1); AttributeError")
    assert "'nice'" in fault
