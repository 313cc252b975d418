"""A reader, who follows a page in an empty folder."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.fleet import NO_EXEC
from tests.support.manual import shortening
from tests.support.manual.not_run import NOT_RUN
from tests.support.manual.pages import Command, File, Program, steps_of, text_of
from tests.support.manual.prose import AFTER, BEFORE
from tests.support.peers import free_ports
from tests.support.preloaded import HEARSAY
from tests.support.runs import RUN_WALL_S, end_session, wait_until

ADDRESS = re.compile(
    r"(?:(0\.0\.0\.0|127\.0\.0\.1|alpha|beta|a|b)(?:\.example(?:\.org)?)?:|(--relay-port ))(\d{4})\b"
)
SECOND_HOSTS = ("beta", "b")
PORTS = (5555, 5556, 7470, 7471, 7472)
"""The ports that the pages use. Their distances matter, since a process also listens on the next ones."""
SCRIPT = "import os, runpy, sys; sys.path.insert(0, os.getcwd()); runpy.run_path({!r}, run_name='__main__')"
BECOME_DEVICES = ("predict", "export", "generate", "join")


class Reader:
    """Types commands into a terminal, and those that end with ` &` into further ones."""

    def __init__(self, page, commands, python, stack, wall_s):
        self.terminals = []
        """The command line and the process of each command that runs in the background."""
        self._page = page
        self._commands = commands
        self._python = python
        self._stack = stack
        self._wall_s = wall_s
        self._first_port = free_ports(len(PORTS))

    @classmethod
    @contextmanager
    def open(cls, page, folder, commands, forked_python, *, wall_s=RUN_WALL_S):
        """Yield a reader in an empty folder; wall_s limits each command, and all end with the context."""
        with ExitStack() as stack:
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            (folder / "reader").mkdir()  # a page may ask for further folders beside it
            patch.chdir(folder / "reader")
            for python in (sys.executable, forked_python):
                patch.setenv("PATH", str(Path(python).parent), prepend=os.pathsep)
            patch.setenv("PYTHON_EXEC", forked_python)  # for the ranks of torchrun
            patch.setenv("HF_HUB_OFFLINE", "1")
            yield cls(page, commands, forked_python, stack, wall_s)

    def follow(self, *, release=False):
        """Take all steps of the page; return the line and the output of each command."""
        omitted = [NOT_RUN] if release else [NOT_RUN, shortening.ONLY_RELEASE]
        outputs = []
        for step in steps_of(shortening.shortened(self._page, text_of(self._page))):
            if isinstance(step, File):
                Path(step.name).write_text(step.text, encoding="utf-8")
            elif isinstance(step, Program):
                self._finish(step.text, self._commands.start(program=step.text))
            elif not any(step.is_in(table, self._page) for table in omitted):
                outputs.append((step.line, self._type(step)))
        self.wait()
        return outputs

    def run(self, line):
        """Run a line that must succeed, and return its output; with ` &` at its end, only start it."""
        return self._run(Command("sh", line), line)

    def wait(self):
        """Wait until the commands in the other terminals have succeeded; return their output."""
        return "".join(self._finish(*self.terminals.pop()) for _ in range(len(self.terminals)))

    def read_until(self, pattern):
        """Return the first match in what the newest terminal prints, from now on, to stderr."""
        line, process = self.terminals[-1]
        printed = ""
        for text in process.stderr:
            if found := re.search(pattern, text):
                return found
            printed += text
        return pytest.fail(f"{line} has ended:\n{printed}")

    def on_loopback(self, line):
        """Return a line in which loopback addresses and free ports replace those of the page."""

        def local(found):
            host = "127.0.0.2:" if found[1] in SECOND_HOSTS else "127.0.0.1:"
            return f"{found[2] or host}{self._first_port + PORTS.index(int(found[3]))}"

        return ADDRESS.sub(lambda found: local(found) if int(found[3]) in PORTS else found[0], line)

    def _type(self, command):
        line = re.sub(r" +# .*", "", command.line)
        for action in command.entries(BEFORE, self._page):
            line = action(self, line) or line
        output = self._run(command, line)
        for action in command.entries(AFTER, self._page):
            action(self, output)
        other_numbers = command.is_in(shortening.OTHER_NUMBERS, self._page)
        assert is_shown(command.shown, output, other_numbers), (
            f"{line}: the page shows other output\n{output}"
        )
        return output

    def _run(self, command, line):
        local = self.on_loopback(line.removesuffix(" &"))
        assert not re.search(r"\.example\b|0\.0\.0\.0", local), f"{line} would leave the loopback interface"
        process = self._start(command, local)
        self._stack.callback(end_session, process)
        if line.endswith(" &"):
            self.terminals.append((line, process))
            return ""
        return self._finish(line, process)

    def _start(self, command, line):
        """Start a line; `hearsay` and `python` are forked, which saves the import of torch."""
        if line.startswith("hearsay ") and not re.search(r"[|>&;$*]", line):
            words = shlex.split(line)[1:]
            end = words.index("--") if "--" in words else len(words)
            options = shortening.options_of(self._page, command, words)
            program = NO_EXEC if words[0] in BECOME_DEVICES else HEARSAY
            before = shortening.patch_of(words)
            if words[0] == "bench":  # it starts the processes of its baseline with this Python
                before += f"\nimport sys; sys.executable = {self._python!r}"
            return self._commands.start(*words[:end], *options, *words[end:], before=before, program=program)
        if script := re.fullmatch(r"python (\w+\.py)", line):
            return self._commands.start(program=SCRIPT.format(script[1]))
        if node := re.fullmatch(r"python -P -m node (.+)", line):
            return self._commands.node(*shlex.split(node[1]))
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(
            ["bash", "-eo", "pipefail", "-c", line], **pipes, text=True, start_new_session=True
        )

    def _finish(self, line, process):
        def failed():
            return [terminal for terminal in self.terminals if terminal[1].poll()]

        if self.terminals:  # this command could wait for ever for one that has failed
            wait_until(lambda: process.poll() is not None or failed(), wall_s=self._wall_s)
            line, process = next(iter(failed()), (line, process))
        output = "".join(process.communicate(timeout=self._wall_s))
        assert process.returncode == 0, f"{line}\n{output}"
        return output


def is_shown(shown, output, other_numbers=False):
    """Say whether an output has the lines that a page shows, where `...` stands for any lines."""
    if not shown:
        return True
    pattern = "".join(r"(?:.*\n)*" if line == "..." else f"{re.escape(line)}\n" for line in shown)
    if other_numbers:
        pattern = re.sub(r"\d+", r"\\d+", pattern)
    return re.match(pattern, output) is not None
