"""Invited sites, their coordinator and a relay, each on a machine of its own that sees only its own folder.

The test sets the pace: a site that is held sends heartbeats, as if it were training. So a run outlasts its
faults on any host, and they still meet it amid its rounds.
"""

import json
import os
import shutil
from contextlib import ExitStack, contextmanager
from time import monotonic
from unittest.mock import patch

from node.peers.frame_filter import FrameStatus
from tests.support import hold
from tests.support.hosts import Machine, Network
from tests.support.preloaded import preloading
from tests.support.runs import RUN_WALL_S, end_session, wait_until

NO_EXEC = """\
import os, runpy, sys
def run_node(_, words):
    sys.argv = words[3:]
    runpy.run_module(words[3], run_name="__main__")
os.execv = run_node
from hearsay.cli.app import app
app()
"""
"""`hearsay` that keeps its loaded modules, and the hold, when it turns into a device."""
OBSERVED = """\
from node.host.site_progress import SiteProgress
from tests.support import hold
def report(progress, report, usual=SiteProgress.report, file=open("reports.jsonl", "a", buffering=1)):
    file.write(report.model_dump_json() + "\\n")
    usual(progress, report)
SiteProgress.report = report
hold.who_is_held = lambda device, round_, usual=hold.who_is_held: usual(device, round_) and "one"
"""
"""A site writes its reports to a file, too, since there may be no coordinator to log them."""
ROUNDS_IN_STEP = 3
"""Consecutive rounds with all frames that show that sites exchange."""


class Member:
    """A machine of a fleet, its folder, and the `hearsay` command that runs there."""

    def __init__(self, commands, machine, folder):
        self._commands, self.machine, self.folder = commands, machine, folder
        self.process = None
        self._reports, self._read_bytes = [], 0
        (folder / "tmp").mkdir(parents=True)

    def switch_on(self):
        """Boot the machine, and hide the folders of the others from it."""
        self.machine.switch_on()
        others = [folder for folder in self.folder.parent.iterdir() if folder != self.folder]
        self.machine.host.do("; ".join(f"mount -t tmpfs -o ro hidden '{folder}'" for folder in others))

    def start(self, *words):
        """Start a command in the folder; its output is appended to `output.txt` there."""
        self.start_python(f"{OBSERVED if words[0] == 'join' else ''}\n{NO_EXEC}", *words)

    def start_python(self, code, *words, preload=""):
        """Start Python code in the same way; preload: a module for `preloading`."""
        enter = f"{self.machine.host.entry()}\nos.chdir({str(self.folder)!r})"
        output = "for number in (1, 2): os.dup2((file := open('output.txt', 'a')).fileno(), number)"
        with (
            preloading(preload),
            patch.dict(os.environ, XDG_STATE_HOME=str(self.folder), TMPDIR=str(self.folder / "tmp")),
        ):
            self.process = self._commands.python(f"{enter}\n{output}\n{code}", *words)
        self.machine.running.callback(end_session, self.process)

    def finish(self, wall_s=RUN_WALL_S):
        """Wait for the command, which must succeed."""
        code = self.process.wait(wall_s)
        assert code == 0, f"exit code {code} of {self.machine.name}: {self.output().splitlines()[-1:]}"

    def kill(self):
        """Kill the command; the machine closes its connections."""
        end_session(self.process)
        if (file := self.folder / "reports.jsonl").exists():  # the next process must not continue a torn line
            os.truncate(file, file.read_bytes().rfind(b"\n") + 1)
        self.process = None

    def switch_off(self):
        """Cut the machine's power."""
        self.machine.switch_off()
        self.process = None

    def output(self):
        """Return what all commands have printed."""
        return (self.folder / "output.txt").read_text()

    def reports(self):
        """Return the reports of all processes of a site."""
        if (file := self.folder / "reports.jsonl").exists():
            with file.open("rb") as stream:
                stream.seek(self._read_bytes)
                # One read: line by line, the rest of a half-written line could arrive as a line of its own.
                lines = [line for line in stream.read().splitlines(keepends=True) if line.endswith(b"\n")]
            self._read_bytes += sum(map(len, lines))
            self._reports += map(json.loads, lines)
        return self._reports


class Fleet:
    """The members of one run. The coordinator's folder needs an `experiment.toml`."""

    def __init__(self, coordinator, relay, sites, hold_):
        self.coordinator, self.relay, self.sites, self._hold = coordinator, relay, sites, hold_
        self.last_round = 0
        """The last round that sites may begin."""
        hold_.after(self.last_round)

    @classmethod
    @contextmanager
    def open(cls, commands, folder, links, *, has_relay):
        """Switch all machines on. links: for each site, the options of its `Machine`."""
        machines = {"coordinator": {}, "relay": {}} | {f"site{k}": link for k, link in enumerate(links)}
        with ExitStack() as stack:
            stack.enter_context(patch.dict(os.environ, {hold.VARIABLE: str(folder / "hold")}))
            network = Network(stack, folder)
            coordinator, relay, *sites = members = [
                Member(commands, Machine(network, name, **link), folder / "machines" / name)
                for name, link in machines.items()
            ]
            for member in members:
                stack.enter_context(member.machine.running)
                member.switch_on()
            yield cls(coordinator, relay if has_relay else None, sites, hold.Hold(folder / "hold"))

    def invite(self, *options):
        """Write the invitations and hand them out; start the separate relay, if there is one."""
        coordinator, invitations = self.coordinator, self.coordinator.folder / "experiment.invitations"
        relay = ("--relay", f"{self.relay.machine.address}:7471") if self.relay else ()
        coordinator.start("invite", "--address", f"{coordinator.machine.address}:7470", *relay, *options)
        coordinator.finish()
        for device, site in enumerate(self.sites):
            shutil.move(invitations / f"device-{device}.invitation", site.folder / "invitation")
        if self.relay:
            shutil.copy(invitations / "relay.key", self.relay.folder)
            self.start_relay()

    def start_relay(self):
        """Run `hearsay relay`."""
        self.relay.start("relay", "relay.key")

    def join(self, device):
        """Run `hearsay join` at a site."""
        self.sites[device].start("join", "invitation", "--folder", "model")

    def living(self):
        """Return the sites that have been started and not killed, by device."""
        return {device: site for device, site in enumerate(self.sites) if site.process}

    def run_until(self, condition, wall_s=RUN_WALL_S):
        """Let the sites go on until a condition holds. Rounds get slower, so 40 of them last 90 s."""
        begun_s = allowed_s = monotonic()

        def advance():
            nonlocal allowed_s
            for member in filter(None, (self.coordinator, self.relay, *self.sites)):
                if member.process and member.process.poll() is not None:
                    member.finish()
                    raise AssertionError(f"{member.machine.name} has ended early")
            rounds = [site.reports()[-1]["round"] for site in self.sites if site.reports()]
            is_due = monotonic() > allowed_s + 0.1 + (allowed_s - begun_s) / 8
            if is_due and self.last_round in rounds:
                self.last_round, allowed_s = self.last_round + 1, monotonic()
                self._hold.after(self.last_round)
            return condition()

        wait_until(advance, wall_s=wall_s)

    def run_for(self, wall_s):
        """Let the sites go on while a fault lasts."""
        end_s = monotonic() + wall_s
        self.run_until(lambda: monotonic() >= end_s)

    def run_until_all_exchange(self, wall_s=RUN_WALL_S):
        """Let the sites go on until each gets the frames that its living neighbours send from now on."""
        since = self.last_round + 1
        self.run_until(lambda: not self.cut_off(since), wall_s)

    def cut_off(self, since):
        """Return the living sites that lack frames in their latest rounds, or such rounds from `since` on."""
        living = self.living()

        def exchanges(site):
            reports = [report for report in site.reports()[-ROUNDS_IN_STEP:] if report["round"] >= since]
            links = [link for one in reports for k, link in one["links"].items() if int(k) in living]
            is_complete = len(reports) == ROUNDS_IN_STEP and not any(link["missing"] for link in links)
            dropped = (reason for one in reports for reason in one["dropped"])
            is_mixed = not any(FrameStatus.RESTARTING in reason for reason in dropped)
            return is_complete and is_mixed and any(link["attempts"] for link in links)

        return [device for device, site in living.items() if not exchanges(site)]

    def release(self):
        """Let the sites go on to the end at their own pace."""
        self._hold.release()
