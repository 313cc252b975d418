"""The examples of the README run in an empty folder, at a smaller size. CI also runs them unchanged."""

import json
import os
import re
import shlex
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.runs import RUN_WALL_S, end_session

pytestmark = [pytest.mark.processes, pytest.mark.smoke]


@pytest.fixture
def follow(commands, forked_python, tmp_path, monkeypatch):
    """Return a function that runs the two commands below a heading, and returns the summary of the run."""
    monkeypatch.setenv("PATH", str(Path(forked_python).parent), prepend=os.pathsep)

    def finish(*arguments):
        process = commands.start(*arguments, cwd=tmp_path)
        try:
            stdout, stderr = process.communicate(timeout=RUN_WALL_S)
        finally:
            end_session(process)
        assert process.returncode == 0, stderr
        return stdout

    def follow(heading, *options):
        section = (ROOT / "README.md").read_text(encoding="utf-8").partition(f"## {heading}\n")[2]
        block = re.search(r"```sh\nhearsay (init .+)\nhearsay (\w+) (.+)\n```", section)
        finish(*shlex.split(block[1]))
        return json.loads(finish(block[2], "--json", *options, *shlex.split(block[3])))

    return follow


def test_radio_network_learns_digits_and_draws_a_report(follow, tmp_path):
    summary = follow("Simulate a radio network", "--set=devices=4", "--set=rounds=10")
    assert summary["score_mean"] > 0.7
    assert len(list(tmp_path.rglob("report.png"))) == 1


def test_script_learns_digits_that_a_device_has_never_seen(follow):
    summary = follow("Train your own script", "--set=devices=2", "--no-figure")
    assert summary["score_worst"] > 0.9


def test_sites_learn_on_one_host(follow):
    summary = follow("Deploy on real sites", "--set=rounds=25", "--no-figure")
    assert summary["score_worst"] > 0.8
