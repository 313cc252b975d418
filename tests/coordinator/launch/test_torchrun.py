"""Devices started by torchrun, which sets their ranks and the rendezvous."""

import os
import re
import signal
import socket
import subprocess

import psutil
import pytest

from tests.support.run_settings import ARQ, LONG
from tests.support.runs import alive, end_session, session, wait_until
from tests.support.torchrun import where

pytestmark = pytest.mark.processes

LISTEN = ("--listen", "tcp://127.0.0.1:*")
TWO = ("devices=2", "graph.kind=complete")
AGENT_WALL_S = 60


@pytest.fixture
def torchrun(forked_python):
    """Yield a function that starts a torchrun agent per simulated host; they are killed after the test."""
    agents = []

    def start(arguments, *, hosts, processes, forks_ranks=True):
        environment = os.environ | ({"PYTHON_EXEC": forked_python} if forks_ranks else {})
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        command = [forked_python, "-m", "torch.distributed.run", f"--nnodes={hosts}"]
        command += [f"--nproc-per-node={processes}", "--rdzv-backend=c10d", "--rdzv-id=test"]
        command += [f"--rdzv-endpoint=127.0.0.1:{port}", "-m", "node", *arguments]
        for _ in range(hosts):
            agents.append(
                subprocess.Popen(
                    command,
                    env=environment,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    text=True,
                    start_new_session=True,
                )
            )
        return agents[-hosts:]

    yield start
    for agent in agents:
        end_session(agent)


@pytest.mark.long
@pytest.mark.parametrize(("kind", "hosts"), [("gloo", 2), ("zmq", 1)])
def test_torchrun_run_equals_local_run(hearsay, whole_run, torchrun, small, kind, hosts):
    run = hearsay(small, *TWO, *ARQ, f"transport.kind={kind}", options=LISTEN)
    agents = torchrun(where(run), hosts=hosts, processes=2 // hosts)
    code, _, stderr = run.finish()
    assert code == 0, stderr
    assert [agent.wait(AGENT_WALL_S) for agent in agents] == [0] * hosts
    mine, local = run.parameters(), whole_run(*TWO, *ARQ).parameters()
    assert len(mine) == 2
    assert all((mine[name] == local[name]).all() for name in local)


@pytest.mark.long
def test_killed_rank_ends_run(hearsay, torchrun, small):
    run = hearsay(small, LONG, "devices=3", "transport.kind=gloo", options=LISTEN)
    [agent] = torchrun(where(run), hosts=1, processes=3, forks_ranks=False)  # to read their environment
    pids = run.wait_for_round(3)
    assert [psutil.Process(pid).environ()["RANK"] for pid in pids] == ["0", "1", "2"]
    os.kill(pids[2], signal.SIGKILL)
    code, stdout, stderr = run.finish()
    assert (code, stdout) == (1, "")
    missed = r"device [01]: device 2 has gone"
    assert re.search(
        rf"device 2: does not respond \({missed}\); over gloo no device can continue without it", stderr
    )
    assert agent.wait(AGENT_WALL_S)
    wait_until(lambda: not session(run.process) + session(agent))
    assert not alive(pids)


@pytest.mark.long
def test_wrong_number_of_processes(hearsay, torchrun, small):
    run = hearsay(small, "transport.kind=gloo", options=LISTEN)
    [agent] = torchrun(where(run), hosts=1, processes=1)
    code, stdout, stderr = run.finish()
    assert (code, stdout) == (2, "")
    reason = "torchrun started 1 processes, and this run needs 4; set --nnodes times --nproc-per-node to 4"
    assert stderr.splitlines()[-1] == f"hearsay: {reason}"
    assert not run.out.exists()
    assert agent.wait(AGENT_WALL_S)
    output = agent.stdout.read()
    assert f"refused: {reason}" in output
    assert re.search(r"exitcode +: 2 ", output)
