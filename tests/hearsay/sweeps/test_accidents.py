"""A sweep repeats a point whose results an accident may have changed, and never keeps such a run."""

import json

import pytest

pytestmark = pytest.mark.processes

DYING = """
import os, signal, torch

class Net(torch.nn.Linear):
    calls = 0

    def forward(self, x):
        self.calls += 1
        if self.calls == 4:
            with open(LIVES, "ab", buffering=0) as lives:
                lives.write(b"x")
                if lives.tell() in DEADLY:
                    os.kill(os.getpid(), signal.SIGKILL)
        return super().forward(x)

def model():
    return Net(16, 10)
"""


@pytest.mark.parametrize(("deadly", "state"), [((1,), "finished"), ((1, 3), "failed")])
def test_a_point_with_an_accident_is_repeated_once(shell, small, tmp_path, deadly, state):
    """deadly: the processes that die, of two in each attempt. With the wall clock, the other one goes on."""
    lives, out = tmp_path / "lives", tmp_path / "sweep"
    lives.touch()
    small.with_name("dying.py").write_text(f"LIVES, DEADLY = {str(lives)!r}, {deadly}\n{DYING}")
    small.write_text(small.read_text().replace('"mlp"\nhidden = [16]', '"dying:model"'))
    settings = ["devices=2", "runtime.clock=wall", "runtime.restarts=0", "resources.devices_per_process=1"]
    options = [f"--set={one}" for one in settings]
    code, _, stderr = shell("sweep", small, "seed=1", *options, "--out", out, draws=False)
    assert stderr.count("starts again, since the loss of device ") == 1, stderr
    [point] = json.loads((out / "sweep.json").read_text())["points"]
    assert (point["state"], code) == (state, int(state == "failed"))
    if state == "failed":
        assert "both attempts had an accident" in point["reason"]
        assert point["numbers"] is None
        assert not (out / point["folder"]).exists()
    else:
        assert [folder.name for folder in (out / "points").iterdir()] == ["seed=1"]
        assert json.loads((out / point["folder"] / "summary.json").read_text())["accidents"] == []
