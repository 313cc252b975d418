"""The coordinator's side of devices that Docker Compose has started."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import ClassVar

from coordinator.control.interrupt import Interrupt
from coordinator.control.server import Processes
from coordinator.launch.launcher import ExternalLauncher, ExternalProcesses, Prepared
from coordinator.launch.scripts.container import ContainerScript, await_container
from coordinator.launch.scripts.gpus import read_choice
from coordinator.launch.scripts.launcher import places_of, variables_of
from coordinator.launch.scripts.script_processes import ScriptProcesses
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import num_workers
from protocol.host.network.connections import Keys
from protocol.host.network.keys import JoinKey, key_file

LISTENING = "listening"
"""Appears in the common folder once devices can join; those without a key wait for it."""


@dataclass
class ContainerDevices:
    """Waits for built-in devices in containers, and controls scripts there as `hearsay launch` does."""

    external: ExternalLauncher
    url: str
    """The address at which devices reach the coordinator."""
    common: Path
    """The folder that all containers mount, and in which those of scripts listen."""
    on_folder: Callable[[Path], None]
    """Is called with the run folder before devices join."""
    check_start: Callable[[], None] = lambda: None
    """Is called until the rounds begin; raises RunError if they never can."""
    interrupt: Interrupt = field(default_factory=Interrupt)
    errors: list[str] = field(default_factory=list)
    """The last lines of the scripts that have failed."""
    late_failures: list[str] = field(default_factory=list)
    """How scripts have failed after the end of the run."""
    starts_devices: ClassVar = False

    @property
    def bind(self) -> str:
        """Address at which the coordinator listens for devices."""
        return self.external.bind

    @property
    def relay(self) -> str:
        """URL of the relay."""
        return self.external.relay

    def keys(self) -> tuple[Keys | None, JoinKey | None]:
        """Return the keys of the coordinator's socket, and the key for devices."""
        return self.external.keys()

    def prepare(self, experiment: Experiment, interrupt: Interrupt) -> Prepared:
        """Return what devices will be sent, and say which GPUs scripts have; raises BadInput."""
        self.interrupt = interrupt
        prepared = self.external.prepare(experiment, interrupt)
        if not (experiment.has_script and experiment.resources.requests_gpus):
            return prepared
        await_container(self.common, 0, interrupt)  # it chooses before it listens
        gpus = read_choice(self.common)
        if gpus.error:
            raise BadInput(gpus.error)
        for line in gpus.lines:
            sys.stderr.write(f"hearsay: {line}\n")
        return replace(prepared, warnings=gpus.warnings)

    @contextmanager
    def launch(
        self, experiment: Experiment, url: str, key: JoinKey | None, logs: Path
    ) -> Iterator[Processes]:
        """Write the key, for which the containers wait; start the scripts, and wait for their end."""
        self.on_folder(logs.parent)
        for device in range(num_workers(experiment)):  # built-in devices cannot write to that folder
            place_file(self.common, device).touch()
        with key_file(key, self.external.key_file) if key else nullcontext() as file:
            if not experiment.has_script:
                (self.common / LISTENING).touch()
                yield ExternalProcesses()
                return
            node = ["--coordinator", self.url, *(("--key", str(file)) if file else ("--insecure",))]

            def spawn(device: int, log: Path) -> ContainerScript:
                environment = variables_of(experiment, device, node) | places_of(device, logs.parent)
                return ContainerScript.start(self.common, device, environment, log, self.interrupt)

            processes = ScriptProcesses("the script", spawn, logs, terminal=None, show=self.errors.append)
            with processes.started(experiment.devices, self.interrupt):
                yield processes
            self.late_failures += processes.failures


def place_file(common: Path, device: int) -> Path:
    """Return the file that the container of a device or worker locks, so that no second one runs it."""
    return common / f"device-{device}.lock"
