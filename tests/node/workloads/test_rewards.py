"""Problems and rewards of the user's own, which take the place of the rule for sums."""

import json
import re

import pytest
import torch

from node.workloads.language.problems import prompts_of
from protocol.components.loader import call
from protocol.errors import BadInput
from tests.support import ROOT

DOCS = ROOT / "docs"
LAB = """\
import numpy as np
import hearsay

def problems(seed, number=200):
    a, b = np.random.default_rng(seed).integers(0, 100, (2, number))
    texts = [f"{i:2} or {j:2}={max(i, j):02}\\n" for i, j in zip(a, b)]
    return hearsay.Dataset(np.array([list(text.encode()) for text in texts]), np.zeros(number, int))

def brightness(prompt, completion, scale=255):
    assert len(prompt) == 9 and prompt[2:6] == " or "
    return np.float32(sum(min(ord(letter), scale) for letter in completion) / 3 / (scale + 1))

def nothing(prompt, completion): return None
def infinite(prompt, completion): return 1e999
"""
GRPO = """\
devices = 2
rounds = 12
[data]
kind = "lab:problems"
[model]
kind = "deepseek"
size = "pocket"
[task]
kind = "grpo"
reward = "lab:brightness"
[training]
local_steps = 2
optimiser = "adamw"
learning_rate = 0.01
"""


@pytest.fixture
def lab(tmp_path):
    """Return an experiment with problems and rewards of its own."""
    (tmp_path / "lab.py").write_text(LAB)
    (tmp_path / "grpo.toml").write_text(GRPO)
    return tmp_path / "grpo.toml"


@pytest.mark.processes
def test_own_reward_is_learned(shell, lab, tmp_path):
    """Devices learn to answer with bytes beyond ASCII; random ones are worth about 0.6."""
    code, stdout, stderr = shell("run", lab, "--json", "--no-figure", "--out", tmp_path / "run")
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert summary["score"] == {"name": "reward", "higher_is_better": True}
    assert summary["metrics_mean"].keys() == {"reward", "length_bytes", "equal_rewards"}
    assert summary["score_worst"] > 0.8
    for line in (tmp_path / "run/sample.txt").read_text().splitlines():
        assert re.search(r"^.. or ..=.*reward 0\.\d+$", line)


@pytest.mark.processes
def test_useless_rewards(shell, lab, tmp_path):
    """One line before the first round; a run folder is not left."""
    for name, found in (("nothing", "NoneType"), ("infinite", "inf")):
        code, _, stderr = shell("run", lab, "--set", f"task.reward=lab:{name}", "--out", tmp_path / "run")
        assert code == 2
        assert f"task.reward = lab:{name}: returns {found}; return a finite number\n" in stderr
        assert not (tmp_path / "run").exists()


def test_reward_of_documentation(tmp_path):
    text = (DOCS / "language.md").read_text()
    file = tmp_path / "rewards.py"
    file.write_text(re.search(r"```python\n(# rewards.py\n.*?)```", text, re.DOTALL)[1])
    for completion, expected in {"<think>35 + 7</think> 42": 1.76, "42": 1.98, "41": 0}.items():
        given = {"prompt": "What is 6 times 7?", "completion": completion, "answer": "42"}
        assert call("task.reward", f"{file}:short", given, {}) == pytest.approx(expected)


def test_prompts_of_unlike_lengths():
    x = torch.tensor([list(b"1+1=2"), list(b" 1+1=")])
    with pytest.raises(BadInput, match="put spaces before short ones"):
        prompts_of(x)
    with pytest.raises(BadInput, match="must end with ="):
        prompts_of(x[:, :3])
