"""Invited sites whose device is a whole job of several ranks."""

import gc
import os
import signal
import sys
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path
from time import sleep

import pytest
import torch
import torch.distributed as dist
from safetensors.torch import load_file
from torch import nn
from torch.distributed.fsdp import fully_shard

import hearsay
from tests.support import group_script
from tests.support.jobs import EXIT_CODES, job_of, parallel
from tests.support.peers import Peers
from tests.support.preloaded import TRAINER
from tests.support.runs import RUN_WALL_S, events, wait_until
from tests.support.site_jobs import IDEAL, compare_with_single_processes, finish, invite

pytestmark = [pytest.mark.long, pytest.mark.processes]
assert_close = partial(torch.testing.assert_close, atol=1e-5, rtol=0)


@pytest.fixture
def peers(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        peers.release()
        yield peers


def train(device, kind, options, resumes=False):
    model = parallel(group_script.Net(device), kind)
    saved = torch.load("0.pt")["state"] if resumes else None
    peer, results = group_script.train(model, "invitation", saved, folder="model", **options)
    torch.save(results, f"{peer.rank}.pt")


CASES = {
    "dpsgd": (IDEAL, [("ddp", 2), ("fsdp", 3)], {"optimiser_state": ["momentum_buffer"]}),
    "exact_diffusion": (IDEAL + 'model.local = ["head"]', [("fsdp", 2), ("ddp", 3)], {}),
    "scaffold": (IDEAL, [("ddp", 2), ("fsdp", 3)], {}),
    "fedavg": (
        IDEAL + 'policy.kind = "round_robin"\naggregation.participation = 0.5',
        [("ddp", 2), ("fsdp", 2)],
        {"optimiser_state": ["momentum_buffer"]},
    ),
    "diloco": (IDEAL, [("fsdp", 2), ("fsdp", 3)], {}),
    "gradient_tracking": ("\n", [("fsdp", 1), ("hsdp", 4)], {}),
}


@pytest.mark.parametrize("method", CASES)
def test_jobs_equal_single_processes(peers, method):
    settings, jobs, options = CASES[method]
    has_coordinator = method in ("scaffold", "fedavg")
    experiment = invite(peers, f'method = "{method}"{settings}', has_coordinator=has_coordinator)
    for device, (kind, num_ranks) in enumerate(jobs):
        peers.sites[device].start_python(job_of(train, num_ranks, device, kind, options))
    expected = compare_with_single_processes(peers, experiment, jobs, options)
    if has_coordinator:
        finish(peers.coordinator)
        reports = [one for one in events(peers.coordinator.folder / "run", "report") if one["device"] == 1]
    else:
        reports = peers.logged(1, "report")
    for found, wanted in zip(reports, expected[1], strict=True):
        assert found["loss"] == pytest.approx(wanted.loss, abs=1e-5)
        assert found["cost"]["compute_j"] == pytest.approx(wanted.cost.compute_j)


def test_checkpoint_within_a_round_fits_another_number_of_ranks(peers):
    for resumes, jobs in enumerate([[("fsdp", 2), ("ddp", 2)], [("ddp", 1), ("fsdp", 3)]]):
        experiment = invite(peers, 'method = "exact_diffusion"' + IDEAL)
        for device, (kind, num_ranks) in enumerate(jobs):
            peers.sites[device].start_python(job_of(train, num_ranks, device, kind, {}, resumes))
        compare_with_single_processes(peers, experiment, jobs, {})


def load_late_and_interrupt(device):
    model = parallel(group_script.Net(device), "fsdp")
    optimiser = torch.optim.SGD(model.parameters(), 0.01)
    with suppress(KeyboardInterrupt), hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        nn.init.constant_(model.first.weight, 7.0)
        for _ in range(4):
            model(torch.randn(4, 5)).sum().backward()
            optimiser.step()
            peer.step()
        peer.mean(0)
        torch.save(model.head.weight.full_tensor(), f"{peer.rank}.pt")
        raise KeyboardInterrupt


def test_interrupted_job_saves_its_last_round(peers):
    invite(peers, 'method = "diloco"\nmodel.local = ["head"]' + IDEAL)
    for device, site in enumerate(peers.sites):
        site.start_python(job_of(load_late_and_interrupt, 2 - device, device))
    finish(*peers.sites)
    [saved] = map(load_file, peers.sites[0].folder.rglob("device-0.safetensors"))
    assert_close(saved["head.weight"], torch.load(peers.sites[0].folder / "0.pt"))
    assert_close(saved["first.weight"], torch.full((5, 5), 7.0), atol=0.5)


def take_step(model, optimiser, peer):
    loss = model(torch.randn(4, 64)).square().mean()
    optimiser.zero_grad()
    loss.backward()
    optimiser.step()
    peer.step(loss)


def largest_tensor():
    """Return the float32 values of the largest storage that this process has."""
    tensors = [one for one in gc.get_objects() if type(one) in (torch.Tensor, nn.Parameter)]
    return max(one.untyped_storage().nbytes() for one in tensors) // 4


def misbehave(how):
    model = parallel(nn.Linear(64, 1024, bias=False), "ddp" if how in ("unwrapped", "same") else "fsdp")
    optimiser = torch.optim.SGD(model.parameters(), 0.1)
    rank = dist.get_rank()
    seed = hearsay.device_seed(file="invitation")
    with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
        torch.manual_seed(seed if how == "same" else hearsay.device_seed())
        for step in count() if how == "endless" else range(6):
            take_step(model.module if how == "unwrapped" else model, optimiser, peer)
            if step != 2:
                continue
            Path("trains").touch()
            if how == "impatient":
                assert rank == 0 or largest_tensor() == 64 * 1024 // 2
                peer.mean(0)
                dist.distributed_c10d._set_pg_timeout(timedelta(seconds=3))
            elif how == "slow":
                peer.mean(0)
                sleep(5)  # the fault under test
            elif how == "killed" and rank == 1:
                os.kill(os.getpid(), signal.SIGKILL)
            elif how == "killed" or (how == "lone call" and rank == 0):
                peer.mean(0)
            elif how == "exits" and rank == 0:  # as a signal handler would, amid the next exchange
                peer._rounds._rounds._averager.end_round = lambda *_: sys.exit(0)
            elif how == "lone call":
                peer.average()
        dist.destroy_process_group()


def start_both(peers, how, other="", *, has_coordinator=False):
    invite(peers, IDEAL + "runtime.outage_wall_s = 0", has_coordinator=has_coordinator)
    peers.sites[0].start_python(job_of(misbehave, 2, how))
    peers.sites[1].start_python(job_of(misbehave, 1, other))
    return peers.sites


def test_other_ranks_keep_only_shards_and_outwait_the_timeout_of_their_group(peers):
    finish(*start_both(peers, "impatient", "slow"))


@pytest.mark.parametrize(
    ("how", "line"),
    [
        ("unwrapped", "weight: differ between the ranks"),
        ("same", "all ranks of a device pass the same losses"),
    ],
)
def test_ranks_that_do_not_train_together_are_named(peers, how, line):
    site, other = start_both(peers, how)
    finish(site, other)
    assert site.output().count(f"warning: {line}") == site.output().count("warning") == 1


@pytest.mark.parametrize(
    ("how", "line"),
    [
        ("killed", "rank 1 of this device has ended"),
        ("exits", "rank 0 of this device has ended"),
        ("lone call", "peer.mean(), and rank 1 called peer.average()"),
    ],
)
def test_failed_rank_ends_only_its_site(peers, how, line):
    site, other = start_both(peers, how)
    assert site.process.wait(RUN_WALL_S) == 1
    assert line in site.output()
    finish(other)
    assert len(peers.logged(1, "report")) == 3


def test_stop_reaches_all_ranks(peers):
    site, _ = start_both(peers, "endless", "endless", has_coordinator=True)
    wait_until((site.folder / "trains").exists, peers.coordinator.process)
    peers.coordinator.process.send_signal(signal.SIGINT)
    site.process.wait(RUN_WALL_S)
    assert f"{EXIT_CODES}[3, 3]" in site.output()
    [saved] = map(load_file, site.folder.rglob("device-0.safetensors"))
    assert saved["weight"].shape == (1024, 64)


def fine_tune(device, dies_at):
    """Each site has sequences of its own tokens, and is tested on those of the other."""
    import transformers

    class Death(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            if state.global_step == dies_at and args.process_index == 1:
                os.kill(os.getpid(), signal.SIGKILL)

    def sequences(site):
        return 8 * site + (torch.arange(48)[:, None] + torch.arange(8)) % 8

    config = transformers.LlamaConfig(
        vocab_size=16, hidden_size=16, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2
    )
    model = transformers.LlamaForCausalLM(config)
    settings = transformers.TrainingArguments(
        "out", use_cpu=True, max_steps=120, learning_rate=0.01, save_steps=15, disable_tqdm=True
    )
    transformers.Trainer(
        model,
        settings,
        train_dataset=torch.utils.data.StackDataset(input_ids=sequences(device), labels=sequences(device)),
        callbacks=[hearsay.TrainerCallback("invitation", folder="model", num_samples=48), Death()],
    ).train()
    tokens = sequences(1 - device)
    torch.save([model(tokens, labels=tokens).loss.item(), model.state_dict()], f"{dist.get_rank()}.pt")


def test_trainer_is_killed_and_returns_with_more_ranks(peers):
    invite(peers, 'method = "sparseloco"' + IDEAL)
    steady, killed = peers.sites
    steady.start_python(job_of(fine_tune, 2, 0, None), preload=TRAINER)
    killed.start_python(job_of(fine_tune, 2, 1, 21), preload=TRAINER)
    assert killed.process.wait(3 * RUN_WALL_S) == 1
    assert (killed.folder / "out/checkpoint-15/hearsay_peer.pt").exists(), killed.output()
    killed.start_python(job_of(fine_tune, 3, 1, None), preload=TRAINER)
    finish(steady, killed)
    assert killed.output().count("has 48 samples") == 2
    results = [torch.load(file) for site in peers.sites for file in site.folder.glob("?.pt")]
    assert len(results) == 5
    for loss, state in results:
        assert loss < 1.5  # 2.8 without training, and more after training alone
        assert_close(state, results[0][1])


def with_library(name):
    torch.manual_seed(len(name))
    loader = torch.utils.data.DataLoader(torch.randn(48, 4), 4)
    if name == "accelerate":
        from accelerate import Accelerator

        accelerator = Accelerator(cpu=True)
        layer = nn.Linear(4, 4)
        model = nn.Sequential(layer)
        model, optimiser, loader = accelerator.prepare(
            model, torch.optim.SGD(model.parameters(), 0.1), loader
        )
        with hearsay.join(model, optimiser, "invitation", folder="model") as peer:
            for x in loader:
                optimiser.zero_grad()
                accelerator.backward(model(x).square().mean())
                optimiser.step()
                peer.step()
    else:
        import lightning

        class Module(lightning.LightningModule):
            def configure_model(self):
                if name == "sharded":
                    fully_shard(layer, mesh=self.device_mesh["data_parallel"])

            def training_step(self, x):
                return layer(x).square().mean()

            def configure_optimizers(self):
                return torch.optim.SGD(self.parameters(), 0.1)

        module = Module()
        module.add_module("0", layer := nn.Linear(4, 4))
        callback = hearsay.LightningCallback("invitation", folder="model")
        strategy = lightning.pytorch.strategies.ModelParallelStrategy(2, 1) if name == "sharded" else "ddp"
        trainer = lightning.Trainer(
            strategy=strategy, accelerator="cpu", devices=2, max_epochs=1, callbacks=[callback]
        )
        trainer.fit(module, loader)
    torch.save(layer(torch.eye(4)).detach(), f"{dist.get_rank()}.pt")


@pytest.mark.parametrize("strategy", ["ddp", "sharded"])
def test_accelerate_and_lightning_are_sites(peers, strategy):
    invite(peers, 'method = "diloco"' + IDEAL)
    peers.sites[0].start_python(f"import accelerate\n{job_of(with_library, 2, 'accelerate')}")
    peers.sites[1].start_python(job_of(with_library, 2, strategy), preload="lightning")
    finish(*peers.sites)
    first, *others = (torch.load(file) for site in peers.sites for file in site.folder.glob("?.pt"))
    assert_close(others, [first] * 3)
    assert len(peers.logged(0, "report")) == 3
    assert not any("hearsay: warning" in site.output() for site in peers.sites)
