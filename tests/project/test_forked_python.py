"""A forked script ends without Python's shutdown, but with the same output, files and exit code."""

import subprocess

import pytest

from tests.support.runs import RUN_WALL_S

THREAD = """
import atexit, threading
atexit.register(print, "handler")
threading.Timer(0.1, print, ["thread"]).start()
"""
CODE_OF_HANDLER = """
import atexit
from protocol.host.system import set_exit_code
atexit.register(set_exit_code, 4)
"""
SCRIPTS = {
    "unfinished line": ("print('a', end='')", 0, "a"),
    "exit code": ("print('a', end=''); raise SystemExit(3)", 3, "a"),
    "error": ("import atexit; atexit.register(print, 'handler'); 1 / 0", 1, "handler\n"),
    "thread": (THREAD, 0, "thread\nhandler\n"),
    "exit code of a handler": (CODE_OF_HANDLER, 4, ""),
}


def run(python, script, folder):
    command = [python, "-c", script]
    return subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=RUN_WALL_S, check=False
    )


@pytest.mark.parametrize(("script", "code", "stdout"), SCRIPTS.values(), ids=SCRIPTS)
def test_exit_code_and_output(forked_python, tmp_path, script, code, stdout):
    ended = run(forked_python, script, tmp_path)
    assert (ended.returncode, ended.stdout) == (code, stdout), ended.stderr


def test_open_file_is_flushed(forked_python, tmp_path):
    (tmp_path / "journal.py").write_text("file = open('out', 'w')")
    assert run(forked_python, "import journal; journal.file.write('saved')", tmp_path).returncode == 0
    assert (tmp_path / "out").read_text() == "saved"
