"""The commands and code of each page of the manual, in the order of the page, as a reader follows them.

Blocks of `sh` and `python` are run. A block of `python` or `toml` whose first line is `# NAME` is written to
that file instead. Blocks of `console` need what CI lacks; test_docs.py checks their options.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.fleet import NO_EXEC
from tests.support.preloaded import HEARSAY
from tests.support.runs import RUN_WALL_S

FILE_NAME = re.compile(r"# ([\w./-]+\.(?:py|toml))\b")
SHORTENED = {"run": ["--set=rounds=2"], "sweep": ["--set=rounds=2"], "link": ["--packets=20"]}
SMALLER = {
    ("budgets", "run"): ["--set=budget.joules=0.3"],  # even two rounds spend all of it
    ("language", "run"): ["--set=data.max_test_samples=8", "--set=training.local_steps=2"],
    ("scripts", "launch"): ["--set=devices=2"],
}
"""Further options for the costliest commands, by page and command."""
ONE_WORKER = "--set=resources.devices_per_process=64"
"""Starting a device in its own process costs more than its two rounds, and the results are the same."""
OWN_PROCESSES = ("components", "failures", "fleet", "install", "scripts", "speed", "tables")
"""The pages whose subject depends on processes; their runs have as many as a reader's."""
NO_SWEEP_FIGURE = "from unittest.mock import patch; patch('hearsay.sweeps.analysis.figure.draw').start()"
SCRIPT = "import os, runpy, sys; sys.path.insert(0, os.getcwd()); runpy.run_path({!r}, run_name='__main__')"


def blocks(page):
    """Return (language, text) of the code blocks of a page."""
    text = page.read_text(encoding="utf-8")
    return re.findall(r"^```(sh|python|toml)\n(.+?)^```", text, re.MULTILINE | re.DOTALL)


def is_run(language, text):
    return language == "sh" or (language == "python" and not FILE_NAME.match(text))


GUIDES = [
    page
    for page in sorted((ROOT / "docs").glob("*.md"))
    if page.name != "tutorial.md" and any(is_run(*block) for block in blocks(page))  # it has its own test
]


def finish(command, what):
    _, stderr = command.communicate(timeout=RUN_WALL_S)
    assert command.returncode == 0, f"{what}\n{stderr}"


def run_line(page, line, commands, monkeypatch):
    """Run a line of a shell; `hearsay` and `python` are forked, which saves the import of torch."""
    if line.startswith("hearsay ") and not re.search(r"[|>&;$*]", line):
        name, *words = shlex.split(line, comments=True)[1:]
        end = words.index("--") if "--" in words else len(words)
        short = [] if "--" in words else SHORTENED.get(name, [])  # a script decides its own rounds
        short = [*short, *["--no-figure"] * (name in ("run", "launch", "resume"))]  # each takes seconds
        if name in ("run", "sweep") and page.stem not in OWN_PROCESSES:
            short.append(ONE_WORKER)
        short += SMALLER.get((page.stem, name), [])
        before = NO_SWEEP_FIGURE if name == "sweep" else ""
        program = NO_EXEC if name in ("predict", "export", "generate") else HEARSAY
        finish(commands.start(name, *words[:end], *short, *words[end:], before=before, program=program), line)
    elif script := re.fullmatch(r"python (\w+\.py)", line):
        finish(commands.start(program=SCRIPT.format(script[1])), line)
    else:
        shell = subprocess.run(["bash", "-ec", f"{line}\necho\npwd"], capture_output=True, text=True)
        assert shell.returncode == 0, f"{line}\n{shell.stderr}"
        monkeypatch.chdir(shell.stdout.splitlines()[-1])


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.stem)
def test_guide(page, tmp_path, monkeypatch, commands, forked_python):
    for folder in ("experiments", "examples"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    monkeypatch.chdir(tmp_path)
    for python in (sys.executable, forked_python):
        monkeypatch.setenv("PATH", str(Path(python).parent), prepend=os.pathsep)
    program = ""
    for language, text in [*blocks(page), ("sh", "")]:
        if named := language != "sh" and FILE_NAME.match(text):
            Path(named[1]).write_text(text, encoding="utf-8")
        elif language == "python":
            program += text  # blocks in a row share their variables
        elif language == "sh":
            if program:
                finish(commands.start(program=program), program)
                program = ""
            for line in filter(None, text.replace("\\\n", "").splitlines()):
                run_line(page, line, commands, monkeypatch)
