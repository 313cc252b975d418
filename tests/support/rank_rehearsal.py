"""Rehearsals over real gloo links, with one thread for each rank."""

from concurrent.futures import ThreadPoolExecutor
from threading import Condition
from time import monotonic

import pytest
import torch
import torch.distributed as dist

from node.host.process_info import ProcessInfo
from node.host.processor import CPU
from node.transport.torchdist import TorchTransport
from tests.support import gpu, rehearsal
from tests.support.ether import PATIENCE_S, short_run
from tests.support.ranks import alike


class RealTime:
    """Replaces the simulated network: devices run side by side, and wait for the coordinator in real time."""

    def __init__(self):
        self.changed = Condition()
        self.num_messages = 0
        """Messages that the coordinator has read."""
        self._num_seen = {}
        self._errors = []

    @property
    def wall_s(self):
        return monotonic()

    def ask(self, device, timeout_s, *, deaf):
        with self.changed:
            self.changed.wait_for(lambda: self._num_seen.get(device) != self.num_messages, timeout_s)
            self._num_seen[device] = self.num_messages
        assert not self._errors

    def run(self, programs, *, threads=True):
        def live(program):
            try:
                program()
            except Exception as error:  # noqa: BLE001  # raised below
                self._errors.append(error)

        with short_run(), ThreadPoolExecutor(len(programs)) as pool:
            list(pool.map(live, programs.values()))
        if self._errors:
            raise self._errors[0]


class HostNccl(gpu.Nccl):
    """The stand-in for nccl, with tensors of the host."""

    def eager_connect_single_device(self, device):
        self._device = CPU


def rehearse_over(kind, experiment, **options):
    """Rehearse an experiment over gloo; with the kind nccl, large payloads pass in batches, as on GPUs."""
    clock, receive, meet = RealTime(), rehearsal._Desk.receive, TorchTransport.meet

    def receive_in_turn(desk, device, message):
        with clock.changed:
            receive(desk, device, message)
            clock.num_messages += 1
            clock.changed.notify_all()

    def meet_with_gpu(transport, start, awaited):
        transport._device = torch.device("cpu", 0)
        meet(transport, start, awaited)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rehearsal, "Ether", lambda *_: clock)
        patch.setattr(rehearsal, "SHARED_PROCESS", ProcessInfo("127.0.0.1"))
        patch.setattr(rehearsal._Desk, "receive", receive_in_turn)
        patch.setattr(rehearsal._Line, "wait", lambda *_: None)
        patch.setattr("node.aggregation.exchange_loop.FLUSH_WALL_S", 0.0)
        patch.setattr("node.lifecycle.connecting.attend", lambda _: False)
        if kind == "nccl":
            patch.setattr(TorchTransport, "meet", meet_with_gpu)
            patch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
        runtime = experiment.runtime.model_copy(update={"liveness_wall_s": PATIENCE_S})
        changes = {
            "transport": experiment.transport.model_copy(update={"kind": "gloo"}),
            "runtime": runtime,
        }
        return rehearsal.rehearse(experiment.model_copy(update=changes), **options)


def assert_same(found, expected, first_round=0):
    """Compare the parameters of two rehearsals bit for bit, and their reports from a round on."""
    assert found.parameters.keys() == expected.parameters.keys()
    for name, x in expected.parameters.items():
        assert found.parameters[name].tobytes() == x.tobytes(), name
    ledgers = found.ledgers()
    for device, reports in expected.ledgers().items():
        for mine, theirs in zip(ledgers.get(device, ()), reports[first_round:], strict=True):
            assert alike(mine.model_dump(), theirs.model_dump()), (mine, theirs)
