"""Sequences of commands that the last release documents still work, beginning with today's `hearsay init`.

Each file in sequences/ runs in an empty folder, with one command per line. A line under "Release N" uses a
feature of that release, as the manual of the last release describes it, with fewer devices and rounds. Later
lines use the runs of earlier ones. Change a line only if the changelog gives that as an upgrade step.
"""

import json
import shlex
import subprocess
from itertools import pairwise
from operator import attrgetter
from pathlib import Path

import pytest

import hearsay
from tests.support import ROOT
from tests.support.fleet import NO_EXEC
from tests.support.runs import RUN_WALL_S, Shell, end_session

SEQUENCES = sorted(Path(__file__).with_name("sequences").glob("*.txt"))
REWRITTEN = ("method", "variant", "model.kind", "model.start_from", "data.schema_from", "data.test_file")
"""A run stores these settings in another form: as the values of a preset or variant, or as absolute paths."""


@pytest.fixture
def execute(commands, tmp_path, monkeypatch):
    """Return a function that runs a `hearsay` command, and returns its exit code, stdout and stderr."""
    monkeypatch.setenv("CHECKOUT", str(ROOT))
    monkeypatch.chdir(tmp_path)
    shell = Shell(commands, tmp_path)

    def execute(name, *arguments):
        if name not in ("predict", "export"):  # these two may replace their process
            return shell(name, *arguments, draws=False)
        process = commands.python(NO_EXEC, name, *arguments)
        output = process.communicate(RUN_WALL_S)
        return process.returncode, *output

    yield execute
    end_session(shell.process)


def find_faults(execute, line):
    """Run a line, and yield what is wrong with its result."""
    program, *arguments = shlex.split(line)
    if program != "hearsay":
        if code := subprocess.call(["/bin/sh", "-c", line]):
            yield f"exit code {code}"
        return
    trains = arguments[0] in ("run", "resume")
    options = ["--json", "--no-figure"] if trains else []
    code, stdout, stderr = execute(*arguments, *options)
    if code:
        yield f"exit code {code}: {stderr.strip()}"
    elif trains:
        yield from compare_run(hearsay.load(json.loads(stdout)["run_dir"]), arguments)


def compare_run(run, arguments):
    """Yield how a run differs from what its command has asked for."""
    if not run.summary.valid:
        yield "the results are not valid"
    for option, value in pairwise(arguments):
        if option == "--rounds" and not has_rounds(run, int(value)) and not has_stopped_early(run):
            yield f"the run has {run.summary.rounds} rounds"
        name, _, expected = value.partition("=")
        if option == "--set" and name not in REWRITTEN:
            found = attrgetter(name)(run.experiment)
            if str(found) != expected:
                yield f"the run has {name} = {found}"


def has_rounds(run, asked):
    """Return whether a run has the rounds that were asked for, or already had more by its recipe."""
    rounds = run.summary.rounds
    return rounds == asked or (rounds > asked and "rounds" in run.experiment.recipe_keys)


def has_stopped_early(run):
    summary = run.summary
    validation = run.experiment.validation
    return validation.is_on and validation.has_stalled(summary.rounds, summary.best_round)


@pytest.mark.processes
@pytest.mark.parametrize("file", SEQUENCES, ids=attrgetter("stem"))
def test_sequence_still_works(execute, file):
    faults = []
    for number, line in enumerate(file.read_text().splitlines(), start=1):
        if line and not line.startswith("#"):
            faults += [f"{file.name}:{number}: {line}\n    {one}" for one in find_faults(execute, line)]
    assert not faults, "\n".join(faults)
