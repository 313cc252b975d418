"""The launcher of `hearsay launch`: it starts a copy of the user's command for each device."""

import os
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import ClassVar, TextIO

from coordinator.control.interrupt import Interrupt
from coordinator.control.server import new_keys
from coordinator.launch.describe import packet_error_tables
from coordinator.launch.launcher import SEEN, Launcher, Prepared
from coordinator.launch.resources.gpus import Seen, query_gpus
from coordinator.launch.resources.host_share import WHOLE_HOST, HostShare
from coordinator.launch.scripts.gpus import ScriptGpus, choose_gpus
from coordinator.launch.scripts.process import LocalScript
from coordinator.launch.scripts.script_processes import ScriptProcesses
from coordinator.launch.scripts.user_environment import restored
from coordinator.launch.scripts.user_script import EXAMPLE, OUTPUTS, UserScript, read_record
from coordinator.launch.scripts.working_folder import in_own_folder
from coordinator.results.folder.run_folder import COMPARE
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sharding import SHARDING_VARIABLE, Sharding
from protocol.host.network.connections import Keys
from protocol.host.network.keys import JoinKey, key_file
from protocol.host.storage.run_files import EXPERIMENT, WORK
from protocol.host.system import raise_descriptor_limit

_OF_OUTER_JOB = ("RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "HEARSAY_KEY")
"""Variables that were set for the process that starts the run, not for its devices."""


@dataclass
class ScriptLauncher:
    """Starts scripts as processes of this host, for one run at a time."""

    script: UserScript
    insecure: bool = False
    """Whether connections are neither encrypted nor authenticated."""
    terminal: Callable[[], TextIO] | None = None
    """Returns the stream for the output of device 0; None: it stays in its log file."""
    share: HostShare = WHOLE_HOST
    is_one_of_many: bool = False
    """Whether the run belongs to a sweep or a benchmark, and so needs a working folder of its own."""
    reserved: Path | None = None
    """The folder of a run that follows its baselines."""
    _failures: list[str] = field(default_factory=list)
    """How scripts have failed after their runs."""
    _gpus: ScriptGpus = field(default_factory=ScriptGpus)
    _interrupt: Interrupt = field(default_factory=Interrupt)
    bind: ClassVar = "tcp://127.0.0.1:*"
    relay: ClassVar = ""
    starts_devices: ClassVar = True

    def keys(self) -> tuple[Keys | None, JoinKey | None]:
        """Return new keys."""
        return (None, None) if self.insecure else new_keys()

    def reserve(self, run_dir: Path) -> None:
        """Note the folder of a run that has not begun, so that a stop in a baseline can name its resume."""
        self.script.write_record(run_dir)
        self.reserved = run_dir

    def prepare(self, experiment: Experiment, interrupt: Interrupt) -> Prepared:
        """Simulate packet-error tables, and choose the GPU that each copy sees."""
        self._interrupt = interrupt
        seen = query_gpus(os.environ, interrupt) if experiment.may_use_gpus else Seen()
        self._gpus = choose_gpus(experiment, seen, self.share)
        for line in self._gpus.lines:
            sys.stderr.write(f"hearsay: {line}\n")
        return Prepared(
            packet_error_tables(experiment), (SEEN,) * experiment.devices, warnings=self._gpus.warnings
        )

    @contextmanager
    def launch(
        self, experiment: Experiment, url: str, key: JoinKey | None, logs: Path
    ) -> Iterator[ScriptProcesses]:
        """Start the copies, and wait for their end."""
        raise_descriptor_limit()
        # A resume may be refused for its command, so the record keeps the earlier one until it has run.
        if not (change := self.script.difference(logs.parent)):
            self.script.write_record(logs.parent)
        else:
            sys.stderr.write(f"hearsay: {change}\n")
        users = {
            name: value for name, value in restored(dict(os.environ)).items() if name not in _OF_OUTER_JOB
        }
        run_dir = logs.parent.absolute()
        is_apart = self.is_one_of_many or _is_baseline(run_dir)
        with (
            key_file(key) if key else nullcontext() as file,
            apart_from_other_runs(self.script, run_dir) if is_apart else nullcontext(self.script) as script,
        ):
            if is_apart:
                users["PWD"] = str(script.folder)
            node = ["--coordinator", url, *(("--key", str(file)) if file else ("--insecure",))]

            def spawn(device: int, log: Path) -> LocalScript:
                gpu = self._gpus.variables_of(device)
                own = variables_of(experiment, device, node) | places_of(device, logs.parent)
                environment = defaults_of_script(experiment) | users | own | gpu
                return LocalScript.start(script.words, script.folder, environment, log)

            processes = ScriptProcesses(self.script.words[0], spawn, logs, self.terminal)
            with processes.started(experiment.devices, self._interrupt):
                yield processes
            self._failures += processes.failures
        if change:
            self.script.write_record(logs.parent)

    def require_success(self) -> None:
        """Raise RunError if a script has failed after its run, whose results are complete by then."""
        require_success(self._failures)


def require_success(failures: Sequence[str]) -> None:
    """Raise RunError for the first of `ScriptProcesses.failures`."""
    if failures:
        raise RunError(f"the script failed after its loop, on {failures[0]}")


def defaults_of_script(experiment: Experiment) -> dict[str, str]:
    """Return the environment variables that a script gets unless the user has set them."""
    return {
        "OMP_NUM_THREADS": str(experiment.runtime.torch_threads),
        "PYTHONUNBUFFERED": "1",
        "PYTHONHASHSEED": "0",  # so that `list(set(words))` is the same vocabulary on all devices
    }


def variables_of(experiment: Experiment, device: int, node: list[str]) -> dict[str, str]:
    """Return the environment variables of one device; node: arguments by which it reaches the coordinator."""
    return {
        "HEARSAY_NODE": shlex.join([*node, "--device", str(device)]),
        "HEARSAY_DEVICE": str(device),
        "HEARSAY_DEVICES": str(experiment.devices),
        "HEARSAY_SEED": str(experiment.seed),
        SHARDING_VARIABLE: Sharding.of(experiment).as_json(),
    }


def places_of(device: int, run_dir: Path) -> dict[str, str]:
    """Return the variables by which a copy keeps its files apart from those of other copies and runs."""
    out = run_dir.absolute() / OUTPUTS / f"device-{device}"
    out.mkdir(parents=True, exist_ok=True)
    return {"HEARSAY_OUT": str(out), "HEARSAY_COMPARE": run_dir.name if _is_baseline(run_dir) else ""}


def apart_from_other_runs(
    script: UserScript, run_dir: Path, part: str = ""
) -> AbstractContextManager[UserScript]:
    """Give a command a working folder in its run folder; part: a subfolder for one container."""
    compared = run_dir.parent.parent
    # A baseline normally comes first. One that is added later must not find the checkpoints of the run.
    is_late = _is_baseline(run_dir) and (compared / OUTPUTS).exists()
    return in_own_folder(
        script, run_dir / WORK / part, (compared / EXPERIMENT).stat().st_mtime if is_late else inf
    )


def _is_baseline(run_dir: Path) -> bool:
    return run_dir.parent.name == COMPARE and (run_dir.parent.parent / EXPERIMENT).exists()


def cannot_extend(folder: Path) -> BadInput:
    """Return the error for more rounds of a run of scripts."""
    return BadInput(
        f"{folder}: its devices were scripts, whose loops decide its length; to train further, start a new "
        "run in which they load their checkpoints"
    )


def needs_command(folder: Path) -> BadInput:
    """Return the error for a resume of scripts without their command, which is never read from a folder."""
    command = f"-- {shlex.join(record.command)}" if (record := read_record(folder)) else EXAMPLE
    return BadInput(
        f"{folder}: its devices were scripts; add their command, as in hearsay resume {folder} {command}, or "
        "give --resume --out to the command that started the run"
    )


def require_script(launcher: Launcher) -> None:
    """Raise BadInput if a launcher would start built-in devices for a run of scripts."""
    if launcher.starts_devices and not isinstance(launcher, ScriptLauncher):
        raise BadInput(
            f"training.loop = script: needs the script's command; use hearsay launch FILE {EXAMPLE}, or wait "
            f"for scripts on other hosts with --listen or invitations"
        )
