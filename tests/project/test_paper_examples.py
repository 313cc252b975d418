"""The files of examples/papers/: each runs alone, uses only the public API, and draws a figure."""

import re
import shutil

import numpy as np
import pytest

import hearsay
from tests.support import ROOT
from tests.support.rehearsal import rehearse
from tests.support.runs import RUN_WALL_S
from tests.support.server_runs import CLEAR, losses, quadratic

FOLDER = ROOT / "examples" / "papers"
EXAMPLES = sorted(FOLDER.glob("*.py"))


@pytest.mark.parametrize("file", EXAMPLES, ids=lambda file: file.stem)
def test_is_listed_and_uses_the_public_api(file):
    assert f"| [{file.name}]({file.name}) |" in (FOLDER / "README.md").read_text(encoding="utf-8")
    text = file.read_text(encoding="utf-8")
    assert not re.findall(r"^\s*(?:from|import) (?:node|protocol|coordinator)\b", text, re.MULTILINE)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("file", EXAMPLES, ids=lambda file: file.stem)
def test_quick_form(file, commands, tmp_path):
    shutil.copy(file, tmp_path)
    program = f"import runpy; runpy.run_path({str(tmp_path / file.name)!r}, run_name='__main__')"
    command = commands.start("--quick", program=program, cwd=tmp_path)
    stdout, stderr = command.communicate(RUN_WALL_S)
    assert command.returncode == 0, stderr
    assert stdout
    assert "not valid" not in stderr
    assert (tmp_path / "runs" / f"{file.stem}.png").stat().st_size


def test_settings_in_the_file_of_a_method_are_not_its_options():
    method = f"{FOLDER / 'importance_sampling.py'}:Unbiased"
    settings = {"aggregation": {"kind": "server", "server_trains": False, "method": method}}
    assert not hearsay.load_experiment(settings).aggregation.server_trains


@pytest.mark.long
def test_importance_sampling_is_unbiased():
    """Steps are so short that the gradients stay those at 0, so each round is one Monte Carlo draw."""
    file, rounds, rate = FOLDER / "importance_sampling.py", 500, 1e-6
    experiment = quadratic(
        rounds=rounds,
        data={"num_samples": 4},
        training={"local_steps": 1, "learning_rate": rate},
        aggregation={"server_trains": False, "downlink": "ideal", "method": f"{file}:Unbiased"},
        radio=CLEAR
        | {
            "snr": "geometry",
            "fading": "rayleigh",
            "modulation": "shannon",
            "rate": "adaptive",
            "spectral_efficiency": 0.001,
            "tx_power_dbm": [10, -10, 20, 5],
        },
        policy={"kind": f"{file}:by_importance", "options": {"rho": 1 - 1e-6}},
    )
    run, own = rehearse(experiment), losses(experiment)[1:]
    steps, shares = np.array([(a * b).mean(0) for a, b in own]), np.array([len(a) / 4 for a, _ in own])
    p = np.array([[one.policy_values[d]["probability"] for d in (1, 2, 3)] for one in run.reports[0]])
    exact, found = shares @ steps, run.parameters["device-0.safetensors"] / rate / rounds
    error = np.sqrt(((shares**2 / p).mean(0) @ steps**2 - exact**2) / rounds)
    assert (np.abs(found - exact) / error).max() < 3
    assert (np.abs(p.mean(0) @ steps - exact) / error).max() > 5  # the bias without the weights
