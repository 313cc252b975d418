"""Sites with tables of invented patients, whose commands run in folders of their own and are overheard."""

import json
import os
import signal
from collections import defaultdict
from contextlib import chdir, nullcontext, suppress
from pathlib import Path
from random import Random

import tomli_w
import typer

import hearsay.dry_run.policy_draft
import hearsay.dry_run.text  # they are imported late, and only loaded modules get substitutes
import hearsay.fleet.inviting
import hearsay.standalone.invited  # noqa: F401
from hearsay.cli.invite import invite
from hearsay.cli.join import join
from hearsay.cli.run import run
from hearsay.dry_run.__main__ import dry_run
from hearsay.fleet import issuing_peers
from hearsay.fleet.issuing import invitation_file
from hearsay.standalone.__main__ import run_site
from node.__main__ import exit_code_of, main
from node.commands.describe import schema_of_sites
from node.workloads.data import datasets
from protocol.errors import FrameError
from protocol.experiment.files.toml_file import load
from protocol.wire.deflate import inflate
from tests.simulation.coordinated import Sites
from tests.simulation.plan import COORDINATOR, Plan, merged
from tests.simulation.sockets import Socket
from tests.simulation.system import process

EXPERIMENT = {
    "devices": 2,
    "rounds": 2,
    "data": {"kind": "table", "file": "site-{device}.csv", "label": "outcome", "ignore": ["infection"]},
    "model": {"kind": "mlp", "hidden": []},
    "training": {"learning_rate": 0.5},
    "radio": {"kind": "ideal"},
    "runtime": {"site_files": "local", "join_wall_s": 4, "liveness_wall_s": 2, "checkpoint_every": 2},
}


def patients(site, num_rows=160):
    """Return the rows of a site, in which age decides the outcome."""
    draw = Random(site)  # noqa: S311
    ages = [round(draw.gauss(60, 12), 1) for _ in range(num_rows)]
    return [
        {
            "age": age,
            "ward": draw.choice(["north", "south"]),
            "infection": draw.choice(["MarkIgnoredA", "MarkIgnoredB"]),
            "outcome": "ill" if age > 60 else "well",
        }
        for age in ages
    ]


class Hospitals:
    """The folders of a coordinator and two sites, which outlast a simulated run."""

    def __init__(self, root):
        self.root = root
        self.hub = root / "hub"
        self.hub.mkdir()
        self.homes = [root / f"MarkPath{site}" for site in range(2)]
        self.folders = [home / "model" for home in self.homes]
        for site in range(2):
            self.write(site, patients(site))

    def write(self, site, rows, name="site-{}.csv"):
        file = self.homes[site] / name.format(site)
        file.parent.mkdir(parents=True, exist_ok=True)
        lines = [rows[0], *(row.values() for row in rows)]
        file.write_text("".join(",".join(map(str, line)) + "\n" for line in lines))
        return file

    def set_policy(self, **rules):
        for home in self.homes:
            (home / "policy.toml").write_text(tomli_w.dumps(rules))

    def run(self, name="run", *, options=None, has_coordinator=True, **settings):
        """Run each command once, and return the fleet. options: further ones of `hearsay join`."""
        hospitals = self

        class Run(Overheard):
            def __init__(self, plan):
                super().__init__(plan, hospitals, options or {}, has_coordinator)
                self.file = hospitals.hub / f"{name}.toml"
                self.folder = hospitals.hub / name
                self.file.write_text(tomli_w.dumps(merged(EXPERIMENT, settings | {"name": name})))

        with chdir("."), Run.run(Plan("sites", settings={"devices": 2})) as fleet:
            assert "Traceback" not in fleet.world.transcript
            return fleet


class Overheard(Sites):
    """No process is restarted, and `sent` has each part of each message of each site."""

    def __init__(self, plan, hospitals, options, has_coordinator):
        super().__init__(plan)
        self._hospitals = hospitals
        self._options = options
        self.sent = defaultdict(list)
        if not has_coordinator:
            self.targets.remove(COORDINATOR)
        for real in (*self.truth.substitutes, load):
            del self.substitutes[real]
        send = Socket.send

        def overhear(socket, data, *flags, **options):
            part = bytes(data)
            with suppress(FrameError):
                part = inflate(part, 2**24)
            self.sent[self._target()].append(part)
            send(socket, data, *flags, **options)

        self.substitutes |= {
            datasets._opening: nullcontext(),  # simulated processes share no lock
            issuing_peers.schema_of_sites: schema_of_sites,  # without a process of its own
            (Socket, "send"): overhear,
            (os, "getcwd"): lambda: str(dict(enumerate(hospitals.homes)).get(self._target(), hospitals.hub)),
            (os, "execv"): self._become,
        }

    @property
    def exit_codes(self):
        return [self.processes[device].exit_code for device in self.devices]

    def output(self, target):
        return self.processes[target].output

    def messages(self, site, kind):
        start = b'{"kind":"%s"' % kind.encode()
        return [json.loads(part) for part in self.sent[site] if part.startswith(start)]

    def prepare(self):
        self.invitations = self.file.with_suffix(".invitations")
        options = {}
        if COORDINATOR not in self.targets:
            peers = [f"{device}={self.host(device).address}:7470" for device in self.devices]
            options = {"no_coordinator": True, "peer": peers}
        self.world.call(self.host(COORDINATOR), lambda: invite(self.file, **options))

    def program(self, target):
        try:
            if target == COORDINATOR:
                return run(self.file, out=self.folder, resumes=True, figure=False)
            policy = Path.cwd() / "policy.toml"
            options = {"site_policy": policy if policy.exists() else None}
            if "write_policy" in self._options:
                options["write_policy"] = policy
            invitation = invitation_file(self.invitations, target)
            return join(invitation, folder=self._hospitals.folders[target], **self._options | options)
        except typer.Exit as error:
            return error.exit_code

    def on_exit(self, target, process):
        if target == COORDINATOR:  # a site waits for ever for a coordinator that has refused its own file
            for device in self.devices:
                self.world.after(10, self.processes[device].signal, signal.SIGTERM)

    def has_ended(self):
        return not any(process.is_alive for process in self.processes.values())

    def _target(self):
        return next((target for target, one in self.processes.items() if one is process()), None)

    def _become(self, _python, command):
        module, *arguments = command[3:]
        program = {"node": main, "hearsay.dry_run": dry_run, "hearsay.standalone": run_site}[module]
        raise SystemExit(exit_code_of(lambda: program(arguments), "hearsay"))
