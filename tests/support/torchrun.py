"""Devices that torchrun starts."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.support.runs import RUN_WALL_S, end_session


def finish(command, folder, python=sys.executable):
    process = subprocess.Popen(
        [python, "-m", *command],
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    try:
        output, _ = process.communicate(timeout=4 * RUN_WALL_S)
    finally:
        end_session(process)
    assert process.returncode == 0, output
    return output


def where(run):
    """Return the arguments for devices that a waiting run prints."""
    for line in run.process.stderr:
        if found := re.search(r"--coordinator tcp://.*", line):
            return shlex.split(found[0])
    return pytest.fail("it ended before it said so")
