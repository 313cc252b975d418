"""The torch.distributed transport within one process; test_transport_core.py tests the common contract."""

import re
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event
from time import sleep
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import torch.distributed as dist

from node.host.process_info import ProcessInfo, TorchrunEnv
from node.host.processor import CPU
from node.transport.envelopes import ENVELOPE_BYTES, INLINE_BYTES, EnvelopeKind, pack_envelope, parse_envelope
from node.transport.payloads import SendBuffer
from node.transport.shared_memory import MIN_BYTES, OpenedBuffers
from node.transport.torchdist import MAX_UNCONFIRMED, TorchTransport
from node.transport.transport import PeerLost
from node.transport.watchdog import Completed, Disconnected, Transfer, Watchdog
from protocol.errors import EXIT_BAD_INPUT, RunError
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime, Transport
from protocol.wire.frame import HEADER_BYTES
from tests.support import ROOT, gpu
from tests.support.builders import make_start
from tests.support.devices import complete, experiment_of, start_of
from tests.support.gpu_host import needs_gpus
from tests.support.rank_rehearsal import HostNccl
from tests.support.runs import RUN_WALL_S, parameters

WIRE = ROOT / "docs" / "developers/wire.md"
HERE = ProcessInfo("127.0.0.1")


def experiment_over(kind, **runtime):
    usual = experiment_of(Radio(), devices=2)
    return usual.model_copy(update={"transport": Transport(kind=kind), "runtime": Runtime(**runtime)})


def test_envelope_layout():
    """The layout must match the table in docs/developers/wire.md."""
    text = WIRE.read_text(encoding="utf-8").partition("### Over torch.distributed")[2].partition("\n###")[0]
    rows = re.findall(r"^\| (\d+) \| (\d+) \| \w* ?\| ?([a-z ]*?) ?\|", text, re.MULTILINE)
    offsets = {name: int(offset) for offset, _, name in rows}
    sizes = [int(size) for _, size, _ in rows]
    assert [int(offset) for offset, *_ in rows] == [sum(sizes[:n]) for n in range(len(rows))]
    assert f"{sum(sizes)} bytes" in text
    assert (sum(sizes), sizes[-1]) == (ENVELOPE_BYTES, INLINE_BYTES)
    header, payload = bytes(range(HEADER_BYTES)), np.arange(100, dtype=np.uint8)
    envelope = pack_envelope(EnvelopeKind.FRAME, header, payload)
    assert envelope[offsets["envelope kind"]] == 1
    assert envelope[offsets["header bytes"]] == HEADER_BYTES
    at = offsets["payload bytes"]
    assert int.from_bytes(envelope[at : at + 4], "little") == 100
    assert envelope[offsets["header"] :].startswith(header)
    assert envelope[offsets["payload"] :] == payload.tobytes() + bytes(INLINE_BYTES - 100)
    large = pack_envelope(EnvelopeKind.FRAME, header, np.ones(INLINE_BYTES + 1, dtype=np.uint8))
    assert not any(large[offsets["payload"] :])
    lent = pack_envelope(EnvelopeKind.FRAME, header, np.ones(MIN_BYTES, np.uint8), b"there", is_lent=True)
    assert (lent[offsets["reference bytes"]], lent[offsets["is lent"]]) == (5, 1)
    assert lent[offsets["payload"] :].rstrip(b"\0") == b"there"
    assert pack_envelope(EnvelopeKind.LAST) == b"\3" + bytes(ENVELOPE_BYTES - 1)
    for kind, size in ((EnvelopeKind.ACCEPTED, 0), (EnvelopeKind.FRAME, INLINE_BYTES + 1)):
        assert (
            parse_envelope(0, pack_envelope(kind, b"", np.ones(size, np.uint8), clock=2**40)).clock == 2**40
        )
    full = pack_envelope(EnvelopeKind.FRAME, header, np.ones(INLINE_BYTES, np.uint8), clock=7)
    assert parse_envelope(0, full).payload.tolist() == [1] * INLINE_BYTES


def test_missing_rank_times_out():
    with TorchTransport.open(experiment_over("gloo", join_wall_s=0.5), 0, HERE, frame_bytes=99) as transport:
        start = start_of(complete(2), 0).model_copy(update={"rendezvous": transport.address})
        with pytest.raises(RunError, match=rf"^the rendezvous at {transport.address} failed: .*$"):
            transport.meet(start, tuple)


def test_missing_rendezvous_times_out():
    with TorchTransport.open(experiment_over("gloo", join_wall_s=0.5), 1, HERE, frame_bytes=99) as transport:
        start = start_of(complete(2), 1).model_copy(update={"rendezvous": "tcp://127.0.0.1:9"})
        with pytest.raises(RunError, match=r"^the rendezvous at tcp://127.0.0.1:9 failed: .*$"):
            transport.meet(start, tuple)


def test_device_without_neighbours():
    with TorchTransport.open(experiment_over("gloo"), 0, HERE, frame_bytes=99) as transport:
        transport.meet(make_start(max_degree=0), tuple)
        assert not transport.send(1, b"h", SendBuffer(np.empty(0, dtype=np.uint8)))
        transport.settle()
        with pytest.raises(PeerLost, match="device 1 died"):
            transport.forget(1)


def test_address_of_rendezvous():
    """Only rank 0 opens a rendezvous, and none is opened under torchrun."""
    among = ProcessInfo("127.0.0.1", TorchrunEnv(rank=0, world_size=2, local_rank=0))
    places = {(0, HERE): r"tcp://127\.0\.0\.1:\d+", (1, HERE): "", (0, among): ""}
    for (rank, place), address in places.items():
        with TorchTransport.open(experiment_over("gloo"), rank, place, frame_bytes=99) as transport:
            assert re.fullmatch(address, transport.address)


@contextmanager
def ranks(num_ranks, liveness_wall_s=RUN_WALL_S, awaited=lambda rank: [0], device=CPU, frame_bytes=1000):
    """Yield connected transports of this process; awaited: returns the neighbours that a rank awaits."""
    experiment = experiment_over("gloo", liveness_wall_s=liveness_wall_s)
    experiment = experiment.model_copy(update={"devices": num_ranks})
    with ExitStack() as stack, ThreadPoolExecutor(num_ranks) as pool:
        opened = [TorchTransport.open(experiment, n, HERE, frame_bytes=frame_bytes) for n in range(num_ranks)]
        transports = [stack.enter_context(one) for one in opened]

        def meet(rank):
            start = start_of(complete(num_ranks), rank)
            start = start.model_copy(update={"rendezvous": transports[0].address})
            transports[rank]._device = device
            transports[rank].meet(start, lambda: awaited(rank))

        list(pool.map(meet, range(num_ranks)))
        yield transports


def test_oversized_frame_is_refused():
    with ranks(2) as (zero, one):
        zero.send(1, b"h", SendBuffer(np.zeros(5025, dtype=np.uint8)))
        with pytest.raises(RunError, match="device 0 announces a payload of 5025 bytes; the limit is 5024"):
            one.receive(1.0)


@pytest.mark.parametrize("is_same_host", [True, False])
def test_large_payloads_stay_in_shared_memory(monkeypatch, is_same_host):
    if not is_same_host:
        monkeypatch.setattr(OpenedBuffers, "open", lambda *_: None)
    with ranks(2, frame_bytes=MIN_BYTES) as (zero, one):
        outgoing = zero.allocate(MIN_BYTES)
        for value in (1, 2, 3):
            assert outgoing.free
            outgoing.payload[:] = value
            zero.send(1, b"h", outgoing)
            zero.settle()
            received = one.receive(1.0).payload
            assert received.tobytes() == bytes([value]) * MIN_BYTES
            assert outgoing.free == (value == 1 or not is_same_host)
            del received
        ways = {"tcp_clear": 1, "shared_memory": 2} if is_same_host else {"tcp_clear": 3}
        assert zero.large_payload_bytes == {way: number * MIN_BYTES for way, number in ways.items()}


def test_envelopes_arrive_in_order_and_do_not_pile_up_at_their_sender():
    with ranks(2) as (zero, one):
        values = range(2 * MAX_UNCONFIRMED + 1)
        for value in values:
            zero.send(1, b"h", SendBuffer(np.full(8, value, dtype=np.uint8)))
            zero.settle()
        assert len(zero._sends) == 1
        payloads = [one.receive(1.0).payload for _ in values]
        assert [payload[7] for payload in payloads] == [*values]


def test_rank_that_leaves_in_order_is_not_lost():
    with ranks(2) as (zero, one):
        outgoing = SendBuffer(np.ones(2000, dtype=np.uint8))
        zero.send(1, b"goodbye", outgoing)
        assert not outgoing.free
        zero.settle()  # although the other rank does not wait for the frame
        assert outgoing.free
        zero.leave()
        assert one.receive(1.0).header == b"goodbye"
        with pytest.raises(PeerLost, match="device 0 has gone"):
            one.receive(1.0)
        zero.flush(0.0)
        zero.break_off()
        assert one.send(0, b"never read", outgoing)
        one.settle()
        one.forget(0)


def test_rank_of_nccl_sends_its_payloads_before_it_leaves(monkeypatch):
    """A resumed device sends kept frames again, and may then have no round left."""
    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    with ranks(2, device=torch.device("cpu", 0)) as (zero, one), ThreadPoolExecutor(1) as pool:
        received = pool.submit(one.receive, 1.0)
        zero.send(1, b"kept", SendBuffer(np.ones(2000, dtype=np.uint8)))
        zero.leave()
        assert received.result(RUN_WALL_S).payload.sum() == 2000


def fail_as_nccl(*_):
    raise dist.DistBackendError("NCCL error\nLast error:\nthe cause\nException raised from f\nframe #0")


def test_nccl_names_why_it_does_not_start(monkeypatch):
    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    monkeypatch.setattr(HostNccl, "eager_connect_single_device", fail_as_nccl)
    monkeypatch.setattr(HostNccl, "abort", fail_as_nccl)
    expected = "^nccl did not start on cpu:0: NCCL error Last error: the cause; each"
    with pytest.raises(RunError, match=expected), ranks(2, device=torch.device("cpu", 0)):
        pass


@pytest.mark.parametrize(
    "fails", [fail_as_nccl, lambda *_: SimpleNamespace(is_completed=lambda: True, wait=fail_as_nccl)]
)
def test_nccl_names_why_a_transfer_fails(monkeypatch, fails):
    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    with ranks(2, device=torch.device("cpu", 0)) as (zero, one):
        one._links.pass_on_gpus = fails
        zero.send(1, b"h", SendBuffer(np.ones(2000, dtype=np.uint8)))
        with pytest.raises(PeerLost, match=r"^nccl failed .* device 0: NCCL error Last error: the cause$"):
            one.receive(1.0)


def test_stalled_transfer_ends_despite_heartbeats_and_blocks_no_stream(monkeypatch):
    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    ended = Event()
    with ranks(2, 0.1, device=torch.device("cpu", 0)) as (zero, one), ThreadPoolExecutor(2) as pool:
        monkeypatch.setattr(HostNccl, "before_end", lambda _: ended.wait(RUN_WALL_S))
        for transport in (zero, one):
            transport._watchdog._others_work = lambda: True
        zero.send(1, b"h", SendBuffer(np.ones(2000, dtype=np.uint8)))
        for other, waits in enumerate([pool.submit(one.receive, 1.0), pool.submit(zero.settle)]):
            with pytest.raises(RunError, match=f"stalled for 0.1 s .* with device {other} that both ends"):
                waits.result(RUN_WALL_S)
        assert not gpu._on_default_stream
        ended.set()


@pytest.mark.parametrize(("fault", "what"), [("hang", "hangs for 1 s"), ("zeros", "delivers wrong bytes")])
def test_first_transfer_finds_the_faulty_pair(monkeypatch, fault, what):
    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    monkeypatch.setattr(HostNccl, "fault", fault)
    monkeypatch.setattr(HostNccl, "faulty_path", (0, 2))
    expected = (
        f"^the first transfer over nccl {what} .*between device 0 on cpu:0, device 2 on ; "
        "NCCL_P2P_DISABLE=1 avoids"
    )
    with pytest.raises(RunError, match=expected), ranks(3, 1.0, device=torch.device("cpu", 0)):
        pass


@pytest.mark.parametrize("step", ["eager_connect_single_device", "_end_coalescing"])
def test_slow_start_of_nccl_is_no_fault(monkeypatch, step):
    """One rank creates the communicator, or connects its links, for longer than the liveness time."""
    usual = getattr(HostNccl, step)

    def slow(nccl, *arguments):
        sleep(2.0 * nccl._rank)
        return usual(nccl, *arguments)

    monkeypatch.setattr(dist, "ProcessGroupNCCL", HostNccl, raising=False)
    monkeypatch.setattr(HostNccl, step, slow)
    with ranks(2, 1.0, device=torch.device("cpu", 0)) as (zero, _):
        assert zero._has_pattern[0]


@pytest.mark.parametrize("has_gone", [False, True])
def test_start_of_nccl_has_a_deadline(monkeypatch, has_gone):
    ended = Event()
    with ranks(2) as (zero, one), monkeypatch.context() as patch:
        zero._links.connect_gpus = lambda *_: ended.wait(RUN_WALL_S) and []
        if has_gone:
            one.break_off()
            patch.setattr("node.transport.torchdist.ABORT_WALL_S", 0.0)
        else:
            zero._experiment = experiment_over("gloo", join_wall_s=0.1)
        with pytest.raises(RunError, match="1 has gone" if has_gone else r"within 0.1 s .* \(gloo uses lo"):
            zero._start_nccl(zero._links, {1: "cuda:1"})
    ended.set()


@pytest.mark.parametrize(("is_late", "reason"), [(False, "2 has gone"), (True, "0 sent nothing for 0.1 s")])
def test_lost_link_hides_no_hung_rank(monkeypatch, is_late, reason):
    """A client may time out before the server, which alone knows the other client that hangs."""
    monkeypatch.setattr(Watchdog, "is_half_over", is_late)
    with ranks(3, 0.1 if is_late else RUN_WALL_S) as (_, server, client):
        client.break_off()
        with pytest.raises(PeerLost, match=reason):
            server.receive(1.0)


@pytest.mark.processes
def test_nccl_without_enough_gpus(shell, small, tmp_path):
    """No test host has 40 GPUs."""
    settings = ("transport.kind=nccl", "devices=40", "resources.gpus=auto")
    overrides = [part for setting in settings for part in ("--set", setting)]
    code, _, stderr = shell("run", small, *overrides, "--out", tmp_path / "run")
    assert code == EXIT_BAD_INPUT
    refused = (
        r"transport\.kind = nccl: each device needs a GPU of its own, and this host has \d+ for 40; use "
    )
    assert re.fullmatch(rf"hearsay: {refused}zmq or gloo\n", stderr)
    assert not (tmp_path / "run").exists()


@pytest.mark.gpu
@pytest.mark.processes
@needs_gpus(2)
@pytest.mark.parametrize("radio", [(), ("radio.arq=selective_repeat",)], ids=["digital", "arq"])
def test_nccl_run_equals_zmq_run(whole_run, radio):
    # With 256 hidden units, frames are too large for an envelope and are sent from GPU to GPU.
    settings = (*radio, "devices=2", "graph.kind=complete", "model.hidden=[256]", "resources.gpus=all")
    zmq, nccl = whole_run(*settings), whole_run(*settings, "transport.kind=nccl")
    mine, theirs = parameters(nccl.out), parameters(zmq.out)
    assert len(mine) == 2
    assert all((mine[name] == theirs[name]).all() for name in theirs)
    assert nccl.summary["packets_resent"] == zmq.summary["packets_resent"]


AMID_TRANSFER = """
import os, signal, sys
import numpy as np, torch
from tests.node.transport.test_torchdist import *

experiment, size = experiment_over("gloo", liveness_wall_s=0.5), 2**26  # more than sockets buffer
reading, writing = os.pipe()
child = os.fork()
rank = 0 if child else 1
with TorchTransport.open(experiment, rank, HERE, frame_bytes=size) as transport:
    if child:
        os.write(writing, transport.address.encode())
    address = transport.address or os.read(reading, 100).decode()
    start = start_of(complete(2), rank).model_copy(update={"rendezvous": address, "neighbours": ()})
    transport.meet(start, tuple)
    if not child:
        receive = transport._links.receive(torch.empty(size, dtype=torch.uint8), 0)
        os.kill(os.getpid(), signal.SIGSTOP)
    os.waitpid(child, os.WUNTRACED)
    try:
        transport._complete(transport._send(1, np.zeros(size, np.uint8)))
    except PeerLost as error:
        print(error)
os.kill(child, signal.SIGKILL)
"""


@pytest.mark.processes
def test_wait_for_a_transfer_that_has_begun_ends(commands):
    """Closing the link does not end this wait: gloo only fails transfers that have not begun."""
    stdout, stderr = commands.python(AMID_TRANSFER, cwd=ROOT).communicate(RUN_WALL_S)
    assert stdout == "device 1 sent nothing for 0.5 s (runtime.liveness_wall_s)\n", stderr


class Work:
    """Stands in for the work object of a send or a receive."""

    def __init__(self, fails):
        self.fails = fails

    def wait(self, timeout):
        if self.fails:
            raise RuntimeError("Connection closed by peer")


@pytest.mark.parametrize("fails", [False, True])
def test_watchdog_keeps_no_transfer(fails):
    """A transfer holds its links open, so neighbours would wait for a rank that has left."""
    transfer, released = Work(fails), Event()
    weakref.finalize(transfer, released.set)
    watchdog = Watchdog(RUN_WALL_S, bool)
    with watchdog.at_work():
        watchdog.watch([Transfer({1}, transfer)])
        assert watchdog.next_event() == (Disconnected({1}) if fails else Completed())
        del transfer
        assert released.wait(10)
