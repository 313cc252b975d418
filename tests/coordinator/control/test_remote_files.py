"""Devices that do not see the run folder: the coordinator writes their files, and reads their checkpoints."""

import re
import shlex
import subprocess
import threading
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import zmq
from safetensors.numpy import save_file

from coordinator.control.file_server import FileServer
from coordinator.control.roster import Roster
from coordinator.control.server import control_socket, new_keys
from coordinator.network.network import lay_out
from coordinator.results.folder.resume_point import ResumePoint
from node.control.control import Control
from node.control.earlier_models import fetch_teacher, open_start_files
from node.control.run_files import RemoteFolder
from node.control.site_files import open_run_files
from node.host.process_info import SHARED_PROCESS
from node.records.checkpoints import Checkpoints
from node.records.outputs import save_parameters
from node.site.terms import Terms
from node.workloads.trained import build_model
from protocol.data.labels import LabelCode
from protocol.data.schema import SampleForm, Schema
from protocol.data.stored import StoredData
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import find_checkpoints, privacy_file
from protocol.stored.privacy_spent import read_privacy_spent
from protocol.wire.file_transfer import DEVICE_ID_BYTES, PIECE_BYTES, PLACEHOLDER, WritePiece
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Resume, Welcome
from protocol.wire.messages.from_device import Hello
from tests.support.builders import make_ready
from tests.support.data import schema_of
from tests.support.runs import SMALL, end_session, wait_until

CHECKPOINT = "checkpoints/device-0-10.safetensors"
MODEL = "device-0.safetensors"
LOCAL = {"site_files": "local"}
LARGE = np.random.default_rng(0).bytes(20 * PIECE_BYTES + 7)


class Exchange:
    """A coordinator that serves files of device 0, and the files as this device sees them."""

    def __init__(self, folder, router, control):
        self.folder = folder
        resume = Resume(rounds=10, checkpoint=CHECKPOINT)
        experiment = Experiment(devices=2, graph={"kind": "complete"})
        self.roster = Roster(
            experiment, "a-run", str(folder), lay_out(experiment), resumes_at=ResumePoint(10, {0: resume})
        )
        self.server = FileServer(folder, self.roster)
        self.control = control
        self.served = []
        """Routing ids of all requests, in order."""
        self._router = router

    def serve(self, is_over):
        """Answer requests for files, and echo other messages, until the event is set."""
        while not is_over.is_set():
            if not self._router.poll(100):
                continue
            peer, *parts = self._router.recv_multipart()
            self.served.append(peer)
            if not self.roster.members:
                device = peer[:DEVICE_ID_BYTES]
                self.roster.receive(device, Hello(pid=1, host="h"), 0.0)
                self.roster.receive(device, make_ready(0), 0.0)
                self.roster.num_parameters = len(LARGE) // 4  # as after the start
            answer = self.server.answer(peer, parts, 0.0) if len(peer) > DEVICE_ID_BYTES else parts
            self._router.send_multipart([peer, *answer])


@pytest.fixture
def exchange(tmp_path):
    """Yield an exchange of files over real sockets."""
    keys, key = new_keys()
    is_over = threading.Event()
    with (
        zmq.Context() as context,
        control_socket(context, "tcp://127.0.0.1:*", keys) as (router, url),
        zmq.Context() as other,
        Control.open(other, url, threading.Event(), key) as control,
    ):
        exchange = Exchange(tmp_path, router, control)
        thread = threading.Thread(target=exchange.serve, args=(is_over,))
        thread.start()
        yield exchange
        is_over.set()
        thread.join()


@pytest.fixture
def files(exchange):
    """Yield the run folder as the device sees it."""
    with RemoteFolder.open(exchange.control) as files:
        yield files


def write(files, name, content, **options):
    with files.writing(name, **options) as draft:
        draft.write_bytes(content)


@pytest.mark.parametrize("is_site", [False, True])
def test_generated_samples_stay_at_a_site(exchange, files, is_site):
    exchange.control.gate.terms = Terms(keeps_samples=is_site)
    write(files, "sample.txt", b"a quoted row")
    assert (exchange.folder / "sample.txt").exists() != is_site


def test_files_arrive_whole(exchange, files):
    """A checkpoint may arrive later, but before any other file."""
    write(files, CHECKPOINT, LARGE, is_checkpoint=True)
    write(files, "device-0.safetensors", LARGE[::-1])
    assert (exchange.folder / CHECKPOINT).read_bytes() == LARGE
    assert (exchange.folder / "device-0.safetensors").read_bytes() == LARGE[::-1]
    with files.reading(CHECKPOINT) as copy:
        assert copy.read_bytes() == LARGE


def test_a_script_sends_its_model_while_python_exits(exchange, files, monkeypatch):
    monkeypatch.setattr("concurrent.futures.thread._shutdown", True)
    write(files, MODEL, LARGE)
    assert (exchange.folder / MODEL).read_bytes() == LARGE
    monkeypatch.setattr("node.control.run_files.ANSWER_WALL_S", 0)
    monkeypatch.setattr(
        exchange,
        "_router",
        SimpleNamespace(
            poll=exchange._router.poll, recv_multipart=exchange._router.recv_multipart, send_multipart=len
        ),
    )
    with pytest.raises(OSError, match="does not respond"):
        write(files, MODEL, b"unanswered")


def test_record_of_privacy(exchange, files):
    """Before the first step there is none; a damaged one must not pass for that."""

    def steps():
        with files.reading(privacy_file(0)) as copy:
            return read_privacy_spent(copy).steps

    assert steps() == 0
    write(files, privacy_file(0), b'{"steps": 7, "epsilon": 1.5}')
    assert steps() == 7
    (exchange.folder / privacy_file(0)).write_text("")
    with pytest.raises(RunError, match="damaged"):
        steps()


def test_messages_pass_large_file(exchange, files):
    """No more than one piece is under way, so the answer to another message comes soon."""
    write(files, CHECKPOINT, LARGE, is_checkpoint=True)
    for _ in range(5):
        exchange.control.socket.send(b"report")
        assert exchange.control.socket.poll(20_000)
        exchange.control.socket.recv()
    reports = [k for k, peer in enumerate(exchange.served) if len(peer) == DEVICE_ID_BYTES]
    assert len(reports) == 5
    assert max(np.diff(reports)) <= 3, "pieces between two reports"
    assert not (exchange.folder / CHECKPOINT).exists()


@pytest.mark.parametrize(
    ("name", "num_bytes"),
    [
        ("device-1.safetensors", 1),
        ("checkpoints/device-1-10.safetensors", 1),
        ("checkpoints/device-0-10.safetensors/../../experiment.toml", 1),
        ("experiment.toml", 1),
        ("../device-0.safetensors", 1),
        ("device-0.safetensors", 2 * len(LARGE)),
        ("sample.txt", 2 * PIECE_BYTES),
    ],
)
def test_refused_files(exchange, files, name, num_bytes):
    with pytest.raises(OSError, match="device 0 may not write"):
        write(files, name, bytes(num_bytes))
    with pytest.raises(RunError, match="device 0 may not read"), files.reading(name):
        pass
    assert not any(exchange.folder.iterdir())


def test_unfinished_files(exchange):
    """They are removed with their device, and other processes cannot continue them."""
    first, next_ = (pack(WritePiece(file="device-0.safetensors", offset=offset, size=4)) for offset in (0, 2))
    exchange.control.socket.send(b"join")
    assert exchange.control.socket.poll(20_000)
    [member] = exchange.roster.members
    for peer, request, error in (
        (member.peer + b"a", first, b'"error":""'),
        (member.peer + b"b", next_, b"was not started on this connection"),
        (b"stranger" + b"a", first, b'"is_known":false'),
    ):
        assert error in exchange.server.answer(peer, [request, b"12"], 0.0)[0]
    [draft] = exchange.folder.iterdir()
    assert draft.read_bytes() == b"12"
    exchange.server.drop_draft(0)
    assert not any(exchange.folder.iterdir())


def welcome_to(exchange, run_id="a-run", **settings):
    """Return the Welcome of device 0, which does not see the run folder, to a run with these settings."""
    exchange.roster.experiment = experiment = Experiment(devices=2, **settings)
    return Welcome(
        run_id=run_id,
        correction_epoch=0,
        device=0,
        incarnation=0,
        experiment=experiment,
        run_dir="/",
        folder_id="?",
    )


@contextmanager
def site_files(exchange, folder, run_id="a-run", **settings):
    with open_run_files(exchange.control, welcome_to(exchange, run_id, **settings), folder) as files:
        files.begin(StoredData(is_local=False, fingerprints=(), encoding=schema_of(Experiment())))
        yield files


@pytest.fixture
def site(tmp_path_factory):
    return tmp_path_factory.mktemp("host") / "site"


def test_site_keeps_what_it_uploads(exchange, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    wait_until(lambda: not exchange.control.absent)
    with site_files(exchange, None, "../a-run") as files:
        write(files, "checkpoints/device-0-5.safetensors", b"old", is_checkpoint=True)
        write(files, CHECKPOINT, b"state", is_checkpoint=True)
        write(files, MODEL, b"model")
    [own] = (tmp_path / "state/hearsay/sites").iterdir()
    assert capsys.readouterr().err == f"node: the model of device 0 is in {own}\n"
    assert find_checkpoints(own) == {0: [10]}
    for folder in (own, exchange.folder):
        assert [(folder / name).read_bytes() for name in (CHECKPOINT, MODEL)] == [b"state", b"model"]


def test_site_without_writable_home(exchange, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", "/dev/null")
    with site_files(exchange, None) as files:
        write(files, MODEL, b"model")
    assert (exchange.folder / MODEL).read_bytes() == b"model"
    with pytest.raises(BadInput, match="with --folder"), site_files(exchange, None, runtime=LOCAL):
        pass


def test_site_fails_without_its_model(exchange, site):
    """The coordinator still gets it."""
    with pytest.raises(RunError, match="could not be written"), site_files(exchange, site) as files:  # noqa: PT012
        (site / MODEL).mkdir()
        save_parameters(build_model(Experiment(), schema_of(Experiment())), welcome_to(exchange), files)
    assert (exchange.folder / MODEL).is_file()


def test_local_checkpoints_follow_placeholders(exchange, site):
    """A site keeps every checkpoint from which the coordinator may resume."""
    wait_until(lambda: not exchange.control.absent)
    with site_files(exchange, site, runtime=LOCAL) as files:
        for rounds in (10, 20, 30, 40):
            write(files, f"checkpoints/device-0-{rounds}.safetensors", b"state", is_checkpoint=True)
            files.remote.wait()
            if rounds == 20:
                (exchange.folder / "checkpoints/device-0-20.safetensors").unlink()
        write(files, MODEL, b"model")
        assert find_checkpoints(site) == find_checkpoints(exchange.folder) == {0: [10, 30, 40]}
        assert {file.read_bytes() for file in exchange.folder.rglob("*.safetensors")} == {PLACEHOLDER}
        for name in (MODEL, CHECKPOINT):
            with pytest.raises(OSError, match="may not write"):
                write(files.remote, name, bytes(1000))
        checkpoints = Checkpoints(welcome_to(exchange, runtime=LOCAL), None, files, None, None, {}, None)
        missing = Resume(rounds=20, checkpoint="checkpoints/device-0-20.safetensors")
        checkpoints.restore(missing.model_copy(update={"joins": True}))
        with pytest.raises(BadInput, match="with the --folder that it had"):
            checkpoints.restore(missing)


@pytest.mark.parametrize("runtime", [{}, LOCAL])
@pytest.mark.parametrize(("own", "uploaded"), [(3, 7), (7, 3)])
def test_larger_record_of_privacy_counts(exchange, site, runtime, own, uploaded):
    with site_files(exchange, site, runtime=runtime) as files:
        for folder, steps in ((site, own), (exchange.folder, uploaded)):
            (folder / privacy_file(0)).write_text(f'{{"steps": {steps}, "epsilon": 1}}')
        for _ in range(2):
            with files.reading(privacy_file(0)) as file:
                assert read_privacy_spent(file).steps == 7
        write(files, MODEL, b"model")


def test_start_from_reaches_site(exchange, site, tmp_path):
    """It comes from the coordinator, or else from the site's folder, also after later runs have used that."""
    earlier = tmp_path / "earlier"
    earlier.mkdir()
    (earlier / "experiment.toml").write_text("")
    (earlier / "events.jsonl").write_text("")
    (earlier / MODEL).write_bytes(LARGE)

    def received(**model):
        welcome = welcome_to(exchange, model={"start_from": "/on/another/host", **model})
        welcome_to(exchange, model={"start_from": str(earlier)})
        with open_start_files(exchange.control, welcome, site) as files:
            return [file.read_bytes() for file in files]

    assert received() == [LARGE]
    (earlier / MODEL).unlink()
    assert received() == []  # a neighbour sends its model
    with pytest.raises(BadInput, match="neither the coordinator nor this host"):
        received(local=["head"])
    for run_id in ("earlier", "later"):
        with site_files(exchange, site, run_id, runtime=LOCAL) as files:
            write(files, MODEL, run_id.encode())
        assert received() == [b"earlier"]
    assert (site / MODEL).read_bytes() == b"later"


def test_teacher_reaches_site(exchange, tmp_path):
    """Its custom model is built from the site's own code, never from a file that a message names."""
    earlier, parts = tmp_path / "earlier", tmp_path / "parts"
    for folder, width in ((earlier, 1), (parts, 3)):
        folder.mkdir()
        (folder / "teacher_net.py").write_text(
            f"from torch import nn\ndef build(): return nn.Linear(4, {width})\n"
        )
    (earlier / "experiment.toml").write_text(
        'model.kind = "teacher_net.py:build"\ntask.kind = "regression"\n'
    )
    labels = LabelCode(kind="numbers", num_outputs=3, is_float=True)
    schema = Schema(form=SampleForm(shape=(4,)), labels=labels, num_train=1)
    (earlier / "data.json").write_text(
        StoredData(is_local=False, fingerprints=(), encoding=schema).model_dump_json()
    )
    weights = {"weight": np.arange(12, dtype=np.float32).reshape(3, 4), "bias": np.ones(3, dtype=np.float32)}
    save_file(weights, earlier / MODEL)

    def with_teacher(folder):
        task = {"kind": "distillation", "teacher": str(folder)}
        return welcome_to(exchange, task=task, data={"kind": "sums"}, model={"kind": "deepseek"})

    welcome = with_teacher("/on/another/host")
    with_teacher(earlier)
    with pytest.raises(BadInput, match="start the device with --parts DIR"):
        fetch_teacher(exchange.control, welcome, SHARED_PROCESS)
    module, task = fetch_teacher(exchange.control, welcome, replace(SHARED_PROCESS, parts=parts))
    assert task.kind == "regression"
    np.testing.assert_equal({name: one.numpy() for name, one in module.state_dict().items()}, weights)


def test_site_overwrites_no_files_of_others(exchange, site):
    site.mkdir()
    (site / "experiment.toml").write_text("")
    with pytest.raises(BadInput, match="is not a site folder"), site_files(exchange, site):
        pass
    (site / "site.json").write_text('{"run_id": "a-run", "device": 1}')
    with pytest.raises(BadInput, match="add --device 1"), site_files(exchange, site):
        pass


LISTEN = ("--listen", "tcp://127.0.0.1:*")
SETTINGS = ("rounds=30", "runtime.checkpoint_every=10", "training.momentum=0.5", "transport.kind=memory")


HIDE = """
import ctypes, os, pathlib
libc, user, group = ctypes.CDLL(None), os.getuid(), os.getgid()
assert libc.unshare(0x10020000) == 0  # CLONE_NEWUSER | CLONE_NEWNS
for name, text in (("setgroups", "deny"), ("uid_map", f"0 {{user}} 1"), ("gid_map", f"0 {{group}} 1")):
    pathlib.Path("/proc/self", name).write_text(text)
assert libc.mount(b"tmpfs", os.fsencode("{out}"), b"tmpfs", 0, None) == 0
pathlib.Path("{out}/experiment.toml").touch()
"""
"""As `unshare --map-root-user --mount`, which would need a new Python."""


@contextmanager
def remote_devices(commands, run, *access):
    """Start the devices that a run waits for, as threads of one process; another folder hides the run's."""
    if subprocess.run(["unshare", "--map-root-user", "--mount", "true"], capture_output=True).returncode:
        pytest.skip("no namespaces here")
    for line in run.process.stderr:
        if found := re.search(r"-m node (--coordinator .*)\n", line):
            break
    else:
        pytest.fail("the run did not wait for devices")
    command = [*shlex.split(found[1])[:2], *map(str, access)] if access else shlex.split(found[1])
    process = commands.node(*command, before=HIDE.format(out=run.out))
    try:
        yield process
    finally:
        end_session(process)


@pytest.mark.processes
def test_custom_components_of_remote_devices(commands, hearsay, tmp_path):
    """They are in another folder there, and coordinator and devices derive their keys from a secret."""
    for folder in ("here", "there"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "own.py").write_text("def rule(own): return own")
        (tmp_path / folder / "secret").write_text("0123456789" * 4)
    file = tmp_path / "here" / "small.toml"
    file.write_text(f'{SMALL}[aggregation]\nrule = "own:rule"\n')
    run = hearsay(
        file, "transport.kind=memory", "rounds=3", options=(*LISTEN, "--secret", tmp_path / "here/secret")
    )
    there = ("--secret", tmp_path / "there/secret", "--parts", tmp_path / "there")
    with remote_devices(commands, run, *there) as devices:
        code, _, stderr = run.finish()
        assert code == 0, stderr
        assert devices.wait(20) == 0


@pytest.mark.processes
def test_new_coordinator_of_remote_devices(hold, commands, hearsay, small, whole_run):
    """They finish alone, and wait for a coordinator that takes reports and parameters."""
    hold.after(5)
    run = hearsay(small, *SETTINGS, options=LISTEN)
    with remote_devices(commands, run) as devices:
        run.wait_for_round(5)
        run.process.kill()
        run.process.wait()
        hold.release()
        again = hearsay(small, *SETTINGS, options=("--resume",))
        code, _, stderr = again.finish()
        assert code == 0, stderr
        assert devices.wait(20) == 0
    whole = whole_run(*SETTINGS)
    np.testing.assert_equal(run.parameters(), whole.parameters())
    assert len(run.events("report")) == len(whole.events("report"))


@pytest.mark.long
@pytest.mark.processes
def test_killed_run_of_remote_devices(hold, commands, hearsay, small, whole_run):
    """New devices continue it, and its files are those of a run whose devices share the folder."""
    hold.after(25)
    run = hearsay(small, *SETTINGS, options=LISTEN)
    with remote_devices(commands, run):
        run.wait_for_round(25)
        end_session(run.process)
    hold.release()
    again = hearsay(small, *SETTINGS, options=(*LISTEN, "--resume"))
    with remote_devices(commands, again):
        code, _, stderr = again.finish()
    assert code == 0, stderr
    assert run.events("resumed")[0]["round"] >= 20
    np.testing.assert_equal(run.parameters(), whole_run(*SETTINGS).parameters())
    assert [file.name for file in run.out.iterdir() if file.name.startswith(".") or file.is_dir()] == [
        "checkpoints"
    ]
