"""Externally started devices: runs that wait for them, and how many are expected."""

import json
import signal
import socket
from itertools import count

import pytest

from coordinator.control.interrupt import Interrupt
from coordinator.launch import replicas
from coordinator.launch.local import LocalProcesses
from coordinator.launch.replicas import ReplicaWatch, count_addresses
from protocol.errors import EXIT_BAD_INPUT, BadInput, RunError
from tests.support.runs import LISTEN, node_arguments


@pytest.mark.processes
def test_run_waits_for_external_devices(hearsay, node, small):
    run = hearsay(small, "devices=2", "rounds=5", options=LISTEN)
    arguments = node_arguments(run)
    devices = [node(arguments) for _ in range(2)]
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    assert [process.wait(20) for process in devices] == [0] * 2
    summary = json.loads(stdout)
    assert (summary["devices"], summary["rounds"]) == (2, 5)
    assert sorted(summary["pids"]) == sorted(process.pid for process in devices)
    assert len(run.parameters()) == 2


@pytest.mark.long
@pytest.mark.processes
def test_killed_external_device(hearsay, node, small):
    """No launcher reports the death: the closed connection shows it, long before the liveness timeout."""
    small.write_text(small.read_text() + '[[fault]]\nkind = "kill"\ndevices = [2]\nround = 4\n')
    run = hearsay(small, "devices=3", "rounds=60", options=LISTEN)
    arguments = node_arguments(run)
    devices = [node(arguments) for _ in range(3)]
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    [died] = run.events("died")
    assert (died["device"], died["reason"], died["fault"]) == (2, "its connection was closed", 0)
    assert json.loads(stdout)["rounds"] == 60
    assert sorted(process.wait(20) for process in devices) == [-signal.SIGKILL, 0, 0]


@pytest.mark.processes
def test_ctrl_c_before_devices_join(hearsay, small):
    run = hearsay(small, "devices=3", options=LISTEN)
    node_arguments(run)
    run.process.send_signal(signal.SIGINT)
    code, _, stderr = run.finish()
    assert code == 128 + signal.SIGINT, stderr
    assert "interrupted before the first round; nothing was kept" in stderr
    assert not run.out.exists()


def test_replica_count_from_addresses(monkeypatch):
    """The count is final once the addresses no longer change."""
    clock = iter(range(1000))
    answers = [OSError("no such name"), {"10.0.0.1"}, {"10.0.0.1", "10.0.0.2"}, {"10.0.0.2"}]

    def getaddrinfo(name, _port, family, _kind):
        assert name == "node"
        if family == socket.AF_INET6:  # one per replica, but the last has none yet
            return [(family, None, None, "", (f"fd00::{n}", 0)) for n in range(2)]
        answer = answers.pop(0) if len(answers) > 1 else {"10.0.0.1", "10.0.0.2", "10.0.0.3"}
        if isinstance(answer, OSError):
            raise answer
        return [(family, None, None, "", (address, 0)) for address in answer]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(replicas, "monotonic", lambda: next(clock))
    monkeypatch.setattr(replicas, "sleep", lambda _: None)
    assert count_addresses("node", 60, Interrupt()) == 3


def test_host_name_without_addresses(monkeypatch):
    def getaddrinfo(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    clock = iter(range(1000))
    monkeypatch.setattr(replicas, "monotonic", lambda: next(clock))
    monkeypatch.setattr(replicas, "sleep", lambda _: None)
    with pytest.raises(BadInput, match=r"--as-many-as nobody.invalid: no host has this name after 20 s"):
        count_addresses("nobody.invalid", 20, Interrupt())
    with pytest.raises(RunError, match=r"all devices have ended before the start; .* out of memory"):
        count_addresses("nobody.invalid", 20, Interrupt(), are_started=True)


@pytest.mark.parametrize("left", [0, 2])
def test_wait_ends_if_containers_are_not_restarted(monkeypatch, left):
    clock = count(step=0.25)
    monkeypatch.setattr(replicas, "monotonic", lambda: next(clock))
    watch = ReplicaWatch("node", needed=3)

    def look(number, times):
        monkeypatch.setattr(replicas, "addresses", lambda name: {"node": set(range(number))}[name])
        for _ in range(times):  # 0.5 s each
            watch.check()

    for _ in range(3):
        look(left, 15)
        look(3, 1)
    with pytest.raises(RunError, match=f"and {left} of the 3 that the run needs are left; .* out of memory"):
        look(left, 25)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--listen", "tcp://127.0.0.1:1", "--compare", "ideal"), "--compare: cannot be combined"),
        (("--as-many-as", "node"), "add --listen"),
        (("--listen", "tcp://127.0.0.1:1", "--as-many-as", "node"), "replicas must find their key"),
        (("--key", "key"), "--key key: has no effect without --listen"),
        (("--secret", "secret"), "--secret secret: has no effect without --listen"),
        (("--listen", "tcp://127.0.0.1:1", "--secret", "/dev/null"), "has 0 bytes, needs 32; make one with"),
        (("--listen", "nowhere"), "nowhere: cannot listen there"),
    ],
)
def test_invalid_options(shell, small, tmp_path, options, message):
    code, _, stderr = shell("run", small, "--out", tmp_path / "run", *options)
    assert code == EXIT_BAD_INPUT
    assert message in stderr
    assert stderr.count("\n") == 1
    assert not (tmp_path / "run").exists()


def test_drafts_of_killed_devices_are_removed(tmp_path):
    kept = {"device-1.safetensors", ".tmp", ".tmp_notes", ".device-list", ".personal-notes.txt"}
    for name in (".device-0.safetensors.1a2b3c4d", ".sample.txt.1a2b3c4d", ".tmpXyz123", *kept):
        (tmp_path / name).touch()
    with LocalProcesses.launch([], "tcp://127.0.0.1:1", "", tmp_path / "logs"):
        pass
    assert {file.name for file in tmp_path.iterdir()} == kept
