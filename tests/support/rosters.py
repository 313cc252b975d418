"""A roster that has started, and its messages."""

from coordinator.control.roster import Roster, RunPhase
from coordinator.network.network import lay_out
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.graph import Graph
from protocol.wire.messages.from_device import Done, Hello
from tests.support.builders import make_ready


def roster(devices=4, kind="ring", **sections):
    sections.setdefault("device", {"cycles_per_sample": 2e6})  # these devices count no operations
    experiment = Experiment(devices=devices, rounds=3, graph=Graph(kind=kind), **sections)
    return Roster(experiment, "run-1", "/nowhere", lay_out(experiment))


def done(device, rounds=3):
    return Done(run_id="run-1", device=device, rounds=rounds, parameters="")


def started(devices=4, kind="ring", **sections):
    """Return a roster whose devices 0..n-1, at peers b"0".., are all running since 0 s."""
    it = roster(devices, kind, **sections)
    for device in range(devices):
        it.receive(b"%d" % device, Hello(pid=100 + device, host="h", rank=device), 0.0)
    for device in range(devices):
        it.receive(b"%d" % device, make_ready(device), 0.0)
    assert it.phase is RunPhase.RUNNING
    return it


def sent(replies):
    return [(reply.peer, type(reply.message)) for reply in replies]
