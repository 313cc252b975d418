"""The connection to the coordinator, against a real ROUTER socket: joining, messages and disconnects."""

import os
import socket
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from time import monotonic
from types import SimpleNamespace

import psutil
import pytest
import zmq

from node.control.control import Control, Leave, as_failed
from node.host.process_info import TorchrunEnv
from node.host.tensor_bytes import TensorBytes
from node.site.gate import Gate
from node.transport.transport import Outlook
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.runtime import Runtime
from protocol.host.network.connections import borrowed
from protocol.host.storage.run_files import EXPERIMENT, folder_id
from protocol.host.storage.unsent import take_unsent
from protocol.wire.messages.base import PROTOCOL_VERSION, pack
from protocol.wire.messages.from_coordinator import (
    Bye,
    ChangeAddress,
    DeviceDied,
    Logged,
    Refuse,
    Stop,
    Welcome,
)
from protocol.wire.messages.from_device import Done, Hello, Waiting, from_device
from tests.support.builders import make_neighbour, make_ready, make_report, make_start
from tests.support.devices import membership_of
from tests.support.tunnel import open_tunnel

TIMEOUT_S = 20.0
"""Deadline of every wait that is expected to end by itself."""
WELCOME = Welcome(
    run_id="run-1",
    correction_epoch=0,
    device=3,
    incarnation=1,
    experiment=Experiment(runtime=Runtime(coordinator_grace_s=0.2)),
    run_dir="out",
)
START = make_start(make_neighbour(1, address="tcp://a:1"))
REPORT = make_report(3)
DEATH = DeviceDied(device=1, incarnation=0)
DONE = Done(run_id="run-1", device=3, rounds=2, parameters="here")


class FakeCoordinator:
    """The socket of a coordinator, operated by the test."""

    def __init__(self, router):
        self.router = router
        self.url = router.get_string(zmq.LAST_ENDPOINT)
        self.peer = b""

    def receive(self):
        assert self.router.poll(round(1000 * TIMEOUT_S)), "the device said nothing"
        self.peer, message, *binary = self.router.recv_multipart()
        return from_device(message), binary

    def send(self, *messages):
        for message in messages:
            self.router.send_multipart([self.peer, message if isinstance(message, bytes) else pack(message)])

    def answer(self, *messages):
        """Take a Hello and answer it."""
        hello, _ = self.receive()
        self.send(*messages)
        return hello


@contextmanager
def coordinator_at(context, address):
    with context.socket(zmq.ROUTER) as router:
        router.set(zmq.LINGER, 0)
        router.bind(address)
        yield FakeCoordinator(router)


@pytest.fixture
def context():
    """Yield a ZeroMQ context. It can only terminate if no socket was left open."""
    with zmq.Context() as context:
        yield context


@pytest.fixture
def coordinator(context):
    """Yield a coordinator's socket."""
    with coordinator_at(context, "tcp://127.0.0.1:*") as coordinator:
        yield coordinator


@pytest.fixture
def terminated():
    """Return the event that SIGTERM sets."""
    return threading.Event()


@pytest.fixture
def control(context, coordinator, terminated):
    """Yield a connection to the coordinator."""
    with Control.open(context, coordinator.url, terminated) as control:
        yield control


@pytest.fixture
def joined(coordinator, control):
    """Yield a connection that has received Welcome."""
    join(coordinator, control, WELCOME)
    return control


def join(coordinator, control, *answers):
    """Join while the coordinator answers; return the result of join and the Hello message."""
    with ThreadPoolExecutor(1) as pool:
        hello = pool.submit(coordinator.answer, *answers)
        welcome = control.join(TIMEOUT_S)
        return welcome, hello.result(TIMEOUT_S)


def until(condition):
    """Poll until a condition holds; return False after the deadline."""
    deadline, pause = monotonic() + TIMEOUT_S, threading.Event()
    while not condition():
        if monotonic() > deadline:
            return False
        pause.wait(0.005)
    return True


@pytest.mark.skipif(not hasattr(socket, "TCP_KEEPIDLE"), reason="the option has another name here")
def test_no_connection_keeps_its_frequent_keepalives_on_a_metered_link(coordinator, control):
    def idle_times():
        control.wait(0)
        for one in psutil.Process().net_connections():
            if one.raddr and coordinator.url.endswith(f":{one.raddr.port}"):
                with suppress(OSError), borrowed(one.fd) as stream:
                    yield stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)

    coordinator.router.set(zmq.ROUTER_HANDOVER, 1)  # as in a real coordinator
    experiment = Experiment(runtime=Runtime(keepalive_wall_s=7))
    join(coordinator, control, WELCOME.model_copy(update={"experiment": experiment}))
    assert until(lambda: list(idle_times()) == [7, 7]), list(idle_times())
    control.send(Waiting())
    assert coordinator.receive()[0] == Waiting()


def news_of(control):
    """Wait until `news` returns messages or raises an exception."""
    news = []
    assert until(lambda: news.extend(control.news()) or news)
    return news


def test_join(coordinator, control):
    welcome, hello = join(coordinator, control, WELCOME)
    assert welcome == WELCOME
    assert hello == Hello(pid=os.getpid(), host=hello.host)
    assert hello.protocol == PROTOCOL_VERSION
    assert hello.host
    assert not control.absent
    assert control.grace_s == WELCOME.experiment.runtime.coordinator_grace_s


def test_join_with_torchrun_rank(coordinator, control):
    with ThreadPoolExecutor(1) as pool:
        hello = pool.submit(coordinator.answer, WELCOME)
        control.join(TIMEOUT_S, TorchrunEnv(rank=3, world_size=8, local_rank=1))
        hello = hello.result(TIMEOUT_S)
    assert (hello.rank, hello.world_size) == (3, 8)


def test_stop_after_failure(coordinator, joined):
    coordinator.send(Stop(failure="device 2: killed"))
    with pytest.raises(RunError, match=r"^device 2: killed$") as stopped:
        news_of(joined)
    assert as_failed(stopped.value, Gate()).was_stopped
    assert not as_failed(RunError("device 2: killed"), Gate()).was_stopped


def test_refused_join(coordinator, control):
    with pytest.raises(BadInput, match=r"refused: the run is full") as refused:
        join(coordinator, control, Refuse(reason="the run is full"))
    assert coordinator.url in str(refused.value)


@pytest.mark.parametrize("answer", [START, Stop(), DEATH], ids=lambda message: message.kind)
def test_unexpected_answer_to_hello(coordinator, control, answer):
    with pytest.raises(RunError, match=f"replied to Hello with {answer.kind}"):
        join(coordinator, control, answer)


@pytest.mark.parametrize("answer", [b"", b"HTTP/1.1 200 OK", b'{"kind": "welcome"}', b"\xff" * 100])
def test_answer_of_another_protocol(coordinator, control, answer):
    with pytest.raises(RunError, match=f"does not use protocol {PROTOCOL_VERSION}"):
        join(coordinator, control, answer)


def test_later_message_of_another_protocol(coordinator, joined):
    coordinator.send(b'{"kind": "hello"}')
    with pytest.raises(RunError, match="does not use protocol"):
        news_of(joined)


def test_join_without_coordinator(context, terminated):
    with coordinator_at(context, "tcp://127.0.0.1:*") as coordinator:
        url = coordinator.url  # about to be closed
    began = monotonic()
    with Control.open(context, url, terminated) as control:
        with pytest.raises(BadInput, match=r"within 0\.1 s") as missed:
            control.join(0.1)
        assert url in str(missed.value)
        assert control.absent
    assert 0.09 < monotonic() - began < TIMEOUT_S  # unsent messages do not delay closing


def test_join_with_silent_coordinator(coordinator, control):
    with pytest.raises(BadInput, match="no coordinator responded"):
        control.join(0.1)


def test_join_after_a_long_wait_behind_a_tunnel(context, terminated, monkeypatch):
    """A plain monitor holds the events of 2,000 lost connections."""
    monkeypatch.setattr("node.control.control.NAME_WALL_S", 0.0)
    with (
        open_tunnel(context) as tunnel,
        context.socket(zmq.ROUTER) as router,
        Control.open(context, tunnel.url, terminated) as control,
        ThreadPoolExecutor(1) as pool,
    ):
        welcome = pool.submit(control.join, 10 * TIMEOUT_S)
        try:
            tunnel.hang_up(5000)  # two sockets connect in turn, so the monitored one has 2,500
            tunnel.lead_to(router)
            FakeCoordinator(router).answer(WELCOME)
            assert welcome.result(TIMEOUT_S) == WELCOME
        finally:
            terminated.set()


def test_unknown_host_is_refused_early(monkeypatch):
    monkeypatch.setattr("node.control.control.NAME_WALL_S", 0.1)
    with (
        zmq.Context() as context,
        Control.open(context, "tcp://nobody.invalid:5555", threading.Event()) as control,
        pytest.raises(BadInput, match=r"tcp://nobody.invalid:5555: host nobody.invalid not found"),
    ):
        control.join(TIMEOUT_S)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "localhost:5555",
        "http://127.0.0.1:5555",
        "inproc://here",
        "tcp://",
        "tcp://127.0.0.1",
        "tcp://::::",
        "tcp://127.0.0.1:port",
        "tcp://127.0.0.1:-1",
    ],
)
def test_invalid_address(context, terminated, url):
    with pytest.raises(BadInput) as refused, Control.open(context, url, terminated):
        pytest.fail("opened")
    assert f"--coordinator {url}: " in str(refused.value)
    assert "tcp://HOST:PORT" in str(refused.value)


def test_report_with_sample(coordinator, joined):
    joined.report(lambda: REPORT, b"sample")
    assert coordinator.receive() == (REPORT, [b"sample"])


def test_report_to_another_host_is_compressed(coordinator, joined):
    joined._deflates = True
    joined.report(lambda: REPORT, b"sample")
    assert coordinator.router.poll(1000 * TIMEOUT_S)
    _, part, sample = coordinator.router.recv_multipart()
    assert (from_device(zlib.decompress(part)), sample) == (REPORT, b"sample")


def test_send_does_not_block(coordinator, joined):
    coordinator.router.close()
    assert until(lambda: joined.absent)
    sent = 0
    while joined.send(DONE):
        sent += 1
        assert sent < 10_000


def test_wait_for_start(coordinator, joined):
    coordinator.send(START)
    assert joined.wait_for_start(TIMEOUT_S) == START


@pytest.mark.parametrize("message", [Stop(), Bye()], ids=lambda message: message.kind)
def test_stop_before_start(coordinator, joined, message):
    coordinator.send(message)
    with pytest.raises(Leave, match="before the start"):
        joined.wait_for_start(TIMEOUT_S)


def test_change_of_address_before_start(coordinator, joined):
    coordinator.send(ChangeAddress(towards="10.0.0.2"), START)
    assert joined.wait_for_start(TIMEOUT_S) == ChangeAddress(towards="10.0.0.2")
    assert joined.wait_for_start(TIMEOUT_S) == START


def test_failure_before_start(coordinator, joined):
    coordinator.send(Stop(failure="device 1 cannot write"))
    with pytest.raises(Leave, match=r"^stopped by the coordinator before the start: device 1 cannot write$"):
        joined.wait_for_start(TIMEOUT_S)


def test_missing_start(joined):
    with pytest.raises(RunError, match=r"within 0\.1 s"):
        joined.wait_for_start(0.1)


def test_disconnect_before_start(coordinator, joined):
    coordinator.router.close()
    with pytest.raises(Leave, match="unreachable"):
        joined.wait_for_start(TIMEOUT_S)


def test_news_of_died_neighbours(coordinator, joined):
    assert joined.news() == []
    coordinator.send(DEATH)
    assert news_of(joined) == [DEATH]
    assert joined.news() == []


@pytest.mark.parametrize("message", [Stop(), Bye()], ids=lambda message: message.kind)
def test_stop_during_run(coordinator, joined, message):
    coordinator.send(DEATH, message)
    with pytest.raises(Leave, match="stopped by the coordinator"):
        until(lambda: joined.news() and False)


def test_message_wakes_poll(coordinator, joined):
    coordinator.send(DEATH)
    assert joined.socket.poll(round(1000 * TIMEOUT_S))


def test_message_ends_wait(coordinator, joined):
    """The message stays queued. A device that keeps real time thus reacts to the coordinator at once."""
    coordinator.send(DEATH)
    began = monotonic()
    joined.wait(10 * TIMEOUT_S)
    assert monotonic() - began < TIMEOUT_S
    assert joined.news() == [DEATH]


def test_wait_timeout(joined):
    for wall_s in (0.0, 0.05):
        began = monotonic()
        joined.wait(wall_s)
        assert wall_s - 0.001 < monotonic() - began < TIMEOUT_S  # ZeroMQ counts whole milliseconds


@pytest.mark.parametrize("wait", [Control.check, Control.news, lambda control: control.join(TIMEOUT_S)])
def test_terminated_process_leaves(coordinator, joined, terminated, wait):
    terminated.set()
    with pytest.raises(Leave, match="terminated"):
        wait(joined)


def test_terminated_before_start(joined, terminated):
    terminated.set()
    with pytest.raises(Leave, match="terminated"):
        joined.wait_for_start(TIMEOUT_S)


def test_grace_period_of_absent_coordinator(coordinator, joined):
    joined.check()
    coordinator.router.close()
    assert until(lambda: joined.absent)
    joined.grace_s = float("inf")
    joined.check()
    assert joined.news() == []
    joined.grace_s = 0.2
    with pytest.raises(Leave, match="the coordinator has been unreachable for"):
        until(joined.check)  # counts from the disconnect, not from the last check


def test_reconnect_within_grace_period(context, coordinator, joined):
    joined.grace_s = float("inf")
    coordinator.router.close()
    assert until(lambda: joined.absent)
    with coordinator_at(context, coordinator.url) as again:
        assert until(lambda: not joined.absent)
        joined.grace_s = 0.0
        joined.check()
        joined.send(DONE)
        assert again.receive() == (DONE, [])


def test_reports_for_a_new_coordinator(context, coordinator, joined, tmp_path):
    """The device keeps those that the old one has not logged, and leaves them in the run folder."""
    (tmp_path / EXPERIMENT).touch()
    here = {"run_dir": str(tmp_path), "folder_id": folder_id(tmp_path)}
    joined.begin(WELCOME.model_copy(update=here), make_ready(3))
    reports = [make_report(3, round_) for round_ in range(3)]
    joined.report(lambda: reports[0], b"zero")
    joined.report(lambda: reports[1], b"one")
    coordinator.send(Logged(rounds=1), DEATH)
    assert news_of(joined) == [DEATH]
    coordinator.router.close()
    assert until(lambda: joined.absent)
    joined.grace_s = float("inf")
    joined.report(lambda: reports[2], b"two")
    assert not list(take_unsent(tmp_path)), "the device may add to it"
    with coordinator_at(context, coordinator.url) as again:
        assert until(lambda: not joined.absent)
        joined.news()
        rejoin, _ = again.receive()
        assert (rejoin.kind, rejoin.device, rejoin.ready) == ("rejoin", 3, make_ready(3))
    assert list(take_unsent(tmp_path)) == [(3, pack(reports[1]), b"one"), (3, pack(reports[2]), b"two")]


@pytest.mark.parametrize("sends_message", [False, True])
def test_reports_are_sent_again_if_only_their_connection_ends(coordinator, joined, sends_message):
    """Behind NAT, a new address resets the busy connection at once, and the idle lifeline only later."""
    joined.begin(WELCOME, make_ready(3))
    reports = [make_report(3, round_) for round_ in range(2)]
    joined.report(lambda: reports[0], b"zero")
    coordinator.receive()
    joined._reported_s = float("inf")  # the next report waits for company
    joined.report(lambda: reports[1], b"one")
    coordinator.router.set(zmq.ROUTER_HANDOVER, 1)
    joined._follower.connection.cut()
    assert joined._follower._monitor.poll(1000 * TIMEOUT_S)
    if sends_message:
        joined.send(Waiting())
        assert coordinator.receive() == (Waiting(), [])
    joined._reported_s = 0.0
    joined.news()
    assert coordinator.receive()[0].kind == "rejoin"
    assert coordinator.receive() == (reports[0], [b"zero", pack(reports[1]), b"one"])
    assert not joined.absent


@pytest.mark.parametrize("sees_run_folder", [False, True])
def test_no_report_is_lost_if_the_lifeline_is_late(
    context, coordinator, terminated, monkeypatch, tmp_path, sees_run_folder
):
    """After a lost SYN, the lifeline may connect for the first time when the rounds have begun."""
    (tmp_path / EXPERIMENT).touch()
    here = {"run_dir": str(tmp_path), "folder_id": folder_id(tmp_path)}
    reports = [make_report(3, round_) for round_ in range(2)]
    sockets = []
    monkeypatch.setattr("node.control.control._connect", lambda one, _: sockets.append(one))
    with Control.open(context, coordinator.url, terminated) as control:
        dealer, lifeline = sockets
        dealer.connect(coordinator.url)
        join(coordinator, control, WELCOME)
        control.begin(WELCOME.model_copy(update=here if sees_run_folder else {}), make_ready(3))
        control.report(lambda: reports[0], b"zero", is_urgent=True)
        lifeline.connect(coordinator.url)
        assert until(lambda: not control.absent)
        control.report(lambda: reports[1], b"one", is_urgent=True)
        assert coordinator.receive()[0].kind == "rejoin"
        if sees_run_folder:
            expected = [(3, pack(reports[0]), b"zero"), (3, pack(reports[1]), b"one")]
            assert list(take_unsent(tmp_path)) == expected
        else:
            assert coordinator.receive() == (reports[0], [b"zero", pack(reports[1]), b"one"])


def test_rejoin_is_repeated_until_a_connection_lasts(coordinator, joined):
    """A coordinator may die before it has answered, and a device that has finished sends nothing else."""
    coordinator.router.set(zmq.ROUTER_HANDOVER, 1)
    joined.begin(WELCOME, make_ready(3))
    for _ in range(2):
        assert until(lambda: joined.keeps_waiting() and joined._follower.connection)
        joined._follower.connection.cut()
        assert until(lambda: joined.keeps_waiting() and coordinator.router.poll(0))
        assert coordinator.receive()[0].kind == "rejoin"


def test_replaced_connection_is_closed_before_the_device_goes_on(coordinator, joined, monkeypatch):
    """If it were reset later, it would dial again, and take the routing id from its successor."""
    coordinator.router.set(zmq.ROUTER_HANDOVER, 1)
    joined.begin(WELCOME, make_ready(3))
    monkeypatch.setattr("node.control.control.MAX_UNANSWERED", -1)  # any connection counts as silent
    for _ in range(30):  # ZeroMQ's thread is often fast enough to close it unasked
        assert until(lambda: not (joined.absent or joined._must_rejoin()) and joined._follower.connection)
        old = joined._follower.connection
        joined._was_away = True
        assert joined.keeps_waiting()
        assert not old.has_descriptor
        assert coordinator.receive()[0].kind == "rejoin"


def test_wait_for_bye(coordinator, joined):
    coordinator.send(DEATH, Bye())
    joined.wait_for_bye(DONE)
    assert joined.news() == []  # both were read


def test_wait_for_bye_ends_on_disconnect(coordinator, joined):
    joined.grace_s = float("inf")
    coordinator.router.close()
    joined.wait_for_bye(DONE)
    assert joined.absent


def test_wait_for_bye_attends_to_the_links(joined, terminated):
    joined.wait_for_bye(DONE, attend=terminated.set)
    assert terminated.is_set()


def test_wait_for_bye_ends_when_terminated(joined, terminated):
    terminated.set()
    joined.wait_for_bye(DONE)


def test_pending_messages_are_sent_after_close(context, coordinator, terminated):
    burden = bytes(20_000_000)  # more than the socket buffers hold
    with ThreadPoolExecutor(1) as pool:
        with Control.open(context, coordinator.url, terminated) as control:
            join(coordinator, control, WELCOME)
            control.report(lambda: REPORT, burden)
            control.send(DONE)
        heard = pool.submit(lambda: [coordinator.receive(), coordinator.receive()])
        assert heard.result(TIMEOUT_S) == [(REPORT, [burden]), (DONE, [])]


def test_frequent_reports_share_a_message(coordinator, joined, monkeypatch):
    monkeypatch.setattr("node.control.control.REPORT_WALL_S", 1000.0)
    for _ in range(3):
        joined.report(lambda: REPORT, b"0123")
    joined.send(Done(run_id="run-1", device=3, rounds=3, parameters="here"))
    first, second, (done, _) = coordinator.receive(), coordinator.receive(), coordinator.receive()
    assert first == (REPORT, [b"0123"])  # at once: the first report
    assert second == (REPORT, [b"0123", pack(REPORT), b""])  # before Done; equal samples are sent once
    assert done.kind == "done"


def test_urgent_report_takes_the_waiting_ones_along(coordinator, joined, monkeypatch):
    monkeypatch.setattr("node.control.control.REPORT_WALL_S", 1000.0)
    for is_urgent in (False, False, True):
        joined.report(lambda: REPORT, b"0123", is_urgent=is_urgent)
    assert coordinator.receive() == (REPORT, [b"0123"])
    assert coordinator.receive() == (REPORT, [b"0123", pack(REPORT), b""])


@pytest.mark.parametrize("absent", [False, True])
def test_parameters_that_arrive_slowly(absent, monkeypatch):
    """Neither the coordinator nor the device itself gives up a model that takes many timeouts."""
    said, seconds = [], iter(range(100))
    control = SimpleNamespace(absent=absent, news=list, send=said.append)
    membership, now = membership_of(control, liveness_wall_s=2), SimpleNamespace(s=0)
    monkeypatch.setattr("node.peers.membership.RunningClock", lambda _: lambda: now.s)
    membership._transport = SimpleNamespace(
        look=lambda _: Outlook.ARRIVING, receive=lambda _: setattr(now, "s", next(seconds))
    )
    with pytest.raises(StopIteration):
        membership.receive_parameters_(TensorBytes([]))
    assert [message.kind for message in said] == ([] if absent else ["waiting"] * 99)


def test_parameters_that_never_come():
    """A device that returns waits for them with a deadline, also if the coordinator is gone."""
    membership = membership_of(SimpleNamespace(absent=True, news=list), liveness_wall_s=0.005)
    with pytest.raises(RunError, match=r"no neighbour sent its parameters within 0\.01 s"):
        membership.receive_parameters_(TensorBytes([]))


def test_site_leaves_if_the_run_has_ended_while_it_was_loading(context, terminated, monkeypatch):
    for name in ("NAME_WALL_S", "GONE_WALL_S"):
        monkeypatch.setattr(f"node.control.control.{name}", 0.01)
    with coordinator_at(context, "tcp://127.0.0.1:*") as coordinator:
        url = coordinator.url
    with Control.open(context, url, terminated) as control, pytest.raises(Leave, match="run has ended"):
        control.join(float("inf"), has_answered=True)


def test_site_learns_when_the_coordinator_goes_and_returns(context, terminated):
    changes = []
    with ExitStack() as first:
        coordinator = first.enter_context(coordinator_at(context, "tcp://127.0.0.1:*"))
        with Control.open(context, coordinator.url, terminated) as control:
            control.on_absence = changes.append
            assert until(lambda: not control.absent)
            control.begin(WELCOME, make_ready(3))
            first.close()
            assert until(lambda: control.absent)
            with coordinator_at(context, coordinator.url):
                assert until(lambda: not control.absent)
                control.send_last(DONE)
            assert until(lambda: control.absent)
    assert changes == [True, False]


def test_a_script_without_neighbours_keeps_its_model_only_if_they_can_join_later():
    control = SimpleNamespace(news=list)
    assert membership_of(control, start_devices=2).receive_first_model_(TensorBytes([])) is None
    with pytest.raises(RunError, match="first model"):
        membership_of(control).receive_first_model_(TensorBytes([]))
