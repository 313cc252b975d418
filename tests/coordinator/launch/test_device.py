"""Queries to `python -m node`: answers, progress, faults and timeouts."""

import signal
from types import SimpleNamespace

import pytest

from coordinator import run
from coordinator.launch import describe as device
from coordinator.launch.describe import describe, fetch, packet_error_tables
from protocol.errors import BadInput, Interrupted, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.resources import Resources

CPU = Resources(gpus="none")  # no query to the GPU driver before the device
FILES = Experiment(data=Data(kind="cifar10"), resources=CPU)
CODED = Experiment(radio=Radio(packet_errors="sionna", code_rate=0.5), resources=CPU)


@pytest.fixture
def answering(tmp_path, monkeypatch):
    """Replace the module that the forked process becomes by a shell script."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(device, "NODE", "stand_in")

    def answer(script):
        arguments = ["sh", "-c", script, "node"]
        (tmp_path / "stand_in.py").write_text(
            f"import os, sys\nos.execvp('sh', {arguments} + sys.argv[1:])\n"
        )

    return answer


def test_progress_and_answer(answering, capfd):
    answering("echo node: a tenth >&2; echo node: all of it >&2; echo '[]'")
    assert packet_error_tables(CODED) == ()
    assert capfd.readouterr().err == "hearsay: a tenth\nhearsay: all of it\n"


def test_fault_is_last_line_of_stderr(answering, capfd):
    answering("echo node: a tenth >&2; echo node: no such code >&2; exit 2")
    with pytest.raises(BadInput, match=r"^no such code$"):
        packet_error_tables(CODED)
    assert capfd.readouterr().err == "hearsay: a tenth\n"


def test_environment_of_now(answering, monkeypatch, capfd):
    """The server of the processes may be older than a variable."""
    answering("echo node: $HEARSAY_DATA >&2; echo '[]'")
    for value in ("one", "two"):
        monkeypatch.setenv("HEARSAY_DATA", value)
        packet_error_tables(CODED)
    assert capfd.readouterr().err == "hearsay: one\nhearsay: two\n"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo node: broken >&2; exit 1", r"^python -m node --describe failed: broken$"),
        ("exit 7", r"^python -m node --describe failed: exit code 7$"),
        ("echo '{}'", r"has a different version from this coordinator$"),
        ("kill -9 $$", r"^python -m node --describe: killed, or no response within 120 s; .* memory"),
    ],
)
def test_failed_query(answering, script, expected):
    answering(script)
    with pytest.raises(RunError, match=expected):
        describe(Experiment())


def test_query_timeout(answering, monkeypatch):
    monkeypatch.setattr(device, "DESCRIBE_WALL_S", 0.2)
    answering("exec tail -f /dev/null")
    with pytest.raises(RunError, match=r"no response within 0\.2 s;"):
        describe(Experiment())


def test_unused_tables_are_not_requested(answering):
    answering("exit 1")
    assert packet_error_tables(Experiment()) == ()
    assert packet_error_tables(CODED.model_copy(update={"radio": Radio(kind="ideal")})) == ()


def test_interrupted_simulation(answering, tmp_path):
    answering("exit 1")
    for count, error in ((1, Interrupted), (0, RunError)):
        with pytest.raises(error):
            run.run(CODED, tmp_path / "out", lambda: None, SimpleNamespace(count=count))
    assert not (tmp_path / "out").exists()


def test_fetch_before_run(answering, tmp_path, capfd):
    """A run fetches its files in one process before it starts; a plan downloads nothing."""
    answering(f"echo $1 >> {tmp_path}/asked; echo node: half of it >&2; echo node: no such file >&2; exit 2")
    fetch(Experiment())
    assert not (tmp_path / "asked").exists()
    with pytest.raises(BadInput, match=r"^no such file$"):
        describe(FILES)
    with pytest.raises(BadInput, match=r"^no such file$"):
        run.run(FILES, tmp_path / "out", lambda: None, SimpleNamespace(count=0))
    assert (tmp_path / "asked").read_text() == "--describe\n--fetch\n"
    assert capfd.readouterr().err == "hearsay: half of it\nhearsay: half of it\n"
    assert not (tmp_path / "out").exists()


def test_interrupted_download(answering, tmp_path):
    answering("exit 130")
    with pytest.raises(Interrupted):
        run.run(FILES, tmp_path / "out", lambda: None, SimpleNamespace(count=1))
    assert not (tmp_path / "out").exists()


def test_ctrl_c_ends_the_measurement_without_a_traceback(answering, tmp_path, capsys):
    (tmp_path / "stand_in.py").write_text("import signal\nsignal.raise_signal(signal.SIGINT)\n")
    with pytest.raises(RunError, match=f"exit code {-signal.SIGINT}"):
        device.measure(Experiment(resources=CPU))
    assert capsys.readouterr().err == ""
