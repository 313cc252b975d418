"""The sinks of a run: a process for each, which can neither delay nor end the run."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from time import monotonic

from coordinator.network.custom_components import custom_components_of
from coordinator.results.folder.run_folder import RunFolder
from coordinator.results.sink import GIVEN
from protocol.components.loader import bind, short
from protocol.errors import BadInput, Interrupted
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.experiment import Experiment
from protocol.host.extras import needs
from protocol.host.threads import start_thread

END_WALL_S = 30.0
"""How long all sinks together may take to end after the run, as to upload the last metrics."""
KILL_WALL_S = 2.0
"""How long a killed sink may take: a process that left its group could still hold its output."""


def check_sinks(experiment: Experiment) -> None:
    """Raise BadInput for a sink whose package is missing, or whose function cannot be called."""
    log = experiment.log
    with custom_components_of(experiment, "log"):
        for name in log.sinks:
            if is_custom(name):
                bind("log.sinks", name, dict.fromkeys(GIVEN), thaw(log.options))
            elif find_spec(name) is None:
                raise BadInput(f"log.sinks = {name}: {needs(name, name)}")


@contextmanager
def open_sinks(folder: RunFolder) -> Iterator[None]:
    """Run the sinks of a run; failures are printed, and a sink that does not end in time is killed."""
    sinks: list[_Sink] = []

    def start() -> None:
        sinks.extend(_Sink(folder, number) for number in range(len(folder.experiment.log.sinks)))

    if folder.is_rewinding:
        folder.on_rewound = start
    else:
        start()
    try:
        yield
    except BadInput, Interrupted:  # nothing is kept of such a run
        for sink in sinks:
            sink.kill("")
        raise
    finally:
        deadline = monotonic() + END_WALL_S
        for sink in sinks:
            sink.end()
        for sink in sinks:
            sink.join(deadline)


class _Sink:
    """The process of a sink, and a thread that prints why it failed."""

    def __init__(self, folder: RunFolder, number: int) -> None:
        self._name = short(folder.experiment.log.sinks[number])
        self._reason = "it was killed"
        """Why the process failed, if it does not say so itself; empty: nothing is printed."""
        command = [sys.executable, "-P", "-m", "coordinator.results.sink"]
        with (folder.logs / f"sink-{number}.log").open("ab") as log:
            self._process = subprocess.Popen(  # noqa: S603
                [*command, str(folder.path), folder.run_id, str(number)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                errors="replace",
                process_group=0,  # Ctrl-C in a terminal does not reach it
            )
        self._reporter = start_thread("sink", self._report)

    def end(self) -> None:
        """Tell the process that no more events will come."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def join(self, deadline: float) -> None:
        """Wait for the process, and kill it at the deadline."""
        self._reporter.join(max(0.0, deadline - monotonic()))
        if self._reporter.is_alive():
            self.kill(f"did not end within {END_WALL_S:g} s of the run")
            self._reporter.join(KILL_WALL_S)

    def kill(self, reason: str) -> None:
        """Kill the process with its children; reason: printed if the process gives none itself."""
        self._reason = reason
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def _report(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as answer:
            reason = answer.read()
        if self._process.wait() and (reason := reason or self._reason):
            sys.stderr.write(f"hearsay: log.sinks = {self._name}: {reason}; the run is not affected\n")
