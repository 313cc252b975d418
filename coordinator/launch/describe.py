"""Asks `python -m node` for the size of the model, for data sets, and for packet errors of a real code.

The coordinator itself loads neither torch nor data sets; it forks a short process for each question.
"""

import os
import signal
import sys
import tempfile
from contextlib import suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from time import monotonic

from pydantic import TypeAdapter, ValidationError

from coordinator.control.interrupt import Interrupt
from coordinator.launch.fork_server import ForkedProcess, become_node, fork, warm_up
from coordinator.network.error_table import read_error_table
from protocol.components.loader import TRACEBACK_HEADER
from protocol.data.encoder import Advice
from protocol.data.schema import Schema
from protocol.errors import EXIT_BAD_INPUT, BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.files.toml_file import dump
from protocol.host.extras import require_torch
from protocol.host.notes import note
from protocol.host.out_of_memory import SIGKILL_HINT
from protocol.host.progress import on_progress
from protocol.host.running_clock import MAX_GAP_S, RunningClock
from protocol.host.threads import start_thread
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.node_calls import Description, Measurement, Survey

NODE = "node"
"""The module that answers."""
DESCRIBE_WALL_S = 120.0
SIMULATE_WALL_S = 3600.0
FETCH_WALL_S = 3600.0


def describe(experiment: Experiment) -> Description:
    """Return the size of the model and the split of the data; no data are downloaded.

    Raises BadInput for anything that would keep a device from starting, RunError if there is no answer.
    """
    if experiment.has_script:
        raise BadInput(
            "training.loop = script: the size of the script's model is unknown; give its parameters"
        )
    return _read(Description, "--describe", experiment, _reading_wall_s(experiment))


def _reading_wall_s(experiment: Experiment) -> float:
    return FETCH_WALL_S if experiment.data.has_encoder else DESCRIBE_WALL_S


def advise(experiment: Experiment) -> Advice:
    """Return what the samples in the table of the first device are."""
    return _read(Advice, "--advise", experiment, DESCRIBE_WALL_S)


def describe_present(experiment: Experiment) -> Description:
    """Return the result of `describe` from the data of those sites whose files are on this host."""
    return _read(Description, "--describe-present", experiment, _reading_wall_s(experiment))


def draft_dictionary(experiment: Experiment) -> tuple[str, list[str]]:
    """Return a data dictionary for the table of an experiment, and notes on it; raises BadInput."""
    return _read(tuple[str, list[str]], "--draft-dictionary", experiment, FETCH_WALL_S)


def check(experiment: Experiment) -> bool:
    """Try custom components once, not on every device; return whether each device has data of its own."""
    return _read(
        bool, "--check", experiment, max(_reading_wall_s(experiment), experiment.runtime.join_wall_s)
    )


def measure(experiment: Experiment, interrupt: Interrupt | None = None) -> Measurement:
    """Do as `check` does; return the sizes of model and data if known, and whether there are GPUs."""
    return _read(Measurement, "--measure", experiment, _measuring_wall_s(experiment), interrupt)


def measure_for_workers(experiment: Experiment, interrupt: Interrupt | None = None) -> Measurement:
    """Return the result of `measure`, and any state that the devices of a worker would share."""
    return _read(Measurement, "--measure-for-workers", experiment, _measuring_wall_s(experiment), interrupt)


def _measuring_wall_s(experiment: Experiment) -> float:
    wall_s = max(_reading_wall_s(experiment), experiment.runtime.join_wall_s)
    if device_parts(experiment):
        return wall_s
    return max(wall_s, FETCH_WALL_S)  # it cannot hang, and devices find the parsed data in the cache


def fingerprints(experiment: Experiment) -> tuple[str, ...]:
    """Return the hash of the common data, or of each device's; raises BadInput or RunError."""
    return _read(tuple[str, ...], "--fingerprints", experiment, FETCH_WALL_S)


def schema_of_sites(experiment: Experiment) -> Schema | None:
    """Return the schema of the devices' data that are on this host; None for common data. Raises BadInput."""
    return _read(Schema | None, "--schema", experiment, FETCH_WALL_S)  # type: ignore[arg-type]


def survey(experiment: Experiment) -> Survey:
    """Return what a device would find on this machine and hold in memory; no data are downloaded.

    Raises BadInput for an experiment that no machine could run, RunError if there is no answer.
    """
    if experiment.has_script:
        raise BadInput(
            "training.loop = script: this command needs built-in devices; use hearsay launch or render "
            "compose with the script's command, or torchrun"
        )
    return _read(Survey, "--survey", experiment, _reading_wall_s(experiment))


def survey_for_placement(experiment: Experiment, interrupt: Interrupt) -> Survey:
    """Return a survey that opens the data of at most one site; its sizes are 0 if those do not suffice."""
    wall_s = max(_reading_wall_s(experiment), experiment.runtime.join_wall_s)
    return _read(Survey, "--placement-survey", experiment, wall_s, interrupt)


def fetch(experiment: Experiment) -> None:
    """Download and unpack a data set of files, and a pretrained model, before any device needs them.

    This happens once per machine, with progress on stderr. Raises BadInput for files with wrong contents,
    RunError if files are missing and cannot be downloaded.
    """
    if experiment.data.is_downloaded or experiment.pretrained_network:
        _ask("--fetch", experiment, FETCH_WALL_S)


def packet_error_tables(experiment: Experiment) -> tuple[PacketErrorTable, ...]:
    """Return the packet errors of every permitted modulation; empty if the experiment uses formulas.

    Unless a file has them, they are simulated once, with progress on stderr, and then read from a cache.
    """
    radio = experiment.radio
    if radio.packet_errors == "formula" or (radio.kind != "digital" and radio.refresh is None):
        return ()
    if radio.error_file:
        return (read_error_table(radio),)
    return _read(tuple[PacketErrorTable, ...], "--packet-errors", experiment, SIMULATE_WALL_S)


def _read[Told](
    kind: type[Told], question: str, experiment: Experiment, wall_s: float, interrupt: Interrupt | None = None
) -> Told:
    """Ask a question and parse the JSON answer."""
    try:
        return TypeAdapter(kind).validate_json(_ask(question, experiment, wall_s, interrupt))
    except ValidationError as error:
        raise RunError(f"python -m node {question} has a different version from this coordinator") from error


def _ask(question: str, experiment: Experiment, wall_s: float, interrupt: Interrupt | None = None) -> str:
    require_torch()
    warm_up(experiment)
    with tempfile.TemporaryDirectory() as folder:
        file, answer = Path(folder) / "experiment.toml", Path(folder) / "answer.json"
        file.write_text(dump(experiment), encoding="utf-8")
        reading, writing = Pipe(duplex=False)
        with reading:
            with writing:
                process = fork(answer_question, NODE, question, folder, str(answer), writing)
            start_thread("deadline", _kill_when_overdue, process, wall_s, Path(folder), interrupt)
            last_line = _pass_on_progress(reading)
        code = process.join()
        if code == -signal.SIGKILL:
            raise RunError(
                f"python -m node {question}: killed, or no response within {wall_s:g} s; {SIGKILL_HINT}"
            )
        if code == EXIT_BAD_INPUT:
            raise BadInput(last_line)
        if code:
            raise RunError(f"python -m node {question} failed: {last_line or f'exit code {code}'}")
        if last_line:
            _pass_on(last_line)
        return answer.read_text(encoding="utf-8")


def answer_question(node: str, question: str, file: str, answer: str, messages: Connection) -> None:
    """Turn this new process into `python -m node QUESTION FILE`, with its output in the file `answer`."""
    if question in ("--measure", "--measure-for-workers", "--placement-survey"):
        # Ctrl-C kills the process anyway, and Python would first print a traceback.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
    with Path(answer).open("wb") as stdout:
        os.dup2(stdout.fileno(), 1)
    os.dup2(messages.fileno(), 2)
    messages.close()
    with on_progress(Path(file).touch):
        become_node(question, file, module=node)


def _kill_when_overdue(
    process: ForkedProcess, wall_s: float, file: Path, interrupt: Interrupt | None = None
) -> None:
    """Kill a process at an interrupt, or if it has not touched the file for `wall_s` of running time."""
    clock, touched_ns = RunningClock(monotonic), 0
    while process.poll() is None and clock() < wall_s and not (interrupt and interrupt.count):
        with suppress(FileNotFoundError):  # the question is over
            if touched_ns != (touched_ns := file.stat().st_mtime_ns):
                clock = RunningClock(monotonic)
        wait([process.sentinel], MAX_GAP_S)
    process.kill()


def _pass_on(message: str) -> None:
    if message.startswith("hearsay: "):  # a note on the experiment, which this process may have shown already
        note(message.removeprefix("hearsay: "))
    else:
        sys.stderr.write(f"hearsay: {message}\n")


def _pass_on_progress(messages: Connection) -> str:
    """Print the progress of a process on stderr; return its last message, which may say why it failed.

    A message of several lines ends a process: the traceback of a user's error.
    """
    message = ""
    with open(messages.fileno(), errors="replace", closefd=False) as lines:
        for line in lines:
            if message.startswith(f"{TRACEBACK_HEADER} "):
                message += f"\n{line.rstrip()}"
                continue
            if message:
                _pass_on(message)
            message = line.strip().removeprefix("node: ")
    return message
