"""Scripts at invited sites that get SIGTERM, and whose command is then started again."""

import os
import signal
import threading
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
import torch.distributed as dist
from torch import nn

import hearsay
from tests.support.jobs import EXIT_CODES, job_of, parallel
from tests.support.peers import Peers
from tests.support.preloaded import TRAINER
from tests.support.runs import RUN_WALL_S, wait_until
from tests.support.site_jobs import IDEAL, call_of, finish, invite, state_of

pytestmark = [pytest.mark.long, pytest.mark.processes]
ROUNDS = 12
STEPS = 2 * ROUNDS


@pytest.fixture
def peers(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        peers.release()
        yield peers


def plain_loop(handler="", preempted_at=None, kind=""):
    """With a handler, the loop saves and ends once the peer has left, which all ranks learn together."""
    if handler == "before":
        signal.signal(signal.SIGTERM, lambda *_: Path("handled").touch())
    layer = nn.Linear(4, 1)
    model = parallel(layer, kind) if kind else layer
    optimiser = torch.optim.SGD(model.parameters(), 0.01)
    with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        torch.manual_seed(hearsay.device_seed())
        if handler == "after":
            signal.signal(signal.SIGTERM, lambda *_: Path("handled").touch())
        if Path("peer.pt").exists():
            peer.load_state_dict(torch.load("peer.pt"))
        for step in range(2 * peer.round, STEPS):
            if step == preempted_at and peer.rank == peer.num_ranks - 1:
                signal.raise_signal(signal.SIGTERM)
                assert peer._sigterm.terminated.wait(RUN_WALL_S)
            loss = model(torch.randn(8, 4)).square().mean()
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            peer.step(loss)
            if step == preempted_at:
                state = peer.state_dict()
                if peer.rank == 0:
                    torch.save(state, "peer.pt")
                return
    torch.save([model(torch.eye(4)).detach(), peer.round], f"{peer.rank}.pt")


def assert_all_end_together(peers, num_results):
    finish(*peers.sites)
    results = [torch.load(file) for site in peers.sites for file in site.folder.glob("?.pt")]
    assert len(results) == num_results
    for outputs, rounds in results:
        torch.testing.assert_close(outputs, results[0][0], atol=1e-5, rtol=0)
        assert rounds == ROUNDS
    assert [state_of(site) for site in peers.sites] == ["finished"] * 2


@pytest.mark.parametrize(
    ("handler", "step", "exit_code", "has_coordinator"),
    [("before", 5, 0, True), ("after", 4, 0, False), ("", 4, -signal.SIGTERM, False)],
)
def test_plain_loop_leaves_as_stopped_and_returns(peers, handler, step, exit_code, has_coordinator):
    invite(peers, IDEAL, has_coordinator=has_coordinator)
    steady, preempted = peers.sites
    steady.start_python(call_of(plain_loop))
    preempted.start_python(call_of(plain_loop, handler, step))
    assert preempted.process.wait(RUN_WALL_S) == exit_code, preempted.output()
    assert state_of(preempted) == "stopped"
    assert preempted.output().count("got SIGTERM") == 1
    assert {(preempted.folder / name).exists() for name in ("handled", "peer.pt")} == {bool(handler)}
    preempted.start_python(call_of(plain_loop, handler))
    assert_all_end_together(peers, 2)


def test_signal_to_one_rank_lets_the_whole_job_leave_and_return(peers):
    invite(peers, IDEAL)
    steady, preempted = peers.sites
    steady.start_python(call_of(plain_loop))
    preempted.start_python(job_of(plain_loop, 2, "before", 4, "fsdp"))
    finish(preempted)
    assert f"{EXIT_CODES}[0, 0]" in preempted.output()
    assert state_of(preempted) == "stopped"
    preempted.start_python(job_of(plain_loop, 2, "before", None, "fsdp"))
    assert_all_end_together(peers, 3)


@pytest.mark.parametrize(("handler", "exit_code"), [("before", 3), ("", -signal.SIGTERM)])
@pytest.mark.parametrize("has_coordinator", [False, True])
def test_wait_for_the_start_ends(peers, handler, exit_code, has_coordinator):
    invite(peers, IDEAL, has_coordinator=has_coordinator)
    if has_coordinator:
        peers.coordinator.kill()
    site = peers.sites[0]
    site.start_python(call_of(plain_loop, handler))
    wait_until(lambda: (site.folder / "output.txt").exists() and "wait" in site.output(), site.process)
    os.kill(site.process.pid, signal.SIGTERM)
    assert site.process.wait(RUN_WALL_S) == exit_code, site.output()
    assert state_of(site) == "stopped"


def wait_in_exchange(is_stuck):
    """Save the model before and after an exchange that the other site never enters."""
    signal.signal(signal.SIGTERM, lambda *_: None)
    model = nn.Linear(4, 1)
    optimiser = torch.optim.SGD(model.parameters(), 0.1)
    with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        for step in range(4):
            optimiser.zero_grad()
            (model(torch.randn(8, 4)) - peer.device).square().mean().backward()
            optimiser.step()
            trained = model.weight.detach().clone()
            if step == 3 and is_stuck:
                threading.Event().wait()
            if step == 3:
                peer._rounds._waits.begin = lambda _: Path("waits").touch()
            if peer.step():
                common = model.weight.detach().clone()
        torch.save([common, trained, model.weight.detach(), peer.state_dict()], "saved.pt")


@pytest.mark.parametrize(
    ("method", "waiting"),
    [("dpsgd", 0), ("diloco", 0), ("diloco", 1), ("fedavg", 0), ("fedavg", 1), ("sparseloco", 0)],
)
def test_wait_in_an_exchange_ends_and_leaves_a_whole_model(peers, method, waiting):
    invite(peers, f'method = "{method}"' + IDEAL, has_coordinator=method == "fedavg")
    for device, site in enumerate(peers.sites):
        site.start_python(call_of(wait_in_exchange, device != waiting))
    site = peers.sites[waiting]
    wait_until((site.folder / "waits").exists, site.process)
    os.kill(site.process.pid, signal.SIGTERM)
    finish(site)
    common, trained, after, _ = torch.load(site.folder / "saved.pt")
    torch.testing.assert_close(after, common if method == "fedavg" else trained)


class Regression(nn.Linear):
    """Returns what the Trainer of transformers expects."""

    def forward(self, x):
        return {"loss": super().forward(x).square().mean()}


def by_transformers(preempted_at=None):
    import transformers

    class Preemption(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            if state.global_step == preempted_at:
                signal.raise_signal(signal.SIGTERM)
                assert callback.peer._sigterm.terminated.wait(RUN_WALL_S)

        def on_step_end(self, *_, **__):
            rounds.append(callback.peer.round)

    model = Regression(4, 1)
    callback = hearsay.TrainerCallback("invitation", folder="model")
    rounds = []
    arguments = transformers.TrainingArguments(
        "out",
        use_cpu=True,
        max_steps=STEPS,
        enable_jit_checkpoint=True,
        save_strategy="no",
        disable_tqdm=True,
    )
    data = torch.utils.data.StackDataset(x=torch.randn(64, 4))
    trainer = transformers.Trainer(model, arguments, train_dataset=data, callbacks=[callback, Preemption()])
    trainer.train(resume_from_checkpoint=any(Path("out").glob("checkpoint-*")))
    torch.save([model.weight.detach(), rounds[-1]], f"{dist.get_rank() if dist.is_initialized() else 0}.pt")


def by_lightning(preempted_at=None):
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = Regression(4, 1)

        def training_step(self, x):
            if self.global_step == preempted_at:
                signal.raise_signal(signal.SIGTERM)
            return self.layer(x)["loss"]

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    module = Module()
    callback = hearsay.LightningCallback("invitation", folder="model")
    saving = lightning.pytorch.callbacks.ModelCheckpoint("out", "saved", save_on_exception=True)
    trainer = lightning.Trainer(max_steps=STEPS, logger=False, callbacks=[callback, saving])
    saved = next(Path("out").glob("saved.ckpt"), None)
    with pytest.raises(SystemExit) if preempted_at else nullcontext():
        trainer.fit(module, torch.utils.data.DataLoader(torch.randn(256, 4), 4), ckpt_path=saved)
    torch.save([module.layer.weight.detach(), callback.peer.round], "0.pt")


@pytest.mark.parametrize(
    ("train", "num_ranks", "saved"),
    [(by_transformers, 2, "checkpoint-6/hearsay_peer.pt"), (by_lightning, 1, "saved.ckpt")],
)
def test_trainer_saves_ahead_of_the_run_and_returns_for_all_rounds(peers, train, num_ranks, saved):
    def job(*arguments):
        return job_of(train, num_ranks, *arguments) if num_ranks > 1 else call_of(train, *arguments)

    invite(peers, IDEAL)
    steady, preempted = peers.sites
    library = TRAINER if train is by_transformers else "lightning"
    steady.start_python(call_of(train), preload=library)
    preempted.start_python(job(5), preload=library)
    finish(preempted)
    assert state_of(preempted) == "stopped"
    assert (preempted.folder / "out" / saved).exists(), preempted.output()
    preempted.start_python(job(), preload=library)
    assert_all_end_together(peers, 1 + num_ranks)


def with_labels(is_late):
    model = nn.Linear(4, 1)
    model.config = SimpleNamespace(id2label={0: "ill" if is_late else "healthy"})
    optimiser = torch.optim.SGD(model.parameters(), 0.01)
    with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        while peer.round < ROUNDS:
            optimiser.zero_grad()
            model(torch.randn(8, 4) + peer.device).square().mean().backward()
            optimiser.step()
            if peer.step() and peer.round == 2 and peer.device and not is_late:
                signal.raise_signal(signal.SIGTERM)


def test_site_that_returns_with_other_labels_is_named(peers):
    invite(peers, IDEAL)
    for site in peers.sites:
        site.start_python(call_of(with_labels, False))
    steady, preempted = peers.sites
    assert preempted.process.wait(RUN_WALL_S) == -signal.SIGTERM
    assert "id2label" not in steady.output()
    preempted.start_python(call_of(with_labels, True))
    finish(steady, preempted)
    assert steady.output().count("id2label") == 1
