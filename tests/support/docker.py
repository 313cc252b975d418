"""A Docker engine, and an unprivileged user who types the commands of docs/docker.md."""

import json
import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests.support import ROOT

OWNER = 4321
"""The user's id if the tests run as root."""
BUILD_WALL_S = 1500
COMMAND_WALL_S = 300


@cache
def why_no_engine():
    """Return why there is no Docker engine to test with; empty if there is one."""
    if shutil.which("docker") is None:
        return "no docker command"
    for what in (["version"], ["compose", "version"]):
        try:
            result = subprocess.run(["docker", *what], capture_output=True, text=True, timeout=20)
        except subprocess.TimeoutExpired:
            return f"docker {' '.join(what)}: no answer"
        if result.returncode:
            return f"docker {' '.join(what)}: {result.stderr.strip().splitlines()[-1]}"
    return ""


def inspect(container, what):
    command = ["docker", "inspect", "--format", what, container]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def last_lines(output):
    """Return what the containers have printed, without the lines of Compose itself."""
    return [line.partition("| ")[2].rstrip() for line in output.splitlines() if "| " in line]


def write_wheels_override(file, *services):
    """Write a Compose file that adds local wheels, if there are any, to the builds of these services."""
    wheels = os.environ.get("PIP_FIND_LINKS")
    contexts = {"additional_contexts": {"wheels": wheels}} if wheels else {}
    file.write_text(json.dumps({"services": {name: {"build": contexts} for name in services}}))


class User:
    """A user with a fresh home folder, and with no variable of Hearsay."""

    def __init__(self, home):
        self.home = home
        self.folder = home / "project"
        self.folder.mkdir()
        self.uid = os.getuid() or OWNER
        passed_on = ("DOCKER_HOST", "PIP_INDEX_URL", "TORCH_INDEX", "OMP_NUM_THREADS", "PYTHONPATH")
        self.environment = {name: os.environ[name] for name in passed_on if name in os.environ}
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.environment["HOME"] = str(home) if os.getuid() == 0 else os.environ["HOME"]

    def own_files(self):
        """Make the user the owner of what the test has written."""
        if os.getuid() == 0:
            subprocess.run(["chown", "-R", f"{OWNER}:{OWNER}", self.home], check=True)

    def start(self, line):
        """Start a command line in the user's folder, as the leader of a session."""
        prefix = []
        if os.getuid() == 0:
            engine = Path(os.environ.get("DOCKER_HOST", "/var/run/docker.sock").removeprefix("unix://"))
            prefix = ["setpriv", f"--reuid={OWNER}", f"--regid={OWNER}", f"--groups={engine.stat().st_gid}"]
            # Python may be installed in root's home. The user may read all files, but write only their own.
            prefix += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        return subprocess.Popen(
            [*prefix, "bash", "-c", line],
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, line):
        """Run a command line that must succeed; return its output."""
        return self.finish(self.start(line))

    def follow_guide(self, line, name=""):
        """Start a line of the guide, with the name of a run in place of NAME."""
        guide = (ROOT / "docs/docker.md").read_text()
        assert re.search(rf"(^|^\$ |`){re.escape(line)}($|`)", guide, re.MULTILINE), (
            f"not in the guide: {line}"
        )
        return self.start(line.replace("NAME", name))

    def type(self, line, name=""):
        """Run a line of the guide that must succeed; return its output."""
        return self.finish(self.follow_guide(line, name))

    def finish(self, process, codes=(0,)):
        """Wait for a command; return its output, without the escape sequences of Compose."""
        output = process.communicate(timeout=BUILD_WALL_S)[0].replace("\x1b[2K", "")
        assert process.returncode in codes, output[-5000:]
        return output

    def owns(self, folder):
        """Say whether a folder and all in it belong to the user."""
        return {path.lstat().st_uid for path in (folder, *folder.rglob("*"))} == {self.uid}
