"""A site folder serves one run at a time."""

import subprocess
import sys

import pytest

from node.host.site_lock import serving_run
from protocol.errors import BadInput


def refusal_of(folder, run_id):
    with pytest.raises(BadInput) as refused, serving_run(folder, run_id):
        pass
    return str(refused.value)


def test_only_processes_of_the_same_run_share_a_folder(tmp_path):
    with serving_run(tmp_path, "diabetes"), serving_run(tmp_path, "diabetes"):
        assert "in use by run diabetes," in refusal_of(tmp_path, "heart")
    with serving_run(tmp_path, "heart"):
        assert "in use by run heart," in refusal_of(tmp_path, "diabetes")


@pytest.mark.processes
def test_a_killed_process_leaves_no_lock(tmp_path):
    code = (
        "import pathlib, sys; from node.host.site_lock import serving_run\n"
        "with serving_run(pathlib.Path(sys.argv[1]), 'diabetes'): print(flush=True); sys.stdin.read()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code, tmp_path], **pipes) as process:
        process.stdout.readline()
        with pytest.raises(BadInput), serving_run(tmp_path, "heart"):
            pass
        process.kill()
    with serving_run(tmp_path, "heart"):
        pass
