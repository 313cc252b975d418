"""Overlapped exchanges between real processes: faults, signals, and jobs of several ranks."""

import os
import signal
import threading
from pathlib import Path

import pytest
import torch
from torch import nn

import hearsay
from tests.runs.test_site_jobs import train
from tests.support.jobs import job_of
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, wait_until
from tests.support.site_jobs import IDEAL, call_of, compare_with_single_processes, finish, invite, state_of

pytestmark = [pytest.mark.long, pytest.mark.processes]
OVERLAP = "\naggregation.overlap_steps = 2"


@pytest.fixture
def peers(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        peers.release()
        yield peers


@pytest.mark.parametrize("method", ["diloco", "exact_diffusion"])
def test_jobs_equal_single_processes_and_resume_amid_an_exchange(peers, method):
    for resumes, jobs in enumerate([[("fsdp", 2), ("ddp", 2)], [("ddp", 1), ("fsdp", 2)]]):
        experiment = invite(peers, f'method = "{method}"' + IDEAL + OVERLAP)
        for device, (kind, num_ranks) in enumerate(jobs):
            peers.sites[device].start_python(job_of(train, num_ranks, device, kind, {}, resumes))
        compare_with_single_processes(peers, experiment, jobs, {})


def loop(how):
    """In its second round, a site hangs or dies, or it fails while its exchange waits for a hanging one."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    model = nn.Linear(4, 1)
    optimiser = torch.optim.SGD(model.parameters(), 0.1)
    with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        while peer.round < 8:
            optimiser.zero_grad()
            (model(torch.randn(8, 4)) - peer.device).square().mean().backward()
            optimiser.step()
            if peer.step() and peer.round == 2:
                Path("exchanges").touch()
                assert how != "fails"
            if peer.round == 1 and how == "hangs":
                threading.Event().wait()
            if peer.round == 2 and how == "dies":
                os.kill(os.getpid(), signal.SIGKILL)
    torch.save(model.weight.detach(), "final.pt")


@pytest.mark.parametrize(
    ("number", "exit_code", "state"),
    [
        (signal.SIGINT, -signal.SIGINT, "stopped"),
        (signal.SIGTERM, -signal.SIGTERM, "stopped"),
        (None, 1, "failed"),
    ],
)
def test_script_ends_while_its_exchange_waits(peers, number, exit_code, state):
    invite(peers, 'method = "diloco"' + IDEAL + OVERLAP)
    site, other = peers.sites
    site.start_python(call_of(loop, "" if number else "fails"))
    other.start_python(call_of(loop, "hangs"))
    if number:
        wait_until((site.folder / "exchanges").exists, site.process)
        os.kill(site.process.pid, number)
    assert site.process.wait(RUN_WALL_S) == exit_code, site.output()
    assert state_of(site) == state


def test_killed_site_returns(peers):
    invite(peers, IDEAL + OVERLAP)
    steady, killed = peers.sites
    steady.start_python(call_of(loop, ""))
    killed.start_python(call_of(loop, "dies"))
    assert killed.process.wait(RUN_WALL_S) == -signal.SIGKILL
    killed.start_python(call_of(loop, ""))
    finish(steady, killed)
    torch.testing.assert_close(*(torch.load(site.folder / "final.pt") for site in peers.sites))
    assert "warning" not in steady.output() + killed.output()


def test_built_in_trainer_survives_a_killed_device(tmp_path):
    settings = {
        "method": "diloco",
        "devices": 3,
        "rounds": 12,
        "model": {"kind": "mlp"},
        "aggregation": {"overlap_steps": 3, "outer_momentum": 0.5},
        "radio": {"kind": "ideal"},
        "runtime": {"restarts": 0},
        "fault": [{"kind": "kill", "devices": [2], "round": 4}],
    }
    summary = hearsay.run(settings, out=tmp_path / "run", progress=False).summary
    assert (summary.how, summary.devices_lost) == ("finished", (2,))
    assert summary.score_mean > 0.8
