"""Carries out a plan: starts the processes, and applies the faults."""

import signal
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from hashlib import sha256
from itertools import product
from math import inf

from coordinator.results.log.event_log import has_log, read_lines
from protocol.components.loader import code_hash
from protocol.host.storage.run_files import checkpoint_file, find_checkpoints
from tests.simulation.interruptions import Records
from tests.simulation.kernel import running
from tests.simulation.plan import ALL, COORDINATOR
from tests.simulation.system import simulation
from tests.simulation.truth import Truth


class Fleet:
    """The processes of one run. A subclass has `prepare()`, `program(target)` and `check()`."""

    def __init__(self, plan):
        self.plan, self.experiment = plan, plan.experiment()
        self.devices = range(self.experiment.devices)
        self.targets = [*self.devices]
        self.truth = Truth(len(self.devices), self.experiment.rounds, plan, self._on_round)
        self.substitutes = dict(self.truth.substitutes)
        self.substitutes[code_hash] = lambda parts: code_hash(parts) + "other" * self.is_copy()
        self.copies = []
        self.records = Records(self)
        self.world = self.folder = None
        """The latter is the run folder."""
        self.processes = {}
        """The newest process of each target."""
        self.struck = set()
        """Processes that a fault has ended."""
        self.applied = []
        """Each fault that has begun, with the time."""
        self._waiting = list(plan.faults)
        self._num_due = 0

    @classmethod
    @contextmanager
    def run(cls, plan):
        """Run a plan to its end, and yield the fleet while its files exist."""
        with cls.launch(plan) as fleet:
            fleet.finish()
            yield fleet

    @classmethod
    @contextmanager
    def launch(cls, plan):
        """Start the processes of a plan; the caller advances the world."""
        fleet = cls(plan)
        with simulation(plan.seed, fleet.substitutes) as fleet.world:
            try:
                fleet.prepare()
                late = {fault.target for fault in plan.faults if fault.kind == "late"}
                for target in fleet.targets:
                    if target not in late:
                        fleet.start(target)
                fleet._on_round(-1)
                yield fleet
            except Exception as error:
                error.add_note(f"{fleet.world.transcript}\n{plan}")
                raise

    def digest(self):
        """Return a hash of the event log, with all its times."""
        lines = read_lines(self.folder) if has_log(self.folder) else ()
        return sha256(b"".join(lines).replace(bytes(self.world.folder), b"")).hexdigest()

    def finish(self):
        self.world.run(lambda: not self._num_due and self.has_ended())

    def host(self, target):
        return self.world.host("192.0.2.1" if target == COORDINATOR else f"192.0.2.{10 + target}")

    def site_folder(self, device):
        return (running.thread.process.host if self.is_copy() else self.host(device)).disk / "site"

    def is_copy(self):
        return bool(running.thread) and running.thread.process in self.copies

    def start(self, target):
        """Start the process of a target, unless it runs."""
        if target not in self.processes or not self.processes[target].is_alive:
            name = target if target == COORDINATOR else f"device {target}"
            process = self.processes[target] = self.host(target).spawn(name, partial(self.program, target))
            process.on_exit.append(partial(self.on_exit, target, process))
            if self.plan.is_interruption:
                process.on_exit.append(self.records.look)

    def on_exit(self, target, process):
        """Do what a user or a service manager does when a process has ended."""

    def has_ended(self):
        return not any(process.is_alive for process in self.processes.values())

    def settled_s(self):
        """Return when all faults have ended, and can have been noticed."""
        ends = [life.began_s for life in self.truth.lives]
        for at_s, fault in self.applied:
            if fault.kind in ("kill", "terminate", "power_off") and fault.target in self.devices:
                ends.append(at_s + 2 * self.experiment.runtime.liveness_wall_s * (self.plan.mode != "local"))
            elif fault.kind == "partition":  # TCP doubles its pauses
                ends.append(at_s + 2 * fault.lasts_s + 2)
            elif fault.kind not in ("late", "full_disk", "damage"):
                ends.append(at_s + fault.lasts_s + 1)
        return max(ends)

    def later(self, delay_s, action, *arguments):
        """Schedule an action for which the end of the plan waits."""

        def act():
            self._num_due -= 1
            action(*arguments)

        if delay_s < inf:
            self._num_due += 1
            self.world.after(delay_s, act)

    def _on_round(self, round_):
        if (
            self.plan.is_interruption
            and round_ >= 0
            and any(not life.rounds for life in self.truth.lives[-1:])
        ):
            self.world.after(0, self.records.look)
        for fault in [one for one in self._waiting if one.round <= round_]:
            self._waiting.remove(fault)
            self.later(fault.delay_s, self._apply, fault)

    def _apply(self, fault):
        self.world.note("plan", f"[{fault}]")
        if fault.kind in ("proxy_error", "wrong_mtu"):  # the invariants allow what a partition may cost
            self.applied.append((self.world.now_s, replace(fault, kind="partition")))
        elif fault.kind not in ("copy", "typo"):  # these must cost nothing
            self.applied.append((self.world.now_s, fault))
        for target in self.targets if fault.target == ALL else [fault.target]:
            if fault.kind == "late":
                self.start(target)
            elif fault.kind == "partition":
                self._partition(target, fault)
            elif fault.kind == "full_disk":
                self.host(target).is_full = True
                self.later(fault.lasts_s, setattr, self.host(target), "is_full", False)
            elif fault.kind in ("proxy_error", "wrong_mtu"):
                self._disturb_path(self.host(target), fault)
            elif fault.kind == "damage":
                folder = self.site_folder(target) or self.folder
                for rounds in find_checkpoints(folder).get(target, [])[-1:]:
                    checkpoint_file(folder, target, rounds).write_bytes(b"")
            elif fault.kind == "copy":
                self.copies.append(self.host(100 + target).spawn("copy", partial(self.program, target)))
            elif fault.kind != "typo" and (process := self.processes.get(target)) and process.is_alive:
                self._strike(target, process, fault)

    def _disturb_path(self, host, fault):
        setattr(host, f"has_{fault.kind}", True)
        self.later(fault.lasts_s, setattr, host, f"has_{fault.kind}", False)
        for listener in host.listeners.values() if fault.kind == "proxy_error" else ():
            for session in list(listener.sessions):
                session.shutdown()

    def _partition(self, target, fault):
        """Cut the others off from the target, and from all that are not among them."""
        others = fault.others or [one for one in self.targets if one != target]
        side = [one for one in self.targets if one not in others] if len(others) > 1 else [target]
        for pair in product(map(self.host, side), map(self.host, others)):
            self.world.cut(*pair)
            self.later(fault.lasts_s, self.world.heal, *pair)

    def _strike(self, target, process, fault):
        if fault.kind == "pause":
            process.pause()
            self.later(fault.lasts_s, process.resume)
            return
        self.struck.add(process)
        process.on_exit.append(partial(self.later, fault.lasts_s, self.start, target))
        if fault.kind == "power_off":
            process.host.power_off()
        else:
            process.signal({"kill": signal.SIGKILL, "terminate": signal.SIGTERM}[fault.kind])
