"""Optional features of the system: as they are here, without those that conda lacks, and as on macOS."""

import os
import platform
import re
import resource
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import wait
from time import process_time

import psutil
import pytest

from coordinator.launch.local import LocalProcesses
from node.transport.shared_memory import MIN_BYTES, OpenedBuffers, SharedBuffer
from protocol.host import system
from tests.support import ROOT
from tests.support.runs import RUN_WALL_S
from tests.support.systems import NOR_IN_MACOS, NOT_IN_CONDA, like_conda, like_macos


@pytest.fixture(params=[None, like_conda, like_macos], ids=["here", "conda", "macos"])
def is_linux(request, monkeypatch):
    if request.param:
        request.param(monkeypatch)
    return request.param is not like_macos


def test_optional_features_are_used_in_one_place():
    names = [name for group in (*NOT_IN_CONDA.values(), *NOR_IN_MACOS.values()) for name in group]
    places = {
        rf'\.({"|".join(names)})\b|"/proc': "system.py",
        r"\b(Thread|Timer)\(": "threads.py",
        r"\.home\(\)|\.expanduser\(\)": "storage/user_folders.py",
    }
    packages = ("protocol", "node", "coordinator", "hearsay")
    texts = {file: file.read_text() for name in packages for file in (ROOT / name).rglob("*.py")}
    for use, place in places.items():
        assert [file for file in texts if re.search(use, texts[file])] == [ROOT / "protocol/host" / place]


def test_payloads_are_read_in_place_on_linux(is_linux):
    assert system.can_share_memory() == is_linux
    if not is_linux:
        with pytest.raises(OSError, match="not implemented"):
            SharedBuffer(MIN_BYTES, ())
        return
    sent, opened = SharedBuffer(MIN_BYTES, ()), OpenedBuffers()
    opened.resolve("0", sent.reference(1), sent.payload.copy())
    received = opened.resolve("0", sent.reference(1), sent.payload[:0])
    sent.payload[:] = 7
    assert received.sum() == 7 * MIN_BYTES


def test_tcp_statistics(is_linux):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        client.sendall(bytes(100))
        server.recv(100, socket.MSG_WAITALL)
        assert system.received_bytes(server) == (100 if is_linux else None)
        state = system.tcp_state(client)
        wall_s = state and state.round_trip_wall_s
        assert 0 < wall_s < 1 if is_linux else wall_s is None


def test_tcp_statistics_of_an_old_kernel(monkeypatch):
    monkeypatch.setattr(socket.socket, "getsockopt", lambda *_: bytes(104))
    with socket.socket() as stream:
        assert system.received_bytes(stream) is None


DEVICE = """
import os, pathlib, sys
from protocol.host.system import redirect_output
redirect_output(pathlib.Path(sys.argv[1], f"{os.getpid()}.log"))
input()
"""


@pytest.mark.processes
def test_adoption_of_devices(is_linux, tmp_path):
    """The device is watched and killed; a process that only has the number of a dead one is left alone."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen([sys.executable, "-c", DEVICE, tmp_path], **pipes) as device,
        subprocess.Popen(["cat"], **pipes) as other,
    ):
        device.stdout.read()  # ends with the redirection
        (tmp_path / f"{other.pid}.log").touch()
        with LocalProcesses.launch((), "", "", tmp_path) as processes:
            processes.adopt(0, device.pid)
            processes.adopt(1, other.pid)
            assert [number for number, _ in processes.deaths()] == [1]
            processes.kill(0)
            assert wait(processes.sentinels, RUN_WALL_S)
            assert [number for number, _ in processes.deaths()] == [0]
        assert (device.wait(), other.poll()) == (-9, None)
    with pytest.raises(ProcessLookupError):
        system.watch_process(device.pid)


def test_resources(is_linux):
    assert 1 <= system.num_cores() <= os.cpu_count()
    assert system.processor_name()
    assert system.cpu_s(os.getpid()) == pytest.approx(process_time(), abs=0.1)
    assert 2**20 < system.process_memory_bytes(os.getpid()) < system.total_memory_bytes()
    folder = system.open_current_folder()
    assert os.path.samestat(os.fstat(folder), os.lstat("."))
    os.close(folder)


def test_memory_without_proc(monkeypatch):
    total = psutil.virtual_memory().total
    monkeypatch.setattr(psutil, "PROCFS_PATH", "/no/proc")
    assert system.available_memory_bytes() >= total


def test_infinite_limit_of_open_files(monkeypatch):
    """That is the hard limit on macOS, which refuses it as a soft one."""
    limits = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limit: limits.append(limit))
    assert system.raise_descriptor_limit() == 10_240
    assert limits == [(10_240, resource.RLIM_INFINITY)]


def scheduling_policies(before):
    """Return the policy of a thread from `batch_scheduling`, and that of its creator afterwards."""

    def create():
        os.sched_setscheduler(0, before, os.sched_param(0))
        with ThreadPoolExecutor(1) as pool, system.batch_scheduling():
            inside = pool.submit(os.sched_getscheduler, 0).result()
        return inside, os.sched_getscheduler(0)

    with ThreadPoolExecutor(1) as creator:
        return creator.submit(create).result()


def test_batch_scheduling_is_for_new_threads_under_the_default_policy():
    assert scheduling_policies(os.SCHED_OTHER) == (os.SCHED_BATCH, os.SCHED_OTHER)
    assert scheduling_policies(os.SCHED_IDLE) == (os.SCHED_IDLE, os.SCHED_IDLE)


def test_batch_scheduling_on_a_system_without_it(monkeypatch):
    monkeypatch.delattr(os, "SCHED_BATCH")
    assert scheduling_policies(os.SCHED_OTHER) == (os.SCHED_OTHER, os.SCHED_OTHER)


FAULTS = """\
import resource
from protocol.host.system import keep_free_memory

def faults_of_second_step():
    for _ in range(2):
        before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        [b"x" * 2**21 for _ in range(8)]
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

keep_free_memory()
print(faults_of_second_step())
"""


@pytest.mark.processes
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries have no such limits")
def test_kept_memory_is_not_faulted_in_again():
    """By default, glibc returns the 4,096 pages of each step to the system."""
    done = subprocess.run([sys.executable, "-c", FAULTS], capture_output=True, timeout=RUN_WALL_S, check=True)
    assert int(done.stdout) < 400


def test_only_steady_load_on_own_cores_counts(monkeypatch):
    intervals = iter([[100, 100, 100]] * 4 + [[50, 100, 10]])
    monkeypatch.setattr(system.psutil, "cpu_percent", lambda *_, **__: next(intervals))
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 2}, raising=False)
    assert system.busy_cores() == pytest.approx(0.6)
