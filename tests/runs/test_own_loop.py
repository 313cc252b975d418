"""A real script under `hearsay launch`, with the habits of ordinary ones."""

import json

import numpy as np
import pytest
from safetensors.numpy import load_file

from tests.support.runs import RUN_WALL_S, end_session, events

pytestmark = [pytest.mark.long, pytest.mark.processes]
LIVENESS_WALL_S = 3
NETWORK = f"""\
devices = 3
training.local_steps = 2
graph.kind = "complete"
radio.kind = "ideal"
runtime.liveness_wall_s = {LIVENESS_WALL_S}
"""
SCRIPT = f"""\
import itertools, pathlib, time
import torch
import hearsay

model = torch.nn.Sequential(torch.nn.Linear(4, 8).requires_grad_(False), torch.nn.Linear(8, 1))  # unseeded
optimiser = torch.optim.SGD(model.parameters(), 0.01)
samples = torch.randn(64, 4)
loader = torch.utils.data.DataLoader(samples, 4, num_workers=1, multiprocessing_context="fork")
peer = hearsay.join(model, optimiser)
has_returned, back = peer.round > 0, pathlib.Path("back")
for step, x in enumerate(itertools.cycle(loader)):
    optimiser.zero_grad()
    (loss := model(x).square().mean()).backward()
    optimiser.step()
    peer.step(loss)
    if (peer.device, step) == (0, 3):
        time.sleep({2.5 * LIVENESS_WALL_S})  # an evaluation, longer than a silent device is awaited
        peer.log(accuracy=0.5)
    if (peer.device, step, has_returned) == (1, 9, False):
        raise ValueError("boom")
    if has_returned and step == 40:
        back.touch()
    if back.exists():
        break
    time.sleep(0.01)  # leaves the processor to the device that starts again
"""


def test_a_long_pause_is_awaited_and_a_script_that_fails_returns_with_its_neighbours_model(
    commands, forked_python, tmp_path
):
    (tmp_path / "network.toml").write_text(NETWORK)
    (tmp_path / "train.py").write_text(SCRIPT)
    options, run = ("--no-figure", "--json", "--out", "run"), tmp_path / "run"
    process = commands.start(
        "launch", "network.toml", *options, "--", forked_python, "train.py", cwd=tmp_path
    )
    try:
        stdout, stderr = process.communicate(timeout=RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 0, stderr
    assert json.loads(stdout)["how"] == "finished"
    [death], [back] = events(run, "died"), events(run, "returned")
    assert (death["device"], back["device"], "boom" in death["reason"]) == (1, 1, True)
    early = [report for report in events(run, "report") if report["round"] < 4]
    assert len(early) == 3 * 4
    assert not any(link.get("missing") for report in early for link in report["links"].values())
    assert [(r["device"], r["round"]) for r in early if r.get("metrics")] == [(0, 1)]
    zero, one = (load_file(run / f"device-{device}.safetensors") for device in range(2))
    np.testing.assert_array_equal(one["0.weight"], zero["0.weight"])
    np.testing.assert_allclose(one["1.weight"], zero["1.weight"], atol=0.05)
