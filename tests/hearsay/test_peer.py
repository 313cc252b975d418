"""`hearsay.join` without a run, and its errors."""

import multiprocessing
import subprocess
import sys
from threading import Event

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

import hearsay
from node.control.control import Leave
from tests.support.rehearsal import rehearse, scripted


@pytest.fixture(autouse=True)
def _own_excepthook(monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)


def test_alone_nothing_changes(tmp_path, capsys):
    (file := tmp_path / "network.toml").write_text("devices = 4\ntraining.local_steps = 3")
    model = nn.Linear(2, 1)
    optimiser, place, random = (
        torch.optim.SGD(model.parameters()),
        model.weight.data_ptr(),
        torch.get_rng_state(),
    )
    with hearsay.join(model, optimiser, file) as peer:
        assert [step for step in range(1, 11) if peer.step(torch.ones(()))] == [3, 6, 9]
        peer.log(accuracy=torch.ones(1))
        peer.load_state_dict(peer.state_dict())
    assert (peer.device, peer.num_devices, peer.round, model.weight.data_ptr()) == (0, 1, 3, place)
    assert torch.equal(torch.get_rng_state(), random)
    assert "runs alone" in capsys.readouterr().err


def test_alone_a_round_has_the_default_length_and_a_checkpoint_continues_it():
    peer, later = hearsay.join(None), hearsay.join(None)
    for _ in range(2 * hearsay.Experiment().training.local_steps - 1):
        peer.step()
    later.load_state_dict(peer.state_dict())
    assert (later.round, later.step(), later.round) == (1, True, 2)


@pytest.mark.parametrize(("error", "raised"), [(Leave, SystemExit), (hearsay.BadInput, hearsay.BadInput)])
def test_run_that_ends_during_the_last_evaluation_is_no_success(error, raised, monkeypatch):
    has_ended = Event()

    def attend(_):
        has_ended.set()
        raise error("ended")

    def script(_):
        with hearsay.join(nn.Linear(1, 1)) as peer:
            assert has_ended.wait(60)
            peer._rounds._heartbeat_thread.stop()  # its thread has then noted the error

    monkeypatch.setattr("node.script.rounds.ScriptRounds._attend", attend)
    monkeypatch.setattr("node.script.heartbeat_thread.MAX_GAP_S", 0.01)
    with pytest.raises(raised, match=r"3|ended"):
        rehearse(scripted(devices=1), script=script)


def test_error_that_the_script_does_not_catch_is_one_line_with_exit_code_2(tmp_path):
    script = "import hearsay; hearsay.join(None, None, 'missing.toml')"
    ended = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, "missing.toml: cannot be read" in line) == (2, True)


def test_metric_may_have_several_numbers_but_no_text():
    def script(_):
        with hearsay.join(nn.Linear(1, 1)) as peer:
            peer.step()
            peer.log(recall=torch.tensor([0.5, 1.0], requires_grad=True))
            with pytest.raises(hearsay.BadInput, match=r"peer\.log: the metric 'best' is a str"):
                peer.log(best="cat")

    [report] = rehearse(scripted(devices=2, local_steps=1), script=script).reports[0]
    assert report.metrics == {"recall/0": 0.5, "recall/1": 1.0}


def test_first_model_replaces_buffers_unless_they_are_local():
    found = {}

    def script(device):
        model = nn.Linear(1, 1)
        for name in ("projection", "own_mean"):
            model.register_buffer(name, torch.tensor(device + 1.0))
        with hearsay.join(model):
            found[device] = float(model.projection), float(model.own_mean)

    rehearse(scripted(devices=2, model={"local": ["own_mean"]}), script=script)
    assert found == {0: (1, 1), 1: (1, 2)}


def test_baseline_does_not_continue_from_the_checkpoint_of_the_run(monkeypatch):
    saved = {}

    def script(_):
        with hearsay.join(nn.Linear(1, 1)) as peer:
            peer.load_state_dict(saved)
            saved.update(peer.state_dict())

    rehearse(scripted(devices=1), script=script)
    monkeypatch.setenv("HEARSAY_COMPARE", "ideal")
    with pytest.raises(hearsay.BadInput, match="baseline ideal must start at round 0"):
        rehearse(scripted(devices=1), script=script)


def test_first_tensor_that_differs_is_named():
    def script(device):
        hearsay.join(nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 3 + (device == 1)))).close()

    with pytest.raises(
        hearsay.RunError, match=r"device 1 has 1.weight of shape \[4, 2\] \(device 0: .*\[3, 2\]"
    ):
        rehearse(scripted(), script=script)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (lambda: ({}, None), "model is a dict"),
        (lambda: (nn.Linear(1, 1), torch.optim.SGD), "optimiser is a type"),
        (lambda: (nn.LazyLinear(1), None), "weight is not initialised"),
        (lambda: (nn.Linear(1, 1).requires_grad_(False), None), "no trained parameter"),
        (lambda: (nn.Linear(1, 1, dtype=torch.complex64), None), "model.local"),
    ],
)
def test_what_cannot_be_averaged_is_named(given, words):
    with pytest.raises(hearsay.BadInput, match=words):
        rehearse(scripted(devices=2), script=lambda _: hearsay.join(*given()))


def test_join_is_refused_while_a_child_process_imports_the_script(monkeypatch, tmp_path):
    monkeypatch.setattr(multiprocessing.current_process(), "_inheriting", True, raising=False)
    with pytest.raises(hearsay.BadInput, match="worker of a DataLoader"):
        hearsay.join(None, None, tmp_path / "invitation")


def test_second_join_under_launch_is_refused_without_connecting(monkeypatch):
    monkeypatch.setenv("HEARSAY_NODE", "--device 0")
    monkeypatch.setattr("hearsay.peer._launched", set())
    for words in ("required: --coordinator", "join only once"):
        with pytest.raises(hearsay.BadInput, match=words):
            hearsay.join(nn.Linear(1, 1))


def test_forked_child_that_exits_does_not_leave_the_run():
    script = """
import atexit, contextlib, os, sys, hearsay
@contextlib.contextmanager
def run():
    try:
        yield
    finally:
        print("left", flush=True)
peer = hearsay.Peer()
peer._stack.enter_context(run())
atexit.register(peer._close_at_exit)
os.wait() if os.fork() else sys.exit()
"""
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert (ended.stdout, ended.stderr) == ("left\n", "")


def test_metric_after_training_is_recorded_if_the_script_has_removed_parameters():
    def script(_):
        model = prune.identity(nn.Linear(2, 2, bias=False), "weight")
        with hearsay.join(model) as peer:
            peer.step()
            peer._end_training()
            prune.remove(model, "weight")
            peer.log(accuracy=1)

    last = rehearse(scripted(devices=2), script=script).reports[0][-1]
    assert (last.metrics, last.scored_after) == ({"accuracy": 1}, {"accuracy": 1})


def test_step_after_the_block_is_refused_instead_of_training_alone():
    def script(_):
        with hearsay.join(nn.Linear(1, 1)) as peer:
            pass
        peer.step()

    with pytest.raises(hearsay.BadInput, match="has left the run"):
        rehearse(scripted(devices=2), script=script)
