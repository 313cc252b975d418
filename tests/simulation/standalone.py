"""Sites without a coordinator: `hearsay invite`, `hearsay join` on each host, and `hearsay report`."""

import os
from collections import defaultdict
from functools import cached_property
from math import inf
from random import Random

import typer

import hearsay.fleet.joining  # these are imported late, and only loaded modules get substitutes
import hearsay.standalone.invited  # noqa: F401
from coordinator.results.log.event_log import read_events
from coordinator.results.outcome import report
from coordinator.results.sites.merge import merge_sites
from hearsay.cli.join import join
from hearsay.fleet.issuing_peers import invite_peers, revoke_peers
from hearsay.standalone.__main__ import run_site
from hearsay.standalone.neighbourhood import MIN_SILENCE_WALL_S
from node.__main__ import exit_code_of
from protocol.errors import EXIT_BAD_INPUT
from protocol.host.storage.run_files import checkpoint_file, parameters_file
from tests.simulation import invariants
from tests.simulation.coordinated import LOAD_S, RESTART_S
from tests.simulation.drawing import DURATIONS_S, KINDS, METHODS
from tests.simulation.fleet import Fleet
from tests.simulation.kernel import running
from tests.simulation.plan import ALL, COORDINATOR, Fault, Plan, merged

CONNECT_S = 2.0
"""Time in which a new process has loaded, and reached its neighbours."""


class Standalone(Fleet):
    """A service manager restarts each site as the unit of `hearsay render systemd` does.

    If sites wait in vain for one that is gone, their user follows the advice to revoke it.
    """

    def __init__(self, plan):
        super().__init__(plan)
        self.started = defaultdict(list)
        """All processes of each device."""
        self._started_s, self._ended_s = {}, {}
        self.loaded = self.experiment
        self.substitutes |= {(os, "execv"): self._become_site}

    def prepare(self):
        inviter = self.host(COORDINATOR)
        self.folder = inviter.disk / "run"
        peers = [f"{device}={self.host(device).address}:7470" for device in self.devices]
        self.invitations = self.world.call(
            inviter, lambda: invite_peers(inviter.disk / "invitations", self.loaded, peers, "")
        )

    def program(self, device, **options):
        if not self.is_copy():
            self.started[device].append(running.thread.process)
            self._started_s[device] = self.world.now_s
        try:
            return self.join(device, **options)
        except typer.Exit as error:
            return error.exit_code

    def join(self, device, **options):
        return join(self.invitations[device], folder=self.site_folder(device), **options)

    def on_exit(self, device, process):
        self._ended_s[device] = self.world.now_s
        if process not in self.struck and process.exit_code not in (0, EXIT_BAD_INPUT):
            self.later(RESTART_S, self._restart, device)

    def settled_s(self):
        """Only silence shows a death that closes no connection, and sites allow more of it."""
        is_cut = any(fault.kind == "partition" for _, fault in self.applied)
        unseen = ("power_off", "kill", "terminate") if is_cut else ("power_off",)
        ends = [at_s + MIN_SILENCE_WALL_S for at_s, fault in self.applied if fault.kind in unseen]
        return max([super().settled_s(), *ends])

    def _restart(self, device):
        if not any(life.process.is_alive for life in self.truth.lives):
            gone = [d for d in self.devices if self._is_gone(d)]
            if gone and all(life.device != device for life in self.truth.lives):
                return  # it has missed the run, cannot know that, and would rightly keep waiting
            if gone and "--revoke" in self.processes[device].output:
                invariants.applied["revoked"] += 1
                revoke_peers(self.invitations[device].parent, gone)
        self.start(device)

    def _is_gone(self, device):
        is_alive = device in self.processes and self.processes[device].is_alive
        return not is_alive and self.world.now_s > self._ended_s.get(device, 0.0) + 2 * max(DURATIONS_S)

    @cached_property
    def summary(self):
        sites = [self.site_folder(device) for device in sorted({life.device for life in self.truth.lives})]
        return self.world.call(
            self.host(COORDINATOR), lambda: report(merge_sites(sites, self.folder), draws=False)
        )

    @cached_property
    def events(self):
        return list(read_events(self.summary and self.folder))

    def check(self):
        invariants.no_process_crashes(self)
        if not self.truth.lives:
            return
        summary = self.summary
        gone = {*summary.devices_lost, *summary.devices_absent}
        stayed = {device: life for device, life in invariants.finishers(self).items() if device not in gone}
        if summary.how == "finished":
            assert {*stayed, *gone} == {*self.devices}, "a device counts as finished, and is not"
        invariants.healthy_devices_finish(self, stayed)
        invariants.rounds_are_logged_once(self, self.events, stayed)
        invariants.corrections_are_balanced(self)
        invariants.sites_keep_their_models(self)
        invariants.run_folder_has_the_models(self, stayed)
        invariants.exit_codes_tell_who_was_alone(self)
        invariants.verdict_agrees_with_reach(self, summary, stayed)
        for device, process in self.processes.items():
            if process not in self.struck:
                self._check_last_process(device, process)

    def _check_last_process(self, device, process):
        """No coordinator can resume the run, so the site itself must return, and store its model."""
        folder, total = self.site_folder(device), self.experiment.rounds
        if process.exit_code == 0:
            assert (folder / parameters_file(device)).is_file(), f"exit code 0 without a model: {device}"
        if checkpoint_file(folder, device, total).is_file():
            life = invariants.finishers(self)[device]
            assert invariants.holds(folder, life), f"a finished model is only in its checkpoint: {device}"
        since_s = max(self.settled_s(), self._started_s[device] + CONNECT_S)
        for life in self.truth.lives:
            calm = [one for one in life.rounds.values() if one.ended_s > since_s]
            if device in life.averager.peers.neighbours and len(calm) > 2 and self._ended_s[device] > since_s:
                invariants.applied["returned"] += len(self.started[device]) > 1
                assert device in invariants.finishers(self), f"a site has not returned: {device}"

    def _become_site(self, _python, command):
        running.thread.compute(LOAD_S * self.world.random.random())
        arguments = command[command.index("hearsay.standalone") + 1 :]
        raise SystemExit(exit_code_of(lambda: run_site(arguments), "hearsay"))


def draw_standalone(seed):
    random = Random(seed)  # noqa: S311
    methods = [one for one in METHODS if one.get("aggregation", {}).get("kind") != "server"]
    settings = merged({"devices": random.choice((2, 3, 3, 4)), "rounds": 10}, random.choice(methods))
    devices, step_s = range(settings["devices"]), random.choice((0.05, 0.4, 0.8, 0.8))
    faults, round_ = [], random.randrange(-1, 10)
    for _ in range(random.choice((1, 2, 2, 3))):
        kind = random.choice(KINDS["sites"])
        ends = kind in ("kill", "terminate", "power_off")
        target = ALL if ends and random.random() < 0.15 else random.choice(devices)
        # Without `runtime.start_devices`, the others rightly wait for ever for a site that never starts.
        may_last = ends and target != ALL and round_ > 0
        lasts_s = random.choice((0.2, *DURATIONS_S) + (inf,) * may_last) * random.uniform(0.7, 1.3)
        others = tuple(d for d in devices if kind == "partition" and d != target and random.random() < 0.4)
        delay_s = random.uniform(0, 1.3 * step_s)
        faults.append(Fault(kind, target, round_, round(lasts_s, 2), round(delay_s, 3), others))
        round_ = min(round_ + random.choice((0, 0, 1, 2, 4)), settings["rounds"] - 1)
    if len(devices) > 2 and random.random() < 0.25:
        settings["runtime"] = {"start_devices": len(devices) - 1}
        faults.append(Fault("late", random.choice(devices), random.randrange(6)))
    return Plan("standalone", tuple(faults), settings, step_s, seed)
