"""What `hearsay run` adds in the coordinator's container, so that a Compose run ends like a local one."""

import errno
import json
import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from math import ceil
from pathlib import Path
from typing import TextIO, cast

from coordinator.launch.containers import ContainerDevices
from coordinator.launch.launcher import ExternalLauncher
from coordinator.launch.replicas import ReplicaWatch, addresses
from coordinator.launch.resuming import resume_in_containers
from coordinator.launch.scripts.launcher import require_success
from coordinator.launch.scripts.script_output import describe_end, last_lines, log_file
from coordinator.results.folder.run_folder import LOGS, SUMMARY, has_run, is_unfinished
from coordinator.results.log.event_log import is_written
from coordinator.results.summary.summary import Summary
from hearsay.deploy.host_paths import (
    DATA,
    HOST_DATA,
    HOST_FOLDER,
    HOST_MOUNTS,
    HOST_RUNS,
    HostPaths,
    TranslatedStream,
)
from hearsay.deploy.rendered import ALIVE, COORDINATOR_URL, NODE, require_current_file
from hearsay.running.foreground import write_html_report
from protocol.errors import BadInput, HearsayError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import files_read
from protocol.experiment.workers import num_workers, worker_size
from protocol.host.notes import note
from protocol.host.storage.run_files import EXPERIMENT


class ComposeRun:
    """The run of a Compose cluster."""

    def __init__(self, paths: HostPaths) -> None:
        self._paths = paths
        self._devices: ContainerDevices | None = None
        self._folder: Path | None = None
        self._has_script = False
        self.file_decides = os.environ.get("NODES") == ""
        """Whether the setting `devices` holds, whatever the number of replicas; see docker/compose.yaml."""

    @classmethod
    @contextmanager
    def open(cls, *, draws: bool, as_json: bool) -> "Iterator[ComposeRun]":
        """Show the host's paths in the context, and end it with the results."""
        mounts = json.loads(os.environ.get(HOST_MOUNTS, "{}"))
        paths = HostPaths(
            os.environ[HOST_RUNS], os.environ[HOST_FOLDER], mounts, os.environ.get(HOST_DATA, DATA)
        )
        stderr = TranslatedStream(sys.stderr, paths)
        stdout = sys.stdout if as_json else cast(TextIO, TranslatedStream(sys.stdout, paths))
        with redirect_stdout(stdout), redirect_stderr(cast(TextIO, stderr)):
            run = cls(paths)
            try:
                yield run
            finally:
                run._end(draws=draws)
                if sys.exception() and (advice := _advice(stderr.recent)):
                    sys.stderr.write(f"hearsay: {advice}\n")

    def require_containers(self, experiment: Experiment, number: int) -> None:
        """Raise BadInput if a number of containers is too small for the experiment; note spare ones."""
        needed = num_workers(experiment)
        if number > needed:
            note(f"note: devices = {experiment.devices} needs {needed} of {number} containers; the rest end")
        elif number < needed:
            variables = {name: os.environ.get(name, "") for name in ("EXPERIMENT", "HEARSAY_ARGS")}
            variables |= {"HEARSAY_DATA": self._paths.data, "HEARSAY_RUNS": self._paths.runs}
            defaults = ("", "./docker/data", "./runs")
            given = [f"{name}={shlex.quote(one)} " for name, one in variables.items() if one not in defaults]
            raise BadInput(
                f"devices = {experiment.devices}: needs {needed} containers, and there are {number}; use "
                f"{''.join(given)}docker compose up --scale {NODE}={needed}"
            )

    def launcher(
        self, external: ExternalLauncher, experiment: Experiment, resumed: Path | None, counted: str = ""
    ) -> ContainerDevices:
        """Return the launcher of the run, and prepare the folder of one that is resumed; raises BadInput.

        counted: the host name of the replicas that were counted; empty for a rendered file.
        """
        require_current_file(experiment)
        self._has_script = experiment.has_script
        if resumed and has_run(resumed) and not is_written(resumed):
            self._folder = resumed.resolve()
            self._paths.store_for_containers(self._folder, files_read(experiment).values())
        self._devices = ContainerDevices(external, COORDINATOR_URL, Path(ALIVE).parent, self._begin)
        needed = ceil(experiment.start_devices / worker_size(experiment))
        if counted or len(addresses(NODE)) >= needed:  # on the host's network, containers have no names
            self._devices.check_start = ReplicaWatch(counted or NODE, needed).check
        return self._devices

    def require_success(self, summary: Summary | None) -> None:
        """Keep the errors of scripts whose devices are lost; raise RunError if one failed after the run."""
        if not (self._devices and self._has_script and summary):
            return
        require_success(self._devices.late_failures)
        errors = self._devices.errors
        if not summary.devices_lost:  # restarts have overcome them
            errors.clear()
        elif not errors:  # the end of the run has terminated a script that was still exiting
            device = summary.devices_lost[0]
            log = log_file(Path(summary.run_dir, LOGS), device)
            if lines := last_lines(log):
                errors.append(describe_end(device, "lost", log, lines))

    def _begin(self, folder: Path) -> None:
        """Name the results in advance: some versions of Compose show no output after Ctrl-C."""
        self._folder = folder
        sys.stderr.write(
            f"hearsay: results go to {folder}; after Ctrl-C, `docker compose logs coordinator` shows them\n"
        )
        sys.stderr.write(f"hearsay: {resume_in_containers(folder)}\n")

    def _end(self, *, draws: bool) -> None:
        """Leave a folder that is usable on the host, and show the errors of scripts last."""
        sys.stdout.flush()
        folder = self._folder
        if folder and (folder / EXPERIMENT).is_file():
            if draws and (folder / SUMMARY).is_file():
                write_html_report(folder)
            with suppress(OSError, HearsayError):  # the disk is full, as the run has said
                self._paths.store_for_host(folder)
        if self._devices and self._devices.interrupt.count:
            # A run of scripts ends with this advice anyway.
            if folder and has_run(folder) and is_unfinished(folder) and not self._has_script:
                sys.stderr.write(f"hearsay: {resume_in_containers(folder)}\n")
        elif self._devices:
            sys.stderr.write("".join(self._devices.errors))


def _advice(output: str) -> str:
    """Return the remedy for an error that only a container has; empty if the output shows none."""
    if found := re.search(r"\b(lib[\w.+-]+\.so[\d.]*): cannot open shared object file", output):
        if found[1].startswith(("libcuda.so", "libnvidia-")):
            return (
                f"{found[1]} belongs to NVIDIA's driver; render again with --set resources.gpus=all --force"
            )
        return (
            f"the image lacks the system library {found[1]}; install it in an image of your own, and render "
            "again with --base-image NAME --force (hearsay docs docker)"
        )
    is_read_only = os.strerror(errno.EROFS) in output
    return "to write into another folder, render with --mount DIR:rw" if is_read_only else ""
