"""Whole runs without processes or sockets: all agents and the coordinator's roster.

The seed sets the order in which frames arrive; control messages arrive at once.
"""

import tempfile
from collections import defaultdict, deque
from contextlib import contextmanager, nullcontext
from copy import deepcopy
from dataclasses import dataclass, field
from math import fsum
from pathlib import Path
from threading import get_ident

import pytest

from coordinator.control.roster import Roster, RunPhase
from coordinator.network.network import lay_out
from coordinator.results.folder.resume_point import ResumePoint, find_resume_point
from coordinator.results.history.energy_totals import joules_of
from coordinator.results.log.events import Consensus, Left
from node.builtin.assembly import run_device
from node.control.control import Control
from node.host.process_info import SHARED_PROCESS
from node.lifecycle.connecting import session_of
from node.transport.transport import Transport
from node.workloads.data.datasets import forget_data
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.overrides import with_overrides
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import (
    Bye,
    DataAgreed,
    HeaderAccepted,
    News,
    Schedule,
    Start,
    Welcome,
)
from protocol.wire.messages.from_device import Done, HeaderRead, Hello, Report
from tests.support.ether import Ether, Port
from tests.support.runs import parameters

SLICE_WALL_S = 1.0


@dataclass
class Rehearsal:
    """Results of a run."""

    reports: dict = field(default_factory=lambda: defaultdict(list))
    """Device -> reports in order."""
    done: dict = field(default_factory=dict)
    said: dict = field(default_factory=lambda: defaultdict(list))
    """Device -> receiver, header and payload of each frame sent."""
    parameters: dict = field(default_factory=dict)
    starts: dict = field(default_factory=dict)
    scheduled: list = field(default_factory=list)
    wall_s: float = 0.0
    """Simulated host seconds that passed in timeouts."""
    checkpoints: dict = field(default_factory=dict)
    """Path in the run folder -> bytes."""

    def joules(self, device):
        return fsum(joules_of(report) for report in self.reports[device])

    def air_s(self, device):
        return self.reports[device][-1].cost.air_s if self.reports[device] else 0.0

    def total(self, name, device=None, neighbour=None):
        """Return the sum of a field of the link reports, by default over all devices and neighbours."""
        reports = [one for own in self.reports.values() for one in own if device in (None, one.device)]
        links = [link for one in reports for other, link in one.links.items() if neighbour in (None, other)]
        return sum(getattr(link, name) for link in links)

    def rounds(self, device):
        return self.done[device].rounds

    def ledgers(self):
        """Return device -> reports without host times."""
        untimed = {"wall_s": 0, "stages_wall_s": None, "evaluation_wall_s": 0}
        return {
            device: [report.model_copy(update=untimed) for report in reports]
            for device, reports in sorted(self.reports.items())
            if reports
        }

    def interrupt(self, experiment, folder, rounds):
        """Write the checkpoints of the first rounds to a folder; return the point from which it resumes."""
        for path, data in self.checkpoints.items():
            (folder / path).parent.mkdir(exist_ok=True)
            (folder / path).write_bytes(data)
        events = [report for reports in self.reports.values() for report in reports[:rounds]]
        events += [
            Left.model_construct(device=device, rounds=done.rounds)
            for device, done in self.done.items()
            if done.why_early and done.rounds <= rounds
        ]
        events += [*self.scheduled, Consensus.model_construct(round=rounds - 1)]
        return find_resume_point(folder, events, experiment)


class _Desk:
    """The coordinator: its roster and outgoing messages."""

    def __init__(self, experiment, run_dir, resumes_at):
        network = lay_out(experiment)
        self.roster = Roster(experiment, "a-run", run_dir, network, resumes_at=resumes_at)
        self.letters = defaultdict(deque)
        self.rehearsal = Rehearsal()
        self.error = None
        """Why the run cannot start."""

    def receive(self, device, message):
        try:
            messages = self.roster.receive(b"%d" % device, message, 0.0)
        except Exception as error:  # after any error, devices must not wait for the start
            self.error = error
            raise
        for outgoing in messages:
            self.letters[int(outgoing.peer)].append(outgoing.message)
        self.rehearsal.scheduled += self.roster.scheduled
        self.roster.scheduled.clear()


class _Line(Control):
    """A device's connection to the coordinator; waits in simulated time."""

    socket = None
    absent = False

    has_key = False

    def __init__(self, desk, ether, device, checkpoint_every=0):
        self._desk, self._ether, self._device = desk, ether, device
        self._news = []
        self.checkpoint_every = checkpoint_every

    def send(self, message):
        if isinstance(message, Done):
            self._desk.rehearsal.done[self._device] = message
        self._desk.receive(self._device, type(message).model_validate_json(pack(message)))

    def report(self, build, sample, is_urgent=False):
        report = build()
        self._desk.rehearsal.reports[self._device].append(report)
        self.send(Report.model_validate_json(pack(report)))

    def send_last(self, message):
        self.send(message)

    def say_given_up(self, devices):
        pass

    def say_working(self, working):
        """Say nothing: work takes no simulated time."""

    finished = ()

    def say_cut_off(self):
        pass

    def check(self):
        pass

    def offer_header(self, header, wait_wall_s):
        self.send(HeaderRead(header=header))
        return self._await(HeaderAccepted, wait_wall_s).encoding

    def wait_for_schema(self, wait_wall_s):
        return self._await(DataAgreed, wait_wall_s).encoding

    def wait_for_start(self, wait_wall_s):
        start = self._await(Start, wait_wall_s)
        self._desk.rehearsal.starts[self._device] = start
        return start

    def wait_for_bye(self, done, attend):
        self.send(done)
        self._await(Bye, 1e9)

    def ask_for_schedule(self, gains, wait_wall_s):
        self.send(gains)
        return self._await(Schedule, wait_wall_s, round_=gains.round)

    def news(self):
        letters = self._desk.letters[self._device]
        while letters and isinstance(letters[0], News | Schedule):
            self._handle_control(letters.popleft())
        news, self._news = self._news, []
        return news

    def _await(self, kind, wait_wall_s, *, round_=None):
        deadline_s = self._ether.wall_s + wait_wall_s
        letters = self._desk.letters[self._device]
        while True:
            while letters:
                message = letters.popleft()
                if isinstance(message, kind) and round_ in (None, getattr(message, "round", None)):
                    return message
                self._handle_control(message)
            if self._desk.error:
                raise self._desk.error
            if self._ether.wall_s >= deadline_s:
                return None
            self._ether.ask(self._device, SLICE_WALL_S, deaf=True)


class _Wire(Port, Transport):
    """A port with all methods that an agent needs."""

    def wake_on(self, socket):
        pass

    def meet(self, start, awaited):
        pass

    def break_off(self):
        pass

    def flush(self, wall_s):
        pass


BY_HAND = {"device": {"cycles_per_sample": 2e6, "tx_circuit_power_w": 0.0}, "radio": {"grid": "continuous"}}
"""Costs that do not depend on the model, for tests that calculate times and energies by hand."""
SMALL = {
    **BY_HAND,
    "devices": 4,
    "rounds": 6,
    "data": {"kind": "synthetic", "num_samples": 200, "num_features": 8, "num_classes": 3},
    "model": {"kind": "mlp", "hidden": [4]},
    "codec": {"packet_bytes": 64},
    "training": {"local_steps": 2, "evaluate_every": 0},
}
NUM_VALUES = 8 * 4 + 4 + 2 * 4 + 4 * 3 + 3
"""Parameters of that model."""
seen = {}
"""For what custom components observe. Devices load the module of a test anew, so they cannot write to it."""


def experiment_of(**changes):
    """Return a small experiment; `changes` are merged into its sections."""
    sections = {
        key: SMALL.get(key, {}) | change if isinstance(change, dict) else change
        for key, change in changes.items()
    }
    return Experiment.model_validate(SMALL | sections)


def with_settings(*settings):
    """Return a small experiment with settings as `--set` takes them."""
    return with_overrides(deepcopy(SMALL), settings, source="test")


def scripted(*, devices=3, local_steps=2, **sections):
    """Return a small experiment whose devices are scripts."""
    training = {"loop": "script", "local_steps": local_steps} | sections.pop("training", {})
    small = {name: SMALL[name] | sections.pop(name, {}) for name in ("codec", *BY_HAND)}
    return Experiment.model_validate({"devices": devices, "training": training} | small | sections)


def rehearse(experiment, *, seed=0, lets_through=None, script=None, checkpoint_every=0, resumes=None):
    """Run all devices of an experiment from Hello to Bye; raises the roster's errors at the start.

    script: takes a device's number and calls `hearsay.join`, in place of the built-in trainer.
    resumes: an earlier rehearsal with checkpoints, and the number of its rounds after which to continue.
    """
    ether = Ether(experiment.devices, seed)
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        point = resumes[0].interrupt(experiment, Path(folder), resumes[1]) if resumes else ResumePoint(0)
        desk = _Desk(experiment, folder, point)
        Path(folder, "experiment.toml").touch()  # devices lock it
        for device in range(experiment.devices):
            desk.receive(device, Hello(pid=device, host="h"))
        ports = [_Wire(ether, device) for device in range(experiment.devices)]
        if lets_through:
            for port in ports:
                port.lets_through = lambda to, header, port=port: lets_through(port._device, to, header)

        @contextmanager
        def opened(context, bind, *, name, **_):
            yield ports[int(name)]

        patch.setattr("node.lifecycle.connecting.ZmqTransport.open", opened)
        # Custom components stay in their files: there is no run folder with copies.
        patch.setattr("node.lifecycle.stages.with_custom_components_from_disk", lambda welcome, _: welcome)
        # Devices share a process, and so the data.
        patch.setattr("node.builtin.assembly.forget_data", lambda: None)
        patch.setattr("node.builtin.assembly.return_free_memory", lambda: None)

        sessions = {}
        patch.setattr("hearsay.peer._find_run", lambda *_, **__: (nullcontext(sessions[get_ident()]), None))

        def program(device):
            welcome = desk.letters[device].popleft()
            assert isinstance(welcome, Welcome)
            session = session_of(_Line(desk, ether, device, checkpoint_every), welcome, None, SHARED_PROCESS)
            if script is None:
                return lambda: run_device(session)

            def run():
                sessions[get_ident()] = session
                script(device)

            return run

        threads = bool(script or experiment.overlap_steps)
        try:
            ether.run({device: program(device) for device in range(experiment.devices)}, threads=threads)
        finally:
            forget_data()
        if desk.roster.phase is not RunPhase.OVER:
            raise RunError(f"{desk.roster.phase}")
        it = desk.rehearsal
        it.said = {port._device: port.said for port in ports}
        it.parameters = {name: x.copy() for name, x in parameters(Path(folder)).items()}
        it.wall_s = ether.wall_s
        saved = Path(folder).glob("checkpoints/*") if checkpoint_every else ()
        it.checkpoints = {file.relative_to(folder): file.read_bytes() for file in saved}
    return it
