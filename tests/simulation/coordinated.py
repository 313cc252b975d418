"""Runs with a coordinator: `hearsay run` and `hearsay resume`, with local devices or with sites."""

import os
import shutil
import signal
import socket
from contextlib import nullcontext, suppress
from functools import cached_property
from multiprocessing.connection import wait
from pathlib import Path
from types import SimpleNamespace

import typer

import hearsay.fleet.joining  # commands import these late, and only loaded modules get substitutes
import hearsay.running.launchers
import hearsay.running.resuming
import hearsay.running.starting  # noqa: F401
from coordinator.control.relay import relay_of_run
from coordinator.launch import fork_server
from coordinator.launch.describe import measure
from coordinator.launch.resources.gpus import Seen, query_gpus
from coordinator.results.folder.run_folder import SUMMARY, has_run, is_unfinished, owes_models
from coordinator.results.log.event_log import read_events
from coordinator.results.summary.summary import Summary
from coordinator.results.summary.table import print_summary
from hearsay.cli.join import join
from hearsay.cli.resume import resume
from hearsay.cli.run import run
from hearsay.fleet.issuing import invitation_file, update_invitations
from hearsay.terminal.live_view import LiveView
from node.__main__ import main
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import load
from protocol.experiment.workers import worker_of
from protocol.host.loss import UNKNOWN_EXIT
from protocol.host.system import has_output_in
from protocol.wire.node_calls import Measurement
from tests.simulation import invariants
from tests.simulation.fleet import Fleet
from tests.simulation.kernel import running
from tests.simulation.plan import COORDINATOR, SMALL
from tests.simulation.sockets import poll
from tests.simulation.system import nothing, process

LOAD_S = 0.3
"""Longest time that a new device takes to load its libraries."""
RESTART_S = 10.0
"""As in the unit of `hearsay render systemd`."""
MAX_COMMANDS = 8


class Child:
    """A process as its launcher sees it; the exit code of an adopted one is unknown."""

    def __init__(self, child, *, is_adopted=False):
        self._child, self._is_adopted, self.kill = child, is_adopted, child.kill
        self.sentinel = child.world.new_descriptor(self)

    @property
    def is_readable(self):
        return not self._child.is_alive

    def poll(self):
        return UNKNOWN_EXIT if self._is_adopted and self.is_readable else self._child.exit_code

    def join(self):
        running.thread.wait(lambda: self.is_readable)


class Coordinated(Fleet):
    """Its user resumes the run until it has finished."""

    def __init__(self, plan):
        super().__init__(plan)
        self.targets.append(COORDINATOR)
        self.loaded = self.experiment
        self._mistyped = None, None
        self.coordinators = []
        self.is_finished = False
        self.supervised_s = 0.0
        """When the newest coordinator began to follow the rounds."""
        view = SimpleNamespace(shows_scores=True, show=self._show, tick=nothing)
        self.substitutes |= {
            LiveView: lambda *_: nullcontext(view),
            print_summary: nothing,
            load: self._load,
            relay_of_run: lambda *_: nullcontext(),
            query_gpus: lambda *_: Seen(),
            fork_server.warm_up: nothing,
            fork_server.choose_imports: nothing,
            fork_server.server_socket: str,
            wait: lambda files, wall_s: [one for one, _ in poll([(f, 1) for f in files], 1000 * wall_s)],
        }

    @cached_property
    def events(self):
        return list(read_events(self.folder))

    @cached_property
    def summary(self):
        return Summary.model_validate_json((self.folder / SUMMARY).read_bytes())

    def prepare(self):
        disk = self.host(COORDINATOR).disk
        self.folder, self.file = disk / "run", disk / "plan.toml"
        self.file.touch()

    def program(self, target):
        try:
            return self._coordinate() if target == COORDINATOR else self.join(target)
        except typer.Exit as error:
            return error.exit_code

    def on_exit(self, target, process):
        if target == COORDINATOR:
            self.is_finished = not is_unfinished(self.folder)
            if self.is_finished and not self.site_folder(0):  # a site stores its model by itself
                self.is_finished = not owes_models(self.folder)
            if not (self.is_finished or process in self.struck) and len(self.coordinators) < MAX_COMMANDS:
                for one in self.targets:
                    self.later(RESTART_S, self.start, one)

    def start(self, target):
        if not self.is_finished:
            super().start(target)

    def check(self):
        invariants.check_with_coordinator(self)

    def _coordinate(self):
        self.coordinators.append(process())
        if has_run(self.folder):
            resume(self.folder, figure=False)
            return
        for fault in self.plan.faults:
            if fault.kind == "typo" and len(self.coordinators) == 1:
                self._run_with_typo(fault.lasts_s)
        shutil.rmtree(self.folder, ignore_errors=True)
        run(self.file, out=self.folder, resumes=True, figure=False)

    def _run_with_typo(self, duration_s):
        data = {"kind": "table", "file": "stie-{device}.csv", "label": "state"}
        settings = {"devices": len(self.devices), "data": data, "runtime": {"join_wall_s": duration_s}}
        self._mistyped = process(), parse(SMALL | settings, source="the plan")
        with suppress(typer.Exit):
            run(self.file, out=self.folder.with_name("typo"), figure=False)
        self._mistyped = None, None

    def _load(self, file, *_, **__):
        """Return the experiment without parsing it again, which would take a fifth of the time."""
        return self._mistyped[1] if self._mistyped[0] is process() else self.loaded

    def _show(self, event):
        if event.kind == "started":
            self.supervised_s = self.world.now_s
        if event.kind in ("died", "returned", "joined", "resumed", "ended"):
            self.world.note(COORDINATOR, f"[{event!r}]")


class Local(Coordinated):
    """All processes are on one host, where the coordinator starts the devices."""

    def __init__(self, plan):
        super().__init__(plan)
        self.substitutes |= {
            fork_server.fork: self._fork,
            measure: lambda *_: Measurement(sizes=None),
            fork_server.OrphanedProcess: lambda pid: Child(self.world.processes[pid], is_adopted=True),
            has_output_in: lambda pid, _: self.world.processes[pid].is_alive,
        }

    def host(self, target):
        return super().host(COORDINATOR)

    def site_folder(self, device):
        return None

    def start(self, target):
        if target == COORDINATOR:
            super().start(target)

    def has_ended(self):
        return not any(process.is_alive for process in self.world.processes.values())

    def _fork(self, _run_node, url, key, logs, device, _niceness):
        file = self.world.folder / f"{next(self.world.numbers)}.key"
        with open(file, "w") as pipe:  # noqa: PTH123  # it stands for a pipe, and needs no disk space
            pipe.write(key)
        arguments = ["--coordinator", url, "--key", str(file), "--device", str(device)]
        child = self.host(device).spawn(f"device {device}", lambda: run_node(arguments))
        Path(logs, f"{child.pid}.log").touch()
        self.processes |= dict.fromkeys(worker_of(self.experiment, device), child)
        return Child(child)


class Sites(Coordinated):
    """Each device has a host of its own, on which a service manager runs `hearsay join`."""

    def __init__(self, plan):
        super().__init__(plan)
        self._admitted = set()
        self.substitutes |= {(os, "execv"): self._become_node, (socket, "create_connection"): self._probe}

    def prepare(self):
        super().prepare()
        self.invitations = self.file.with_suffix(".invitations")
        self.world.call(
            self.host(COORDINATOR), lambda: update_invitations(self.invitations, len(self.devices))
        )

    def join(self, device):
        join(invitation_file(self.invitations, device), folder=self.site_folder(device))

    def on_exit(self, target, process):
        super().on_exit(target, process)
        if target != COORDINATOR and process not in self.struck and process.exit_code != 2:
            self.world.after(RESTART_S, self.start, target)
        if target == COORDINATOR and self.is_finished:
            self.world.after(RESTART_S, self._stop_uninformed)

    def _stop_uninformed(self):
        """Stop sites that have stored their model, and could not learn that the run is over.

        They wait for `runtime.coordinator_grace_s`, by default for ever.
        """
        may_miss_end = any(
            f.kind in ("partition", "pause") or f.target == COORDINATOR for _, f in self.applied
        )
        for life in invariants.finishers(self).values():
            if (
                may_miss_end
                and life.process.is_alive
                and invariants.holds(self.site_folder(life.device), life)
            ):
                invariants.applied["uninformed sites"] += 1
                self.struck.add(life.process)
                life.process.signal(signal.SIGTERM)
        self.world.after(RESTART_S, self._stop_uninformed)

    def has_ended(self):
        """Count a site that waits for the next run as ended."""
        return not (self.processes[COORDINATOR].is_alive or any(one.is_alive for one in self._admitted))

    def _become_node(self, _python, command):
        self._admitted.add(process())
        raise SystemExit(run_node(command[command.index("node") + 1 :]))

    def _probe(self, address, _timeout_s):
        host = self.world.host(address[0])
        if not (self.world.connects(process().host, host) and address[1] in host.listeners):
            raise ConnectionRefusedError("no connection")
        return nullcontext(SimpleNamespace(recv=lambda _: b"\xff", family=socket.AF_INET))


def run_node(arguments):
    running.thread.compute(LOAD_S * process().world.random.random())
    return main(arguments)
